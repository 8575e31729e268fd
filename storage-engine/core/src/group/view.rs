//! A replica's Raft state and a sample of what it has applied, for the simulator's checks. No engine calls this.

use std::ops::Range;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_api::units::Lba;
use cairn_format::standing::Standing;
use crc32c::{crc32c, crc32c_append};

use super::Group;
use crate::event::GroupSpec;
use crate::map::{BlockMap, MapRun};
use crate::membership::Membership;

/// A read-only view of a replica, for the simulator's checks. Unlike a [`crate::event::GroupStatus`], it is cheap.
#[derive(Clone, Copy)]
pub struct ReplicaView<'a>(pub(crate) &'a Group);

fn add(crc: u32, numbers: &[u64]) -> u32 {
    numbers
        .iter()
        .fold(crc, |crc, number| crc32c_append(crc, &number.to_le_bytes()))
}

impl<'a> ReplicaView<'a> {
    /// The parameters that the replica's group was created with.
    pub const fn spec(self) -> &'a GroupSpec {
        &self.0.spec
    }

    /// The id of the replica's group.
    pub const fn group(self) -> GroupId {
        self.0.spec.group
    }

    /// The replica's id.
    pub const fn replica(self) -> ReplicaId {
        self.0.replica
    }

    /// The replica's Raft term, and its vote in that term; 0 for none.
    pub fn ballot(self) -> (Term, ReplicaId) {
        (Term(self.0.term()), ReplicaId(self.0.node.raft.vote))
    }

    /// Whether the replica leads its current term.
    pub fn is_leader(self) -> bool {
        self.0.is_leader()
    }

    /// The replica's applied index.
    pub const fn applied(self) -> LogIndex {
        LogIndex(self.0.applied.index())
    }

    /// The terms of the replica's entries, from the last applied one on.
    pub fn terms(self) -> impl Iterator<Item = Term> {
        let unapplied = self.0.applied.index() + 1..=self.0.node.raft.raft_log.last_index();
        let terms = unapplied.map(move |index| self.0.node.raft.raft_log.term(index).unwrap_or_default());
        std::iter::once(self.0.applied.term()).chain(terms).map(Term)
    }

    /// If the replica has discarded its state for a transfer: the index that it has yet to reach.
    pub fn floor(self) -> Option<LogIndex> {
        self.0.catch_up.floor().map(|floor| floor.index)
    }

    /// Whether the replica has discarded its state, and kept nothing of it for a transfer.
    pub fn is_emptied(self) -> bool {
        self.0.is_renewed() && self.0.map.transfer_target().is_none()
    }

    /// The membership as of the replica's applied index.
    pub const fn membership(self) -> &'a Membership {
        self.0.members.applied()
    }

    /// The holder of the volume's attachment, as of the replica's applied index.
    pub fn holder(self) -> cairn_api::holder::Holder {
        self.0.attachment.holder()
    }

    /// A checksum of what every member has applied, a witness too: the last term, the attachment, the standing, the size and the members.
    pub fn state_checksum(self) -> u32 {
        let (group, members): (&Group, &Membership) = (self.0, self.membership());
        let attachment: u32 = crc32c_append(
            crc32c(group.attachment.reservations()),
            &group.attachment.holder().to_bytes(),
        );
        let numbers: [u64; 6] = [
            group.applied.term(),
            group.attachment.epoch().get(),
            group.map.size_blocks(),
            members.revision.get(),
            members.voters.iter().fold(0, |sum, voter| sum ^ voter.replica.get()),
            members.learners.len() as u64,
        ];
        let standing: Standing = group.attachment.standing().unwrap_or_default();
        let bounds: [u64; 3] = [
            standing.deleted_at.get(),
            standing.snapshot_unnamed_at.get(),
            standing.rewritten_at.get(),
        ];
        add(add(attachment, &numbers), &bounds)
    }

    /// Whether a state transfer is in progress, so that the block map does not match the applied entries.
    pub fn is_in_transfer(self) -> bool {
        self.0.map.transfer().is_some() || self.0.is_renewed()
    }

    /// A checksum of the snapshots' ids, and of the addresses and checksums of the data in these ranges. `None` for a
    /// witness, or if a map leaf is evicted. It marks the leaves as recently used.
    ///
    /// It stops where a clone's flattening or a restore has got to. A state transfer may include later copies from the
    /// base, since they change no content.
    pub fn map_checksum(self, ranges: &[Range<u64>]) -> Option<u32> {
        let sum = |map: &BlockMap| {
            let mut crc: u32 = 0;
            for snapshot in map.snapshots() {
                crc = add(crc, &[snapshot.id.get(), snapshot.at.get()]);
            }
            let end: u64 = map
                .base()
                .map_or(map.size_blocks(), |_| map.filled_blocks().min(map.size_blocks()));
            for range in ranges.iter().filter(|range| range.start < end) {
                for run in map.runs(Lba(range.start), range.end.min(end) - range.start) {
                    if let MapRun::Data { lba, crcs, .. } = run {
                        crc = (lba.0..).zip(crcs.iter()).fold(crc, |crc, (lba, own)| {
                            add(crc, &[lba.rotate_left(32) ^ u64::from(*own)])
                        });
                    }
                }
            }
            crc
        };
        (!self.0.map.is_witness()).then(|| self.0.map.look(sum).ok())?
    }
}
