//! The examples that need three nodes. They share a cluster, which saves CPU time.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::manual::example;
use cairn_tests::net::Fabric;
use cairn_tests::wait;
use serde_json::Value;

use crate::machine::{Machine, TIMEOUT};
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
    example::follow("operations/placement.md", |page| {
        page.keep_section("Check a stretched cluster")?;
        page.run_rest(&site.machine)
    })?;
    example::run("standalone/maintenance.md", &site.machine)?;
    site.machine.run("truncate -s 128M /var/lib/cairn/a-new.img")?;
    example::run("operations/replace-disk.md", &site.machine)?;
    replica_count(&site)?;
    witness(&site)?;
    troubleshooting(&mut site)?;
    shutdown(&mut site)?;
    addresses(&mut site)?;
    site.stop();
    example::run("operations/disk-export.md", &site.machine)?;
    ensure!(
        site.machine.run("cksum <data.img")? == written,
        "the exported image differs"
    );
    salvage(&mut site)?;
    ensure!(site.checksum("data")? == written, "the salvaged volume differs");
    rebuild(&mut site)?;
    drop(site);
    Ok(fs::remove_dir_all(dir)?)
}

fn iscsi(site: &Site) -> Result<()> {
    fs::write(
        site.machine.home.join("chap.toml"),
        "user = 'host'\nsecret = '12 TO 255 BYTES'\n",
    )?;
    example::run("operations/iscsi.md", &site.machine)?;
    let secret: &str = "a-secret-of-the-host";
    fs::write(
        site.machine.home.join("chap.toml"),
        format!("user = 'host'\nsecret = '{secret}'\n"),
    )?;
    let export: &str = "cairn volume export data --iscsi --multipath --chap-file chap.toml | grep -o 'iqn[^,]*'";
    let target: String = site.machine.run(export)?;
    example::follow("operations/iscsi-initiators.md", |page| {
        for (printed, real) in [
            ("$SECRET", secret),
            ("$PORTAL", "127.0.0.1:7404"),
            ("$TARGET", target.trim()),
        ] {
            page.relocate(printed, real);
        }
        page.run_rest(&site.machine)
    })?;
    site.machine.run("cairn volume unexport data")?;
    site.machine.wait_until_detached("data")
}

fn replica_count(site: &Site) -> Result<()> {
    let machine: &Machine = &site.machine;
    example::follow("kubernetes/databases.md", |page| {
        page.keep_section("One replica each, without Kubernetes")?;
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

fn witness(site: &Site) -> Result<()> {
    example::run("operations/witness.md", &site.machine)?;
    site.delete(&["ledger"])
}

fn troubleshooting(site: &mut Site) -> Result<()> {
    site.stop_node(2);
    site.machine.run("sed -i '1i lost_after = 600' /etc/cairn/c.toml")?;
    example::follow("operations/troubleshooting.md", |page| {
        page.run_through("--check", &site.machine)?;
        site.machine
            .run("sed -i s/lost_after/lost_after_s/ /etc/cairn/c.toml")?;
        page.run_through("--check", &site.machine)?;
        site.start(2)?;
        page.run_rest(&site.machine)
    })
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
        site.hosts = ["127.0.2.1", "127.0.2.2", "127.0.2.3", "127.0.2.4"];
        site.settings = "control.seeds = ['127.0.2.1:7400', '127.0.2.2:7410', '127.0.2.3:7420']";
        (0..3).try_for_each(|node| site.start(node))?;
        page.run_rest(&site.machine)
    })
}

/// Begins with all engines stopped. Only `c` returns, and new nodes take the places of `a` and `b`.
fn salvage(site: &mut Site) -> Result<()> {
    site.settings = "";
    site.start(2)?;
    example::follow("operations/disaster-recovery.md", |page| {
        page.run_through("volume list", &site.machine)?;
        // `cluster add` counts a removed node until the cluster has forgotten it.
        wait::until("the lost nodes are forgotten", TIMEOUT, || {
            let status: String = site.machine.run("cairn cluster status --engine 127.0.2.3:7420")?;
            ensure!(!site.hosts[..2].iter().any(|host| status.contains(host)), "{status}");
            Ok(())
        })?;
        site.install(0)?;
        site.install(1)?;
        page.run_section("Example: salvage from the last of three nodes", &site.machine)
    })?;
    site.machine.assign("export CAIRN_ENGINE=127.0.2.1");
    Ok(())
}

fn rebuild(site: &mut Site) -> Result<()> {
    // A pause does not hold back a volume with at most 4 MiB of data.
    site.write("data", 8)?;
    site.stop_node(2);
    site.install(3)?;
    example::run("operations/rebuild.md", &site.machine)
}
