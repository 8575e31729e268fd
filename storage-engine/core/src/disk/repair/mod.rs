//! Read repair: fetches corrupt blocks from peers, serves the peers' requests for theirs, and writes the good copy back.
//!
//! A mapped block is *corrupt* when reading it fails or its checksum does not match. All replicas of a volume have the same blocks with
//! the same checksums, so a peer can supply it. The reader waits meanwhile, and never gets data that fails its checksum.
//!
//! # Fetching ([`ask`])
//! Each corrupt block is first reread on its own, because one bad sector fails a whole long read. Blocks that are still corrupt are
//! requested from one peer after another. A peer returns only blocks that it has under the same checksum and that match it. The reply's
//! checksums are verified on arrival, and here again against the map's.
//! - If all blocks are found, the read continues.
//! - If *every* other voter reports its copy corrupt too, the block is *lost*: a client gets an error that names it, once that is on the
//!   media ([`record`]), and whatever copies it gets a placeholder (`docs/internals/repair.md`). An offline member may have a good copy, so
//!   fewer reports are not enough.
//! - Otherwise the reader is told within a second to retry, and the client sees a pause. After [`loss::TIMEOUT`] the block is lost,
//!   rather than wait for a member that may never return. It is listed ([`lost`]), and requested again when one does.
//!
//! A volume's block is requested by address. An old entry's payload is requested by index and term, which are the same in all Raft
//! logs, so even data that the volume has since overwritten is found.
//!
//! # Why writing back ([`heal`]) is safe
//! The original bytes are written to their original location, as a durable write of one block outside any frame.
//! - *It never overlaps a frame in flight.* A block is repaired only if a map or the log refers to it, and its frame is durable by
//!   then. New frames go to the log's cursor, after all durable ones. No two write-backs of a block overlap.
//! - *It neither looks like a torn tail nor hides one.* Recovery verifies only payload for which no later durable frame vouches. A
//!   write-back waits until its block's frame is vouched for ([`crate::log::LogWriter::is_vouched`]), and never touches frame headers.
//!   So recovery does not examine its result.
//! - *A crash during the write* leaves either the correct block or one that still fails its checksum. The next read repairs it again.
//! - *Nothing is written blindly.* A block is written only if it was found corrupt when read on its own, and only with bytes that match
//!   its checksum. The location still belongs to that block: a segment is not reused while a repair or write-back refers to it
//!   (`disk::space::segments`).
//! - *A failed write-back* is treated like any failed durable write: the disk's state can no longer be trusted.
//! - *A completed write-back* is read back. If it does not read back, the block is not repaired, and its bytes are kept
//!   ([`unwritable`]). Its segment is tested before it is used again ([`clear`]).
//!
//! # Serving peers ([`serve`])
//! The map or the log gives the location, and the block is read from the disk. If it is corrupt here too, that is counted and reported
//! to the peer, and this replica begins a repair of its own ([`findings`]).
//!
//! # Limits
//! Concurrent repairs, replies and write-backs are bounded per disk. Excess requests are told to retry, and an excess write-back is
//! left to the block's next read. One message requests at most the blocks of one entry.

pub(crate) mod ask;
mod clear;
pub(crate) mod findings;
mod heal;
mod known;
pub(crate) mod loss;
pub(crate) mod lost;
mod record;
pub(crate) mod serve;
mod unwritable;

pub use heal::WRITE_BACKS_MAX;
pub(crate) use heal::{REWRITE_PAUSE, REWRITES_MAX};

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_format::lost::is_placeholder;

use crate::disk::{DiskContext, HeldEntry, StateRow};
use crate::event::{Damage, DamageCounts, DiskFault, IoId, Report};
use crate::time::Timestamp;

