//! QEMU with deep queues. Without a fault, no command is refused, and the session lasts.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::{Ran, system};
use cairn_tests::net::{Clog, Fabric, Weather};
use cairn_tests::{Cluster, ClusterOptions, Engine, Tool, wait};
use serde_json::Value;

use crate::target::{export, with_portals};

fn logins(cluster: &Cluster) -> usize {
    let logs = cluster.engines.iter().map(|engine| engine.log());
    logs.map(|log| log.matches("an iSCSI session initiator").count()).sum()
}

fn bench(url: &str, load: &str) -> Result<()> {
    let bench: Tool = Tool::new("qemu-img").args(["bench", "-f", "raw", "-t", "none"]);
    let bench: Tool = bench.args(load.split(' ')).arg(url);
    let ran: Ran = bench.timeout(Duration::from_secs(600)).ok()?;
    ensure!(!ran.text().contains("TASK_SET_FULL"), "{load}: {}", ran.text());
    Ok(())
}

/// Runs these loads at once, each of which must need one login.
fn run(cluster: &Cluster, url: &str, loads: &[&str]) -> Result<()> {
    let before: usize = logins(cluster);
    thread::scope(|scope| {
        let running = Vec::from_iter(loads.iter().map(|load| scope.spawn(|| bench(url, load))));
        let mut ended = running.into_iter().map(thread::ScopedJoinHandle::join);
        ended.try_for_each(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    wait::until("each load has logged in once", Duration::from_secs(120), || {
        let count: usize = logins(cluster) - before;
        ensure!(count == loads.len(), "{loads:?}: {count} logins");
        Ok(())
    })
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
            run(cluster, &url, &[load])?;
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
        // The only replica is at the portal, so the initiators have its link to themselves.
        cluster.typed("volume create disk --size 128MiB --replicas 1 --near a")?;
        let exported: Value = cluster.typed("volume export disk --iscsi --multipath")?;
        let url: String = cluster.engines[0].iscsi_url("", exported["target"].as_str().unwrap_or_default());
        let portal: String = cluster.engines[0].iscsi_url("", "").replace("//0", "");
        let listed: String = Tool::new("iscsi-ls").arg(&portal).ok()?.stdout;
        let counts: [usize; 2] = ["Portal:", "Portal:10.77.0."].map(|words| listed.matches(words).count());
        ensure!(counts == [2, 2], "{listed}");

        // Each queue takes longer to cross the link than QEMU waits for the answer to its ping. It would not read holes.
        run(cluster, &url, &["-w -d 8 -s 1M -c 80 --pattern 7"])?;
        let clients: &str = "qdisc add dev bridge root tbf rate 25mbit burst 128k latency 50ms";
        Tool::new(system("tc")).args(clients.split(' ')).ok()?;
        fabric.set(&Weather {
            clogged: [(
                0,
                Clog {
                    rate_kbit: 25_000,
                    wait_ms: 50,
                },
            )]
            .into(),
            ..Weather::default()
        })?;
        run(cluster, &url, &["-w -d 128 -s 640k -c 136", "-d 128 -s 640k -c 128"])
    })
}
