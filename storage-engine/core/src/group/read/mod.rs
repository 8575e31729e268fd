//! Linearizable reads at the leader: confirmed by its lease or else by ReadIndex, then read from the locations in the map.
//!
//! Random writes fragment a volume on the disk. Fragments that lie close together are coalesced into one read, gaps included, because a
//! few extra blocks cost less than another read. If such a read fails, each fragment is treated as lost, and so is reread on its own
//! before a peer is asked for it.

mod follower_read;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{Allocation, BlockError, StatusExtent};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::{BlockPiece, GatewayResult, RepairSource};
use raft::ReadState;

use self::follower_read::Completeness;
use super::Group;
use super::flatten::FillPlan;
use super::lost_blocks::copies_placeholders;
use super::revert::WriteBack;
use crate::disk::base::{self, MapRead, Query, Shown, ShownContent};
use crate::disk::joint_read::{JointRead, PiecePlace, join_reads, slice_of};
use crate::disk::pager::LookupError;
use crate::disk::postponed::Postponed;
use crate::disk::repair::RepairOutcome;
use crate::disk::repair::loss::Loss;
use crate::disk::{DiskContext, Origin, ReadPurpose, blocks_match};
use crate::event::DiskFault;
use crate::map::locate::{Located, PageAt};
use crate::map::{DiskRun, View};
use crate::mutation::mutated;
use crate::ring::Ring;
use crate::time::Timestamp;

/// A read that waits for Raft to confirm that this replica still leads, or for an entry to be applied.
struct Confirming {
    token: u64,
    origin: Origin,
    query: Query,
    /// The log index that must be applied before the read is served; `None` until Raft has confirmed leadership.
    index: Option<u64>,
    since: Timestamp,
}

/// The result of looking a read or block status request up in the block maps.
pub(crate) enum ReadAnswer {
    Blocks(Vec<Shown<'static>>),
    Status(Vec<StatusExtent>),
}

enum ReadPiece {
    Pending {
        /// The volume that stores the blocks: the one that is read, or one that it is a clone of.
        home: GroupId,
        lba: Lba,
        /// The disk block at which the data starts.
        block: u64,
        crcs: Vec<u32>,
    },
    Data(Bytes),
    /// Blocks of which some came from a peer, or are placeholders.
    Repaired(Vec<Bytes>),
    Zeros(u32),
}

/// The consumer of a read's data.
enum Reader {
    Client(Origin),
    /// This replica, which is flattening its clone.
    Filling(FillPlan),
    Reverting(WriteBack),
}

/// A read that waits for its blocks from the disk.
struct Gathering {
    reader: Reader,
    /// The bytes of data that are read from the disk, without zeros.
    bytes: usize,
    pieces: Vec<ReadPiece>,
    /// The locations of the data pieces, sorted by disk block.
    places: Vec<PiecePlace>,
    missing: usize,
    /// The reply to send instead of data, if a piece has failed or must be retried.
    failure: Option<GatewayResult>,
}

#[derive(Default)]
pub(super) struct Reads {
    token_last: u64,
    confirming: Vec<Confirming>,
    gathering: Ring<Gathering>,
    read_last: u64,
    completeness: Completeness,
}

impl Reads {
    pub(super) const fn is_confirming(&self) -> bool {
        !self.confirming.is_empty()
    }
}

impl Group {
    /// Serves a read: at once under the leader's lease, or else after Raft's ReadIndex has confirmed its leadership.
    pub(crate) fn query(&mut self, context: &mut DiskContext, origin: Origin, query: Query) {
        if matches!(query, Query::Blocks { snapshot: None, .. }) {
            context.throttle.volume_read(context.now);
        }
        if self.serves_snapshot_alone(context, origin, query) {
            return self.answer(context, origin, query, self.applied.index());
        }
        let may_read_early = self.is_leader() && mutated!(context.seeded, ReadsBeforeOwnTerm);
        if !self.leads_with_all_applied() && !may_read_early {
            return match self.is_leader() {
                true => context.reply(self.spec.group, origin, GatewayResult::Retry),
                false => self.refuse_not_leading(context, origin),
            };
        }
        let is_leased = self.lease_end(context).is_some_and(|end| context.now < end);
        if is_leased || mutated!(context.seeded, ReadsWithoutLease) {
            let committed = self.node.raft.raft_log.committed;
            let Some(index) = blocks_of(query).and_then(|blocks| self.early_acks.unapplied_write_to(context, &blocks))
            else {
                return self.answer(context, origin, query, committed);
            };
            return self.reads.confirming.push(Confirming {
                token: 0,
                origin,
                query,
                index: Some(index),
                since: context.now,
            });
        }
        self.reads.token_last += 1;
        let token = self.reads.token_last;
        self.reads.confirming.push(Confirming {
            token,
            origin,
            query,
            index: None,
            since: context.now,
        });
        self.node.read_index(token.to_le_bytes().to_vec());
    }

