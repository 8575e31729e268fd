//! The gateway's failure detector: tells a slow leader from an unreachable one, with probes that any replica answers
//! without disk I/O.
//!
//! A gateway probes when a request has waited for a while. It also probes when it has not heard from the leader for a
//! while, if it has the attachment or serves background reads, which avoid the leader. There are three outcomes:
//!
//! - **The leader answers.** It is only slow. The request timeout doubles after each expiry, up to a limit, or a volume
//!   on slow disks would resend its requests forever. It does not run while the link to the leader is congested, or
//!   the leader answers that those to its quorum are (`disk::links::congestion`).
//! - **Another replica leads.** The gateway switches to it.
//! - **No answer.** If the followers keep naming that leader, it is alive and only this gateway cannot reach it. The
//!   gateway then asks a follower to take over (`group::reach`).
//!
//! The attachment's holder sends keep-alives only while it hears from the leader. Otherwise a gateway that can send but
//! not receive would keep a volume that it cannot use.

use std::time::Duration;

use cairn_api::ids::{DiskId, ReplicaId};
use cairn_format::peer::{GatewayOp, GatewayResult};

use super::{Gateway, SentRequest};
use crate::disk::DiskContext;
use crate::disk::links::congestion::DELAY_MAX;
use crate::group::PROBE;
use crate::time::Timestamp;

/// Once a request has waited this long, the leader is probed, at this interval.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// Within this time, followers stop naming a dead leader, and a link that has merely broken is reconnected.
const UNREACHED_AFTER: Duration = Duration::from_millis(1500);
/// How often the request timeout may double.
pub(super) const DOUBLINGS_MAX: u32 = 4;

/// The state of a gateway's failure detector for the volume's leader.
#[derive(Debug, Default)]
pub(super) struct Probe {
    sent: Option<SentRequest>,
    next: Timestamp,
    /// When a leader last answered anything.
    answered: Timestamp,
    /// The member that has not answered its probe.
    silent: Option<ReplicaId>,
    /// Since when followers have named a leader that this gateway does not reach.
    unreached_since: Option<Timestamp>,
    doublings: u32,
    /// The disk whose congested link last delayed requests, and when.
    congested: Option<(DiskId, Timestamp)>,
}

impl Probe {
    pub(super) fn is_reply(&self, request: u64) -> bool {
        self.sent.is_some_and(|sent| sent.request == request)
    }

    pub(super) fn is_silent(&self, member: ReplicaId) -> bool {
        self.silent == Some(member)
    }

    /// A leader has answered a request that was sent at `sent`.
    pub(super) fn served(&mut self, context: &DiskContext, sent: Timestamp) {
        (self.answered, self.silent, self.unreached_since) = (context.now, None, None);
        if self.doublings > 0 && context.now.since(sent) < self.request_timeout(context) / 4 {
            self.doublings -= 1;
        }
    }

    /// How long `disk` has owed a reply, counted from the end of any congestion. Congestion does not extend the wait if
    /// the link has reconnected, since the reply may be lost.
    pub(super) fn waited(&self, context: &DiskContext, disk: DiskId, since: Timestamp) -> Duration {
        let end: Timestamp = match self.congested {
            _ if context.links.has_reconnected(disk, since) => since,
            _ if context.is_congested(disk) => context.now,
            Some((congested, at)) if congested == disk => at,
            _ => return context.now.since(since),
        };
        context.now.since(end.clamp(since, since.after(DELAY_MAX)))
    }

    /// How long a request to the leader may take.
    pub(super) fn request_timeout(&self, context: &DiskContext) -> Duration {
        context.config.timing.request_timeout * (1 << self.doublings)
    }
}

impl Gateway {
    /// Whether the leader has answered within this time, or is on this disk.
    pub(super) fn hears_leader(&self, context: &DiskContext, within: Duration) -> bool {
        self.is_led_here()
            || context.now.since(self.probe.answered) < within
            || self
                .probe
                .sent
                .is_some_and(|sent| !context.is_overdue(sent.disk, self.probe.answered, within))
    }

    /// A request to the leader has timed out. Doubles the timeout if the leader is alive, and thus only slow.
    pub(super) fn note_timeout(&mut self, context: &DiskContext) {
        if self.hears_leader(context, PROBE_AFTER * 2) {
            self.probe.doublings = (self.probe.doublings + 1).min(DOUBLINGS_MAX);
        }
    }

    /// Notes that congestion delays the leader. A local leader is not probed and loses no request, so any link counts.
    #[cold]
    fn note_congestion(&mut self, context: &DiskContext) {
        if let Some(leader) = self.voters.iter().find(|voter| self.is_leader(voter.replica))
            && (self.is_led_here() || context.is_congested(leader.disk))
        {
            self.probe.congested = Some((leader.disk, context.now));
        }
    }

    /// Times out the last probe, and sends a new one if a request is late or the leader has not been heard from.
    pub(super) fn probe_leader(&mut self, context: &mut DiskContext) {
        let (now, timing) = (context.now, context.config.timing);
        if context.is_any_congested() {
            self.note_congestion(context);
        }
        // A leader that has answered another request meanwhile is not unreachable.
        let answered: Option<Timestamp> = self
            .probe
            .sent
            .filter(|sent| self.is_leader(sent.to))
            .map(|_| self.probe.answered);
        if let Some(sent) = self.probe.sent.take_if(|sent| {
            now.since(sent.at.max(answered.unwrap_or_default()))
                > timing.request_timeout + context.link_delay(sent.disk)
        }) {
            self.probe.silent = Some(sent.to);
            self.stop_routing_to(sent.to);
        }
        if self.probe.sent.is_some() || now < self.probe.next || self.is_led_here() {
            return;
        }
        let requests = self.parts.values().filter_map(|part| part.sent);
        let is_waiting: bool = requests
            .chain(self.attachment.asked())
            .chain(self.inquiries.sent())
            .any(|sent| now.since(sent.at) > PROBE_AFTER);
        let holds: bool = self.attachment.epoch().is_some() && self.serves_volume();
        if is_waiting
            || ((holds || self.background.is_active()) && !self.hears_leader(context, timing.holder_timeout / 5))
        {
            self.probe.next = now.after(PROBE_AFTER);
            self.probe.sent = self.send(context, GatewayOp::TransferLeader { to: PROBE });
        }
    }

    pub(super) fn probe_reply(&mut self, context: &mut DiskContext, result: &GatewayResult) {
        let Some(sent) = self.probe.sent.take() else { return };
        self.probe.silent.take_if(|silent| *silent == sent.to);
        match result {
            GatewayResult::NotLeader { leader } => self.note_hint(context, sent.to, *leader),
            _ => {
                (self.probe.answered, self.probe.unreached_since) = (context.now, None);
                let is_congested: bool = matches!(result, GatewayResult::Retry);
                if is_congested {
                    self.probe.congested = Some((sent.disk, context.now));
                }
                if self.background.is_active() || is_congested {
                    self.note_leader(sent.to);
                }
            }
        }
    }

    /// A follower has named a leader that this gateway cannot reach. If that lasts, asks the follower to take over.
    pub(super) fn note_unreached(&mut self, context: &mut DiskContext, follower: ReplicaId, leader: ReplicaId) {
        let since: Timestamp = *self.probe.unreached_since.get_or_insert(context.now);
        if self.probe.is_silent(leader) || context.now.since(since) >= UNREACHED_AFTER {
            self.notify_member(context, follower, GatewayOp::TransferLeader { to: follower });
        }
    }
}
