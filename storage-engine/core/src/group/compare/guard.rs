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

use super::Leading;
use crate::config::ComparisonMode;
use crate::disk::DiskContext;
use crate::event::{CommandId, Comparison, ComparisonPace, Difference};
use crate::group::Group;
use crate::group::members::ChangeRefusal;
use crate::time::Timestamp;

/// Election timeouts for which a pass allows changes of members. The running digest covers that time.
const CLEARED_TIMEOUTS: u32 = 30;
/// Election timeouts for which a transfer of leadership waits for its round.
const SUCCESSOR_TIMEOUTS: u32 = 5;

/// What a pass allows.
pub(super) struct Cleared {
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
pub(super) struct Deferred {
    pub(super) id: CommandId,
    request: ChangeRequest,
    until: Timestamp,
}

/// The replica that is to lead next.
#[derive(Clone, Copy)]
pub(super) enum Successor {
    Awaited { replica: ReplicaId, until: Timestamp },
    Equal(ReplicaId),
}

impl Group {
    /// Whether this replica differs from the version that clients use.
    pub(crate) fn is_itself_set_aside(&self) -> bool {
        self.is_set_aside(self.replica)
    }

    #[inline]
    pub(in crate::group) fn is_set_aside(&self, replica: ReplicaId) -> bool {
        self.comparing.is_set_aside(&self.members, replica)
    }

    /// Whether this replica may be set aside without knowing it.
    pub(in crate::group) fn awaits_findings(&self, context: &DiskContext) -> bool {
        context.config.limits.comparison == ComparisonMode::Unknown
            && !self.is_external()
            && self.members.data_followers(self.replica).next().is_some()
    }

    /// The catalogue has this difference.
    pub(crate) fn take_recorded_difference(&mut self, recorded: &Difference) {
        self.comparing.take_recorded_difference(&self.members, recorded);
    }

    pub(super) fn found_different(&mut self, context: &mut DiskContext, replica: ReplicaId) {
        if !self.is_set_aside(replica) {
            tracing::error!(group = %self.spec.group, %replica, "a replica differs from its leader, and is set aside");
            self.comparing.note_difference(&self.members, self.replica, &[replica]);
            self.wake(context);
            self.comparing
                .report_difference(context, self.spec.group, &self.members);
        }
    }

    /// Whether [`Self::tick_guards`] has anything to look at.
    pub(super) fn has_guards(&self) -> bool {
        let waits = |own: &Leading| own.successor.is_some() || own.deferred.is_some();
        self.comparing.finding.is_some() || self.comparing.leading.as_deref().is_some_and(waits)
    }

    pub(super) fn tick_guards(&mut self, context: &mut DiskContext) {
        if self.comparing.finding.is_some() {
            self.comparing
                .report_difference(context, self.spec.group, &self.members);
        }
        if self.is_itself_set_aside() && !self.is_transferring() {
            // The finder is known to have the version in use. Another successor may merely not have been compared yet.
            let finder: Option<ReplicaId> = self.comparing.finding(&self.members).and_then(|own| own.by);
            if !finder.is_some_and(|to| self.is_live(context, to) && self.transfer(context, to)) {
                self.successor(context).map(|to| self.transfer(context, to));
            }
        }
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        let now: Timestamp = context.now;
        leading
            .successor
            .take_if(|own| matches!(own, Successor::Awaited { until, .. } if now >= *until));
        if let Some(Deferred { id, .. }) = leading.deferred.take_if(|own| now >= own.until) {
            context.refuse(id, ChangeRefusal::BeingCompared);
        }
    }

    /// Whether a transfer of leadership has to wait for a round. It is then made when `to` has been found equal.
    pub(in crate::group) fn compares_before_transfer(&mut self, context: &mut DiskContext, to: ReplicaId) -> bool {
        let compares: bool = self.compares(context);
        let Some(leading) = self.comparing.leading.as_mut().filter(|_| compares) else {
            return false;
        };
        match leading.successor {
            Some(Successor::Equal(replica)) if replica == to => return false,
            Some(Successor::Awaited { replica, .. }) if replica == to => return true,
            _ => {}
        }
        let until: Timestamp = context
            .now
            .after(context.config.timing.election_timeout() * SUCCESSOR_TIMEOUTS);
        leading.successor = Some(Successor::Awaited { replica: to, until });
        self.begin_round(context);
        true
    }

    pub(super) fn hand_over_if_awaited(&mut self, context: &mut DiskContext, equal: ReplicaId) {
        if let Some(leading) = &mut self.comparing.leading
            && matches!(leading.successor, Some(Successor::Awaited { replica, .. }) if replica == equal)
        {
            leading.successor = Some(Successor::Equal(equal));
            self.transfer(context, equal);
            self.comparing.leading.iter_mut().for_each(|own| own.successor = None);
        }
    }

