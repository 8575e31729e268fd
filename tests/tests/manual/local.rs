//! The page on a local cluster, from top to bottom.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::manual::LOCAL_CLUSTER;
use cairn_tests::net::Fabric;
use cairn_tests::wait;

use crate::machine::{Daemon, Machine, PATIENCE};

#[test]
fn a_local_cluster_does_what_its_page_says() -> Result<()> {
    let (dir, fabric): (PathBuf, Fabric) = (scratch_dir("local")?, Fabric::new(1)?);
    let machine: Machine = Machine::new("laptop", &dir, fabric.namespace(0))?;
    // The real /tmp is shared with other programs.
    let adapted = |line: &str| -> String { line.replace("/tmp/", "/var/lib/") };
    let run = |line: &str| machine.run(&adapted(line));
    let cluster: Daemon = LOCAL_CLUSTER.follow("Run a local cluster", |page| {
        page.skip(
            "cargo build --release -p cairn-engine -p cairn-cli",
            "tests use the development build",
        )?;
        page.replace("target/release/", "")?;
        let cluster: Daemon = machine.start(&format!("{} --disk-size 256MiB", adapted(&page.command("cairn dev")?)))?;
        wait::until("the cluster has printed its addresses", PATIENCE, || {
            run("grep :7403 log")
        })?;
        page.run_rest(run).map(|_| cluster)
    })?;
    for heading in [
        "Take snapshots and clone",
        "Change a volume online",
        "Attach and fence a client",
        "Delete a volume and keep its snapshots",
    ] {
        LOCAL_CLUSTER.run(heading, run)?;
    }
    run("nbdcopy nbd://127.0.0.1:7403/data2 /tmp/clone.img; cmp -n 16M /tmp/some.img /tmp/clone.img")?;
    let shown: String = LOCAL_CLUSTER.run("Kill an engine", run)?;
    ensure!(shown.contains("offline"), "{shown}");
    drop(cluster);
    Ok(fs::remove_dir_all(dir)?)
}
