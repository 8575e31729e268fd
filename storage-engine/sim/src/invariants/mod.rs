//! Raft's own invariants, asserted at every step of every simulated cluster, and across restarts.
//!
//! A check of what clients were told sees a broken rule only if a crash then falls into the right moment. These see the rule break:
//!
//! | invariant | where |
//! |---|---|
//! | A term has one leader, who leads it in one run of its process. | [`history`] |
//! | An index and a term name one entry. | [`history`] |
//! | Replicas that have applied the same index have the same state. | [`history`] |
//! | No message claims a term, a vote, an entry or a commit that the media lack. | [`claims`] |
//! | What a witness no longer stores is on the media of both data voters. | [`history`] |
//! | A replica discards its state only for one that a data replica has offered. | here |
//! | A replica restarts with all that its media had. | [`media`] |
//!
//! What is on a replica's media is not asked of its core. It is derived from the frames that the disk has completed.
//!
//! # Histories
//! A salvage forks a group's history, and both branches go on with the same terms and indices. So the survivor begins a new branch with
//! the entry that says so, and the replicas that it adds afterwards follow it. A salvaged meta group has another founder.

mod claims;
mod history;
mod media;

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_core::event::IoId;
use cairn_core::{Core, ReplicaView};
use cairn_format::entry::EntryHeader;
use cairn_format::frame::FrameRecord;
use cairn_format::member::{Member, MemberChange};

use self::history::{History, Process};
use self::media::Media;
use crate::node::Node;

/// With less memory than this, leaves of maps are evicted. A look at blocks would then change which ones.
const UNPAGED_BYTES_MIN: u64 = 4 << 20;

/// A replica's part of a history that a salvage has begun.
#[derive(Clone, Copy)]
struct Branch {
    /// Counts the salvages of the cluster.
    number: usize,
    /// The salvage's term, and the last replica that it has fenced.
    term: Term,
    replica_last: ReplicaId,
}

/// A group, its first founder, and its branch; 0 before any salvage.
type HistoryId = (GroupId, ReplicaId, usize);

/// What a cluster has done so far, as far as the invariants need it.
pub(crate) struct Invariants {
    media: Vec<Media>,
    histories: BTreeMap<HistoryId, History>,
    founders: BTreeMap<(GroupId, ReplicaId), ReplicaId>,
    branches: BTreeMap<(GroupId, ReplicaId), Branch>,
    salvages: usize,
    /// The states that were offered to each replica, and whether only witnesses offered them.
    partial_offers: BTreeMap<(GroupId, ReplicaId, LogIndex), bool>,
    /// A test makes replicas differ, so they share no history.
    may_differ: bool,
}

impl Invariants {
    pub(crate) fn new(nodes: usize, may_differ: bool) -> Self {
        Self {
            media: (0..nodes).map(|_| Media::default()).collect(),
            histories: BTreeMap::new(),
            founders: BTreeMap::new(),
            branches: BTreeMap::new(),
            salvages: 0,
            partial_offers: BTreeMap::new(),
            may_differ,
        }
    }

    /// `None` for a replica whose creation has not been written yet, and which therefore has no part in any history.
    fn history(&mut self, group: GroupId, replica: ReplicaId) -> Option<&mut History> {
        let founder: ReplicaId = *self.founders.get(&(group, replica)).filter(|_| !self.may_differ)?;
        let branch: usize = self.branches.get(&(group, replica)).map_or(0, |branch| branch.number);
        Some(self.histories.entry((group, founder, branch)).or_default())
    }

    /// A node's process starts.
    pub(crate) fn started(&mut self, number: usize) {
        self.media[number].await_recovery();
    }

