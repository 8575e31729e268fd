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

use super::storage::{GroupLog, LogEntry, payload_blocks};
use crate::disk::joint_read::PiecePlace;
use crate::disk::repair::loss::Loss;

use crate::disk::{DiskContext, HeldEntry, ReadPurpose};

use crate::map::DiskRun;

/// An append that waits for its payload to be read from the disk, or behind another that does.
struct Held {
    serial: u64,
    message: RaftMessage,
    /// The number of its entries whose payload is still being read or repaired.
    missing: usize,
}

/// Fills in the payloads that are in memory, and returns where the others are. `None` if the log no longer has an entry.
pub(super) fn locate_payloads(store: &GroupLog, entries: &mut [PeerEntry]) -> Option<Vec<PiecePlace>> {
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

/// The appends to one follower that wait for disk reads before they can be sent, in order.
#[derive(Default)]
pub(super) struct Outbox {
    held: VecDeque<Held>,
}

/// The result of reading an entry's payload back from the log.
pub(super) enum ReadBack {
    Intact(Bytes),
    Damaged(Loss),
    /// The entry's header cannot be decoded.
    Unverifiable,
}

impl Outbox {
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.held.clear();
    }

    /// Queues an append, and reads its payloads from these locations. Returns the number of disk reads.
    pub(super) fn hold(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        serial: u64,
        message: RaftMessage,
        places: Vec<PiecePlace>,
    ) -> u64 {
        let (to, missing): (ReplicaId, usize) = (message.to, places.len());
        self.held.push_back(Held {
            serial,
            message,
            missing,
        });
        context.read_jointly(places, |entries| ReadPurpose::Outbox {
            group,
            to,
            serial,
            entries,
        })
    }

    /// An entry of a queued append; `None` if the append was discarded.
    pub(super) fn entry(&self, entry: HeldEntry) -> Option<&PeerEntry> {
        Some(
            &self
                .held
                .iter()
                .find(|held| held.serial == entry.serial)?
                .message
                .entries[entry.entry],
        )
    }

    /// Checks a payload that was read from `block`. `None` if its append is no longer held.
    pub(super) fn verify(&self, group: GroupId, entry: HeldEntry, block: u64, data: Option<Bytes>) -> Option<ReadBack> {
        let &PeerEntry {
            index,
            term,
            ref header,
            ..
        } = self.entry(entry)?;
        let Ok(crcs) = BlockCrcs::of_header(header) else {
            return Some(ReadBack::Unverifiable);
        };
        Some(match data {
            Some(payload) if crcs.verify(&payload).is_ok() => ReadBack::Intact(payload),
            data => ReadBack::Damaged(Loss {
                group,
                source: RepairSource::Entry { index, term },
                at: 0,
                block,
                crcs: crcs.iter().collect(),
                data,
            }),
        })
    }

    /// Stores a payload that was read back in its queued append. `None` if the append was discarded.
    pub(super) fn complete(&mut self, entry: HeldEntry, payload: Bytes) -> Option<()> {
        let held: &mut Held = self.held.iter_mut().find(|held| held.serial == entry.serial)?;
        held.message.entries[entry.entry].payload = payload;
        held.missing -= 1;
        Some(())
    }

    /// Takes the first append, if it has all its payload.
    pub(super) fn pop_complete(&mut self) -> Option<RaftMessage> {
        self.held
            .pop_front_if(|front| front.missing == 0)
            .map(|front| front.message)
    }
}
