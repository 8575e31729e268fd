//! One replica of a Raft group: its raft-rs node, its log's entry headers, its block map and its pending requests.
//!
//! A group is driven in two steps, as in the `Ready` loop of raft-rs. Events (messages, requests, ticks) change the
//! Raft state and mark the group dirty. Once per turn, [`Group::drive`] then processes what became ready. New entries
//! go to the disk's log, batched with those of all other groups. A leader's messages are sent at once, and a follower's
//! when its log is durable. Committed entries are applied.

mod admission;
mod apply;
mod attachment;
mod catch_up;
mod changes;
mod compaction;
mod compare;
mod early_ack;
mod election;
mod exchange;
mod external;
mod fetch;
mod flatten;
mod follower_space;
mod hibernation;
mod history;
mod leader_transfer;
mod lease;
mod lost_blocks;
mod members;
mod message;
mod moving;
mod outbox;
mod payload_sums;
mod points;
mod proposals;
mod reach;
mod read;
mod ready;
mod repair;
mod request;
mod restore;
mod revert;
mod salvage;
mod snapshot;
mod sole_voter;
mod standing;
mod status;
mod storage;
mod table;
mod uncommitted;
mod view;
mod window;
mod witness;
mod write_barrier;

use std::collections::BTreeMap;

use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, ReplicaId};
use cairn_format::entry::EntryId;
use cairn_format::standing::Standing;
use raft::{Config, RawNode, StateRole};

use crate::disk::DiskContext;
use crate::event::{CommandError, GroupSpec, Member};
use crate::map::{BlockMap, Maps};
use crate::membership::Membership;
use crate::mutation::mutated;

pub(crate) use apply::{ApplyOutcome, apply_header, evicted_for};
pub(crate) use catch_up::REPLY_SPACE_BLOCKS;
pub(crate) use compare::ChangeRequest;
pub(crate) use moving::{Moving, Named};
pub(crate) use request::{PROBE, STATUS_BLOCKS_MAX};
pub use snapshot::SNAPSHOTS_MAX;
pub use storage::BASE;
pub(crate) use storage::{BASE_ENTRY, GroupLog, Location, LogEntry, membership_of};
pub use view::ReplicaView;

/// The limit on the entry headers of one append, in bytes as raft-rs counts them. [`window`] limits its payload.
const MESSAGE_HEADER_BYTES_MAX: u64 = 3 << 10;
/// Appends in flight to one follower, beyond which raft-rs batches entries until it answers.
const MESSAGES_IN_FLIGHT_MAX: usize = 256;
/// One replica. Each part owns its state. The methods of `Group` coordinate the parts.
pub(crate) struct Group {
    /// The parameters that the group was created with.
    pub(crate) spec: GroupSpec,
    pub(crate) replica: ReplicaId,
    /// The sequence number of the log frame that created the replica; `u64::MAX` until that frame is built.
    pub(crate) created_sequence: u64,
    /// In the meta group, the last entry whose payload counts as live blocks in the segments' accounting.
    counted_to: u64,

    // Raft.
    node: RawNode<GroupLog>,
    election: election::Election,
    heard: exchange::HeardStamp,
    proposals: proposals::Proposals,
    persistence: ready::Persistence,
    applied: apply::Applied,
    early_acks: early_ack::EarlyAcks,
    lease: lease::Lease,
    succession: leader_transfer::Succession,
    reach: reach::Reach,
    hibernation: hibernation::Hibernation,

    // Membership and replication.
    pub(crate) members: members::Members,
    salvaging: salvage::Salvaging,
    followers: window::Followers,
    follower_space: follower_space::FollowerSpace,
    fetches: fetch::Fetches,
    uncommitted: uncommitted::Uncommitted,
    pub(crate) catch_up: catch_up::CatchUp,
    witnessing: witness::Witnessing,
    comparing: compare::Comparing,

    // The volume, or the external state machine.
    map: BlockMap,
    pub(crate) attachment: attachment::Attachment,
    admission: admission::Admission,
    reads: read::Reads,
    /// Quiesces writes for a group snapshot.
    write_barrier: write_barrier::WriteBarrier,
    flattening: flatten::Flattening,
    points: points::Points,
    reverting: Option<Box<revert::Reverting>>,
    demand: restore::Demand,
    donor: lost_blocks::Donor,
    external: external::External,
}

impl GroupSpec {
    /// Whether the group's entries are commands for a state machine outside, as the meta group's are.
    const fn is_external(&self) -> bool {
        self.size_blocks == 0
    }
}

