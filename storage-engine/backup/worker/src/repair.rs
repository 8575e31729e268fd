//! Repairs a volume's lost blocks from a backup. The engines compare checksums, so any backup may be tried.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_api::control as api;
use cairn_backup_core::format::{BLOCK_BYTES, CHUNK_BLOCKS, Lost, Manifest, Run};
use cairn_backup_core::{Error, Index, Repository, Result};

use crate::cluster::Cluster;

/// The interval between polls for whether the repairs are durable.
const PAUSE: Duration = Duration::from_millis(200);
/// The most blocks that the engines accept in one repair request.
const PIECES_MAX: usize = 256;

/// What a repair has achieved.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The bytes that the volume's leader has accepted and stored.
    pub bytes: u64,
    /// The bytes that the leader has accepted, but still lists as lost.
    pub unstored_bytes: u64,
    /// The blocks that are still lost.
    pub lost: Option<api::LostBlocks>,
    /// The objects of the backup that were needed, and could not be read.
    pub corrupt_objects: BTreeSet<String>,
}

impl Cluster {
    /// Sends a volume the backup's data for its lost blocks, and waits until the accepted blocks are durable.
    pub fn repair(&self, repository: &Repository, manifest: &Manifest, name: &str) -> Result<Repaired> {
        let mut repaired = Repaired::default();
        let Some(before) = self.persist(|| self.lost_blocks(name, false))? else {
            return Ok(repaired);
        };
        let index = Index::default();
        let mut batch: Vec<api::RestoredPiece> = Vec::new();
        for (chunk, lost) in by_chunk(&before, &manifest.lost) {
            let read: Vec<(Run, Bytes)> = match index.read(repository, manifest, &[chunk]) {
                Err(Error::Damaged { key, .. }) => {
                    repaired.corrupt_objects.insert(key);
                    continue;
                }
                read => read?,
            };
            if batch.len() + lost.len() > PIECES_MAX {
                repaired.bytes += self.offer(name, std::mem::take(&mut batch))?;
            }
            batch.extend(pieces(&read, &lost));
        }
        repaired.bytes += self.offer(name, batch)?;
        let (expected_bytes, begun): (u64, Instant) = (before.bytes.saturating_sub(repaired.bytes), Instant::now());
        loop {
            repaired.lost = self.persist(|| self.lost_blocks(name, false))?;
            let left_bytes: u64 = repaired.lost.as_ref().map_or(0, |lost| lost.bytes);
            if left_bytes <= expected_bytes || begun.elapsed() >= self.engines.timeout() {
                if repaired.lost.as_ref().is_some_and(|lost| !lost.truncated) {
                    repaired.unstored_bytes = left_bytes.saturating_sub(expected_bytes).min(repaired.bytes);
                    repaired.bytes -= repaired.unstored_bytes;
                }
                return Ok(repaired);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Sends blocks to the volume's leader, and returns how many bytes it has accepted.
    fn offer(&self, name: &str, pieces: Vec<api::RestoredPiece>) -> Result<u64> {
        if pieces.is_empty() {
            return Ok(0);
        }
        let request = api::RepairVolumeRequest {
            name: name.to_owned(),
            pieces,
            replica_id: 0,
        };
        let reply: api::RepairVolumeReply = self.call(&format!("cannot repair volume '{name}'"), async |client| {
            client.repair_volume(request.clone()).await
        })?;
        Ok(reply.repaired_blocks * BLOCK_BYTES)
    }
}

/// The lost blocks of each chunk, without those that the backup lacks too.
fn by_chunk(lost: &api::LostBlocks, lacking: &Lost) -> BTreeMap<u64, BTreeSet<u64>> {
    let mut chunks: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for range in &lost.ranges {
        let first: u64 = range.offset_bytes / BLOCK_BYTES;
        for block in (first..first + range.length_bytes / BLOCK_BYTES).filter(|block| !lacking.contains(*block)) {
            chunks.entry(block / CHUNK_BLOCKS).or_default().insert(block);
        }
    }
    chunks
}

/// The `wanted` blocks of a chunk that was read, in order. Zeros have no data.
fn pieces(read: &[(Run, Bytes)], wanted: &BTreeSet<u64>) -> Vec<api::RestoredPiece> {
    let mut pieces: Vec<api::RestoredPiece> = Vec::new();
    for (run, data) in read {
        let mut contents = data.chunks(run.bytes() / usize::from(run.blocks));
        for block in run.range() {
            let content: &[u8] = contents.next().unwrap_or_default();
            pieces.extend(wanted.contains(&block).then(|| api::RestoredPiece {
                block,
                blocks: 1,
                data: content.to_vec(),
            }));
        }
    }
    pieces.sort_unstable_by_key(|piece| piece.block);
    pieces
}
