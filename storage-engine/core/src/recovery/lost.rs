//! The replicas of which recovery finds a page lost (`machine::lost_replica`). Their records are not replayed, but they say whether such a replica
//! was dropped since.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{GroupId, ReplicaId, Term};

use crate::disk::DiskContext;
use crate::event::{CommandError, GroupSpec, GroupStatus};
use crate::group::{Group, Recovered};
use crate::membership::Membership;

struct Lost {
    spec: GroupSpec,
    replica: ReplicaId,
    membership: Membership,
    term: Term,
    /// A description of the disk's fault.
    what: String,
    /// Replay has not reached the replica's creation yet, so a drop record refers to its predecessor.
    is_upcoming: bool,
}

#[derive(Default)]
pub(super) struct LostReplicas {
    by_group: BTreeMap<GroupId, Lost>,
    /// The segments to which blocks were moved since the checkpoint.
    pub(super) moved_to: BTreeSet<u32>,
}

impl LostReplicas {
    pub(super) fn add(&mut self, found: Recovered, what: String, is_upcoming: bool) {
        let term: Term = Term(found.log.hard_state().term);
        self.by_group.insert(
            found.spec.group,
            Lost {
                spec: found.spec,
                replica: found.replica,
                membership: found.membership,
                term,
                what,
                is_upcoming,
            },
        );
    }

    /// The segments that must not count as free: a later recovery that can read the lost page replays the moves to
    /// them.
    pub(super) fn held(&self) -> BTreeSet<u32> {
        if self.by_group.is_empty() {
            BTreeSet::new()
        } else {
            self.moved_to.clone()
        }
    }

    pub(super) fn created(&mut self, group: GroupId, replica: ReplicaId) {
        if let Some(lost) = self.by_group.get_mut(&group).filter(|lost| lost.replica == replica) {
            lost.is_upcoming = false;
        }
    }

    pub(super) fn dropped(&mut self, group: GroupId) {
        if self.by_group.get(&group).is_some_and(|lost| !lost.is_upcoming) {
            self.by_group.remove(&group);
        }
    }

    /// The status of each lost replica as if it were empty, with a description of the disk's fault.
    pub(super) fn statuses(self, context: &DiskContext) -> Result<Vec<(GroupStatus, String)>, CommandError> {
        let status = |Lost {
                          spec,
                          replica,
                          membership,
                          term,
                          what,
                          ..
                      }: Lost| {
            let empty: Group = Group::start(Recovered::empty(spec, replica), false, context)?;
            Ok((
                GroupStatus {
                    term,
                    membership,
                    ..empty.status(context)
                },
                what,
            ))
        };
        self.by_group.into_values().map(status).collect()
    }
}