    /// Locates blocks for the gateway's fast path, with their checksums. `None` unless they may be read under the
    /// lease, and are data in few runs.
    pub(crate) fn locate(
        &self,
        context: &DiskContext,
        lba: Lba,
        blocks: usize,
        page: Option<&PageAt<'_>>,
    ) -> Option<Located> {
        let is_current: bool = self
            .early_acks
            .unapplied_write_to(context, &(lba.0..lba.0 + blocks as u64))
            .is_none();
        let may_read: bool = is_current
            && !self.attachment.holder().may_rewrite()
            && self.leads_with_all_applied()
            && context.now < self.lease_end(context)?;
        may_read.then(|| self.map.locate(lba, blocks, page))?
    }

    /// When the leader's lease ends, by this core's clock; `None` if this replica has none.
    pub(crate) fn lease_end(&self, context: &DiskContext) -> Option<Timestamp> {
        let others = self.other_voters();
        let since = self.lease.held_since(self.term(), others, context.now)?;
        let mut lease = context.config.timing.lease();
        if mutated!(context.seeded, LeaseTooLong) {
            lease *= 4;
        }
        if mutated!(context.seeded, LeaseKeptInHibernation) && self.is_hibernating() {
            lease *= 1000;
        }
        self.is_leader().then(|| since.after(lease))
    }

    /// Answers a read for which leadership is confirmed. Everything up to `index` must be visible to it.
    fn answer(&mut self, context: &mut DiskContext, origin: Origin, query: Query, index: u64) {
        match query {
            Query::Barrier => self.external.add_barrier(context, index, origin),
            Query::Reservations => {
                let table: Vec<u8> = self.attachment.reservations().to_vec();
                context.reply(self.spec.group, origin, GatewayResult::Reservations(table));
            }
            Query::Account(snapshot) => {
                let account = self.attachment.account_for(&self.map, snapshot);
                context.reply(self.spec.group, origin, GatewayResult::Account(account.into()));
            }
            Query::Blocks { .. } if origin.is_background() => {
                let group: GroupId = self.spec.group;
                if context.latency.is_stalled(context.now) {
                    return context.reply(group, origin, GatewayResult::Retry);
                }
                context.background.push(MapRead { group, origin, query }, context.now);
            }
            // Repeated reads would pile up in front of a stalled disk.
            Query::Blocks { .. } if context.reading.waiting() > 0 && context.latency.is_stalled(context.now) => {
                context.reply(self.spec.group, origin, GatewayResult::Retry);
            }
            // All acknowledged writes to these blocks are applied here.
            Query::Blocks { .. } | Query::Status { .. } => {
                let group = self.spec.group;
                let read = MapRead { group, origin, query };
                if self.map.base().is_some() {
                    return context.mailbox.post_map_read(read);
                }
                let shown = self.shown(&BTreeMap::new(), query);
                self.answer_with(context, read, shown);
            }
        }
    }

