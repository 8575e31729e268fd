//! One replica of a Raft group: its raft-rs node, its log's entry headers, its block map and its pending requests.
//!
//! A group is driven in two steps, as in the `Ready` loop of raft-rs. Events (messages, requests, ticks) change the
//! Raft state and mark the group dirty. Once per turn, [`Group::drive`] then processes what became ready. New entries
//! go to the disk's log, batched with those of all other groups. A leader's messages are sent at once, and a follower's
//! when its log is durable. Committed entries are applied.

mod apply;
mod catch_up;
mod changes;
mod compaction;
mod congestion;
mod demand;
mod early_ack;
mod external;
mod fetch;
mod flatten;
mod follower_read;
mod free_space;
mod hibernation;
mod history;
mod leader_transfer;
mod lease;
mod lost;
mod members;
mod message;
mod moving;
mod outbox;
mod paging;
mod payload_sums;
mod points;
mod reach;
mod read;
mod repair;
mod request;
mod restore;
mod retained;
mod revert;
mod salvage;
mod snapshot;
mod status;
mod storage;
mod swap;
mod table;
mod uncommitted;
mod window;
mod write_barrier;
mod zeros;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::ids::{DiskId, Epoch, GroupId, LogIndex, NodeId, ReplicaId, Term};
use cairn_format::entry::EntryId;
use cairn_format::lost::may_have_placeholder;
use cairn_format::member::MEMBERS_MAX;
use cairn_format::peer::{CatchUpOffer, PeerMessage, RaftKind, RaftMessage};
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::{Config, RawNode, StateRole};

use crate::disk::{DiskContext, Origin, Room};
use crate::event::{CommandError, CommandId, GroupSpec, Member, Report, Stage};
use crate::log::{Record, Ticket};
use crate::map::{BlockMap, Maps};
use crate::membership::Membership;
use crate::mutation::mutated;
use crate::pace::throttle::Kind;
use crate::ring::Ring;
use crate::time::Timestamp;

pub(crate) use apply::{ApplyOutcome, apply_header, evicted_for};
pub(crate) use catch_up::{REPLY_ROOM_BLOCKS, membership_of};
pub(crate) use moving::{Moving, Named};
pub(crate) use points::headroom_blocks;
pub(crate) use request::{PROBE, STATUS_BLOCKS_MAX};
pub use snapshot::SNAPSHOTS_MAX;
pub use storage::BASE;
pub(crate) use storage::{BASE_ENTRY, GroupLog, Location, LogEntry};

/// Headers and overhead of one append, in bytes as raft-rs counts them. Its payload decides how it is sent ([`window`]).
const MESSAGE_HEADER_BYTES_MAX: u64 = 3 << 10;
/// Appends in flight to one follower, beyond which raft-rs batches entries until it answers.
const MESSAGES_IN_FLIGHT_MAX: usize = 256;
/// Entries that wait to be applied, because leaves of the map are evicted, beyond which a follower takes no more: its leader sends them again.
const UNAPPLIED_MAX: usize = 8192;
/// A stalled follower takes no more entries once so many batches of a group, or so many bytes of all groups, wait for its disk.
const STALLED_PERSISTS_MAX: usize = 64;
const STALLED_BYTES_MAX: u64 = 4 << 20;
/// Ticks after which the first member of a fresh group campaigns again if nobody leads: its peers may not have made
/// their replicas yet.
const FRESH_CAMPAIGN_TICKS: u32 = 4;

/// Room for the payloads of so many entries is kept from turn to turn.
const STAGED_KEPT: usize = 32;

/// A proposal that has not been applied yet.
struct Proposal {
    term: u64,
    origin: Origin,
    since: Timestamp,
    bytes: u64,
    write: Option<early_ack::ClientWrite>,
}

/// A ready whose records are on their way to the disk.
struct Persist {
    ticket: Ticket,
    number: u64,
    /// The replica's term then.
    term: u64,
    since: Timestamp,
    /// The indices of its entries.
    entries: Option<RangeInclusive<u64>>,
    messages: Vec<Message>,
}

/// What a follower answers a leader with.
#[derive(Default)]
struct HeardStamp {
    /// The leader's term.
    term: u64,
    /// The highest stamp handled from it.
    stamp_ns: u64,
}

