//! The examples that need three nodes. They share a cluster, which saves CPU time.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::net::Fabric;
use serde_json::Value;

use crate::example;
use crate::machine::Machine;
use crate::site::Site;

#[test]
fn examples_on_nodes_print_what_their_pages_show() -> Result<()> {
    let (dir, fabric): (PathBuf, Fabric) = (scratch_dir("nodes")?, Fabric::new(1)?);
    let mut site: Site = Site::new(Machine::new("site", &dir, fabric.namespace(0))?, 3, "")?;
    example::run("operations/quotas.md", &site.machine)?;
    site.delete(&["data", "logs"])?;
    example::run("standalone/volumes.md", &site.machine)?;
    site.write("data", 2)?;
    site.machine.run("cairn snapshot create data --name monday")?;
    let written: String = site.checksum("data")?;
    iscsi(&site)?;
    example::run("operations/two-sites.md", &site.machine)?;
    example::run("standalone/maintenance.md", &site.machine)?;
    site.machine.run("truncate -s 128M /var/lib/cairn/a-new.img")?;
    example::run("operations/replace-disk.md", &site.machine)?;
    replica_count(&site)?;
    shutdown(&mut site)?;
    addresses(&mut site)?;
    site.stop();
    example::run("operations/disk-export.md", &site.machine)?;
    ensure!(
        site.machine.run("cksum <data.img")? == written,
        "the exported image differs"
    );
    Ok(fs::remove_dir_all(dir)?)
}

fn iscsi(site: &Site) -> Result<()> {
    fs::write(
        site.machine.home.join("chap.toml"),
        "user = 'host'\nsecret = '12 TO 255 BYTES'\n",
    )?;
    example::run("operations/iscsi.md", &site.machine)
}

fn replica_count(site: &Site) -> Result<()> {
    let machine: &Machine = &site.machine;
    example::follow("operations/replica-count.md", |page| {
        for (volume, node) in [("db-0", "a"), ("db-1", "b"), ("db-2", "c")] {
            page.run_through(volume, machine)?;
            // `--near` is a preference, which a stalled engine can defeat.
            let shown: Value = serde_json::from_str(&machine.run(&format!("cairn -o json volume show {volume}"))?)?;
            if let Some(other) = shown["replicas"][0]["node"].as_str().filter(|own| *own != node) {
                machine.run(&format!("cairn volume move {volume} --from {other} --to {node}"))?;
            }
        }
        // This leaves the drain only the destination that the page shows.
        machine.run("cairn volume set db-1 --zones east")?;
        page.run_rest(machine)
    })?;
    site.delete(&["db-0", "db-1", "db-2"])?;
    machine.run("cairn node return b").map(drop)
}

fn shutdown(site: &mut Site) -> Result<()> {
    example::follow("operations/shutdown.md", |page| {
        page.run_section("Shut down", &site.machine)?;
        site.stop();
        site.start(0)?;
        site.start(1)?;
        page.run_through("cairn status", &site.machine)?;
        site.start(2)?;
        page.run_rest(&site.machine)
    })
}

fn addresses(site: &mut Site) -> Result<()> {
    example::follow("operations/addresses.md", |page| {
        site.hosts[2] = "127.0.1.3";
        site.start(2)?;
        page.run_section("One machine, without Kubernetes", &site.machine)?;
        site.stop();
        site.hosts = ["127.0.2.1", "127.0.2.2", "127.0.2.3"];
        site.settings = "control.seeds = ['127.0.2.1:7400', '127.0.2.2:7410', '127.0.2.3:7420']";
        (0..3).try_for_each(|node| site.start(node))?;
        page.run_rest(&site.machine)
    })
}
