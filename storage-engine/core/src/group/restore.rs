//! Lazy restore: clients use a volume whose base is a backup while a worker fetches its blocks.
//!
//! A block is *missing* if the base is visible there: the map has no slot for it, not even a trim marker. A read of a missing block is
//! told to retry, and the leader notes its chunk for the worker. Writes of whole blocks do not wait for the worker.
//!
//! # Why restored data never overwrites a client's write
//! The leader proposes restored data as ordinary writes. It includes only blocks that are missing in its map *and* that no unapplied
//! entry in its log touches. An entry can only commit after exactly the entries that preceded it when it was proposed. So its blocks
//! are still missing wherever it is applied. Followers, checkpoints and catch-up need no special handling.
//!
//! An unapplied entry may yet be fenced and leave its blocks missing, so the worker is told to retry if one overlaps. The entries of
//! one request are consecutive and share an epoch: if the last has taken effect, all have.
//!
//! # Salvage
//! A salvage may lose supplied blocks, which are then missing again. Completing their range would turn them into zeros, so that step
//! counts only in the generation in which they were supplied.
//!
//! # Snapshots
//! A snapshot taken before a block arrived would never contain it. So the control plane takes none until the volume is fully restored.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::ids::Epoch;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_format::checksum::block_crcs;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader};
use cairn_format::lost::{CRC_UNKNOWN, placeholder};
use cairn_format::peer::GatewayResult;
use raft::RaftLog;

use super::GroupLog;
use super::message::header_of;
use super::proposals::ClientWrite;
use crate::disk::base::{Shown, ShownContent};
use crate::event::{CHUNK_BLOCKS, Supplied};
use crate::map::{BlockMap, MapRun, Missing};
use crate::time::Timestamp;

/// The most chunks that are queued for the restore worker at once: 8 MiB. Readers of others retry anyway.
const WANTED_MAX: usize = 32;
/// After this long, a chunk that the backup has lost is requested again, since its object may have been put back.
const LOST_TIME: Duration = Duration::from_secs(5);

/// The backup chunks that a leader's readers wait for during a lazy restore. A new leader learns them from retries.
#[derive(Default)]
pub(super) struct Demand {
    wanted: Vec<u64>,
    /// The chunks that the restore worker was last asked to fetch.
    asked: Vec<u64>,
    /// The chunks that the backup has lost, each with the time until which reads of it fail.
    lost: BTreeMap<u64, Timestamp>,
}

impl Demand {
    /// Whether a reader waits for any of these restored blocks.
    pub(super) fn awaits(&self, Supply { pieces, .. }: &Supply<'_>) -> bool {
        self.wanted.iter().chain(&self.asked).any(|chunk| {
            let blocks: Range<u64> = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
            pieces
                .iter()
                .any(|piece| piece.blocks.start < blocks.end && blocks.start < piece.blocks.end)
        })
    }

    /// The chunks that the worker is to fetch first.
    pub(super) fn take_wanted(&mut self, map: &BlockMap) -> Vec<u64> {
        // Skip chunks that have arrived since a retrying reader asked for them.
        let is_missing = |chunk: &u64| {
            let blocks: Range<u64> = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
            map.look(|map| !missing(map, &blocks).is_empty()).unwrap_or(true)
        };
        let wanted: Vec<u64> = self.wanted.drain(..).filter(is_missing).collect();
        if !wanted.is_empty() {
            self.asked.clone_from(&wanted);
        }
        wanted
    }

    /// Records that the restore worker cannot fetch a chunk, so that reads of it fail for a while.
    pub(super) fn note_lost(&mut self, now: Timestamp, chunk: u64) {
        self.lost.retain(|_, until| now < *until);
        self.lost.insert(chunk, now.after(LOST_TIME));
    }

    /// Queues a read's unrestored chunks, and returns its reply: a retry, or an error if the backup has lost them.
    pub(super) fn refuse(&mut self, found: &[Shown<'_>], now: Timestamp) -> Option<GatewayResult> {
        let mut refusal: Option<GatewayResult> = None;
        for shown in found
            .iter()
            .filter(|shown| matches!(shown.content, ShownContent::InBackup))
        {
            for chunk in shown.lba.0 / CHUNK_BLOCKS..(shown.lba.0 + shown.blocks).div_ceil(CHUNK_BLOCKS) {
                if self.lost.get(&chunk).is_some_and(|until| now < *until) {
                    let reason = format!(
                        "the backup that is being restored is damaged at block {}",
                        chunk * CHUNK_BLOCKS
                    );
                    return Some(GatewayResult::Failed(BlockError::Io(reason)));
                }
                if self.wanted.len() < WANTED_MAX && !self.wanted.contains(&chunk) {
                    self.wanted.push(chunk);
                }
                refusal = Some(GatewayResult::Retry);
            }
        }
        refusal
    }
}

/// The ranges of `blocks` that are neither restored nor written yet.
fn missing(map: &BlockMap, blocks: &Range<u64>) -> Vec<Range<u64>> {
    let shown: Range<u64> = map.base_range();
    let (start, end): (u64, u64) = (blocks.start.max(shown.start), blocks.end.min(shown.end));
    if start >= end {
        return Vec::new();
    }
    let runs = map.now().runs(Lba(start), end - start);
    let holes = runs.filter(|run| matches!(run, MapRun::Hole { .. }));
    holes.map(|hole| hole.lba().0..hole.lba().0 + hole.blocks()).collect()
}

/// The entry that completes the restore below a block. `None` if it is complete there already.
pub(super) fn completion(map: &BlockMap, below: Lba) -> Option<EntryHeader> {
    let left: Range<u64> = map.base_range();
    let skip: u64 = below.0.min(left.end).saturating_sub(left.start);
    let (lba, block_crcs): (Lba, Vec<u32>) = (Lba(left.start), Vec::new());
    (skip > 0).then_some(EntryHeader::Fill { lba, skip, block_crcs })
}

/// Validated pieces of a backup, in ascending order, which the leader is to write to the volume.
pub(super) struct Supply<'a> {
    pieces: Cow<'a, [Supplied]>,
    /// Computes the block checksums that a payload is stored with.
    crcs: fn(&[u8]) -> Vec<u32>,
}

