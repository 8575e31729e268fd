//! What all replicas of a group must agree on for ever: the leader of each term, each entry, and the state at each index.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_core::ReplicaView;
use cairn_core::membership::Membership;
use cairn_format::entry::EntryHeader;
use cairn_format::member::Member;
use cairn_history::rng::mix;

use crate::node::Node;

/// Blocks in each of the two ranges that are compared at an index: one at the latest write, and one anywhere. All blocks at every index
/// would take longer than the simulation, and a difference stays until it is overwritten.
const SAMPLE_BLOCKS: u64 = 32;

/// One run of a node's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Process {
    node: usize,
    life: u64,
}

impl Process {
    pub(super) const fn of(number: usize, node: &Node) -> Self {
        Self {
            node: number,
            life: node.life,
        }
    }
}

/// What was first seen at an applied index.
struct State {
    replica: ReplicaId,
    checksum: u32,
    /// The first blocks of the ranges that are compared, and their checksum once a replica has shown them.
    starts: [u64; 2],
    map_checksum: Option<u32>,
}

/// See the module.
#[derive(Default)]
pub(super) struct History {
    leaders: BTreeMap<Term, Process>,
    /// The checksum of each entry's header, which has those of its payload.
    entries: BTreeMap<(LogIndex, Term), u32>,
    /// The first index of each term.
    openings: BTreeMap<Term, LogIndex>,
    states: BTreeMap<LogIndex, State>,
    /// Where the latest new entry writes.
    last_written: u64,
    /// The newest members that a replica has applied.
    members: Option<Membership>,
    /// The index up to which each witness has dropped payload.
    mirrored: BTreeMap<ReplicaId, LogIndex>,
    /// The highest commit index that was found on enough media.
    pub(super) committed: LogIndex,
}

impl History {
    pub(super) fn check_leader(&mut self, group: GroupId, term: Term, process: Process) {
        let first: Process = *self.leaders.entry(term).or_insert(process);
        assert!(
            first == process,
            "[raft] term {term} of group {group} is led twice: by {first:?} and by {process:?}"
        );
    }

    pub(super) fn check_entry(
        &mut self,
        (group, replica): (GroupId, ReplicaId),
        (index, term): (LogIndex, Term),
        header: &Bytes,
    ) {
        let checksum: u32 = crc32c::crc32c(header);
        let first: u32 = *self.entries.entry((index, term)).or_insert_with(|| {
            if let Ok(EntryHeader::Write { lba, .. } | EntryHeader::Zero { lba, .. }) = EntryHeader::decode(header) {
                self.last_written = lba.0;
            }
            checksum
        });
        assert!(
            first == checksum,
            "[raft] index {index} and term {term} of group {group} name two entries: replica {replica} writes {:?}",
            EntryHeader::decode(header)
        );
        // A leader begins its term with the only kind of entry that has no header.
        if header.is_empty() {
            self.openings.insert(term, index);
        }
    }

    /// Whether the entry at an index in the log of a term's leader is known to be of that term.
    pub(super) fn is_of_term(&self, index: LogIndex, term: Term) -> bool {
        self.openings.get(&term).is_some_and(|opening| *opening <= index)
    }

    /// Notes what a replica has applied. Returns the two data voters beside a voting witness, each with the entry that it must have.
    pub(super) fn note_mirrored(
        &mut self,
        view: ReplicaView<'_>,
        mirrored: Option<LogIndex>,
    ) -> Vec<(Member, LogIndex)> {
        self.mirrored.extend(mirrored.map(|index| (view.replica(), index)));
        self.members
            .take_if(|known| known.revision < view.membership().revision);
        let members: &Membership = self.members.get_or_insert_with(|| view.membership().clone());
        let indices = members
            .voters
            .iter()
            .filter_map(|voter| self.mirrored.get(&voter.replica));
        let indices = indices.filter(|_| members.data_voters().count() == 2);
        indices
            .flat_map(|index| members.data_voters().map(|voter| (*voter, *index)))
            .collect()
    }

    pub(super) fn check_state(&mut self, view: ReplicaView<'_>, sees_blocks: bool) {
        let (index, checksum): (LogIndex, u32) = (view.applied(), view.state_checksum());
        let first: &mut State = self.states.entry(index).or_insert_with(|| State {
            replica: view.replica(),
            checksum,
            starts: [self.last_written, mix(index.get()) % view.spec().size_blocks.max(1)],
            map_checksum: None,
        });
        let ranges: [Range<u64>; 2] = first.starts.map(|start| start..start + SAMPLE_BLOCKS);
        let own: Option<u32> = sees_blocks.then(|| view.map_checksum(&ranges)).flatten();
        let (group, replicas): (GroupId, [u64; 2]) = (view.group(), [first.replica.get(), view.replica().get()]);
        assert!(
            first.checksum == checksum,
            "[raft] at index {index} of group {group}, replicas {replicas:?} differ in term, attachment, standing, size or members"
        );
        assert!(
            own.is_none_or(|own| own == *first.map_checksum.get_or_insert(own)),
            "[raft] at index {index} of group {group}, replica {} differs from another in its snapshots or in blocks {ranges:?}",
            view.replica()
        );
    }
}
