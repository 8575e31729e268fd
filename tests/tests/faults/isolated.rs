//! A node that answers on the control network, while its replication network, or one link of that, fails.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::metrics::Page;
use cairn_tests::nbd::{Client, Command};
use cairn_tests::net::Fabric;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, wait};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(180);
const ENGINES: usize = 4;
/// The engine `d`.
const CUT: usize = 3;

fn start(fabric: &Arc<Fabric>) -> Result<Cluster> {
    let options: ClusterOptions = ClusterOptions {
        engines: ENGINES,
        fabric: Some(Arc::clone(fabric)),
        ..ClusterOptions::default()
    };
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    for (index, engine) in cluster.engines.iter_mut().enumerate() {
        let address: String = format!("10.78.0.1{index}");
        fabric.run(index, "ip", &format!("address add {address}/24 dev eth0"))?;
        engine.config.data_address = Some(address.parse()?);
    }
    cluster.found(options.disk_bytes)?;
    fabric.run(
        CUT,
        "nft",
        "add table ip second; add chain ip second in { type filter hook input priority 0; }",
    )?;
    Ok(cluster)
}

fn typed(cluster: &Cluster, words: &str) -> Result<Value> {
    wait::until(words, TIMEOUT, || cluster.typed(words))
}

#[track_caller]
fn status_says(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.await_output("status", TIMEOUT, |said| said.contains(words))
}

fn await_metric(cluster: &Cluster, name: &str, is_there: bool) -> Result<()> {
    wait::until(name, TIMEOUT, || {
        let pages: Vec<Page> = cluster.engines.iter().map(Engine::metrics).collect::<Result<_>>()?;
        ensure!(
            pages.iter().any(|page| page.sum(name).is_some()) == is_there,
            "its presence is not {is_there}"
        );
        Ok(())
    })
}

#[test]
fn it_is_reported_gets_no_replicas_and_stalls_no_volume_after_a_failover() -> Result<()> {
    let fabric: Arc<Fabric> = Arc::new(Fabric::new(ENGINES)?);
    fabric.enter()?;
    let cluster: &Cluster = &start(&fabric)?;
    for name in ["idle", "used"] {
        typed(cluster, &format!("volume create {name} --size 1MiB --near d"))?;
    }
    let mut old: Client = Client::connect(&cluster.engines[CUT].nbd_unix(), "used")?;
    old.write(0, &[1; 4096])?;
    status_says(cluster, "All is well")?;
    // First an MTU mismatch, and then a pulled cable.
    for packets in ["meta length > 1000 drop", "drop"] {
        fabric.run(
            CUT,
            "nft",
            &format!("add rule ip second in ip saddr 10.78.0.0/24 {packets}"),
        )?;
        await_metric(cluster, "cairn_node_isolated", true)?;
        status_says(cluster, "Node d answers, but is unreachable on the replication network")?;
    }
    old.send(Command::Write, 0, 0, 4096, &[2; 4096])?;
    status_says(cluster, "is degraded: idle")?;
    await_metric(cluster, "cairn_volume_stalled_seconds", true)?;
    for number in 0..ENGINES {
        let made: Value = typed(cluster, &format!("volume create new{number} --size 1MiB"))?;
        let replicas: &Vec<Value> = made["replicas"].as_array().context("no replicas")?;
        ensure!(replicas.iter().all(|replica| replica["node"] != "d"), "{made}");
    }
    typed(cluster, "volume detach used --force")?;
    let mut new: Client = Client::connect(&cluster.engines[0].nbd_unix(), "used")?;
    new.write(0, &[3; 4096])?;
    await_metric(cluster, "cairn_volume_stalled_seconds", false)?;
    fabric.run(CUT, "nft", "flush chain ip second in")?;
    status_says(cluster, "All is well")?;
    ensure!(new.read(0, 4096)? == [3; 4096], "the fenced write has landed");
    Ok(())
}

#[test]
fn both_ends_of_a_broken_link_serve_in_turn_and_a_rejecting_firewall_is_noticed() -> Result<()> {
    let fabric: Arc<Fabric> = Arc::new(Fabric::new(ENGINES)?);
    fabric.enter()?;
    let cluster: &Cluster = &start(&fabric)?;
    let made: Value = typed(cluster, "volume create two --size 1MiB --replicas 2 --near d")?;
    let replicas: &Vec<Value> = made["replicas"].as_array().context("no replicas")?;
    let has_data = |index: &usize| {
        let name: &str = &cluster.engines[*index].config.name;
        replicas.iter().any(|own| own["node"] == name && own["witness"] != true)
    };
    let other: usize = (0..CUT).find(has_data).context("no second replica")?;
    status_says(cluster, "All is well")?;
    let connect = |index: usize| {
        wait::until("the volume opens", TIMEOUT, || {
            Client::connect(&cluster.engines[index].nbd_unix(), "two")
        })
    };
    let mut first: Client = connect(CUT)?;
    first.write(0, &[1; 4096])?;
    let rule = |words: &str| fabric.run(CUT, "nft", &format!("add rule ip second in ip saddr {words}"));
    rule(&format!("10.78.0.1{other} drop"))?;
    status_says(cluster, "is degraded: two (no link from its leader on")?;
    first.write(0, &[2; 4096])?;
    first.disconnect()?;
    wait::until("the other end serves", TIMEOUT, || {
        connect(other)?.write(4096, &[3; 4096])
    })?;
    ensure!(connect(other)?.read(0, 8192)? == [[2; 4096], [3; 4096]].concat());
    rule("10.78.0.0/24 reject")?;
    status_says(cluster, "Node d answers, but is unreachable on the replication network")?;
    fabric.run(CUT, "nft", "flush chain ip second in")?;
    status_says(cluster, "All is well")
}
