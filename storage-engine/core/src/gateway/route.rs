//! Finding the leader, sending parts to it, and noticing that it does not answer.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::ids::{DiskId, Epoch, LogIndex, ReplicaId};
use cairn_format::peer::{GatewayOp, GatewayRequest, GatewayResult, PeerMessage};
use smallvec::SmallVec;

use super::plan::RequestPiece;
use super::probe::DOUBLINGS_MAX;
use super::retry::RETRY_PAUSE;
use super::window::Payload;
use super::{Gateway, NO_REPLY, PartKind, SentRequest, local_voter};
use crate::disk::DiskContext;
use crate::event::{AttachmentChange, Member, Opened};
use crate::membership::generation_of;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// How long a guessed leader may take to answer before the next member is tried. It also limits the wait for a member's
/// replies once another is known to lead.
const GUESS_TIMEOUT: Duration = Duration::from_millis(300);
/// The pause between guesses when no member can be reached or knows a leader.
const GUESS_PAUSE: Duration = Duration::from_millis(50);
/// The time between attempts to move leadership to this node.
const PREFER_PAUSE: Duration = Duration::from_secs(3);

/// The shortest interval between two log messages about a failover.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// The gateway's knowledge of which member leads.
#[derive(Debug, Default)]
pub(super) struct Route {
    leader: Option<ReplicaId>,
    /// The member to guess next, while no leader is known.
    guess: usize,
    /// The end of the current backoff. No request is sent earlier.
    not_before: Timestamp,
    preferred_at: Option<Timestamp>,
    /// How often the gateway has asked for leadership to move into its zone.
    zone_requests: u32,
    kept_alive_at: Timestamp,
    /// When a failover was last logged.
    logged_at: Option<Timestamp>,
}

impl Gateway {
    /// Sends all queued parts, background reads and inquiries that can be sent now.
    pub(crate) fn pump(&mut self, context: &mut DiskContext) {
        self.send_parts(context);
        if self.background.is_active() {
            self.send_background(context);
        }
        if !self.inquiries.is_empty() {
            self.send_inquiries(context);
        }
        if !self.unsent.is_empty() {
            context.tallies.gateway_waits(self.spec.group);
        }
    }

    fn send_parts(&mut self, context: &mut DiskContext) {
        // A named client's attachment is renewed as soon as it connects, whether or not it writes.
        let is_to_be_kept = self.attachment.is_named() && self.attachment.epoch().is_none() && self.serves_volume();
        if (self.unsent.is_empty() && !is_to_be_kept) || context.now < self.route.not_before {
            return;
        }
        let needs_attachment = |(part, ()): (u64, &())| {
            self.parts
                .get(part)
                .is_some_and(|part| part.needs_attachment(context.seeded))
        };
        if self.attachment.epoch().is_none() && (is_to_be_kept || self.unsent.iter().any(needs_attachment)) {
            self.attach(context);
        }
        let epoch = self.attachment.epoch();
        self.put_oldest_write_first(context);
        let ready: SmallVec<u64, 4> = self
            .unsent
            .iter()
            .map(|(part, ())| part)
            .filter(|part| {
                self.parts.get(*part).is_some_and(|part| {
                    part.is_due(context) && (epoch.is_some() || !part.needs_attachment(context.seeded))
                })
            })
            .collect();
        for part in ready {
            let Some(to) = self.target(context) else { break };
            let Some(state) = self.parts.get(part) else { continue };
            let payload: Payload = Payload::of(&state.piece);
            if !self.has_window(context, to.disk, payload, state.backoff.is_some()) {
                continue;
            }
            let op = operation_for(&state.piece, epoch.unwrap_or_default());
            let Some(sent) = self.send_to(context, to, self.opened_of(state), op, 0) else {
                break;
            };
            self.unsent.remove(part);
            self.requests.insert(sent.request, part, payload);
            if let Some(state) = self.parts.get_mut(part) {
                (state.sent, state.was_sent) = (Some(sent), true);
            }
        }
    }

