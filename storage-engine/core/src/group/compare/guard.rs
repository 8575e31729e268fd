//! The operations that wait for a comparison of the replicas, and those that are forbidden once replicas differ.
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

/// Election timeouts for which a full comparison allows membership changes. The running digest covers that time.
const CLEARED_TIMEOUTS: u32 = 30;
/// Election timeouts for which a leadership transfer waits for the successor to be compared.
const SUCCESSOR_TIMEOUTS: u32 = 5;

/// The replicas that the last full comparison has cleared for promotion or removal.
struct Cleared {
    equal: Vec<ReplicaId>,
    /// Followers that seemed comparable, but did not answer. They may be removed.
    unanswered: Vec<ReplicaId>,
    until: Timestamp,
}

/// A control command that changes the membership.
#[derive(Clone, Copy)]
pub(crate) enum ChangeRequest {
    Single(MemberChange),
    Swap { promote: ReplicaId, remove: ReplicaId },
}

/// A membership change that waits briefly for a full comparison, which is long enough for a small volume.
struct Deferred {
    id: CommandId,
    request: ChangeRequest,
    until: Timestamp,
}

/// The target of a leadership transfer, before and after it is found equal to the leader.
#[derive(Clone, Copy)]
enum Successor {
    Awaited { replica: ReplicaId, until: Timestamp },
    Equal(ReplicaId),
}

/// A leader's operations that wait for a comparison of the replicas, and the result of the last full one.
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

    /// Times out the leadership transfer and the membership change that wait for a comparison.
    pub(super) fn expire(&mut self, context: &mut DiskContext) {
        let now: Timestamp = context.now;
        self.successor
            .take_if(|own| matches!(own, Successor::Awaited { until, .. } if now >= *until));
        if let Some(Deferred { id, .. }) = self.deferred.take_if(|own| now >= own.until) {
            context.refuse(id, ChangeRefusal::BeingCompared);
        }
    }

    /// Cancels everything that waits for a comparison. Returns the deferred command, for the caller to answer.
    pub(super) fn abandon(&mut self) -> Option<CommandId> {
        self.successor = None;
        self.deferred.take().map(|own| own.id)
    }

    /// Whether the successor `to` has been found equal to the leader yet; `None` if it is not the successor.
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

    /// Clears the replica `equal` for a leadership transfer, or revokes that with `None`.
    pub(super) fn allow_successor(&mut self, equal: Option<ReplicaId>) {
        self.successor = equal.map(Successor::Equal);
    }

    pub(super) fn defer(&mut self, context: &DiskContext, id: CommandId, request: ChangeRequest) {
        let until: Timestamp = after_timeouts(context, 1);
        self.deferred = Some(Deferred { id, request, until });
    }

    /// Whether a recent full comparison allows the membership change.
    pub(super) fn allows(&self, now: Timestamp, change: &MemberChange) -> bool {
        self.cleared.as_ref().filter(|own| now < own.until).is_some_and(|own| {
            own.equal.contains(&change.replica())
                || matches!(change, MemberChange::Remove(replica) if own.unanswered.contains(replica))
        })
    }

    /// Records the result of a full comparison for a membership change. Returns the command that has waited for it.
    pub(super) fn clear(
        &mut self,
        context: &DiskContext,
        comparison: &Comparison,
        unanswered: Vec<ReplicaId>,
    ) -> Option<(CommandId, ChangeRequest)> {
        let equal = comparison.followers.iter().filter(|one| !one.differs());
        let equal: Vec<ReplicaId> = equal.map(|one| one.replica).chain([comparison.leader]).collect();
        let until: Timestamp = after_timeouts(context, CLEARED_TIMEOUTS);
        self.cleared = Some(Cleared {
            equal,
            unanswered,
            until,
        });
        self.deferred.take().map(|own| (own.id, own.request))
    }
}

fn after_timeouts(context: &DiskContext, timeouts: u32) -> Timestamp {
    context.now.after(context.config.timing.election_timeout() * timeouts)
}