impl Maps for BTreeMap<GroupId, Group> {
    fn map(&self, group: GroupId) -> Option<&BlockMap> {
        self.get(&group).map(Group::map)
    }

    fn source_map(&self, group: GroupId) -> Option<&BlockMap> {
        self.get(&group).filter(|own| !own.serves_nobody()).map(Group::map)
    }
}

/// What recovery found of a group.
pub(crate) struct Recovered {
    pub(crate) spec: GroupSpec,
    pub(crate) replica: ReplicaId,
    pub(crate) membership: Membership,
    pub(crate) log: GroupLog,
    pub(crate) map: BlockMap,
    /// If the replica has discarded its state for a transfer: the entry that it has yet to reach.
    pub(crate) floor: Option<EntryId>,
    pub(crate) epoch: Epoch,
    pub(crate) holder: Holder,
    pub(crate) reservations: Vec<u8>,
    pub(crate) standing: Option<Standing>,
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
    /// The applied index in the checkpoint that recovery started from; [`BASE`] without one.
    pub(crate) checkpointed: u64,
    /// The entry after which that checkpoint starts the Raft log; `None` without a checkpoint.
    pub(crate) begins: Option<EntryId>,
    /// The sequence number of the log frame that created the replica.
    pub(crate) created_sequence: u64,
}

impl Recovered {
    /// Whether this replica is one of the group's initial members.
    fn is_founder(&self) -> bool {
        self.spec.members.iter().any(|member| member.replica == self.replica)
    }

    /// A new replica, with an empty log and block map.
    pub(crate) fn empty(spec: GroupSpec, replica: ReplicaId) -> Self {
        let (mut map, membership): (BlockMap, Membership) =
            (BlockMap::new(spec.size_blocks), Membership::of(&spec.members));
        map.set_base(spec.base, 0);
        // A witness that joins later learns its role from its first state transfer.
        if membership.is_witness(replica) {
            map.set_mirrored(BASE_ENTRY, BASE_ENTRY.index);
        }
        Self {
            log: GroupLog::new(),
            map,
            floor: None,
            membership,
            spec,
            replica,
            epoch: Epoch(0),
            holder: Holder::NOBODY,
            reservations: Vec::new(),
            standing: None,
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
        // `message::join_appends` batches appends instead, because raft-rs's own batching loses entries.
        batch_append: mutated!(context.seeded, EmptyAppendJoined),
        skip_bcast_commit: !mutated!(context.seeded, EmptyAppendJoined),
        ..Config::default()
    }
}

impl Group {
    /// Starts a replica from its recovered or empty state.
    pub(crate) fn start(found: Recovered, is_new: bool, context: &DiskContext) -> Result<Self, CommandError> {
        let config: Config = raft_config(found.replica, found.applied, context);
        Ok(Self {
            replica: found.replica,
            counted_to: found.kept_to(),
            created_sequence: if is_new { u64::MAX } else { found.created_sequence },
            election: election::Election::new(is_new && found.is_founder(), context.now),
            comparing: compare::Comparing::start(&found),
            node: raft_node(&config, found.log, &found.membership)?,
            heard: exchange::HeardStamp::default(),
            proposals: proposals::Proposals::default(),
            persistence: ready::Persistence::default(),
            applied: apply::Applied::new(found.applied, found.applied_term),
            early_acks: early_ack::EarlyAcks::default(),
            lease: lease::Lease::default(),
            succession: leader_transfer::Succession::default(),
            reach: reach::Reach::default(),
            hibernation: hibernation::Hibernation::default(),
            members: members::Members::new(found.membership),
            salvaging: salvage::Salvaging::default(),
            followers: window::Followers::default(),
            follower_space: follower_space::FollowerSpace::default(),
            fetches: fetch::Fetches::default(),
            uncommitted: uncommitted::Uncommitted::default(),
            catch_up: catch_up::CatchUp::new(found.floor),
            witnessing: witness::Witnessing::default(),
            map: with_seeded_faults(found.map, context),
            attachment: attachment::Attachment::new(
                found.epoch,
                found.holder,
                found.reservations,
                found.standing,
                context.now,
            ),
            admission: admission::Admission::default(),
            reads: read::Reads::default(),
            write_barrier: write_barrier::WriteBarrier::default(),
            flattening: flatten::Flattening::default(),
            points: points::Points::default(),
            reverting: None,
            demand: restore::Demand::default(),
            donor: lost_blocks::Donor::default(),
            external: external::External::default(),
            spec: found.spec,
        })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The group's leader, as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        (self.node.raft.leader_id != 0).then_some(ReplicaId(self.node.raft.leader_id))
    }