    /// Sends a request to the leader, or to the member that is guessed to be; `None` if none can be reached now.
    pub(super) fn send(&mut self, context: &mut DiskContext, op: GatewayOp) -> Option<SentRequest> {
        let to: Member = self.target(context)?;
        self.send_to(context, to, None, op, 0)
    }

    /// Sends a request to this member, with these flags in its number.
    pub(super) fn send_to(
        &mut self,
        context: &mut DiskContext,
        to: Member,
        opened: Option<Opened>,
        op: GatewayOp,
        flags: u64,
    ) -> Option<SentRequest> {
        let Member { replica, disk, .. } = to;
        self.request_last += 1;
        let request = GatewayRequest {
            group: self.spec.group,
            request: self.request_last | flags,
            revision: self.revision,
            opened: opened.filter(|_| context.directives.knows_standings(to.node)),
            op,
        };
        if disk == context.config.disk {
            context.mailbox.post_request(request);
        } else if !context.send(disk, PeerMessage::Request(request)) {
            return None;
        }
        Some(SentRequest {
            request: self.request_last | flags,
            to: replica,
            disk,
            at: context.now,
            epoch: self.attachment.epoch().unwrap_or_default(),
        })
    }

    /// The member to ask: the leader if known and reachable, else the next guess.
    pub(super) fn target(&mut self, context: &DiskContext) -> Option<Member> {
        let is_reachable = |disk: DiskId| disk == context.config.disk || context.links.is_up(disk);
        let members = &self.voters;
        if let Some(leader) = self.route.leader {
            let place = members
                .iter()
                .position(|member| member.replica == leader && is_reachable(member.disk));
            if let Some(place) = place {
                return Some(members[place]);
            }
            self.route.leader = None;
        }
        for step in 0..members.len() {
            let place = (self.route.guess + step) % members.len();
            if is_reachable(members[place].disk) {
                self.route.guess = place;
                return Some(members[place]);
            }
        }
        self.route.not_before = context.now.after(GUESS_PAUSE);
        None
    }

    /// Guesses the next member as the leader, if `asked` is still the current guess. Otherwise several refusals of one
    /// member could advance the guess all the way back to it.
    fn move_on_from(&mut self, asked: ReplicaId) {
        let count = self.voters.len().max(1);
        let guessed = self.voters.get(self.route.guess % count);
        if guessed.is_some_and(|member| member.replica == asked) {
            self.route.guess += 1;
        }
    }

    /// Notes the sender of a successful reply as the leader, since only a leader carries requests out.
    pub(super) fn note_answer(&mut self, context: &DiskContext, sent: SentRequest, result: &GatewayResult) {
        let is_done = matches!(
            result,
            GatewayResult::Done
                | GatewayResult::Read(_)
                | GatewayResult::Status(_)
                | GatewayResult::Reservations(_)
                | GatewayResult::Account(_)
                | GatewayResult::Attached { .. }
        );
        if is_done {
            self.note_leader(sent.to);
            self.probe.served(context, sent.at);
        }
    }

    /// Stops routing to a member that has not answered in time.
    pub(super) fn stop_routing_to(&mut self, member: ReplicaId) {
        self.route.leader.take_if(|leader| *leader == member);
        self.move_on_from(member);
    }

    /// Handles a member's `NotLeader` reply, with its hint about the leader.
    pub(super) fn note_hint(&mut self, context: &mut DiskContext, asked: ReplicaId, hint: Option<ReplicaId>) {
        // Until a new leader is elected, the others still name the dead one, so retrying at once would only spin.
        let reachable = hint.filter(|leader| {
            let member = self.voters.iter().find(|member| member.replica == *leader);
            let is_linked = |member: &Member| member.disk == context.config.disk || context.links.is_up(member.disk);
            member.is_some_and(is_linked) && !self.probe.is_silent(*leader)
        });
        self.route.leader = reachable;
        if let Some(leader) =
            hint.filter(|leader| reachable.is_none() && self.voters.iter().any(|voter| voter.replica == *leader))
        {
            self.note_unreached(context, asked, leader);
        }
        if reachable.is_none() {
            self.move_on_from(asked);
            self.route.not_before = context.now.after(GUESS_PAUSE);
        }
    }

