//! A group's part in block repair: which peers to ask for lost blocks, and where to find those that peers ask for.

use bytes::Bytes;
use cairn_api::ids::{DiskId, LogIndex, ReplicaId};
use cairn_api::units::Lba;
use cairn_format::entry::{BlockCrcs, EntryId};
use cairn_format::peer::{PeerMessage, RepairRefusal, RepairRequest, RepairSource, WantedBlock};

use super::{Group, LogEntry};
use crate::disk::DiskContext;
use crate::disk::postponed::Postponed;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::serve::{LostBlock, entry_places};
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::event::DiskFault;
use crate::map::Slot;

impl Group {
    /// Asks the other voters for intact copies of corrupt blocks. Learners do not decide whether a block is lost.
    pub(crate) fn find_lost(&self, context: &mut DiskContext, loss: &Loss, consumer: Consumer) {
        let mut voters: Vec<ReplicaId> = self.other_voters().collect();
        voters.sort_by_key(|voter| self.members.applied().is_witness(*voter));
        let peers = voters.into_iter().filter_map(|voter| self.address(voter)).collect();
        context.repair(loss, peers, consumer);
    }

    /// Passes the outcome of a block repair to the part of the replica that waits for it.
    pub(crate) fn repaired(&mut self, context: &mut DiskContext, consumer: Consumer, outcome: RepairOutcome) {
        if matches!(consumer, Consumer::Outbox(_) | Consumer::CatchUp(_)) && !matches!(outcome, RepairOutcome::Found(_))
        {
            self.reach.note_blocked(context.now);
        }
        match consumer {
            Consumer::Read { read, piece, .. } => self.piece_repaired(context, read, piece, outcome),
            Consumer::Outbox(entry) => self.outbox_repaired(context, entry, outcome),
            Consumer::CatchUp(row) => self.catch_up_repaired(context, row, outcome),
            Consumer::External { index } => {
                self.external
                    .repaired(context, self.spec.group, self.node.store(), index, outcome);
            }
            Consumer::Uncommitted { serial, index } => {
                self.uncommitted
                    .repaired(context, &self.spec, &self.node.raft.raft_log, serial, index, outcome);
            }
            Consumer::Twin { lba, .. } => self.stored_blocks().twin_read(context, lba, &outcome),
            Consumer::Scrub { .. } | Consumer::Listed | Consumer::Later => {}
        }
    }

    /// Serves a peer's request for blocks to repair. Only members are answered, except by a fenced replica, which does
    /// not know the new members.
    pub(crate) fn answer_repair(&self, context: &mut DiskContext, from: DiskId, request: RepairRequest) {
        if self.members.replica_on(from).is_none() && !self.donor.is_fenced() {
            tracing::debug!(group = %self.spec.group, %from, "a stranger asks for blocks");
            return;
        }
        match request.source {
            RepairSource::Volume => {
                let place = |wanted: &WantedBlock| self.place_in_volume(context, wanted);
                match self.map.look(|_| request.blocks.iter().map(place).collect()) {
                    Ok(places) => context.serve_repair(from, &request, places),
                    Err(missing) => {
                        let again = Postponed::Peer(from, PeerMessage::RepairRequest(request));
                        context.postpone(again, self.spec.group, missing);
                    }
                }
            }
            RepairSource::Entry { index, term } => {
                self.answer_from_log(context, from, request, EntryId { index, term });
            }
        }
    }

    fn place_in_volume(&self, context: &DiskContext, wanted: &WantedBlock) -> LostBlock {
        // Search the live volume and all snapshots: any block at this address with the right checksum will do.
        let matching = self.map.slots_at(Lba(wanted.at)).filter_map(|slot| match slot {
            Slot::Data { block, crc } if crc == wanted.crc => Some(block.0),
            _ => None,
        });
        let best: Option<u64> = matching.min_by_key(|block| context.repairs.is_corrupt(*block));
        let none: LostBlock = match self.map.is_witness() {
            true => LostBlock::Mirrored,
            false => LostBlock::Absent,
        };
        best.map_or(none, LostBlock::Disk)
    }