    /// A core gives a write to its disk. Returns the groups in which it votes for itself by that write.
    pub(crate) fn submitted(&mut self, number: usize, disk: DiskId, write: (IoId, u64, &[Bytes])) -> Vec<GroupId> {
        let (io, offset, buffers): (IoId, u64, &[Bytes]) = write;
        let Some(records) = media::records_of(disk, offset, buffers) else {
            return Vec::new();
        };
        let mut campaigns: Vec<GroupId> = Vec::new();
        for record in &records {
            let group: GroupId = record.group();
            if let FrameRecord::GroupCreated {
                members,
                replica,
                index,
                ..
            } = record
            {
                assert!(
                    self.partial_offers.get(&(group, *replica, *index)) != Some(&true),
                    "[durable] replica {replica} of group {group} discards its state for a witness's offer"
                );
                self.founders.insert((group, *replica), members[0].replica);
            }
            let Some(writer) = self.media[number].note_submitted(record) else {
                continue;
            };
            match record {
                FrameRecord::Entry {
                    index, term, header, ..
                } => self.note_entry((group, writer.replica), (*index, *term), header),
                FrameRecord::HardState { vote, .. } if writer.is_new_ballot && *vote == writer.replica => {
                    campaigns.push(group);
                }
                _ => {}
            }
        }
        self.media[number].submit(io, records);
        campaigns
    }

    fn note_entry(&mut self, (group, replica): (GroupId, ReplicaId), (index, term): (LogIndex, Term), header: &Bytes) {
        if EntryHeader::is_members(header)
            && let Ok(EntryHeader::Members {
                change: MemberChange::Salvage(salvage),
            }) = EntryHeader::decode(header)
        {
            // No leader has made this entry, so a crash may take it, and its index and term may be used again.
            if salvage.survivor.replica == replica {
                self.salvages += 1;
                let branch: Branch = Branch {
                    number: self.salvages,
                    term,
                    replica_last: salvage.replica_last,
                };
                self.branches.insert((group, replica), branch);
            }
        } else if !EntryHeader::is_elided(header)
            && let Some(history) = self.history(group, replica)
        {
            history.check_entry((group, replica), (index, term), header);
        }
    }

    /// A disk has completed a write.
    pub(crate) fn completed(&mut self, number: usize, io: IoId) {
        self.media[number].complete(io);
    }

    /// A replica acts as the leader of a term.
    fn check_leader(&mut self, process: Process, (group, replica): (GroupId, ReplicaId), term: Term) {
        if let Some(history) = self.history(group, replica) {
            history.check_leader(group, term, process);
        }
    }

    /// A node's replica has been elected.
    pub(crate) fn elected(&mut self, number: usize, node: &Node, group: GroupId) {
        let view: Option<ReplicaView<'_>> = node.core.as_ref().and_then(|core| core.replica(group));
        if let Some(view) = view.filter(|view| view.is_leader()) {
            self.check_leader(Process::of(number, node), (group, view.replica()), view.ballot().0);
        }
    }

    /// A data voter must have an entry, because its witness has dropped the payload up to it.
    fn check_mirror(&self, nodes: &[Node], group: GroupId, voter: Member, index: LogIndex) {
        let number: Option<usize> = nodes
            .iter()
            .position(|node| node.config.disk == voter.disk && !node.disk.was_harmed);
        let stored = number.and_then(|number| self.media[number].stored(group, voter.replica));
        assert!(
            stored.is_none_or(|stored| stored.last.max(stored.floor) >= index),
            "[durable] the witness of group {group} has no payload up to {index}, and a data voter has only {stored:?}"
        );
    }

    /// A node's turn has ended. Returns the groups whose members have changed there.
    pub(crate) fn turned(&mut self, number: usize, nodes: &[Node]) -> Vec<GroupId> {
        let node: &Node = &nodes[number];
        let Some(core): Option<&Core> = node.core.as_ref() else {
            return Vec::new();
        };
        self.media[number].check_recovery(number, core, node.disk.was_harmed);
        let sees_blocks: bool = !(1..UNPAGED_BYTES_MIN).contains(&node.config.limits.map_bytes_max);
        let mut changed: Vec<GroupId> = Vec::new();
        for (view, has_new_members) in self.media[number].take_advanced(core) {
            changed.extend(has_new_members.then_some(view.group()));
            if let Some(history) = self
                .history(view.group(), view.replica())
                .filter(|_| !view.is_in_transfer())
            {
                history.check_state(view, sees_blocks);
                let mirrored: Option<LogIndex> = core.map(view.group()).and_then(|map| Some(map.mirrored()?.index));
                for (voter, index) in history.note_mirrored(view, mirrored) {
                    self.check_mirror(nodes, view.group(), voter, index);
                }
            }
        }
        changed
    }
}