    /// Routes to the leader that the local replica has just learnt of.
    pub(crate) fn leader_changed(&mut self, context: &mut DiskContext, leader: Option<ReplicaId>) {
        if leader.is_some() {
            self.route.leader = leader;
            self.route.not_before = context.now;
            self.pump(context);
        }
    }

    /// The link to `disk` broke, so the requests in flight on it have an unknown outcome and are resent.
    pub(crate) fn link_lost(&mut self, context: &mut DiskContext, disk: DiskId) {
        if self
            .parts
            .values()
            .any(|part| part.sent.is_some_and(|sent| sent.disk == disk))
        {
            self.fail_over(context);
        }
        self.attachment.link_lost(disk);
        self.background.recall(disk);
        self.inquiries.recall(disk);
        self.pump(context);
    }

    /// A link has come up: ends the backoff, since a leader may be reachable now.
    pub(crate) fn link_up(&mut self, context: &mut DiskContext) {
        self.route.not_before = context.now;
        self.pump(context);
    }

    /// Adopts a newer set of voters. Requests in flight to a former voter are left to be answered or to time out.
    pub(crate) fn update_members(&mut self, context: &mut DiskContext, revision: LogIndex, voters: &[Member]) {
        if revision <= self.revision || voters.is_empty() {
            return;
        }
        self.revision = revision;
        self.voters = voters.to_vec();
        self.local = local_voter(voters, context);
        self.note_generation(context, generation_of(revision.get()));
        self.route.not_before = context.now;
    }

    pub(super) fn pause(&mut self, context: &DiskContext) {
        self.route.not_before = context.now.after(RETRY_PAUSE);
    }

    pub(super) fn is_paused(&self, context: &DiskContext) -> bool {
        context.now < self.route.not_before
    }

    /// Requeues all parts in flight, whose outcome is unknown. Writes are resent under a new epoch.
    pub(super) fn fail_over(&mut self, context: &DiskContext) {
        let mut has_doubtful_write = false;
        let mut asked = BTreeSet::new();
        for (number, part) in self.parts.iter_mut() {
            if let Some(sent) = part.sent.take() {
                self.requests.remove(sent.request);
                asked.insert(sent.to);
                self.unsent.insert(number, ());
                self.seal.send_again(&mut part.piece);
                has_doubtful_write |= part.is_write();
            }
        }
        if has_doubtful_write && !mutated!(context.seeded, ResendsUnderSameEpoch) {
            self.attachment.doubt();
        }
        self.route.leader = None;
        for member in asked {
            self.move_on_from(member);
        }
        // Without a quorum, failover repeats many times a second, so its log message is rate-limited.
        if self
            .route
            .logged_at
            .is_none_or(|take_fencing_notice| context.now.since(take_fencing_notice) >= LOG_PAUSE)
        {
            self.route.logged_at = Some(context.now);
            tracing::info!(group = %self.spec.group, node = %context.config.node, unsent = self.unsent.len(), "failing over");
        }
    }

    /// Whether this member is thought to lead.
    pub(super) fn is_leader(&self, member: ReplicaId) -> bool {
        self.route.leader == Some(member)
    }

    /// Takes `member` for the leader if none is known, because it has answered as only a leader does.
    pub(super) fn note_leader(&mut self, member: ReplicaId) {
        self.route.leader.get_or_insert(member);
    }

    pub(super) fn is_led_here(&self) -> bool {
        self.local.is_some() && self.route.leader == self.local
    }

    /// Whether a request has timed out. The timeout runs from `since` at the earliest.
    fn is_late(
        &self,
        context: &DiskContext,
        sent: &SentRequest,
        leader: Option<ReplicaId>,
        since: Timestamp,
        timeout: Duration,
    ) -> bool {
        match leader {
            Some(leader) if leader == sent.to => self.probe.waited(context, sent.disk, sent.at.max(since)) > timeout,
            Some(_) => context.now.since(sent.at) > GUESS_TIMEOUT,
            None => self.probe.waited(context, sent.disk, sent.at) > GUESS_TIMEOUT,
        }
    }