/// The reader that waits for a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consumer {
    /// A piece of a read by the group `reader`, which may be a clone of the volume that has the blocks.
    Read { reader: GroupId, read: u64, piece: usize },
    /// The payload of an old entry, for a follower.
    Outbox(HeldEntry),
    /// Data for a state transfer to a replica that catches up.
    CatchUp(StateRow),
    /// The payload of a command, for the external state machine.
    External { index: u64 },
    /// The payload of an uncommitted entry that is being rewritten. `serial` numbers the attempt.
    Uncommitted { serial: u64, index: u64 },
    /// The scrub read `serial`. A scrub that verifies a replica waits for every donor's answer.
    Scrub { serial: u64, is_verifying: bool },
    /// A retry of blocks that are already on the list of lost blocks.
    Listed,
    /// A read of another version with the same checksum, from the volume or its source, to replace lost blocks at
    /// `lba`.
    Twin { of: GroupId, lba: u64 },
    /// No reader waits. Whatever needs the blocks reads them again later.
    Later,
}

/// How a repair ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RepairOutcome {
    /// Every block, in order.
    Found(Vec<Bytes>),
    /// Not every member has answered, so the reader should retry.
    Unanswered,
    /// Some blocks have no intact copy.
    Lost {
        /// The address of the first lost block, and the number of lost blocks.
        at: u64,
        count: u64,
        /// Every block, in order, with placeholders for the lost ones.
        blocks: Vec<Bytes>,
    },
}

/// A repair that has ended, for the group that waits for it.
pub(crate) struct Ended {
    pub(crate) group: GroupId,
    pub(crate) consumer: Consumer,
    pub(crate) outcome: RepairOutcome,
}

pub(crate) struct Repairs {
    asking: ask::Asking,
    serving: serve::Serving,
    healing: heal::Healing,
    unwritable: unwritable::Unwritable,
    clearing: clear::Clearing,
    known: known::KnownDamage,
    recording: record::Recording,
    totals: DamageCounts,
    ended: VecDeque<Ended>,
    findings: VecDeque<findings::Finding>,
    /// A retry of the listed lost blocks was requested, and has not ended.
    is_retry_owed: bool,
    /// The drive has had a bad sector since the last complete surface scan.
    is_surface_owed: bool,
    /// The disks with a fenced replica of each volume.
    donors: BTreeMap<GroupId, Vec<DiskId>>,
}

impl Ended {
    /// The group that waits for the repair's outcome.
    pub(crate) const fn waiting(&self) -> GroupId {
        match self.consumer {
            Consumer::Read { reader, .. } | Consumer::Twin { of: reader, .. } => reader,
            _ => self.group,
        }
    }
}