/// The time-out that was drawn for an election.
#[derive(Default)]
struct ElectionTimeout {
    /// For this term, and this state in it.
    term: u64,
    state: StateRole,
    /// 0 if none was drawn yet.
    ticks: usize,
    /// All ticks that the replica has had, which time a fresh group's campaigns.
    age: u32,
    /// Ticks for which its end has waited for a congested link.
    waited_ticks: u64,
}

/// Who leads, as was last reported.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct KnownLeader {
    /// 0 for nobody.
    replica: u64,
    is_local: bool,
}

/// See the module.
pub(crate) struct Group {
    /// As it was created.
    pub(crate) spec: GroupSpec,
    pub(crate) replica: ReplicaId,
    /// As far as the log is applied.
    membership: Membership,
    members_changed: bool,
    /// The last change of members that a restart would find to be committed, by what is durable here alone.
    durable_revision: LogIndex,
    /// A later one, on its way to the disk.
    pending_revision: Option<members::PendingRevision>,
    /// Where messages came from whose senders became members in a part of the log that is not applied here.
    strangers: BTreeMap<ReplicaId, DiskId>,
    /// The removal that follows a promotion which is under way.
    swap: Option<swap::Swap>,
    succession: leader_transfer::Succession,
    reach: reach::Reach,
    hibernation: hibernation::Hibernation,
    /// The command whose salvage is on its way to the disk.
    salvaging: Option<CommandId>,
    /// The one that waits for the rollback of a transfer.
    salvage_waiting: Option<CommandId>,
    /// The latest term that is known to be on the disk.
    durable_term: u64,
    early_acks: early_ack::EarlyAcks,
    node: RawNode<GroupLog>,
    map: BlockMap,
    /// The state that is kept for replicas that are behind the log.
    mark: Option<catch_up::Mark>,
    /// The state that this replica receives, being behind the leader's log.
    receiver: Option<catch_up::Receiver>,
    serving: catch_up::Serving,
    leading: catch_up::Leading,
    convergence: catch_up::Convergence,
    /// States that it has begun to receive since it started.
    states_begun: u32,
    /// A state that was received and that raft-rs has taken, until its next ready.
    restoring: Option<catch_up::Receiver>,
    /// The ready in which a state was installed that is not durable yet.
    installing: Option<u64>,
    /// The disk had no space for a leader's state beside the replica's own.
    is_crowded_out: bool,
    /// The offer for which the replica is to give its own state up.
    renewal: Option<CatchUpOffer>,
    /// It has done so, and is still to reach this.
    floor: Option<EntryId>,
    epoch: Epoch,
    holder: NodeId,
    /// The table of persistent reservations, which only frontends interpret.
    reservations: Vec<u8>,
    holder_heard: Timestamp,
    /// The gateway through which the holder uses the volume, if it was heard from since this replica leads.
    holder_at: Option<Origin>,
    applied: u64,
    applied_term: u64,
    /// What is committed and durable here, and waits.
    unapplied: VecDeque<Entry>,
    /// Payloads of entries that raft-rs has taken and that no ready has shown yet.
    staged: Vec<(EntryId, Bytes)>,
    proposals: Ring<Proposal>,
    proposal_bytes: u64,
    measured_to: u64,
    persists: VecDeque<Persist>,
    lease: lease::Lease,
    reads: read::Reads,
    followers: window::Followers,
    fetches: BTreeMap<u64, fetch::Fetch>,
    /// Numbers the reads for followers: of headers, and of payload.
    fetch_last: u64,
    uncommitted: uncommitted::Uncommitted,
    external: external::External,
    /// Writes are held back for a snapshot of several volumes.
    write_barrier: Option<write_barrier::WriteBarrier>,
    flattening: flatten::Flattening,
    history: revert::History,
    demand: restore::Demand,
    carrying: lost::Carrying,
    /// What followers last said their disks can take.
    follower_space: free_space::FollowerSpace,
    admission: free_space::Admission,
    /// What the disk has no room for.
    lack: Option<free_space::Lack>,
    /// Its leader has said that the quorum needs it.
    may_overdraw: bool,
    heard: HeardStamp,
    started: Timestamp,
    /// The sequence of the frame that created it; above all others until that frame is composed.
    pub(crate) created_sequence: u64,
    /// Payload of kept entries is counted with the segments up to here.
    counted_to: u64,
    /// A first member, made by a command in this run: it has promised nobody anything in another.
    is_new: bool,
    /// Of such a group: nobody has led it yet.
    fresh: bool,
    election: ElectionTimeout,
    known: KnownLeader,
    leader_changed: bool,
}

