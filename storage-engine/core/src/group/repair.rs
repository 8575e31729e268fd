//! A group's part in block repair: which peers to ask for lost blocks, and where to find those that peers ask for.

use cairn_api::ids::DiskId;
use cairn_api::units::Lba;
use cairn_format::entry::{BlockCrcs, EntryId};
use cairn_format::peer::{PeerMessage, RepairRefusal, RepairRequest, RepairSource, WantedBlock};

use super::{Group, LogEntry};
use crate::disk::Shared;
use crate::disk::postponed::Postponed;
use crate::disk::repair::ask::Loss;
use crate::disk::repair::serve::{LostBlock, entry_places};
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::map::Slot;

impl Group {
    /// Asks the other voters for what this disk has lost: whether nobody has it any more does not depend on a learner.
    pub(crate) fn find_lost(&self, shared: &mut Shared, loss: &Loss, consumer: Consumer) {
        let peers = self.other_voters().filter_map(|voter| self.address(voter)).collect();
        shared.repair(loss, peers, consumer);
    }

    /// A repair has ended.
    pub(crate) fn repaired(&mut self, shared: &mut Shared, consumer: Consumer, outcome: RepairOutcome) {
        if matches!(consumer, Consumer::Outbox(_) | Consumer::CatchUp(_)) && !matches!(outcome, RepairOutcome::Found(_))
        {
            self.reach.note_blocked(shared.now);
        }
        match consumer {
            Consumer::Read { read, piece, .. } => self.piece_repaired(shared, read, piece, outcome),
            Consumer::Outbox(entry) => self.outbox_repaired(shared, entry, outcome),
            Consumer::CatchUp(row) => self.catch_up_repaired(shared, row, outcome),
            Consumer::External { index } => self.external_repaired(shared, index, outcome),
            Consumer::Uncommitted { serial, index } => self.uncommitted_repaired(shared, serial, index, outcome),
            Consumer::Twin { lba, .. } => self.twin_read(shared, lba, &outcome),
            Consumer::Scrub { .. } | Consumer::Listed | Consumer::Later => {}
        }
    }

    /// A peer asks for blocks. Only a member is answered, except by a fenced replica, which does not know the new members.
    pub(crate) fn answer_repair(&self, shared: &mut Shared, from: DiskId, request: RepairRequest) {
        if self.replica_on(from).is_none() && !self.carrying.is_fenced {
            tracing::debug!(group = %self.spec.group, %from, "a stranger asks for blocks");
            return;
        }
        match request.source {
            RepairSource::Volume => {
                let place = |wanted: &WantedBlock| self.place_in_volume(shared, wanted);
                match self.map.look(|_| request.blocks.iter().map(place).collect()) {
                    Ok(places) => shared.serve_repair(from, &request, places),
                    Err(missing) => {
                        let again = Postponed::Peer(from, PeerMessage::RepairRequest(request));
                        shared.postpone(again, self.spec.group, missing);
                    }
                }
            }
            RepairSource::Entry { index, term } => {
                self.answer_from_log(shared, from, request, EntryId { index, term });
            }
        }
    }

    fn place_in_volume(&self, shared: &Shared, wanted: &WantedBlock) -> LostBlock {
        // It may be a snapshot's, and here or there it may have moved from the head to a delta already: a block with these
        // bytes is as good as any other.
        let matching = self.map.slots_at(Lba(wanted.at)).filter_map(|slot| match slot {
            Slot::Data { block, crc } if crc == wanted.crc => Some(block.0),
            _ => None,
        });
        let best: Option<u64> = matching.min_by_key(|block| shared.repairs.is_corrupt(*block));
        best.map_or(LostBlock::Absent, LostBlock::Disk)
    }

    /// The first applied command of the meta group from an index on, with the place and the checksums of its payload.
    pub(crate) fn command_from(&self, first: u64) -> Option<(u64, RepairSource, u64, Vec<u32>)> {
        let store = self.node.store();
        let applied = first.max(store.truncated() + 1)..=self.applied * u64::from(self.is_external());
        applied.into_iter().find_map(|index| {
            let entry: &LogEntry = store.get(index)?;
            let crcs: Vec<u32> = BlockCrcs::of_header(&entry.header).ok()?.iter().collect();
            let block: u64 = entry.location.filter(|_| !crcs.is_empty())?.payload_block;
            Some((index, self.source_of(index)?, block, crcs))
        })
    }

    fn answer_from_log(&self, shared: &mut Shared, from: DiskId, request: RepairRequest, wanted: EntryId) {
        let EntryId { index, term } = wanted;
        let store = self.node.store();
        if store.term_at(index.get()) != Some(term.get()) {
            return shared.refuse_repair(from, &request, RepairRefusal::Absent);
        }
        if let Some(entry) = store.get(index.get()) {
            let payload_block = entry.location.map_or(0, |location| location.payload_block);
            let places = entry_places(&request.blocks, &entry.header, payload_block, &entry.payload);
            return shared.serve_repair(from, &request, places);
        }
        match store.frames_from(index.get(), 1).first() {
            Some(offset) => shared.search_for_peer(from, request, wanted, *offset),
            None => shared.refuse_repair(from, &request, RepairRefusal::Absent),
        }
    }
}
