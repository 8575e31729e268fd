//! The example on replicas that differ.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::manual::example;
use cairn_tests::net::Fabric;
use cairn_tests::{forge, rot, wait};

use crate::machine::{Machine, TIMEOUT};
use crate::site::Site;

#[test]
fn each_version_is_exported_and_one_is_kept() -> Result<()> {
    let (dir, fabric): (PathBuf, Fabric) = (scratch_dir("differences")?, Fabric::new(1)?);
    let mut site: Site = Site::new(Machine::new("site", &dir, fabric.namespace(0))?, 3, "")?;
    let (home, disk): (PathBuf, PathBuf) = (site.machine.home.clone(), site.machine.home.join("var/lib/cairn/c.img"));
    site.machine.run("cairn volume create data --size 16MiB")?;
    site.machine.wait_until_healthy()?;
    example::follow("operations/verify.md", |page| {
        page.run_through("volume verify", &site.machine)?;
        for (offset, data) in forge::writes() {
            fs::write(home.join("data"), &data)?;
            let write: String = format!("write -s data {offset} {}", data.len());
            site.machine
                .run(&format!("qemu-io -f raw -c '{write}' nbd://127.0.0.1:7403/data"))?;
        }
        rot::places(&disk, &forge::writes()[1].1)?;
        site.stop_node(2);
        forge::forge(&disk)?;
        site.checksum("data")?;
        site.start(2)?;
        site.machine.wait_until_healthy()?;
        page.run_through("volume verify", &site.machine)?;
        wait::until("the last replica has the snapshot", TIMEOUT, || {
            site.machine.run(
                "cairn volume show data -o json | jq -e '.snapshots == 1 and ([.replicas[].applied] | min == max)'",
            )
        })?;
        site.stop_node(2);
        page.run_through("cmp ", &site.machine)?;
        site.start(2)?;
        page.run_through("volume salvage", &site.machine)?;
        site.machine.wait_until_healthy()?;
        page.run_rest(&site.machine)
    })?;
    for (image, block) in [("one.img", forge::original()), ("two.img", forge::forged())] {
        let offset: usize = usize::try_from(forge::OFFSET)?;
        ensure!(
            fs::read(home.join(image))?[offset..].starts_with(&block),
            "{image} has another block"
        );
    }
    drop(site);
    Ok(fs::remove_dir_all(dir)?)
}