    /// Looks a read or block status request up in the volume's block map, and in those of a clone's bases.
    pub(crate) fn shown(
        &self,
        groups: &BTreeMap<GroupId, Self>,
        query: Query,
    ) -> Result<ReadAnswer, LookupError<GatewayResult>> {
        let home = self.spec.group;
        let refused = |error| LookupError::Refused(GatewayResult::Failed(error));
        match query {
            Query::Barrier | Query::Reservations | Query::Account(_) => Err(LookupError::Refused(GatewayResult::Retry)),
            Query::Blocks { opened, .. } | Query::Status { opened, .. } if self.attachment.supersedes(opened) => {
                Err(refused(BlockError::Superseded))
            }
            Query::Blocks {
                lba, blocks, snapshot, ..
            } => {
                let blocks = u64::from(blocks);
                let view = self.view(snapshot, lba, blocks).map_err(refused)?;
                let mut found = Vec::new();
                base::walk(groups, (home, view), lba.0..lba.0 + blocks, &mut |shown| {
                    found.push(shown.into_owned());
                    true
                })?;
                Ok(ReadAnswer::Blocks(found))
            }
            Query::Status {
                lba,
                blocks,
                extents_max,
                snapshot,
                ..
            } => {
                let view = self.view(snapshot, lba, blocks).map_err(refused)?;
                let mut extents = Vec::new();
                base::walk(
                    groups,
                    (home, view),
                    base::step_of(groups, view, lba.0..lba.0 + blocks),
                    &mut |shown| note_extent(&mut extents, &shown, extents_max),
                )?;
                Ok(ReadAnswer::Status(extents))
            }
        }
    }

    /// Serves a read from its block map lookup, or postpones it if that needs evicted leaves. It then sees a later
    /// state, which is still linearizable: all writes acknowledged before the read were applied already, and whatever
    /// this replica applies since is committed, whoever leads.
    pub(crate) fn answer_with(
        &mut self,
        context: &mut DiskContext,
        read: MapRead,
        shown: Result<ReadAnswer, LookupError<GatewayResult>>,
    ) {
        // While a background read was queued, a state transfer may have replaced the replica's snapshots.
        if read.origin.is_background()
            && !self.leads_with_all_applied()
            && !self.serves_snapshot_alone(context, read.origin, read.query)
        {
            return context.reply(self.spec.group, read.origin, GatewayResult::Retry);
        }
        let result = match shown {
            // A gateway that times out asks again, so replies would pile up in front of a slow link.
            Ok(ReadAnswer::Blocks(_)) if matches!(read.origin, Origin::Peer(disk, _) if context.is_link_full(disk)) => {
                GatewayResult::Retry
            }
            Ok(ReadAnswer::Blocks(found)) => {
                if let Some(refusal) = self.demand.refuse(&found, context.now) {
                    return context.reply(self.spec.group, read.origin, refusal);
                }
                let reads = self.gather(context, Reader::Client(read.origin), found);
                if let Query::Blocks {
                    lba,
                    blocks,
                    snapshot: None,
                    ..
                } = read.query
                    && self.map.base().is_none()
                {
                    context.note_client_read(self.spec.group, lba.0..lba.0 + u64::from(blocks), reads);
                }
                return;
            }
            Ok(ReadAnswer::Status(extents)) => GatewayResult::Status(extents),
            Err(LookupError::Refused(result)) => result,
            Err(LookupError::Evicted(group, missing)) => {
                return context.postpone(Postponed::Read(read), group, missing);
            }
        };
        context.reply(self.spec.group, read.origin, result);
    }

    pub(super) fn note_read_states(&mut self, context: &mut DiskContext, states: Vec<ReadState>) {
        for state in states {
            let Ok(token) = state.request_ctx.as_slice().try_into().map(u64::from_le_bytes) else {
                continue;
            };
            for waiting in &mut self.reads.confirming {
                if waiting.token == token {
                    waiting.index = Some(state.index);
                }
            }
        }
        self.release_confirmed(context);
    }

    fn release_confirmed(&mut self, context: &mut DiskContext) {
        if self.reads.confirming.is_empty() {
            return;
        }
        let applied = self.applied.index();
        let is_due = |waiting: &Confirming| waiting.index.is_some_and(|index| index <= applied);
        let (due, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.reads.confirming).into_iter().partition(is_due);
        self.reads.confirming = waiting;
        for read in due {
            self.answer(context, read.origin, read.query, read.index.unwrap_or(applied));
        }
    }

    /// Reads that Raft has not confirmed in an election timeout are asked again by their gateways.
    pub(super) fn expire_reads(&mut self, context: &mut DiskContext) {
        if self.reads.confirming.is_empty() {
            return;
        }
        let delay: Option<Duration> = self
            .members
            .most_delayed_disk(context)
            .map(|disk| context.link_delay(disk));
        let timeout: Duration = context.config.timing.election_timeout() + delay.unwrap_or_default();
        let now = context.now;
        let is_old = |waiting: &mut Confirming| now.since(waiting.since) > timeout;
        for read in self.reads.confirming.extract_if(.., is_old) {
            context.reply(self.spec.group, read.origin, GatewayResult::Retry);
        }
    }

