//! Lost blocks are repaired from a backup, and only by one that has exactly their content.

use std::path::Path;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with};
use cairn_tests::command::Ran;
use cairn_tests::{Cluster, keys, rot};
use serde_json::Value;

use crate::user::{add_vault, await_volume, cairn, json, read, scrub, typed, write};

/// The blocks that rot, in two chunks of a backup.
const BLOCKS: [u64; 2] = [3, 200];

/// Writes a block, and returns how it is stored: what has newly appeared behind a frame's header.
fn write_and_find(cluster: &Cluster, block: u64, data: &[u8]) -> Result<Vec<u8>> {
    let disk: &Path = &cluster.engines[0].config.disks[0];
    let before: Vec<u8> = std::fs::read(disk)?;
    write(cluster, 0, "v", block, data)?;
    let after: Vec<u8> = std::fs::read(disk)?;
    let changed = after
        .chunks(4096)
        .zip(before.chunks(4096))
        .filter(|(new, old)| new != old);
    // Ciphertext has about 16 zeros in a block, and headers are mostly padding.
    let mut ciphertext = changed.filter(|(new, _)| new.split(|byte| *byte == 0).count() < 100);
    let found: Option<Vec<u8>> = ciphertext.next().map(|(new, _)| new.to_vec());
    found.ok_or_else(|| anyhow::anyhow!("block {block} is not on the disk"))
}

#[test]
fn an_encrypted_volume_and_its_snapshot_take_only_the_blocks_that_match() -> Result<()> {
    let options = alone().with_disks(128 << 20);
    with(keys::cluster(&options, |_| Ok(()))?, |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1 --encrypted")?;
        let first: Vec<u8> = write_and_find(cluster, BLOCKS[0], &rot::marked(1))?;
        write(cluster, 0, "v", BLOCKS[1], &rot::marked(2))?;
        json(cluster, "create v --to vault --name early")?;
        // A backup stores no zeros, but this volume stores their ciphertext.
        let second: Vec<u8> = write_and_find(cluster, BLOCKS[1], &[0; 4096])?;
        json(cluster, "create v --to vault --name late")?;
        typed(cluster, "snapshot create v --name s")?;
        let content: Vec<u8> = read(cluster, "v")?;
        for stored in [first, second] {
            rot::corrupt(&cluster.engines[0].config.disks[0], &stored)?;
        }
        scrub(cluster)?.run()?;
        await_volume(cluster, "v", |volume| volume["lost"]["bytes"] == 8192)?;

        let partly: Ran = cairn(cluster, "volume repair v --from vault/v@early").run()?;
        let told: Value = partly.json()?;
        ensure!(
            partly.code == Some(1) && told["repaired_bytes"] == 4096,
            "{}",
            partly.text()
        );
        ensure!(told["lost"]["ranges"][0]["offset_bytes"] == BLOCKS[1] * 4096, "{told}");
        let told: Value = typed(cluster, "volume repair v --from vault/v@late")?;
        ensure!(told["repaired_bytes"] == 4096 && told["lost"].is_null(), "{told}");
        ensure!(read(cluster, "v")? == content && read(cluster, "v@s")? == content);
        Ok(())
    })
}