    /// The meta group's first applied command from the index `first` on, with its payload's location and checksums.
    pub(crate) fn command_from(&self, first: u64) -> Option<(u64, RepairSource, u64, Vec<u32>)> {
        let store = self.node.store();
        let applied = first.max(store.truncated() + 1)..=self.applied.index() * u64::from(self.is_external());
        applied.into_iter().find_map(|index| {
            let entry: &LogEntry = store.get(index)?;
            let crcs: Vec<u32> = BlockCrcs::of_header(&entry.header).ok()?.iter().collect();
            let block: u64 = entry.location.filter(|_| !crcs.is_empty())?.payload_block;
            Some((index, self.stored_blocks().source_of(index)?, block, crcs))
        })
    }

    fn answer_from_log(&self, context: &mut DiskContext, from: DiskId, request: RepairRequest, wanted: EntryId) {
        let EntryId { index, term } = wanted;
        let store = self.node.store();
        if self.map.mirrored().is_some_and(|mirrored| index <= mirrored.index) {
            return context.serve_repair(from, &request, vec![LostBlock::Mirrored; request.blocks.len()]);
        }
        if store.term_at(index.get()) != Some(term.get()) {
            return context.refuse_repair(from, &request, RepairRefusal::Absent);
        }
        if let Some(entry) = store.get(index.get()) {
            let payload_block = entry.location.map_or(0, |location| location.payload_block);
            let places = entry_places(&request.blocks, &entry.header, payload_block, &entry.payload);
            return context.serve_repair(from, &request, places);
        }
        match store.frames_from(index.get(), 1).first() {
            Some(offset) => context.search_for_peer(from, request, wanted, *offset),
            None => context.refuse_repair(from, &request, RepairRefusal::Absent),
        }
    }

    /// Stops the replica until its core ends, or until it is chosen as the survivor of a salvage.
    pub(crate) fn fence(&mut self) {
        if self.donor.fence() {
            tracing::info!(group = %self.spec.group, replica = %self.replica, "fenced: this replica only supplies blocks");
            self.step_down();
        }
    }

    /// Whether a disk could supply blocks of this volume.
    pub(crate) fn may_be_supplied_by(&self, context: &DiskContext, disk: DiskId) -> bool {
        self.members.replica_on(disk).is_some() || context.repairs.donors(self.spec.group).contains(&disk)
    }

    /// Whether the entry may still be applied here.
    pub(crate) fn awaits(&self, index: LogIndex) -> bool {
        (self.applied.index() + 1..=self.node.raft.raft_log.last_index()).contains(&index.get())
    }

    pub(crate) fn read_twins(&self, context: &mut DiskContext, lost: &Loss) {
        self.stored_blocks()
            .read_twins(context, lost, |context, loss, consumer| {
                self.find_lost(context, loss, consumer);
            });
    }

    /// Delivers a command's payload that was read back, or has it repaired.
    pub(crate) fn external_read(&mut self, context: &mut DiskContext, index: u64, result: Result<Bytes, DiskFault>) {
        if let Some(loss) = self
            .external
            .payload_read(context, self.spec.group, self.node.store(), index, result)
        {
            self.find_lost(context, &loss, Consumer::External { index });
        }
    }

    /// Rewrites an uncommitted entry's payload that was read back, or has it repaired.
    pub(crate) fn uncommitted_read(
        &mut self,
        context: &mut DiskContext,
        serial: u64,
        index: u64,
        result: Result<Bytes, DiskFault>,
    ) {
        let (group, log) = (self.spec.group, &self.node.raft.raft_log);
        if let Some(loss) = self
            .uncommitted
            .payload_read(context, group, log, serial, index, result)
        {
            self.find_lost(context, &loss, Consumer::Uncommitted { serial, index });
        }
    }
}