impl Maps for BTreeMap<GroupId, Group> {
    fn map(&self, group: GroupId) -> Option<&BlockMap> {
        self.get(&group).map(Group::map)
    }
}

/// What recovery found of a group.
pub(crate) struct Recovered {
    pub(crate) spec: GroupSpec,
    pub(crate) replica: ReplicaId,
    pub(crate) membership: Membership,
    pub(crate) log: GroupLog,
    pub(crate) map: BlockMap,
    /// The state for which it gave its own up, if it has not reached it.
    pub(crate) floor: Option<EntryId>,
    pub(crate) epoch: Epoch,
    pub(crate) holder: NodeId,
    pub(crate) reservations: Vec<u8>,
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
    /// The last index that the checkpoint at which recovery began had applied; the base without one.
    pub(crate) checkpointed: u64,
    /// The entry that the log behind that checkpoint begins behind; `None` without one.
    pub(crate) begins: Option<EntryId>,
    /// The sequence of the frame that created it.
    pub(crate) created_sequence: u64,
}

impl Recovered {
    /// Whether it is one of the replicas that the group was created with.
    fn is_founder(&self) -> bool {
        self.spec.members.iter().any(|member| member.replica == self.replica)
    }

    /// A replica that has nothing yet.
    pub(crate) fn empty(spec: GroupSpec, replica: ReplicaId) -> Self {
        Self {
            log: GroupLog::new(),
            map: {
                let mut map = BlockMap::new(spec.size_blocks);
                map.set_base(spec.base, 0);
                map
            },
            floor: None,
            membership: Membership::of(&spec.members),
            spec,
            replica,
            epoch: Epoch(0),
            holder: NodeId::NIL,
            reservations: Vec::new(),
            applied: BASE,
            applied_term: BASE,
            checkpointed: BASE,
            begins: None,
            created_sequence: 0,
        }
    }
}

fn raft_node(config: &Config, mut log: GroupLog, members: &Membership) -> Result<RawNode<GroupLog>, CommandError> {
    log.set_members(members);
    RawNode::new(config, log, &slog::Logger::root(slog::Discard, slog::o!()))
        .map_err(|error| CommandError::Refused(format!("replica {}: {error}", config.id)))
}

fn raft_config(replica: ReplicaId, applied: u64, context: &DiskContext) -> Config {
    let timing = &context.config.timing;
    let election = timing.election_ticks as usize;
    Config {
        id: replica.get(),
        election_tick: election,
        heartbeat_tick: timing.heartbeat_ticks as usize,
        min_election_tick: election,
        max_election_tick: election + election / 2 + 1,
        applied,
        max_size_per_msg: MESSAGE_HEADER_BYTES_MAX,
        max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: true,
        // What a turn proposes is joined in `message::join_appends`; raft-rs's own way loses entries.
        batch_append: mutated!(context.seeded, EmptyAppendJoined),
        skip_bcast_commit: !mutated!(context.seeded, EmptyAppendJoined),
        ..Config::default()
    }
}

impl Recovered {
    fn raft_config(&self, context: &DiskContext) -> Config {
        raft_config(self.replica, self.applied, context)
    }
}

impl Group {
    /// Starts a replica from what its log holds.
    pub(crate) fn start(found: Recovered, is_new: bool, context: &DiskContext) -> Result<Self, CommandError> {
        Ok(Self {
            replica: found.replica,
            counted_to: found.kept_to(),
            is_new: is_new && found.is_founder(),
            fresh: is_new && found.is_founder(),
            node: raft_node(&found.raft_config(context), found.log, &found.membership)?,
            durable_revision: found.membership.revision,
            membership: found.membership,
            members_changed: false,
            pending_revision: None,
            strangers: BTreeMap::new(),
            swap: None,
            succession: leader_transfer::Succession::default(),
            reach: reach::Reach::default(),
            hibernation: hibernation::Hibernation::default(),
            salvaging: None,
            salvage_waiting: None,
            durable_term: 0,
            early_acks: early_ack::EarlyAcks::default(),
            map: with_seeded_faults(found.map, context),
            mark: None,
            receiver: None,
            serving: catch_up::Serving::default(),
            leading: catch_up::Leading::default(),
            convergence: catch_up::Convergence::default(),
            states_begun: 0,
            restoring: None,
            installing: None,
            is_crowded_out: false,
            renewal: None,
            floor: found.floor,
            epoch: found.epoch,
            holder: found.holder,
            reservations: found.reservations,
            holder_heard: context.now,
            holder_at: None,
            applied: found.applied,
            applied_term: found.applied_term,
            unapplied: VecDeque::new(),
            staged: Vec::new(),
            proposals: Ring::new(),
            proposal_bytes: 0,
            measured_to: 0,
            persists: VecDeque::new(),
            lease: lease::Lease::default(),
            reads: read::Reads::default(),
            followers: window::Followers::default(),
            fetches: BTreeMap::new(),
            fetch_last: 0,
            uncommitted: uncommitted::Uncommitted::default(),
            external: external::External::default(),
            write_barrier: None,
            flattening: flatten::Flattening::default(),
            history: revert::History::default(),
            demand: restore::Demand::default(),
            carrying: lost::Carrying::default(),
            follower_space: free_space::FollowerSpace::default(),
            admission: free_space::Admission::default(),
            may_overdraw: false,
            lack: None,
            heard: HeardStamp::default(),
            started: context.now,
            created_sequence: if is_new { u64::MAX } else { found.created_sequence },
            election: ElectionTimeout::default(),
            known: KnownLeader::default(),
            leader_changed: false,
            spec: found.spec,
        })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// Who leads as far as is known here.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        (self.node.raft.leader_id != 0).then_some(ReplicaId(self.node.raft.leader_id))
    }

