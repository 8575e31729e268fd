//! The page on a local cluster, from top to bottom.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::manual::LOCAL_CLUSTER;
use cairn_tests::manual::example;
use cairn_tests::net::Fabric;
use cairn_tests::wait;

use crate::machine::{Daemon, Machine, TIMEOUT};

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
        wait::until("the cluster has printed its addresses", TIMEOUT, || {
            run("grep :7403 log")
        })?;
        Ok(cluster)
    })?;
    let mut printed: usize = 0;
    example::follow("start/local-cluster.md", |page| {
        page.relocate("/tmp/", "/var/lib/");
        let mut section = |heading: &str| -> Result<()> {
            printed += LOCAL_CLUSTER
                .run(heading, |line| Ok(format!("{line}\n")))?
                .lines()
                .count();
            page.run_section(heading, &machine)
        };
        section("Create and write a volume")?;
        machine.wait_until_detached("data")?;
        section("Take snapshots and clone")?;
        section("Change a volume online")?;
        machine.wait_until_detached("data")?;
        section("Attach and fence a client")?;
        section("Delete a volume and keep its snapshots")?;
        machine.wait_until_healthy()?;
        section("Kill an engine")
    })?;
    let fenced: usize = example::commands("start/local-cluster.md")?.len();
    ensure!(printed == fenced, "a command outside the `console` blocks was not run");
    drop(cluster);
    Ok(fs::remove_dir_all(dir)?)
}
