//! What waits for a comparison, and what a difference forbids.
//!
//! | step | it needs |
//! |---|---|
//! | a promotion | a pass of the last 30 election timeouts in which the learner was equal |
//! | a removal | the same, unless the replica cannot be compared: an unreachable, lagging or stuck one must stay replaceable |
//! | a transfer of leadership | a round in which the successor was equal, unless the leader can apply nothing |
//! | serving, after an election | a round ([`super::probation`]) |
//!
//! All followers that can be compared take part, so a difference of any of them stops the change.
//!
//! While a replica is set aside, no member is promoted or removed, and no state is offered to it or by it: each would destroy a
//! version. It still follows and votes. It may also be elected, since its log may be the longest, but then serves nobody and hands over,
//! as a witness does. Its disk's clones do not read from it. So once a difference is found, clients never change to another version. One
//! that is not found yet cannot be guarded against. After a restart only the catalogue knows, so until the disk has been told, a replica
//! puts off its campaign and serves no snapshot.
//!
//! It also counts towards the quorum of a write, or one more failure would stall the volume. That loses no write: the entry is in its log
//! as in any other, so no replica that lacks the entry is elected, and as the leader it passes the entry on before it hands over. If its
//! log no longer reaches back, nobody serves, and a salvage from the replica that is behind says that there are later writes.
//!
//! Two leaders may each find the other different before they hear of it. The catalogue takes the first report. The finding of a replica
//! that was set aside before is void, so the two do not set each other aside. Only a new leader that cannot tell which version clients know
//! leaves none to serve ([`super::probation`]).

use cairn_api::ids::ReplicaId;
use cairn_format::member::MemberChange;

use crate::disk::DiskContext;
use crate::event::{CommandId, Comparison};
use crate::group::members::ChangeRefusal;
use crate::time::Timestamp;

/// Election timeouts for which a pass allows changes of members. The running digest covers that time.
const CLEARED_TIMEOUTS: u32 = 30;
/// Election timeouts for which a transfer of leadership waits for its round.
const SUCCESSOR_TIMEOUTS: u32 = 5;

/// What a pass allows.
struct Cleared {
    equal: Vec<ReplicaId>,
    /// They seemed comparable, but did not answer. They may be removed.
    given_up: Vec<ReplicaId>,
    until: Timestamp,
}

/// A command that changes members.
#[derive(Clone, Copy)]
pub(crate) enum ChangeRequest {
    Single(MemberChange),
    Swap { promote: ReplicaId, remove: ReplicaId },
}

/// Such a command waits a moment for its pass, which is all that a small volume takes.
struct Deferred {
    id: CommandId,
    request: ChangeRequest,
    until: Timestamp,
}

/// The replica that is to lead next.
#[derive(Clone, Copy)]
enum Successor {
    Awaited { replica: ReplicaId, until: Timestamp },
    Equal(ReplicaId),
}

/// What a leader lets wait for a comparison, and what the last pass allows.
#[derive(Default)]
pub(super) struct Guards {
    cleared: Option<Cleared>,
    deferred: Option<Deferred>,
    successor: Option<Successor>,
}

impl Guards {
    pub(super) const fn has_successor(&self) -> bool {
        self.successor.is_some()
    }

    pub(super) const fn has_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Ends the waits that have lasted too long.
    pub(super) fn expire(&mut self, context: &mut DiskContext) {
        let now: Timestamp = context.now;
        self.successor
            .take_if(|own| matches!(own, Successor::Awaited { until, .. } if now >= *until));
        if let Some(Deferred { id, .. }) = self.deferred.take_if(|own| now >= own.until) {
            context.refuse(id, ChangeRefusal::BeingCompared);
        }
    }

    /// Ends all waits. Returns the command that was deferred.
    pub(super) fn abandon(&mut self) -> Option<CommandId> {
        self.successor = None;
        self.deferred.take().map(|own| own.id)
    }

    /// Whether `to` was found equal, or is still awaited. `None` if it is not the successor.
    pub(super) fn is_successor_equal(&self, to: ReplicaId) -> Option<bool> {
        match self.successor? {
            Successor::Equal(replica) => (replica == to).then_some(true),
            Successor::Awaited { replica, .. } => (replica == to).then_some(false),
        }
    }

    pub(super) fn await_successor(&mut self, context: &DiskContext, replica: ReplicaId) {
        let until: Timestamp = after_timeouts(context, SUCCESSOR_TIMEOUTS);
        self.successor = Some(Successor::Awaited { replica, until });
    }

    /// Lets leadership go to this replica, or ends that.
    pub(super) fn allow_successor(&mut self, equal: Option<ReplicaId>) {
        self.successor = equal.map(Successor::Equal);
    }

    pub(super) fn defer(&mut self, context: &DiskContext, id: CommandId, request: ChangeRequest) {
        let until: Timestamp = after_timeouts(context, 1);
        self.deferred = Some(Deferred { id, request, until });
    }

    /// Whether a recent pass allows the change.
    pub(super) fn allows(&self, now: Timestamp, change: &MemberChange) -> bool {
        self.cleared.as_ref().filter(|own| now < own.until).is_some_and(|own| {
            own.equal.contains(&change.replica())
                || matches!(change, MemberChange::Remove(replica) if own.given_up.contains(replica))
        })
    }

    /// A pass for a change of members has ended. Returns the command that has waited for it.
    pub(super) fn clear(
        &mut self,
        context: &DiskContext,
        comparison: &Comparison,
        given_up: Vec<ReplicaId>,
    ) -> Option<(CommandId, ChangeRequest)> {
        let equal = comparison.followers.iter().filter(|one| !one.differs());
        let equal: Vec<ReplicaId> = equal.map(|one| one.replica).chain([comparison.leader]).collect();
        let until: Timestamp = after_timeouts(context, CLEARED_TIMEOUTS);
        self.cleared = Some(Cleared { equal, given_up, until });
        self.deferred.take().map(|own| (own.id, own.request))
    }
}

fn after_timeouts(context: &DiskContext, timeouts: u32) -> Timestamp {
    context.now.after(context.config.timing.election_timeout() * timeouts)
}
