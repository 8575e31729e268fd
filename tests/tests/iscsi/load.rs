//! QEMU with deep queues. Without a fault, no command is refused, and the session lasts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::Ran;
use cairn_tests::net::{Clog, Fabric, Weather};
use cairn_tests::{Cluster, ClusterOptions, Engine, Tool};

use crate::target::{export, with_portals};

fn logins(cluster: &Cluster) -> usize {
    let logs = cluster.engines.iter().map(|engine| engine.log());
    logs.map(|log| log.matches("an iSCSI session initiator").count()).sum()
}

fn bench(cluster: &Cluster, url: &str, load: &str) -> Result<()> {
    let before: usize = logins(cluster);
    let bench: Tool = Tool::new("qemu-img").args(["bench", "-f", "raw", "-t", "none"]);
    let ran: Ran = bench
        .args(load.split(' '))
        .arg(url)
        .timeout(Duration::from_secs(600))
        .ok()?;
    ensure!(!ran.text().contains("TASK_SET_FULL"), "{load}: {}", ran.text());
    ensure!(
        logins(cluster) == before + 1,
        "{load}: {} logins",
        logins(cluster) - before
    );
    Ok(())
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
            bench(cluster, &url, load)?;
        }
        Ok(())
    })
}

#[test]
fn a_full_queue_on_a_capped_storage_network_needs_one_login() -> Result<()> {
    let fabric: Arc<Fabric> = Arc::new(Fabric::new(3)?);
    fabric.enter()?;
    let options: ClusterOptions = ClusterOptions {
        iscsi_host: Some("10.77.0.0/24"),
        fabric: Some(Arc::clone(&fabric)),
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        // An engine outside the storage network runs, and is no portal.
        let outside: &mut Engine = &mut cluster.engines[2];
        outside.kill()?;
        outside.config.iscsi = outside.config.iscsi.map(|(port, _)| (port, "10.78.0.0/24"));
        outside.start()?;
        cluster.wait_ready()?;
        let url: String = cluster.engines[0].iscsi_url("", &export(cluster, "disk", &["--multipath"])?);
        let portal: String = cluster.engines[0].iscsi_url("", "").replace("//0", "");
        let listed: String = Tool::new("iscsi-ls").arg(&portal).ok()?.stdout;
        let counts: [usize; 2] = ["Portal:", "Portal:10.77.0."].map(|words| listed.matches(words).count());
        ensure!(counts == [2, 2], "{listed}");

        let clog: Clog = Clog {
            rate_kbit: 100_000,
            wait_ms: 50,
        };
        fabric.set(&Weather {
            clogged: (0..3).map(|engine| (engine, clog)).collect(),
            ..Weather::default()
        })?;
        ["-w -d 128 -s 512k -c 140", "-d 128 -s 512k -c 140"]
            .into_iter()
            .try_for_each(|load| bench(cluster, &url, load))
    })
}
