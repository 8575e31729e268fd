//! QEMU with deep queues. Without a fault, no command is refused, and the session lasts.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::{Cluster, Tool};

use crate::target::{export, with_portals};

fn logins(cluster: &Cluster) -> usize {
    let logs = cluster.engines.iter().map(|engine| engine.log());
    logs.map(|log| log.matches("an iSCSI session initiator").count()).sum()
}

#[test]
fn a_full_queue_needs_one_login_and_meets_no_refusal() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let url: String = cluster.engines[0].iscsi_url("", &export(cluster, "disk", &[])?);
        // The writes take longer than a lease, and the slow reads longer than QEMU waits for the answer to its ping.
        for (bandwidth, load) in [
            ("16MiB", "-w -d 128 -s 1M -c 160"),
            ("5MiB", "-d 128 -s 1M -c 140"),
            ("1GiB", "-d 128 -s 4M -c 160"),
        ] {
            cluster.json(&["volume", "limit", "disk", "--bandwidth", bandwidth])?;
            let before: usize = logins(cluster);
            let bench: Tool = Tool::new("qemu-img").args(["bench", "-f", "raw", "-t", "none"]);
            let ran: Ran = bench
                .args(load.split(' '))
                .arg(&url)
                .timeout(Duration::from_secs(600))
                .ok()?;
            ensure!(!ran.text().contains("TASK_SET_FULL"), "{load}: {}", ran.text());
            ensure!(
                logins(cluster) == before + 1,
                "{load}: {} logins",
                logins(cluster) - before
            );
        }
        Ok(())
    })
}