    pub(crate) fn leader_member(&self) -> Option<&Member> {
        self.leader().and_then(|leader| self.member(leader))
    }

    /// Whether the group is the meta group's kind: commands for a state machine outside.
    fn is_external(&self) -> bool {
        self.spec.size_blocks == 0
    }

    /// A leader that has applied an entry of its own term knows all that was committed before it.
    fn leads_with_all_applied(&self) -> bool {
        self.is_leader() && self.applied_term == self.term()
    }

    fn is_transferring(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// A replica that has just been recovered may have told a leader before that it would vote for nobody else: see the
    /// `lease` module. One that was made in this run has not: it answers a leader when its creation is durable, as the term that it
    /// hears of must be, and raft-rs remembers for it since.
    fn may_vote(&self, context: &DiskContext) -> bool {
        self.is_new
            || context.now.since(self.started) >= context.config.timing.election_timeout()
            || mutated!(context.seeded, VotesAfterRestart)
    }

    /// Time passes for the group.
    pub(crate) fn tick(&mut self, context: &mut DiskContext) {
        self.election.age = self.election.age.wrapping_add(1);
        self.expire_reads(context);
        self.tick_receiver(context);
        self.tick_leading(context);
        self.tick_succession(context);
        self.tick_reach(context);
        self.tick_lack(context);
        self.tick_points(context);
        self.tick_uncommitted(context);
        // What raft-rs would look for in its log is not there before the record of a new state is durable.
        if self.is_installing() || self.salvaging.is_some() || self.carrying.is_fenced {
            return;
        }
        if context.draining && !self.is_leader() {
            return;
        }
        self.draw_election_timeout(context);
        let waits: bool = context.is_any_congested() && self.waits_for_links(context);
        if !waits && !self.may_not_campaign() && !self.skip_campaign(context) {
            self.node.tick();
        }
        let is_first = self
            .spec
            .members
            .first()
            .is_some_and(|member| member.replica == self.replica);
        let nobody_leads = self.node.raft.leader_id == 0;
        let is_due: bool =
            self.election.age.is_multiple_of(FRESH_CAMPAIGN_TICKS) && !context.latency.is_stalled(context.now);
        if self.fresh && is_first && nobody_leads && is_due && !self.awaits_delayed_votes(context) {
            self.campaign();
        }
        self.fresh &= nobody_leads;
    }

    /// Whether a tick has left nothing to drive: it follows, and its leader's next heartbeat drives it anyway.
    pub(crate) fn is_quiet(&self) -> bool {
        let follows: bool = self.node.raft.state == StateRole::Follower && self.leader().is_some();
        follows
            && !self.is_external()
            && !self.is_staging()
            && !self.is_renewed()
            && self.unapplied.is_empty()
            && !self.node.has_ready()
    }

    /// Whether it has given its state up, and has not reached the one that it did so for.
    const fn is_renewed(&self) -> bool {
        self.floor.is_some()
    }

    /// Asks to lead; the vote decides.
    pub(crate) fn campaign(&mut self) {
        if let Err(error) = self.node.campaign() {
            tracing::debug!(group = %self.spec.group, %error, "could not campaign");
        }
    }

    /// raft-rs draws its time-outs from the thread's generator; the core is deterministic, so it draws its own.
    fn draw_election_timeout(&mut self, context: &mut DiskContext) {
        let (term, state) = (self.term(), self.node.raft.state);
        if (self.election.term, self.election.state) != (term, state) || self.election.ticks == 0 {
            let base = u64::from(context.config.timing.election_ticks);
            #[allow(clippy::cast_possible_truncation, reason = "a few dozen ticks")]
            let ticks = match self.floor {
                None => base + context.random_below(base / 2 + 1),
                // It does not campaign, and must be free to vote before it would.
                Some(_) => base + base / 2,
            } as usize;
            self.election = ElectionTimeout {
                term,
                state,
                ticks,
                ..self.election
            };
        }
        self.node.raft.set_randomized_election_timeout(self.election.ticks);
    }

    /// A Raft message has arrived from a disk.
    pub(crate) fn step(&mut self, context: &mut DiskContext, disk: DiskId, mut wire: RaftMessage) {
        if wire.to != self.replica || !self.hears(wire.from, disk) {
            tracing::debug!(group = %self.spec.group, from = %wire.from, to = %wire.to, "message for another replica");
            return;
        }
        self.wake_for_message(context, &wire);
        if wire.kind == RaftKind::TimeoutNow {
            // Its promotion may have been committed by a message of this turn, and raft-rs does not campaign before that is applied.
            self.drive(context);
        }
        if !self.accepts(context, &wire) || self.take_reach_message(context, &wire) {
            return;
        }
        if let Some(reason) = self.forgotten(&wire) {
            context.report(Report::DiskFailed(reason));
            return;
        }
        self.note_first_append(&wire);
        self.hold_commit_back(&mut wire);
        self.cut_to_what_fits(context, &mut wire);
        self.note_response(context, &wire);
        let (kind, term, stamp_ns) = (wire.kind, wire.term.get(), wire.stamp_ns);
        if kind == RaftKind::Append && mutated!(context.seeded, CommitOneTooFar) {
            wire.commit = LogIndex(wire.commit.get() + 1);
        }
        let message = message::from_wire(&wire);
        for entry in &mut wire.entries {
            if !entry.payload.is_empty() {
                let payload = std::mem::take(&mut entry.payload);
                let (index, term) = (entry.index, entry.term);
                self.stage(context, EntryId { index, term }, payload);
            }
        }
        let is_response: bool = matches!(kind, RaftKind::AppendResponse | RaftKind::HeartbeatResponse);
        if is_response && term == self.term() && self.is_leader() {
            return self.step_response(context, &wire, message);
        }
        if let Err(error) = self.node.step(message) {
            tracing::debug!(group = %self.spec.group, ?kind, %error, "message not taken");
        }
        let is_leaders = matches!(kind, RaftKind::Append | RaftKind::Heartbeat);
        if is_leaders && self.term() == term && !self.is_leader() {
            let latest = if self.heard.term == term {
                self.heard.stamp_ns.max(stamp_ns)
            } else {
                stamp_ns
            };
            self.heard = HeardStamp { term, stamp_ns: latest };
            self.hear_demand(context, &wire);
        }
    }

    /// What the message proves that this replica had acknowledged and does not have any more. A leader tells a follower to commit only what
    /// that follower has confirmed, and takes no confirmation of more than it has. So the disk is not what it was, and nothing on it can
    /// be relied on: not even that it has not voted in this term.
    fn forgotten(&self, wire: &RaftMessage) -> Option<String> {
        let last = self.node.raft.raft_log.last_index();
        let (is_proof, index) = match wire.kind {
            RaftKind::Heartbeat => (wire.term.get() >= self.term(), wire.commit.get()),
            RaftKind::AppendResponse => (
                self.is_leader() && !wire.reject && wire.term.get() == self.term(),
                wire.index.get(),
            ),
            _ => return None,
        };
        (is_proof && index > last && !self.is_installing() && self.floor.is_none()).then(|| {
            format!(
                "group {} ends at entry {last} here, but the disk had confirmed entry {index}: it was put back to an older copy, or has lost \
                 data that was acknowledged. Nothing on it can be relied on; let another disk take its place: `cairn disk replace`",
                self.spec.group
            )
        })
    }

    fn accepts(&self, context: &DiskContext, wire: &RaftMessage) -> bool {
        let is_backed_up =
            || self.persists.len() > STALLED_PERSISTS_MAX || context.log.queued_bytes() > STALLED_BYTES_MAX;
        match wire.kind {
            _ if context.latency.are_writes_hung(context.now) => false,
            RaftKind::Append if context.latency.is_stalled(context.now) && is_backed_up() => false,
            RaftKind::RequestVote | RaftKind::RequestPreVote => self.may_vote(context) && self.is_above_floor(wire),
            RaftKind::TimeoutNow => !context.draining && !self.is_installing() && self.floor.is_none(),
            RaftKind::Append => !context.log.is_exhausted() && self.unapplied.len() < UNAPPLIED_MAX,
            _ => true,
        }
    }

    /// What a follower's message says beside Raft: its stamp and its room.
    fn note_response(&mut self, context: &mut DiskContext, wire: &RaftMessage) {
        if !matches!(wire.kind, RaftKind::AppendResponse | RaftKind::HeartbeatResponse) {
            return;
        }
        self.succession.heard(wire);
        let room = Room {
            free_blocks: wire.free_blocks,
            room_blocks: wire.room_blocks,
        };
        let is_confirmed = wire.kind == RaftKind::AppendResponse && !wire.reject;
        let confirmed = if is_confirmed { wire.index.get() } else { 0 };
        let matched = self.matched(wire.from).max(confirmed);
        self.note_progress(context, wire.from, room, matched);
        if wire.stamp_ns != 0 {
            let stamp = if mutated!(context.seeded, LeaseFromArrival) {
                context.now
            } else {
                Timestamp::from_nanos(wire.stamp_ns)
            };
            self.lease.answered(wire.term.get(), wire.from, stamp);
        }
        if wire.kind == RaftKind::AppendResponse && !wire.reject && self.is_leader() {
            self.measure_replication(context, wire.from, wire.index.get());
        }
    }

    /// Emits the replication time of proposals that a majority of followers' answers has just covered.
    fn measure_replication(&mut self, context: &mut DiskContext, from: ReplicaId, index: u64) {
        if index <= self.measured_to {
            return;
        }
        let mut all: [u64; MEMBERS_MAX] = [0; MEMBERS_MAX];
        let mut count: usize = 0;
        for (place, voter) in all.iter_mut().zip(self.other_voters()) {
            *place = self.matched(voter).max(if voter == from { index } else { 0 });
            count += 1;
        }
        let matched: &mut [u64] = &mut all[..count];
        matched.sort_unstable_by(|a, b| b.cmp(a));
        let others_needed = matched.len().div_ceil(2);
        let Some(covered) = others_needed
            .checked_sub(1)
            .and_then(|place| matched.get(place))
            .copied()
        else {
            return;
        };
        if covered > self.measured_to {
            for proposal in self.proposals.range(self.measured_to + 1..=covered) {
                context.measured(Stage::Replication, proposal.since);
            }
            self.measured_to = covered;
        }
    }

    /// Takes what has become ready.
    pub(crate) fn drive(&mut self, context: &mut DiskContext) {
        if !self.unapplied.is_empty() {
            self.apply(context, Vec::new());
            self.persist_revision(context);
            self.note_read_states(context, Vec::new());
            self.finish_salvage(context);
        }
        self.try_install(context);
        self.serve_streams(context);
        self.admit_delayed_writes(context);
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let (number, term): (u64, u64) = (ready.number(), self.term());
            self.note_leader(context);
            let restored = ready.snapshot().get_metadata().index;
            let installed = (restored != 0).then(|| self.install(context, restored, number));
            let entries = ready.take_entries();
            let indices = entries.first().zip(entries.last());
            let indices = indices.map(|(first, last)| first.index..=last.index);
            let mut ticket = self.append_entries(context, entries).or(installed);
            if let Some(hard_state) = ready.hs() {
                self.node.mut_store().set_hard_state(hard_state.clone());
            }
            if ready.must_sync() {
                ticket = Some(self.push_hard_state(context));
            }
            let leader_messages = ready.take_messages();
            let mut messages = ready.take_persisted_messages();
            let read_states = ready.take_read_states();
            let committed = ready.take_committed_entries();
            self.node.advance_append_async(ready);
            // A leader's appends leave before its own frame is even composed (Raft thesis, section 10.2.1).
            if !leader_messages.is_empty() {
                for message in message::join_appends(leader_messages) {
                    self.send(context, message);
                }
            }
            while let Some(place) = messages.iter().position(|message| self.may_answer_at_once(message)) {
                self.send(context, messages.remove(place));
            }
            if mutated!(context.seeded, AcksBeforeDurable) {
                let is_confirmation = |message: &mut Message| message.get_msg_type() == MessageType::MsgAppendResponse;
                for message in messages.extract_if(.., is_confirmation) {
                    self.send(context, message);
                }
            }
            self.apply(context, committed);
            self.persist_revision(context);
            self.note_read_states(context, read_states);
            self.prefer_state(context);
            self.await_persist(
                context,
                Persist {
                    ticket: ticket.unwrap_or(Ticket(0)),
                    number,
                    term,
                    since: context.now,
                    entries: indices,
                    messages,
                },
            );
            self.finish_salvage(context);
        }
        self.acknowledge_committed(context);
        self.unstage(context);
        self.pace_followers(context);
        self.truncate_log(context);
        self.prepare_next_appends(context);
        self.deliver_external(context);
    }