    /// Whether an inquiry has timed out. If so, the next request goes to another member.
    pub(super) fn abandons(&mut self, context: &DiskContext, sent: SentRequest) -> bool {
        let timeout: Duration = self.probe.request_timeout(context);
        let is_late: bool = self.is_late(context, &sent, self.route.leader, sent.at, timeout);
        if is_late {
            if self.is_leader(sent.to) {
                self.note_timeout(context);
            }
            self.stop_routing_to(sent.to);
        }
        is_late
    }

    pub(super) fn check_timeouts(&mut self, context: &mut DiskContext) {
        if self.parts.is_empty() && self.direct.is_empty() && self.attachment.asked().is_none() {
            return;
        }
        let now = context.now;
        let timeout: Duration = self.probe.request_timeout(context);
        let leader = self.route.leader;
        // No request to a local leader is lost, and sending it again would only add to the load that delays it.
        let is_only_busy: bool = self.is_led_here() && !context.latency.is_stalled(now);
        let part_timeout: Duration = if is_only_busy {
            context.config.timing.request_timeout * (1 << DOUBLINGS_MAX)
        } else {
            timeout
        };
        let advanced_at: Timestamp = self.requests.advanced_at;
        let is_elsewhere: bool = !self.is_led_here();
        self.abandon_late_direct_reads(context, if is_elsewhere { GUESS_TIMEOUT } else { part_timeout });
        let is_late = |sent: &SentRequest| self.is_late(context, sent, leader, advanced_at, part_timeout);
        if self.parts.values().any(|part| part.sent.as_ref().is_some_and(is_late)) {
            let known = self.route.leader.filter(|leader| {
                self.parts
                    .values()
                    .all(|part| part.sent.is_none_or(|sent| sent.to != *leader || !is_late(&sent)))
            });
            if leader.is_some() && known.is_none() {
                self.note_timeout(context);
            }
            self.fail_over(context);
            self.route.leader = known;
        }
        if let Some(sent) = self.attachment.asked()
            && self.is_late(context, &sent, leader, sent.at, timeout)
        {
            let asked: ReplicaId = sent.to;
            if leader == Some(asked) {
                self.note_timeout(context);
            }
            self.attachment.doubt();
            self.route.leader = None;
            self.move_on_from(asked);
        }
    }

    /// Tells the leader that the holder is alive, so that nobody takes the volume from an idle one.
    pub(super) fn keep_alive(&mut self, context: &mut DiskContext) {
        let period = context.config.timing.holder_timeout / 5;
        let Some(epoch) = self.attachment.epoch() else { return };
        let is_due: bool = context.now.since(self.route.kept_alive_at) >= period;
        if !is_due || !self.serves_volume() || !self.hears_leader(context, period * 3) {
            return;
        }
        self.route.kept_alive_at = context.now;
        self.notify(context, GatewayOp::KeepAlive { epoch });
    }

    /// Asks the leader to hand over to the local replica: reads then cross no network, and writes one hop less.
    pub(super) fn prefer_local_leader(&mut self, context: &mut DiskContext) {
        let Some(local) = self.local else {
            return self.prefer_own_zone(context);
        };
        if self.route.leader.is_none_or(|leader| leader == local) {
            return;
        }
        let is_due = self
            .route
            .preferred_at
            .is_none_or(|at| self.attachment.epoch().is_some() && context.now.since(at) >= PREFER_PAUSE);
        let wants_to_lead: bool = context.config.limits.move_leadership
            && !context.directives.avoids_leading()
            && !context.latency.is_suspect(context.now);
        if !(wants_to_lead && is_due && self.serves_volume()) {
            return;
        }
        self.route.preferred_at = Some(context.now);
        self.notify(context, GatewayOp::TransferLeader { to: local });
    }

