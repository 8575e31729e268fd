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

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::holder::Holder;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_format::base::Base;
use cairn_format::checksum::block_crcs;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader};
use cairn_format::lost::{CRC_UNKNOWN, placeholder};
use cairn_format::peer::GatewayResult;

use super::Group;
use super::message::header_of;
use crate::disk::base::{Shown, ShownContent};
use crate::disk::postponed::Postponed;
use crate::disk::{DiskContext, Origin};
use crate::event::{CHUNK_BLOCKS, Command, CommandId, CommandReply, RestoreStep, Supplied};
use crate::map::{MapRun, Missing};
use crate::time::Timestamp;

/// Chunks that are noted, and told to the worker at once: 8 MiB. Those who need others ask again anyway.
const WANTED_MAX: usize = 32;
/// After so long the worker is asked for a lost chunk again: somebody may have put its object back.
const LOST_TIME: Duration = Duration::from_secs(5);

/// The checksums under which a payload is stored.
type Checksums = fn(&[u8]) -> Vec<u32>;

/// What a leader knows of its readers. A new one learns it anew.
#[derive(Default)]
pub(super) struct Demand {
    wanted: Vec<u64>,
    /// Those that the worker was last told.
    asked: Vec<u64>,
    /// With the time until which reads fail.
    lost: BTreeMap<u64, Timestamp>,
}

impl Demand {
    /// Whether a reader waits for any of these.
    fn awaits(&self, pieces: &[Supplied]) -> bool {
        self.wanted.iter().chain(&self.asked).any(|chunk| {
            let blocks: Range<u64> = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
            pieces
                .iter()
                .any(|piece| piece.blocks.start < blocks.end && blocks.start < piece.blocks.end)
        })
    }

