//! Appends on their way to a follower: payload that is no longer in memory is read back from the log first.
//!
//! A follower that keeps up is sent payload straight from memory. One that is behind gets entries whose payload was released; those
//! messages wait in order, each for its reads. They have their share of the window already ([`super::window`]), which bounds them. Their
//! reads are queued at once, and that keeps their segments from being reused.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_format::entry::{BlockCrcs, EntryHeader};
use cairn_format::peer::{PeerEntry, RaftMessage, RepairSource};

use super::Group;
use super::lost::{copies_placeholders, note_placeholders};
use super::storage::payload_blocks;
use super::storage::{GroupLog, LogEntry};
use crate::disk::joint_read::{JointPlaces, PiecePlace};
use crate::disk::repair::loss::Loss;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::{DiskContext, HeldEntry, ReadPurpose};
use crate::event::DiskFault;
use crate::map::DiskRun;

/// An append that waits for its payload, or behind one that does.
pub(super) struct Held {
    serial: u64,
    message: RaftMessage,
    /// Payloads that are being read or repaired.
    missing: usize,
}

/// Fills in the payloads that are in memory, and returns where the others are. `None` if the log no longer has an entry.
fn locate_payloads(store: &GroupLog, entries: &mut [PeerEntry]) -> Option<Vec<PiecePlace>> {
    let mut places: Vec<PiecePlace> = Vec::new();
    for (piece, entry) in entries.iter_mut().enumerate() {
        let (index, term): (u64, u64) = (entry.index.get(), entry.term.get());
        let kept: Option<&LogEntry> = store.get(index).filter(|kept| kept.term == term);
        if let Some(kept) = kept.filter(|kept| !kept.payload.is_empty() && !EntryHeader::is_elided(&entry.header)) {
            entry.payload = kept.payload.clone();
        } else if let blocks @ 1.. = payload_blocks(&entry.header).ok()? {
            let block: u64 = match kept {
                Some(kept) => kept.location?.payload_block,
                None => {
                    store
                        .fetched(index)
                        .filter(|fetched| fetched.term == term)?
                        .payload_block
                }
            };
            places.push(PiecePlace {
                piece,
                run: DiskRun::new(block, blocks.into()),
            });
        }
    }
    Some(places)
}

impl Group {
    /// Sends an append, now if all its payload is in memory. Returns the number of reads, or `None` if the follower was reset instead.
    pub(super) fn post(&mut self, context: &mut DiskContext, mut message: RaftMessage) -> Option<u64> {
        let (group, to): (GroupId, ReplicaId) = (self.spec.group, message.to);
        let Some(places) = locate_payloads(self.node.store(), &mut message.entries) else {
            self.unreachable(context, to);
            return None;
        };
        let held: &mut VecDeque<Held> = &mut self.followers.get_mut(to)?.held;
        if places.is_empty() && held.is_empty() {
            return self.send_wire(context, message).then_some(0);
        }
        let serial: u64 = self.fetches.next_number();
        held.push_back(Held {
            serial,
            message,
            missing: places.len(),
        });
        Some(context.read_jointly(places, |entries| ReadPurpose::Outbox {
            group,
            to,
            serial,
            entries,
        }))
    }

    /// Payloads were read back for a follower.
    pub(crate) fn outbox_read(
        &mut self,
        context: &mut DiskContext,
        to: ReplicaId,
        serial: u64,
        entries: &JointPlaces,
        result: &Result<Bytes, DiskFault>,
    ) {
        for (place, data) in entries.split(result) {
            let entry: HeldEntry = HeldEntry {
                to,
                serial,
                entry: place.piece,
            };
            let Some(held) = self.held(entry) else { return };
            let PeerEntry {
                index, term, header, ..
            }: PeerEntry = held.message.entries[place.piece].clone();
            let Ok(crcs) = BlockCrcs::of_header(&header) else {
                return self.unreachable(context, to);
            };
            match data {
                Some(payload) if crcs.verify(&payload).is_ok() => self.complete_entry(context, entry, payload),
                data => {
                    let loss: Loss = Loss {
                        group: self.spec.group,
                        source: RepairSource::Entry { index, term },
                        at: 0,
                        block: place.run.block,
                        crcs: crcs.iter().collect(),
                        data,
                    };
                    self.find_lost(context, &loss, Consumer::Outbox(entry));
                }
            }
        }
    }

    /// The repair of a payload has ended. Lost blocks are sent as placeholders. Without a verdict, the follower is probed again.
    pub(super) fn outbox_repaired(&mut self, context: &mut DiskContext, entry: HeldEntry, outcome: RepairOutcome) {
        let Some(held) = self.held(entry) else { return };
        let PeerEntry { index, header, .. }: PeerEntry = held.message.entries[entry.entry].clone();
        match outcome {
            RepairOutcome::Found(blocks) => self.complete_entry(context, entry, blocks.concat().into()),
            _ if self.leaves_entry_to_others(context, index) => {}
            RepairOutcome::Lost { blocks, .. } => {
                let payload: Bytes = blocks.concat().into();
                self.withhold_acknowledgement(context, index);
                note_placeholders(context, self.spec.group, index, &header, &payload);
                match copies_placeholders(context, &self.spec) {
                    true => self.complete_entry(context, entry, payload),
                    false => self.unreachable(context, entry.to),
                }
            }
            RepairOutcome::Unanswered => self.unreachable(context, entry.to),
        }
    }

    /// Adds a payload, and sends the messages that are complete at the front.
    fn complete_entry(&mut self, context: &mut DiskContext, entry: HeldEntry, payload: Bytes) {
        let Some(held) = self.held(entry) else { return };
        held.message.entries[entry.entry].payload = payload;
        held.missing -= 1;
        while let Some(follower) = self.followers.get_mut(entry.to)
            && follower.held.front().is_some_and(|front| front.missing == 0)
            && let Some(front) = follower.held.pop_front()
        {
            self.send_wire(context, front.message);
        }
    }

    fn held(&mut self, entry: HeldEntry) -> Option<&mut Held> {
        self.followers
            .get_mut(entry.to)?
            .held
            .iter_mut()
            .find(|held| held.serial == entry.serial)
    }
}