    /// Without a local replica, asks for a leader in this zone: reads then cross no zone, and writes one less. The pauses grow, because
    /// the gateway cannot see why that replica may keep handing leadership back.
    fn prefer_own_zone(&mut self, context: &mut DiskContext) {
        let pause: Duration = PREFER_PAUSE * (1 << self.route.zone_requests.saturating_sub(1).min(DOUBLINGS_MAX));
        let is_due: bool = self
            .route
            .preferred_at
            .is_none_or(|at| self.attachment.epoch().is_some() && context.now.since(at) >= pause);
        if !(is_due && context.config.limits.move_leadership && self.route.leader.is_some() && self.serves_volume()) {
            return;
        }
        let mut near = self
            .voters
            .iter()
            .filter(|voter| !voter.is_witness() && context.directives.is_in_zone(voter.node));
        if !near.clone().any(|voter| self.is_leader(voter.replica))
            && let Some(&Member { replica, .. }) = near.find(|voter| context.links.is_up(voter.disk))
        {
            self.route.preferred_at = Some(context.now);
            self.route.zone_requests = self.route.zone_requests.saturating_add(1);
            self.notify(context, GatewayOp::TransferLeader { to: replica });
        }
    }

    /// Sends a request that needs no reply to the presumed leader.
    fn notify(&mut self, context: &mut DiskContext, op: GatewayOp) {
        if let Some(member) = self.target(context) {
            self.notify_member(context, member.replica, op);
        }
    }

    /// Sends a request that needs no reply to the member `to`.
    pub(super) fn notify_member(&self, context: &mut DiskContext, to: ReplicaId, op: GatewayOp) {
        let Some(&Member { disk, .. }) = self.voters.iter().find(|member| member.replica == to) else {
            return;
        };
        let request = GatewayRequest {
            group: self.spec.group,
            request: NO_REPLY,
            revision: self.revision,
            opened: None,
            op,
        };
        if disk == context.config.disk {
            context.mailbox.post_request(request);
        } else {
            context.send(disk, PeerMessage::Request(request));
        }
    }

    /// When the gateway next needs a timer, apart from the regular tick.
    pub(crate) fn next_deadline(&self, now: Timestamp) -> Option<Timestamp> {
        let due = |part: u64| self.parts.get(part)?.backoff.map(|(_, until)| until);
        let sends = self
            .unsent
            .iter()
            .map(|(part, ())| due(part).unwrap_or_default().max(self.route.not_before));
        // Skip past deadlines: a part that is already due waits for the window, and must not hide a later retry.
        sends
            .chain(self.attachment.next_deadline())
            .chain(self.inquiries.has_unsent().then_some(self.route.not_before))
            .filter(|deadline| *deadline > now)
            .min()
    }
}

fn operation_for(piece: &PartKind, epoch: Epoch) -> GatewayOp {
    match piece.clone() {
        PartKind::Blocks(RequestPiece::Read { lba, blocks, snapshot }) => GatewayOp::Read { lba, blocks, snapshot },
        PartKind::Blocks(RequestPiece::Write {
            lba,
            block_crcs,
            payload,
        }) => GatewayOp::Write {
            epoch,
            lba,
            block_crcs,
            payload,
        },
        PartKind::Blocks(RequestPiece::Zero { lba, blocks, allocate }) => GatewayOp::Zero {
            epoch,
            lba,
            blocks,
            allocate,
        },
        PartKind::Blocks(RequestPiece::Status {
            lba,
            blocks,
            extents_max,
            snapshot,
        }) => GatewayOp::Status {
            lba,
            blocks,
            extents_max,
            snapshot,
        },
        PartKind::Blocks(RequestPiece::Reservations(None)) => GatewayOp::ReadReservations,
        PartKind::Blocks(RequestPiece::Reservations(Some(table))) => GatewayOp::WriteReservations { epoch, table },
        PartKind::Hand(AttachmentChange {
            holder,
            mode,
            requester,
        }) => GatewayOp::Attach {
            holder,
            mode,
            requester,
        },
    }
}