    /// What a reader is told who would get this, if any of it is missing.
    pub(super) fn refuse(&mut self, found: &[Shown<'_>], now: Timestamp) -> Option<GatewayResult> {
        let mut refusal: Option<GatewayResult> = None;
        for shown in found
            .iter()
            .filter(|shown| matches!(shown.content, ShownContent::InBackup))
        {
            for chunk in shown.lba.0 / CHUNK_BLOCKS..(shown.lba.0 + shown.blocks).div_ceil(CHUNK_BLOCKS) {
                if self.lost.get(&chunk).is_some_and(|until| now < *until) {
                    let reason: String = format!(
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

impl Group {
    /// Serves a worker. Of a volume that is whole all steps are done at once.
    pub(crate) fn restore(&mut self, context: &mut DiskContext, id: CommandId, step: RestoreStep) {
        let (origin, group) = (Origin::Command(id), self.spec.group);
        if !self.may_propose(context, origin) {
            return;
        }
        let is_for_standby: bool = matches!(step, RestoreStep::MarkLost { standby: Some(_), .. });
        if !is_for_standby && !self.map.base().is_some_and(Base::is_backup) {
            return context.reply(group, origin, GatewayResult::Done);
        }
        let answer: Result<Option<GatewayResult>, Missing> = match &step {
            RestoreStep::Wanted => {
                // Readers have asked again while a chunk was on its way.
                let is_missing = |chunk: &u64| {
                    let blocks: Range<u64> = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
                    self.map.look(|_| !self.missing(&blocks).is_empty()).unwrap_or(true)
                };
                let wanted: Vec<u64> = self.demand.wanted.iter().copied().filter(is_missing).collect();
                self.demand.wanted.clear();
                if !wanted.is_empty() {
                    self.demand.asked.clone_from(&wanted);
                }
                return context.end_command(id, Ok(CommandReply::Wanted(wanted)));
            }
            RestoreStep::Lost(chunk) => {
                self.demand.lost.retain(|_, until| context.now < *until);
                self.demand.lost.insert(*chunk, context.now.after(LOST_TIME));
                Ok(Some(GatewayResult::Done))
            }
            RestoreStep::Complete { generation, .. } if *generation != self.members.applied().generation() => {
                let reason: String = format!("group {group} was salvaged during its restore");
                return context.refuse(id, reason);
            }
            RestoreStep::Complete { below, .. } => Ok(self.complete(context, origin, *below)),
            RestoreStep::Supply(pieces)
                if self.witnessing.spares_witness(
                    context,
                    &self.members,
                    &self.follower_space,
                    self.demand.awaits(pieces),
                ) =>
            {
                let reason: String = format!(
                    "a replica of group {group} is missing, and the witness keeps its space for clients: start that replica's node"
                );
                return context.refuse(id, reason);
            }
            RestoreStep::Supply(pieces) => self.supply(context, origin, pieces, block_crcs),
            RestoreStep::MarkLost { blocks, standby } => self.mark_lost(context, origin, blocks, *standby),
        };
        match answer {
            Ok(None) => {}
            Ok(Some(result)) => context.reply(group, origin, result),
            Err(evicted) => context.postpone(Postponed::Command(id, Command::Restore(group, step)), group, evicted),
        }
    }

    /// The answer, unless it comes with an entry.
    fn complete(&mut self, context: &mut DiskContext, origin: Origin, below: Lba) -> Option<GatewayResult> {
        let left: Range<u64> = self.map.base_range();
        let skip @ 1.. = below.0.min(left.end).saturating_sub(left.start) else {
            return Some(GatewayResult::Done);
        };
        let header: EntryHeader = EntryHeader::Fill {
            lba: Lba(left.start),
            skip,
            block_crcs: Vec::new(),
        };
        self.propose(context, origin, &header, Bytes::new());
        None
    }

    /// Writes placeholders. A standby's are writes of its holder, and are fenced with it.
    fn mark_lost(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        blocks: &Range<u64>,
        standby: Option<Holder>,
    ) -> Result<Option<GatewayResult>, Missing> {
        let count: u64 = blocks.end.saturating_sub(blocks.start);
        if !(1..=ENTRY_BLOCKS_MAX.into()).contains(&count) || blocks.end > self.map.size_blocks() {
            let error: BlockError = BlockError::Invalid("1 to 256 blocks of the volume can be marked as lost");
            return Ok(Some(GatewayResult::Failed(error)));
        }
        let piece: Supplied = Supplied {
            blocks: blocks.clone(),
            data: placeholder(CRC_UNKNOWN)
                .repeat(usize::try_from(count).unwrap_or(0))
                .into(),
        };
        let crcs: Checksums = |data| vec![CRC_UNKNOWN; data.len() / BLOCK_SIZE as usize];
        match standby {
            None => self.supply(context, origin, &[piece], crcs),
            Some(_) if !self.leads_with_all_applied() => Ok(Some(GatewayResult::Retry)),
            Some(holder) if holder != self.attachment.holder() => {
                Ok(Some(GatewayResult::Failed(self.attachment.fenced())))
            }
            Some(_) => {
                self.write(context, origin, &self.header_for(&piece, crcs), piece.data);
                Ok(None)
            }
        }
    }

    /// Which of these blocks are missing.
    fn missing(&self, blocks: &Range<u64>) -> Vec<Range<u64>> {
        let shown: Range<u64> = self.map.base_range();
        let (start, end): (u64, u64) = (blocks.start.max(shown.start), blocks.end.min(shown.end));
        if start >= end {
            return Vec::new();
        }
        let holes = self
            .map
            .now()
            .runs(Lba(start), end - start)
            .filter(|run| matches!(run, MapRun::Hole { .. }));
        holes.map(|hole| hole.lba().0..hole.lba().0 + hole.blocks()).collect()
    }

    /// The answer, unless it comes with the last entry.
    fn supply(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        pieces: &[Supplied],
        crcs: Checksums,
    ) -> Result<Option<GatewayResult>, Missing> {
        let is_sound = |Supplied { blocks, data }: &Supplied| {
            let count: u64 = blocks.end.saturating_sub(blocks.start);
            count <= ENTRY_BLOCKS_MAX.into() && [0, count * BLOCK_BYTES].contains(&(data.len() as u64))
        };
        if !pieces.iter().all(is_sound) || !pieces.is_sorted_by(|one, next| one.blocks.end <= next.blocks.start) {
            return Ok(Some(GatewayResult::Failed(BlockError::Invalid(
                "pieces have at most 256 whole blocks, and follow one another",
            ))));
        }
        let mut needed: Vec<Supplied> = self.map.look(|_| {
            pieces
                .iter()
                .flat_map(|piece| self.missing(&piece.blocks).into_iter().map(|blocks| piece.part(blocks)))
                .collect()
        })?;
        if !self.leads_with_all_applied() || self.is_about_to_change(&needed) || context.is_log_full(self.spec.group) {
            return Ok(Some(GatewayResult::Retry));
        }
        let blocks: u64 = needed.iter().map(|piece| piece.data.len() as u64 / BLOCK_BYTES).sum();
        let Some(last) = needed.pop() else {
            return Ok(Some(GatewayResult::Done));
        };
        if let Some(refusal) = self.refuse_restore(context, blocks) {
            return Ok(Some(refusal));
        }
        if !self.claim_free(context, blocks)
            || !needed
                .into_iter()
                .all(|piece| self.append(context, &self.header_for(&piece, crcs), piece.data))
        {
            return Ok(Some(GatewayResult::Retry));
        }
        self.propose(context, origin, &self.header_for(&last, crcs), last.data);
        Ok(None)
    }

    fn header_for(&self, piece: &Supplied, crcs: Checksums) -> EntryHeader {
        let (epoch, lba) = (self.attachment.epoch(), Lba(piece.blocks.start));
        match piece.data.is_empty() {
            true => EntryHeader::Zero {
                epoch,
                lba,
                blocks: piece.blocks.end - lba.0,
                allocate: false,
            },
            false => EntryHeader::Write {
                epoch,
                lba,
                block_crcs: crcs(&piece.data),
            },
        }
    }

    /// Whether an entry that is not applied yet may touch any of these, which are in order.
    fn is_about_to_change(&self, pieces: &[Supplied]) -> bool {
        let touches = |header: &Bytes| {
            let (first, blocks): (u64, u64) = match EntryHeader::decode(header) {
                Ok(EntryHeader::Write { lba, block_crcs, .. }) => (lba.0, block_crcs.len() as u64),
                Ok(EntryHeader::Zero { lba, blocks, .. }) => (lba.0, blocks),
                _ => return false,
            };
            let next: Option<&Supplied> = pieces.get(pieces.partition_point(|piece| piece.blocks.end <= first));
            next.is_some_and(|piece| piece.blocks.start < first + blocks)
        };
        let (stored, unstable) = (self.node.store(), self.node.raft.raft_log.unstable_entries());
        (self.applied.index() + 1..=stored.last())
            .any(|index| stored.get(index).is_none_or(|entry| touches(&entry.header)))
            || unstable.iter().map(header_of).any(touches)
    }
}