    /// Releases the accounting of the client reads in flight, which go unanswered because the replica is being dropped.
    pub(super) fn forget_gathering(&mut self, context: &mut DiskContext) {
        for gathering in std::mem::take(&mut self.reads.gathering).into_values() {
            if let Reader::Client(origin) = gathering.reader {
                context.read_ended(origin, gathering.bytes);
            }
        }
    }

    pub(super) fn abandon_reads(&mut self, context: &mut DiskContext) {
        for read in std::mem::take(&mut self.reads.confirming) {
            self.refuse_not_leading(context, read.origin);
        }
    }

    /// The view that a read uses: a snapshot, or the live volume. The replica has applied everything acknowledged, so a
    /// missing snapshot was deleted or never created.
    pub(super) fn view(&self, snapshot: Option<SnapshotId>, lba: Lba, blocks: u64) -> Result<View<'_>, BlockError> {
        let Some(snapshot) = snapshot else {
            return match self.attachment.revert() {
                None if self.attachment.holder().is_fence() => {
                    Err(BlockError::Io("the volume is a standby: read a snapshot".to_owned()))
                }
                None => Ok(self.map.now()),
                Some(_) => Err(BlockError::Io("the volume is being reverted".to_owned())),
            };
        };
        let view = self.map.snapshot(snapshot);
        let view = view.ok_or_else(|| BlockError::Io(format!("there is no snapshot {snapshot} of the volume")))?;
        if lba.0 + blocks > view.size_blocks() {
            return Err(BlockError::OutOfRange {
                offset: lba.0 * BLOCK_BYTES,
                length: blocks * BLOCK_BYTES,
                size_bytes: view.size_blocks() * BLOCK_BYTES,
            });
        }
        Ok(view)
    }

    /// Reads the located blocks from the disk, coalescing nearby ones. Returns the number of disk reads.
    fn gather(&mut self, context: &mut DiskContext, reader: Reader, found: Vec<Shown<'static>>) -> usize {
        let mut pieces = Vec::with_capacity(found.len());
        let mut places = Vec::with_capacity(found.len());
        for shown in found {
            #[allow(clippy::cast_possible_truncation, reason = "a run of a read of at most 256 blocks")]
            let run_blocks = shown.blocks as u32;
            match shown.content {
                ShownContent::Data { home, block, crcs } => {
                    places.push(PiecePlace {
                        piece: pieces.len(),
                        run: DiskRun::new(block.0, shown.blocks),
                    });
                    pieces.push(ReadPiece::Pending {
                        home,
                        lba: shown.lba,
                        block: block.0,
                        crcs: crcs.into_owned(),
                    });
                }
                ShownContent::InBackup => unreachable!("its reader waits, and nothing is cloned of it"),
                ShownContent::Zeros(_) => match pieces.last_mut() {
                    Some(ReadPiece::Zeros(count)) => *count += run_blocks,
                    _ => pieces.push(ReadPiece::Zeros(run_blocks)),
                },
            }
        }
        let bytes: u64 = places.iter().map(|place| place.run.count * BLOCK_BYTES).sum();
        let missing = places.len();
        places.sort_unstable_by_key(|place| place.run.block);
        let is_background: bool = matches!(reader, Reader::Client(origin) if origin.is_background());
        let reads = join_reads(&places, |block| context.segments.segment_of(block));
        let gathering = Gathering {
            reader,
            bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
            pieces,
            places,
            missing,
            failure: None,
        };
        if missing == 0 {
            self.finish_read(context, gathering);
            return 0;
        }
        self.reads.read_last += 1;
        let read = self.reads.read_last;
        if let Reader::Client(origin) = gathering.reader {
            context.read_begun(origin, gathering.bytes);
        }
        self.reads.gathering.insert(read, gathering);
        let count = reads.len();
        for JointRead { places, blocks } in reads {
            let purpose = ReadPurpose::BlockRead {
                group: self.spec.group,
                read,
                places,
            };
            #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB")]
            let length = ((blocks.end - blocks.start) * BLOCK_BYTES) as u32;
            if is_background {
                context.read_in_background(blocks.start * BLOCK_BYTES, length, purpose);
            } else {
                context.read_in_turn(blocks.start * BLOCK_BYTES, length, purpose);
            }
        }
        count
    }