impl<'a> Supply<'a> {
    /// Validates the pieces that a restore worker has fetched.
    pub(super) fn of(pieces: &'a [Supplied]) -> Result<Self, BlockError> {
        let is_sound = |Supplied { blocks, data }: &Supplied| {
            let count: u64 = blocks.end.saturating_sub(blocks.start);
            count <= ENTRY_BLOCKS_MAX.into() && [0, count * BLOCK_BYTES].contains(&(data.len() as u64))
        };
        if !pieces.iter().all(is_sound) || !pieces.is_sorted_by(|one, next| one.blocks.end <= next.blocks.start) {
            return Err(BlockError::Invalid(
                "pieces have at most 256 whole blocks, and follow one another",
            ));
        }
        Ok(Self {
            pieces: pieces.into(),
            crcs: block_crcs,
        })
    }

    /// One piece of placeholders, for blocks that the backup has lost.
    pub(super) fn placeholders(blocks: &Range<u64>, size_blocks: u64) -> Result<Self, BlockError> {
        let count: u64 = blocks.end.saturating_sub(blocks.start);
        if !(1..=ENTRY_BLOCKS_MAX.into()).contains(&count) || blocks.end > size_blocks {
            return Err(BlockError::Invalid(
                "1 to 256 blocks of the volume can be marked as lost",
            ));
        }
        let data = placeholder(CRC_UNKNOWN).repeat(usize::try_from(count).unwrap_or(0));
        let (blocks, data): (Range<u64>, Bytes) = (blocks.clone(), data.into());
        Ok(Self {
            pieces: vec![Supplied { blocks, data }].into(),
            crcs: |data| vec![CRC_UNKNOWN; data.len() / BLOCK_SIZE as usize],
        })
    }

    /// Reduces the pieces to the blocks that are neither restored nor written yet.
    pub(super) fn missing_in(self, map: &BlockMap) -> Result<Self, Missing> {
        let parts =
            |piece: &Supplied| Vec::from_iter(missing(map, &piece.blocks).into_iter().map(|own| piece.part(own)));
        let pieces: Cow<'_, [Supplied]> = map.look(|_| self.pieces.iter().flat_map(parts).collect())?;
        Ok(Self { pieces, ..self })
    }

    /// How many blocks have data. `None` if there is nothing to write, not even zeros.
    pub(super) fn data_blocks(&self) -> Option<u64> {
        let blocks = self.pieces.iter().map(|piece| piece.data.len() as u64 / BLOCK_BYTES);
        blocks.reduce(|sum, blocks| sum + blocks)
    }

    /// The entries that write the pieces under this epoch.
    pub(super) fn entries(&self, epoch: Epoch) -> impl Iterator<Item = (EntryHeader, Bytes)> {
        self.pieces.iter().map(move |Supplied { blocks, data }| {
            let lba = Lba(blocks.start);
            let header: EntryHeader = match data.is_empty() {
                true => EntryHeader::Zero {
                    epoch,
                    lba,
                    blocks: blocks.end - lba.0,
                    allocate: false,
                },
                false => EntryHeader::Write {
                    epoch,
                    lba,
                    block_crcs: (self.crcs)(data),
                },
            };
            (header, data.clone())
        })
    }

    /// Whether an entry that is not applied yet may touch any of the pieces.
    pub(super) fn is_about_to_change(&self, log: &RaftLog<GroupLog>, applied: u64) -> bool {
        let touches = |header: &Bytes| {
            let header: Option<EntryHeader> = EntryHeader::decode(header).ok();
            header
                .as_ref()
                .and_then(ClientWrite::of)
                .is_some_and(|ClientWrite { blocks, .. }| {
                    let next: usize = self.pieces.partition_point(|piece| piece.blocks.end <= blocks.start);
                    self.pieces
                        .get(next)
                        .is_some_and(|piece| piece.blocks.start < blocks.end)
                })
        };
        (applied + 1..=log.store.last()).any(|index| log.store.get(index).is_none_or(|entry| touches(&entry.header)))
            || log.unstable_entries().iter().map(header_of).any(touches)
    }
}