    pub(crate) fn leader_member(&self) -> Option<&Member> {
        self.leader().and_then(|leader| self.member(leader))
    }

    fn is_external(&self) -> bool {
        self.spec.is_external()
    }

    /// Whether this is a leader that may serve: it has applied an entry of its own term, and so all earlier commits,
    /// and has been compared with its followers.
    fn leads_with_all_applied(&self) -> bool {
        self.is_leader() && self.has_passed_probation() && !self.serves_nobody()
    }

    /// Whether the replica must not serve clients, as a witness or a diverged one. If elected, it only hands over.
    fn serves_nobody(&self) -> bool {
        self.map.is_witness() || self.is_itself_set_aside()
    }

    fn is_transferring(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// Runs the replica's timers for one Raft tick.
    pub(crate) fn tick(&mut self, context: &mut DiskContext) {
        self.election.count_tick();
        self.expire_reads(context);
        self.tick_receiver(context);
        self.tick_leading(context);
        if self.witnessing.is_leading() {
            self.tick_mirroring(context);
        }
        self.tick_succession(context);
        self.tick_comparison(context);
        self.tick_reach(context);
        self.admission.tick_lack(context, self.spec.group);
        self.tick_points(context);
        self.tick_uncommitted(context);
        // Do not tick raft-rs yet: a campaign would look for entries that are missing until the new state is durable.
        if self.catch_up.is_installing() || self.salvaging.is_persisting() || self.donor.is_fenced() {
            return;
        }
        if context.directives.is_draining() && !self.is_leader() {
            return;
        }
        self.tick_election(context);
    }

    /// Whether a tick has left no work: the replica follows, or leads idly. The next heartbeat drives it anyway.
    pub(crate) fn is_quiet(&self) -> bool {
        if self.is_leader() {
            return self.leads_idly();
        }
        let follows: bool = self.node.raft.state == StateRole::Follower && self.leader().is_some();
        follows
            && !self.is_external()
            && !self.is_staging()
            && !self.is_renewed()
            && !self.applied.has_backlog()
            && !self.node.has_ready()
    }

    /// Resets the parts that only a leader uses.
    fn begin_leading(&mut self, context: &mut DiskContext) {
        self.lease.begin(self.term());
        self.catch_up.begin_leading(context.now);
        self.transfers().abandon_transfer(context);
        self.attachment.begin_leading(context.now);
        self.proposals.begin_leading(self.node.store().last());
        self.follower_space.clear();
        self.admission.begin_leading();
        self.succession = leader_transfer::Succession::default();
        self.comparing.begin_leading();
        self.witnessing
            .begin_mirroring(context, &self.members, &self.node.raft.raft_log);
    }

    fn stop_leading(&mut self, context: &mut DiskContext) {
        self.abandon_reads(context);
        self.abandon_proposals(context);
        self.stop_replicating(context);
        (self.points, self.reverting) = (points::Points::default(), None);
        self.transfers().drop_mark();
        self.witnessing.stop_leading();
    }

    /// Fails all pending requests and releases all reservations, before the replica is dropped.
    pub(crate) fn abandon(&mut self, context: &mut DiskContext) {
        self.wake(context);
        self.salvaging.abandon(context);
        self.unstage(context);
        self.admission.lacks_nothing(context, self.spec.group);
        self.uncommitted.count(context, 0);
        self.abandon_reads(context);
        self.forget_gathering(context);
        self.abandon_proposals(context);
        self.stop_replicating(context);
    }

    /// Releases a former leader's share of the disk's flow-control windows and memory.
    fn stop_replicating(&mut self, context: &mut DiskContext) {
        self.stop_comparing(context);
        self.forget_followers(context, None);
        self.refuse_delayed_writes(context);
        self.followers.release_all_retained(context, self.node.mut_store());
    }

    /// The replica's block map.
    pub(crate) fn map(&self) -> &BlockMap {
        &self.map
    }

    /// The volume that this one was cloned from, also once it is flattened.
    pub(crate) fn source(&self) -> Option<GroupId> {
        self.spec.base.filter(|base| !base.is_backup()).map(|base| base.group)
    }

    pub(crate) const fn applied(&self) -> u64 {
        self.applied.index()
    }
}

fn with_seeded_faults(mut map: BlockMap, context: &DiskContext) -> BlockMap {
    map.set_seeded(context.seeded);
    map
}