impl Repairs {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            // Request ids start from the clock, so that a reply to a request from before a restart matches no new one.
            asking: ask::Asking::new(now.as_nanos()),
            serving: serve::Serving::default(),
            healing: heal::Healing::default(),
            unwritable: unwritable::Unwritable::default(),
            clearing: clear::Clearing::default(),
            known: known::KnownDamage::default(),
            recording: record::Recording::default(),
            totals: DamageCounts::default(),
            ended: VecDeque::new(),
            findings: VecDeque::new(),
            is_retry_owed: false,
            is_surface_owed: false,
            donors: BTreeMap::new(),
        }
    }

    pub(crate) fn take_ended(&mut self) -> Option<Ended> {
        self.ended.pop_front()
    }

    pub(crate) fn donors(&self, group: GroupId) -> &[DiskId] {
        self.donors.get(&group).map_or(&[], Vec::as_slice)
    }

    /// Sets the disks with a fenced replica of the volume. Returns whether they changed.
    pub(crate) fn set_donors(&mut self, group: GroupId, mut disks: Vec<DiskId>) -> bool {
        disks.sort_unstable();
        disks.dedup();
        let has_changed: bool = self.donors(group) != disks;
        self.donors.insert(group, disks);
        has_changed
    }

    /// Whether a repair for this consumer is under way.
    pub(crate) fn is_working_for(&self, consumer: Consumer) -> bool {
        self.asking.is_for(consumer)
    }

    /// Whether a block of the disk was found corrupt lately, and is not repaired.
    pub(crate) fn is_corrupt(&self, block: u64) -> bool {
        self.known.since(block).is_some()
    }

    /// How many write-backs are queued or in progress.
    pub(crate) fn write_backs(&self) -> usize {
        self.healing.count()
    }

    /// The I/O id of the oldest write-back in flight.
    pub(crate) fn oldest_write_back(&self) -> Option<IoId> {
        self.healing.oldest()
    }

    /// Whether a repair or a write-back refers to one of these disk blocks.
    pub(crate) fn refers_to(&self, blocks: &Range<u64>) -> bool {
        self.asking.refers_to(blocks) || self.healing.refers_to(blocks)
    }

    /// Forgets these disk blocks, because they are about to be reused.
    pub(crate) fn forget_blocks(&mut self, blocks: &Range<u64>) {
        self.known.forget_blocks(blocks);
        self.unwritable.forget_blocks(blocks);
    }

    /// The number of locations at which writes do not read back. Each counts as one block.
    pub(crate) fn unwritable_blocks(&self) -> u64 {
        (self.unwritable.count() + self.clearing.failed_count()) as u64
    }

    /// The corruption counts of the whole disk so far.
    pub(crate) fn totals(&self) -> DamageCounts {
        self.totals
    }

    /// The corruption counts of one group so far.
    pub(crate) fn counts(&self, group: GroupId) -> DamageCounts {
        self.known.counts(group)
    }

    /// See [`crate::event::GroupStatus::has_read_errors`].
    pub(crate) fn has_read_errors(&self, group: GroupId) -> bool {
        self.known.has_read_errors(group)
    }

    /// Drops all repairs and counts of a group that has left this disk.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.asking.forget(group);
        self.serving.forget(group);
        // Write-backs in flight are harmless: their blocks are not reused before they end.
        self.healing
            .cancel(|heal| heal.owner.is_some_and(|owner| owner.group == group));
        self.unwritable.forget(group);
        self.known.forget(group);
        self.ended.retain(|ended| ended.group != group);
        self.recording.held.retain(|(_, ended)| ended.group != group);
        self.findings.retain(|finding| finding.group != group);
        self.donors.remove(&group);
    }

    pub(crate) fn first_finding(&self) -> Option<findings::Finding> {
        self.findings.front().copied()
    }

    pub(crate) fn pop_finding(&mut self) {
        self.findings.pop_front();
    }

    pub(crate) const fn is_retry_owed(&self) -> bool {
        self.is_retry_owed
    }

    pub(crate) const fn note_retry(&mut self, is_owed: bool) {
        self.is_retry_owed = is_owed;
    }

    pub(crate) const fn is_surface_owed(&self) -> bool {
        self.is_surface_owed
    }

    pub(crate) const fn end_surface_scan(&mut self) {
        self.is_surface_owed = false;
    }
}

impl DiskContext {
    pub(crate) fn tick_repairs(&mut self) {
        self.check_repairs();
        self.release_recorded();
        let now = self.now;
        self.repairs.known.tick(now);
        self.repairs.healing.tick(now);
    }

    /// Rewrites all [`Repairs::unwritable_blocks`], so that the count is current once the write-backs have ended.
    pub(crate) fn retry_unwritable(&mut self) {
        self.rewrite_unwritable();
        self.rewrite_quarantined();
    }

    /// Logs and counts, once, a disk block that was read on its own and is unreadable or does not match `crc`. The
    /// placeholder of a lost block is not counted, since it is no fault of this disk.
    fn note_damage(&mut self, group: GroupId, disk_block: u64, crc: u32, read: Result<&[u8], &DiskFault>) {
        if read.is_ok_and(|data| is_placeholder(data, crc)) {
            self.note_placeholder(group, disk_block);
        } else if self.repairs.known.damaged(group, disk_block, self.now) {
            let disk = self.config.disk;
            let fault = read.map_or_else(DiskFault::to_string, |_| "its checksum fails".to_owned());
            tracing::error!(%group, %disk, disk_block, fault, "a block is damaged");
            self.count_damage(group, Damage::Found, 1);
        }
    }

    fn count_damage(&mut self, group: GroupId, damage: Damage, blocks: u64) {
        if blocks > 0 {
            self.repairs.known.count(group, damage, blocks);
            self.repairs.totals.add(damage, blocks);
            self.report(Report::Damage { group, damage, blocks });
        }
    }
}