    /// Reads the next range to flatten from the clone's base.
    pub(super) fn gather_fill(&mut self, context: &mut DiskContext, mut plan: FillPlan) {
        let found = std::mem::take(&mut plan.found);
        self.gather(context, Reader::Filling(plan), found);
    }

    /// Reads data that a revert writes back. The result arrives in a later turn.
    pub(super) fn gather_back(&mut self, context: &mut DiskContext, write: WriteBack, found: Vec<Shown<'static>>) {
        self.gather(context, Reader::Reverting(write), found);
    }

    /// Handles a coalesced disk read: verifies each piece of a client's read in it. Returns the corrupt pieces, which
    /// the caller has repaired from other replicas.
    pub(crate) fn block_read(
        &mut self,
        context: &mut DiskContext,
        read: u64,
        places: Range<usize>,
        result: &Result<Bytes, DiskFault>,
    ) -> Vec<(usize, Loss)> {
        let mut lost = Vec::new();
        let mut begin = None;
        for place in places {
            // An earlier piece may have completed the read.
            let Some(gathering) = self.reads.gathering.get_mut(read) else {
                break;
            };
            let Some(PiecePlace { piece, run }) = gathering.places.get(place).copied() else {
                break;
            };
            let skipped = run.block - *begin.get_or_insert(run.block);
            let Some(ReadPiece::Pending { home, lba, block, crcs }) = gathering.pieces.get_mut(piece) else {
                continue;
            };
            let data = result.as_ref().ok().map(|data| slice_of(data, skipped, run.count));
            if let Some(data) = &data
                && (blocks_match(data, crcs) || mutated!(context.seeded, ReadUnchecked))
            {
                self.gathered(context, read, piece, Ok(ReadPiece::Data(data.clone())));
                continue;
            }
            let loss = Loss {
                group: *home,
                source: RepairSource::Volume,
                at: lba.0,
                block: *block,
                crcs: crcs.clone(),
                data,
            };
            lost.push((piece, loss));
        }
        lost
    }

    /// Makes reads retry that wait for blocks of `gone`, a base that was dropped from this disk.
    pub(crate) fn base_gone(&mut self, context: &mut DiskContext, gone: GroupId) {
        let mut waiting = Vec::new();
        for (read, gathering) in self.reads.gathering.iter() {
            for (piece, pending) in gathering.pieces.iter().enumerate() {
                if matches!(pending, ReadPiece::Pending { home, .. } if *home == gone) {
                    waiting.push((read, piece));
                }
            }
        }
        for (read, piece) in waiting {
            self.gathered(context, read, piece, Err(GatewayResult::Retry));
        }
    }

    /// Whether a client waits for this read.
    pub(crate) fn is_read_of_client(&mut self, read: u64) -> bool {
        let gathering: Option<&mut Gathering> = self.reads.gathering.get_mut(read);
        gathering.is_some_and(|gathering| matches!(gathering.reader, Reader::Client(_)))
    }

    /// The repair of a piece has ended. A lost block fails a client's read. A clone or a revert writes its placeholder.
    pub(crate) fn piece_repaired(
        &mut self,
        context: &mut DiskContext,
        read: u64,
        piece: usize,
        outcome: RepairOutcome,
    ) {
        let gathering: Option<&mut Gathering> = self.reads.gathering.get_mut(read);
        let is_copy: bool = gathering.is_some_and(|gathering| !matches!(gathering.reader, Reader::Client(_)));
        let result = match outcome {
            RepairOutcome::Found(blocks) => Ok(ReadPiece::Repaired(blocks)),
            RepairOutcome::Unanswered => Err(GatewayResult::Retry),
            RepairOutcome::Lost { blocks, .. } if is_copy && copies_placeholders(context, &self.spec) => {
                Ok(ReadPiece::Repaired(blocks))
            }
            RepairOutcome::Lost { at, .. } => {
                let reason = format!("block {at} of the volume is damaged on every replica that answers");
                Err(GatewayResult::Failed(BlockError::Io(reason)))
            }
        };
        self.gathered(context, read, piece, result);
    }