    /// Writes entries to the log; the record of the last one.
    fn append_entries(&mut self, context: &mut DiskContext, entries: Vec<Entry>) -> Option<Ticket> {
        if entries.is_empty() {
            return None;
        }
        let (mut ticket, mut next): (Option<Ticket>, usize) = (None, 0);
        self.staged.sort_by_key(|(id, _)| *id);
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            let own = EntryId { index, term };
            next += self.staged[next..].iter().take_while(|(id, _)| *id < own).count();
            let staged = self.staged.get_mut(next).filter(|(id, _)| *id == own);
            let payload: Bytes = staged.map(|(_, payload)| std::mem::take(payload)).unwrap_or_default();
            if !payload.is_empty() {
                context.log.unreserve(&payload);
                context
                    .ledger
                    .writers
                    .wrote(self.spec.group, payload.len() as u64, context.now);
            }
            let header = members::header_of(&entry).clone();
            self.load_ahead(context, &header);
            if may_have_placeholder(&payload) {
                self.note_placeholders(context, index, &header, &payload);
            }
            ticket = Some(context.log.push(Record::Entry {
                group: self.spec.group,
                term,
                index,
                header: header.clone(),
                payload: payload.clone(),
            }));
            let kept = LogEntry {
                term: entry.term,
                header,
                payload,
                location: None,
            };
            self.node.mut_store().append(entry.index, kept);
        }
        ticket
    }

    fn push_hard_state(&self, context: &mut DiskContext) -> Ticket {
        let hard_state: &HardState = self.node.store().hard_state();
        context.log.push(Record::HardState {
            group: self.spec.group,
            term: Term(hard_state.term),
            vote: ReplicaId(hard_state.vote),
            commit: LogIndex(hard_state.commit),
        })
    }

    /// Writes term and vote behind the record that the replica begins with.
    pub(crate) fn remember(&self, context: &mut DiskContext) {
        self.push_hard_state(context);
    }

    /// Queues a ready until its records are durable; at once if it and all before it have none.
    fn await_persist(&mut self, context: &mut DiskContext, mut persist: Persist) {
        if persist.ticket == Ticket(0) {
            match self.persists.back() {
                Some(before) => persist.ticket = before.ticket,
                None => return self.persisted(context, persist),
            }
        }
        self.persists.push_back(persist);
    }

    fn persisted(&mut self, context: &mut DiskContext, persist: Persist) {
        self.node.on_persist_ready(persist.number);
        self.durable_term = persist.term;
        self.installed(persist.number);
        if let Some(entries) = persist.entries {
            let last: Option<&LogEntry> = self.node.store().get(*entries.end());
            let is_write: bool = last.is_some_and(|entry| !entry.payload.is_empty()) && !self.is_external();
            if is_write && self.membership.is_voter(self.replica) {
                context.throttle.served(Kind::Append, persist.since, context.now);
            }
            self.release_or_retain(context, entries.clone());
            if mutated!(context.seeded, AcksBeforeMajority) {
                self.acknowledge_unsafely(context, entries);
            }
        }
        for message in persist.messages {
            self.send(context, message);
        }
    }

    /// Records up to `ticket` are durable.
    pub(crate) fn durable(&mut self, context: &mut DiskContext, ticket: Ticket) {
        self.revision_durable(ticket);
        while self.persists.front().is_some_and(|persist| persist.ticket <= ticket) {
            if let Some(persist) = self.persists.pop_front() {
                self.persisted(context, persist);
            }
        }
        self.portions_durable(ticket);
        self.uncommitted_durable(context, ticket);
    }

    /// An entry's frame was composed.
    pub(crate) fn place(&mut self, index: LogIndex, term: Term, location: Location) {
        let (index, term) = (index.get(), term.get());
        if !self.is_copy(index, term, location) {
            self.node.mut_store().place(index, term, location);
        }
    }

    fn note_leader(&mut self, context: &mut DiskContext) {
        let known = KnownLeader {
            replica: self.node.raft.leader_id,
            is_local: self.is_leader(),
        };
        if known == self.known {
            return;
        }
        if known.is_local && !self.known.is_local {
            self.lease.begin(self.term());
            self.leading.begin(context.now);
            self.abandon_transfer(context);
            self.holder_heard = context.now;
            self.holder_at = None;
            self.measured_to = self.node.store().last();
            self.follower_space.clear();
            self.admission.zeros = zeros::Unapplied::default();
            self.succession = leader_transfer::Succession::default();
        }
        if !known.is_local && self.known.is_local {
            self.abandon_reads(context);
            self.abandon_proposals(context);
            self.stop_replicating(context);
            self.history = revert::History::default();
            self.drop_mark();
        }
        self.known = known;
        self.leader_changed = true;
        let leader = self.leader();
        let is_local = leader == Some(self.replica);
        tracing::info!(group = %self.spec.group, term = self.term(), ?leader, is_local, "leader");
        context.report(Report::LeaderChanged {
            group: self.spec.group,
            leader,
            is_local,
        });
    }

    /// The replica is about to be dropped: nobody waits for it any longer.
    pub(crate) fn abandon(&mut self, context: &mut DiskContext) {
        self.wake(context);
        if let Some(id) = self.salvaging.take() {
            context.end_command(id, Err(CommandError::Uncertain));
        }
        self.unstage(context);
        self.lacks_nothing(context);
        self.abandon_reads(context);
        self.forget_gathering(context);
        self.abandon_proposals(context);
        self.stop_replicating(context);
    }

    /// Gives back what a leader has taken of its disk's windows and memory.
    fn stop_replicating(&mut self, context: &mut DiskContext) {
        self.forget_followers(context, None);
        self.refuse_delayed_writes(context);
        while self.release_oldest_retained(context) {}
    }

    /// Whether the leader, as known here, has changed since this was last asked.
    pub(crate) fn take_leader_changed(&mut self) -> bool {
        std::mem::take(&mut self.leader_changed)
    }

    /// Sends a message of raft-rs.
    fn send(&mut self, context: &mut DiskContext, message: Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            return self.send_offer(context, &message);
        }
        match self.stamped(context, message) {
            Some(wire) if wire.kind == RaftKind::Append => self.send_append(context, wire),
            Some(wire) => _ = self.send_wire(context, wire),
            None => {}
        }
    }

    /// The wire form of a message: a leader's with its stamp, a follower's with the stamp it answers and its room.
    #[inline(always)]
    fn stamped(&mut self, context: &DiskContext, mut message: Message) -> Option<RaftMessage> {
        let mut wire: RaftMessage = message::to_wire(self.spec.group, &mut message)?;
        match wire.kind {
            RaftKind::Append | RaftKind::Heartbeat => {
                wire.stamp_ns = context.now.as_nanos();
                self.tell_demand(context, &mut wire);
            }
            RaftKind::AppendResponse | RaftKind::HeartbeatResponse => {
                let room: Room = self.space_credit(context);
                (wire.free_blocks, wire.room_blocks) = (room.free_blocks, room.room_blocks);
                if wire.kind == RaftKind::HeartbeatResponse {
                    context.write_fitness(&mut wire);
                }
                if self.heard.term == wire.term.get() {
                    wire.stamp_ns = self.heard.stamp_ns;
                }
            }
            RaftKind::TimeoutNow => self.lease.revoke(context.seeded),
            _ => {}
        }
        Some(wire)
    }

    fn send_wire(&mut self, context: &mut DiskContext, wire: RaftMessage) -> bool {
        let to = wire.to;
        let Some(disk) = self.address(to) else {
            return false;
        };
        let sent = context.send(disk, PeerMessage::Raft(wire));
        if !sent {
            self.unreachable(context, to);
        }
        sent
    }

    /// Where the volume's blocks are.
    pub(crate) fn map(&self) -> &BlockMap {
        &self.map
    }
}

fn with_seeded_faults(mut map: BlockMap, context: &DiskContext) -> BlockMap {
    map.set_seeded(context.seeded);
    map
}
