//! Isolates a replica that has lost a page of its block map, so that the disk's other replicas keep running.
//!
//! The page's content is unknown, so the replica stops at once: it does not vote, acknowledge or serve. To its group it
//! is a member that is down. It reports itself as no member, so that the planner rebuilds it under a new id.
//!
//! # Its blocks stay until they are known to exist elsewhere
//!
//! All but 2 MiB of the replica can still be exported, and it may be the last copy. So it is dropped durably only when
//!
//! - the control plane drops it, because it was replaced or its volume was deleted, or
//! - one of the voters that it knew keeps contacting it as leader for [`SILENCE_TIMEOUTS`] election timeouts. A leader
//!   without a quorum steps down sooner, so a quorum has the volume without this replica.
//!
//! Until then the disk begins no checkpoint. The last one to begin has the replica, and it and its log stay intact. After
//! a restart the replica resumes as after any downtime, because nothing that it had promised was discarded. It stops
//! again as soon as the page is read and is still lost.
//!
//! A disk cannot run without checkpoints forever. If writers have to wait for one after a grace period, the disk fails
//! rather than destroy the replica.

use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex, Term};
use cairn_format::peer::{RaftKind, RaftMessage};

use super::Running;
use crate::event::{GroupStatus, Member, Report, Role};
use crate::log::{Record, Ticket};
use crate::time::Timestamp;

const SILENCE_TIMEOUTS: u32 = 3;

/// The grace period before a lost replica can fail its disk. A leader may yet make contact, or the volume be deleted.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A replica that has stopped because a page of its block map is lost, and is not dropped yet.
pub(super) struct LostReplica {
    pub(super) status: GroupStatus,
    /// What is wrong with the disk, as a sentence.
    pub(super) reason: String,
    since: Timestamp,
    /// A leader's term, and the start and end of its unbroken contact. A hibernating leader may start late.
    calls: Option<(Term, Timestamp, Timestamp)>,
    /// The voters that the replica knew. Any other leader may be from before a salvage, and have none of its data.
    voters: Vec<Member>,
}

impl Running {
    /// Stops a replica that has lost a page of its block map. `what` describes the fault.
    pub(super) fn stop_lost_replica(&mut self, number: GroupId, what: &str) {
        let Some(status) = self.groups.get(&number).map(|group| group.status(&self.context)) else {
            return;
        };
        self.discard_replica(number);
        self.note_lost(status, what);
    }

    pub(super) fn note_lost(&mut self, mut status: GroupStatus, what: &str) {
        let (disk, group, replica) = (self.context.config.disk, status.spec.group, status.replica);
        let reason = format!("disk {disk} {what}, where a part of the map of group {group} is");
        tracing::error!(
            %replica,
            "{reason}. That replica has stopped and is rebuilt from the others; the disk's other replicas go on. If there is no \
             other, stop the engine and save the rest with `cairn disk export`, then delete the volume"
        );
        let members = &mut status.membership;
        let voters: Vec<Member> = members.voters.clone();
        members.voters.retain(|member| member.replica != replica);
        members.learners.retain(|member| member.replica != replica);
        members.replica_last = members.replica_last.max(replica);
        // Reset the status, so that nobody concludes from it that, for example, a clone no longer needs its source.
        (status.role, status.leader, status.base) = (Role::Follower, None, status.spec.base);
        (status.committed, status.applied, status.last) = (LogIndex(0), LogIndex(0), LogIndex(0));
        status.matched.clear();
        self.dropped.insert(group, replica);
        self.lost.insert(
            group,
            LostReplica {
                status,
                reason,
                since: self.context.now,
                calls: None,
                voters,
            },
        );
    }

    /// Handles a Raft message for a group that does not run here. A leader's lasting contact drops a lost replica.
    pub(super) fn contact_lost_replica(&mut self, wire: &RaftMessage) {
        let (now, timeout): (Timestamp, Duration) = (self.context.now, self.context.config.timing.election_timeout());
        let is_led = |lost: &&mut LostReplica| {
            matches!(wire.kind, RaftKind::Append | RaftKind::Heartbeat)
                && lost.voters.iter().any(|voter| voter.replica == wire.from)
                && wire.term >= lost.status.term
        };
        let Some(lost) = self.lost.get_mut(&wire.group).filter(is_led) else {
            return;
        };
        let first: Timestamp = lost
            .calls
            .filter(|(term, _, last)| *term == wire.term && now.since(*last) < timeout)
            .map_or(now, |(_, first, _)| first);
        lost.calls = Some((wire.term, first, now));
        if now.since(first) >= timeout * SILENCE_TIMEOUTS {
            self.drop_lost(wire.group);
        }
    }

    /// Drops the group's lost replica permanently, if it has one. Returns the ticket of the log record for that.
    pub(super) fn drop_lost(&mut self, number: GroupId) -> Option<Ticket> {
        let lost: LostReplica = self.lost.remove(&number)?;
        tracing::info!(group = %number, replica = %lost.status.replica, "dropped a replica that had lost a part of its map");
        self.context.checkpoint_needs.request();
        Some(self.context.log.push(Record::GroupDropped(number)))
    }

    /// Fails the disk if it needs a checkpoint, which would overwrite a lost replica that may be the last copy.
    pub(super) fn tick_lost(&mut self) {
        let context = &mut self.context;
        let Some(lost) = self.lost.values().find(|lost| context.now.since(lost.since) >= TIMEOUT) else {
            return;
        };
        if context.is_pressed() || context.pager.holds_back() {
            context.report(Report::DiskFailed(format!(
                "{}. No majority of other replicas is known to have that volume, and the disk cannot go on without overwriting \
                 this one. Stop the engine, save the volume with `cairn disk export`, start the engine and delete the volume",
                lost.reason
            )));
        }
    }
}