    /// Serves a command that changes members, after a pass if it needs one.
    pub(crate) fn request_change(&mut self, context: &mut DiskContext, id: CommandId, request: ChangeRequest) {
        let changes: Vec<MemberChange> = match request {
            ChangeRequest::Single(change) => vec![change],
            ChangeRequest::Swap { promote, remove } if self.is_comparable(context, promote) => {
                vec![MemberChange::Promote(promote), MemberChange::Remove(remove)]
            }
            ChangeRequest::Swap { .. } => Vec::new(),
        };
        let may_wait: bool = self.compares(context)
            && self.comparing.set_aside(&self.members).is_empty()
            && self
                .comparing
                .leading
                .as_ref()
                .is_some_and(|own| own.deferred.is_none());
        let mut has_begun: bool = false;
        for change in changes.iter().filter(|_| may_wait) {
            has_begun |= self.lacks_pass(context, change) && self.begin_pass_for(context, change.replica());
        }
        match self.comparing.leading.as_mut().filter(|_| has_begun) {
            Some(leading) => {
                let until: Timestamp = context.now.after(context.config.timing.election_timeout());
                leading.deferred = Some(Deferred { id, request, until });
            }
            None => self.carry_out(context, id, request),
        }
    }

    fn carry_out(&mut self, context: &mut DiskContext, id: CommandId, request: ChangeRequest) {
        match request {
            ChangeRequest::Single(change) => self.change_members(context, id, &change),
            ChangeRequest::Swap { promote, remove } => self.swap_member(context, id, promote, remove),
        }
    }

    /// Whether the change is of a data replica that no recent pass has found equal.
    fn lacks_pass(&self, context: &DiskContext, change: &MemberChange) -> bool {
        let (members, replica) = (self.members.applied(), change.replica());
        let cleared = self.comparing.leading.as_ref().and_then(|own| own.cleared.as_ref());
        let is_cleared: bool = cleared.filter(|own| context.now < own.until).is_some_and(|own| {
            own.equal.contains(&replica)
                || (matches!(change, MemberChange::Remove(_)) && own.given_up.contains(&replica))
        });
        let needs_one: bool = match change {
            MemberChange::Promote(_) => !members.is_voter(replica) && !members.is_witness(replica),
            MemberChange::Remove(_) => replica == self.replica || self.is_comparable(context, replica),
            _ => false,
        };
        needs_one && !is_cleared
    }

    /// Begins a pass that has the replica, unless one is under way or it cannot be compared. Returns whether it did.
    fn begin_pass_for(&mut self, context: &mut DiskContext, replica: ReplicaId) -> bool {
        let is_own: bool = replica == self.replica;
        let has_it = |leading: &Leading| {
            let pass = leading.pass.as_ref().filter(|pass| pass.is_for_change);
            pass.is_some_and(|pass| is_own || pass.followers.iter().any(|one| one.replica == replica))
        };
        let begins: bool =
            (is_own || self.is_comparable(context, replica)) && !self.comparing.leading.as_deref().is_some_and(has_it);
        if begins {
            self.begin_pass(context, ComparisonPace::Full, true);
        }
        begins
    }

    /// Refuses a promotion or a removal that could destroy a version of the volume, and begins the pass that it lacks.
    pub(in crate::group) fn check_compared(
        &mut self,
        context: &mut DiskContext,
        change: &MemberChange,
    ) -> Result<(), ChangeRefusal> {
        if self.is_external() || !matches!(change, MemberChange::Promote(_) | MemberChange::Remove(_)) {
            return Ok(());
        }
        if !self.comparing.set_aside(&self.members).is_empty() {
            return Err(ChangeRefusal::ReplicasDiffer);
        }
        match context.config.limits.comparison {
            ComparisonMode::Unknown => Err(ChangeRefusal::JustStarted),
            ComparisonMode::On if self.lacks_pass(context, change) => {
                if let MemberChange::Promote(replica) = change {
                    self.check_caught_up(context, *replica)?;
                }
                if self.compares(context) {
                    self.begin_pass_for(context, change.replica());
                }
                Err(ChangeRefusal::BeingCompared)
            }
            ComparisonMode::On | ComparisonMode::Off => Ok(()),
        }
    }

    /// A pass for a change of members has ended.
    pub(super) fn clear_for_change(
        &mut self,
        context: &mut DiskContext,
        comparison: &Comparison,
        given_up: Vec<ReplicaId>,
    ) {
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        let equal = comparison
            .followers
            .iter()
            .filter(|one| !one.differs())
            .map(|one| one.replica);
        let until: Timestamp = context
            .now
            .after(context.config.timing.election_timeout() * CLEARED_TIMEOUTS);
        leading.cleared = Some(Cleared {
            equal: equal.chain([self.replica]).collect(),
            given_up,
            until,
        });
        if let Some(Deferred { id, request, .. }) = leading.deferred.take() {
            self.carry_out(context, id, request);
        }
    }
}
