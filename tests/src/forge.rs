//! Makes one replica differ from its peers in one block, with valid checksums, without knowing the disk's format.
//!
//! An entry lists the CRC32C of its blocks side by side, and its frame has a CRC32C over that list. Changing one checksum by `d` and
//! the next by the CRC of `d` leaves the frame's unchanged. So two blocks of one write are forged, and the second is overwritten.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::nbd::Client;
use crate::rot;

const BLOCK: usize = 4096;
/// Where the block that will differ is in its volume.
pub const OFFSET: u64 = 2 << 20;

/// CRC32C's register after these bytes.
fn advance(register: u32, bytes: &[u8]) -> u32 {
    let bit = |register: u32, _| (register >> 1) ^ (0x82f6_3b78 * (register & 1));
    let byte = |register: u32, byte: &u8| (0..8).fold(register ^ u32::from(*byte), bit);
    bytes.iter().fold(register, byte)
}

fn checksum(block: &[u8]) -> [u8; 4] {
    (!advance(u32::MAX, block)).to_le_bytes()
}

/// The block as the client writes it.
pub fn original() -> Vec<u8> {
    rot::marked(1)
}

/// The block as the forged replica has it.
pub fn forged() -> Vec<u8> {
    changed(original(), 1)
}

/// The checksum of the result differs by `advance(change, zeros)`.
fn changed(mut block: Vec<u8>, change: u32) -> Vec<u8> {
    let tail = block[BLOCK - 4..].iter_mut().zip(change.to_le_bytes());
    tail.for_each(|(byte, change)| *byte ^= change);
    block
}

/// What a client has to write first, and where. Once the disk has it, kill its engine, so that it replays this from its log.
pub fn writes() -> [(u64, Vec<u8>); 2] {
    [
        (OFFSET, [original(), rot::marked(2)].concat()),
        (OFFSET + BLOCK as u64, rot::marked(3)),
    ]
}

/// Forges the [`writes`] on a disk whose engine does not run.
pub fn forge(disk: &Path) -> Result<()> {
    let before: [Vec<u8>; 2] = [original(), rot::marked(2)];
    let after: [Vec<u8>; 2] = [forged(), changed(rot::marked(2), advance(1, &[0; 4]))];
    let list = |blocks: &[Vec<u8>; 2]| [checksum(&blocks[0]), checksum(&blocks[1])].concat();
    let payload: u64 = rot::places(disk, &before[0])?[0];
    let file: File = OpenOptions::new().read(true).write(true).open(disk)?;
    // The header is in the blocks before the payload.
    let mut header: Vec<u8> = vec![0; 8 * BLOCK];
    let start: u64 = payload - header.len() as u64;
    file.read_exact_at(&mut header, start)?;
    let listed: Vec<u8> = list(&before);
    let found: Option<usize> = header.windows(listed.len()).position(|bytes| bytes == listed);
    file.write_all_at(
        &list(&after),
        start + found.context("no entry lists the blocks")? as u64,
    )?;
    file.write_all_at(&after.concat(), payload)?;
    Ok(file.sync_all()?)
}

/// Has the replica of `volume` on an engine differ. That engine is restarted, and does not lead then.
pub fn replica(cluster: &mut crate::Cluster, volume: &str, engine: usize) -> Result<()> {
    let disk = cluster.engines[engine].config.disks[0].clone();
    let other: usize = usize::from(engine == 0);
    let mut client: Client = Client::connect(&cluster.engines[other].nbd_tcp(), volume)?;
    writes()
        .iter()
        .try_for_each(|(offset, data)| client.write(*offset, data))?;
    rot::places(&disk, &writes()[1].1)?;
    cluster.engines[engine].kill()?;
    forge(&disk)?;
    // The others have a leader once they answer.
    client.write(0, &[0; BLOCK])?;
    client.disconnect()?;
    cluster.start_engines()
}