    fn gathered(
        &mut self,
        context: &mut DiskContext,
        read: u64,
        piece: usize,
        result: Result<ReadPiece, GatewayResult>,
    ) {
        let Some(gathering) = self.reads.gathering.get_mut(read) else {
            return;
        };
        if !matches!(gathering.pieces.get(piece), Some(ReadPiece::Pending { .. })) {
            return;
        }
        gathering.missing -= 1;
        gathering.pieces[piece] = ReadPiece::Zeros(0);
        match result {
            Ok(ready) => gathering.pieces[piece] = ready,
            // A permanent failure takes precedence over a retry of other pieces.
            Err(failure) if !matches!(gathering.failure, Some(GatewayResult::Failed(_))) => {
                gathering.failure = Some(failure);
            }
            Err(_) => {}
        }
        if gathering.missing == 0
            && let Some(done) = self.reads.gathering.remove(read)
        {
            if let Reader::Client(origin) = done.reader {
                context.read_ended(origin, done.bytes);
            }
            self.finish_read(context, done);
        }
    }

    fn finish_read(&mut self, context: &mut DiskContext, done: Gathering) {
        let mut pieces: Vec<BlockPiece> = Vec::with_capacity(done.pieces.len());
        for piece in done.pieces {
            match piece {
                ReadPiece::Data(data) => pieces.push(BlockPiece::Data(data)),
                ReadPiece::Repaired(blocks) => pieces.extend(blocks.into_iter().map(BlockPiece::Data)),
                ReadPiece::Zeros(blocks) => pieces.push(BlockPiece::Zeros(blocks)),
                ReadPiece::Pending { .. } => {}
            }
        }
        match done.reader {
            Reader::Client(origin) => {
                let result = done.failure.unwrap_or(GatewayResult::Read(pieces));
                context.reply(self.spec.group, origin, result);
            }
            Reader::Filling(plan) => self.fill_read(context, &plan, &pieces, done.failure.as_ref()),
            Reader::Reverting(write) => {
                if let Some(reverting) = &mut self.reverting {
                    reverting.take_read(context.now, write, &pieces, done.failure.is_some());
                }
            }
        }
    }

    /// Whether this replica answers a query without asking a quorum or holding a lease.
    fn serves_snapshot_alone(&self, context: &DiskContext, origin: Origin, query: Query) -> bool {
        let snapshot: SnapshotId = match query {
            Query::Blocks { snapshot: Some(id), .. } | Query::Status { snapshot: Some(id), .. } => id,
            _ => return false,
        };
        let lacks_data: bool = self.map.is_witness() && !mutated!(context.seeded, WitnessServesReads);
        let may_differ: bool = self.is_itself_set_aside() || self.awaits_findings(context);
        if self.is_leader() || lacks_data || may_differ || self.map.snapshot(snapshot).is_none() {
            return false;
        }
        self.reads
            .trusts_snapshots(context, origin, self.leader().is_some(), &self.applied, &self.map)
    }
}

/// The blocks of the volume itself that a query is about.
fn blocks_of(query: Query) -> Option<Range<u64>> {
    match query {
        Query::Blocks {
            lba,
            blocks,
            snapshot: None,
            ..
        } => Some(lba.0..lba.0 + u64::from(blocks)),
        Query::Status {
            lba,
            blocks,
            snapshot: None,
            ..
        } => Some(lba.0..lba.0 + blocks),
        _ => None,
    }
}

/// Adds a range to the extents of a block status reply. Returns `false` if they are full.
fn note_extent(extents: &mut Vec<StatusExtent>, shown: &Shown<'_>, extents_max: u32) -> bool {
    let allocation = match shown.content {
        ShownContent::Data { .. } | ShownContent::InBackup => Allocation::Data,
        ShownContent::Zeros(allocation) => allocation,
    };
    let length = shown.blocks * BLOCK_BYTES;
    let is_full = extents.len() >= extents_max.max(1) as usize;
    match extents.last_mut() {
        Some(last) if last.allocation == allocation => last.length += length,
        _ if is_full => return false,
        _ => extents.push(StatusExtent { length, allocation }),
    }
    true
}
