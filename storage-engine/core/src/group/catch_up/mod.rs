//! Catch-up by state transfer: Raft's InstallSnapshot for a volume, incremental and pulled by the follower.
//!
//! It happens when a follower needs entries that the leader has already truncated from its log. The follower then receives the volume's
//! state at exactly one log index, `s`, and continues with the log from there.
//!
//! # The steps
//! - **Log compaction** ([`truncate`]). Each replica drops applied entries beyond a limit. Those after a mark stay longer.
//! - **The mark** ([`mark`]). The leader takes a private snapshot, the *mark*, at its last applied index `s`. With it, it keeps the
//!   rest of the state at `s`: attachment, members, size and snapshots. Writes continue, and the slots that they replace move into the
//!   mark's delta. There is one mark at a time. It is not a log entry: if the lagging follower is the only other live voter, the leader
//!   cannot commit anything until that follower has the state.
//! - **The offer** ([`lead`]). raft-rs asks its storage for a snapshot, and gets the mark's index, term and members. Its `MsgSnapshot`
//!   is sent as an *offer*, which carries no blocks.
//! - **The pull** ([`pull`], [`serve`]). The follower requests the state's slots from an address on, and names `have`, the index up
//!   to which it has applied entries. It receives data only for slots born after `have`, and a bit for each other slot ([`plan`]).
//! - **Staging** ([`batch`], [`stage`]). The follower writes the data to its disk's log, and merges the slots into its own map. A
//!   private snapshot keeps its own state meanwhile (`map::transfer`). Checkpoints store that map like any other, with the address that
//!   the transfer has reached. So it is paged, needs no log, and goes on after a restart.
//! - **Installation** ([`install`]). Only when a durable checkpoint has everything is the offer passed to raft-rs, which decides by its
//!   own rules whether to restart its log at `s`. If it does, a `StageDone` record is written, and the private snapshot is deleted.
//!
//! # Why the state is correct
//! *It contains exactly the slots at `s`.* The leader has applied `s`, so everything up to `s` is committed, and later writes do not
//! change a snapshot (rule 3 of `map`). Each leaf is read for the volume and all older snapshots at once (`map::state`). A slot that is
//! not sent does not exist, so trims between `have` and `s` need not be sent.
//!
//! *The follower finds each slot born at or before `have` by its address and birth.* The slot is visible at `s`, in the volume or in a
//! snapshot. So it was visible at every index since its birth, including `have`. A visible slot is never garbage, so the follower has
//! it in its head or in a delta. Address and birth identify one slot, because an entry writes an address at most once and all replicas
//! have the same entries.
//! - The same holds for a partly staged earlier state, for example after a change of leader. Below the address that it had reached, the
//!   follower reports that it has everything born up to the earlier mark.
//! - The follower applies no entry meanwhile. If a leader can feed it from the log after all, it rolls the transfer back first.
//! - If a slot is missing nevertheless, the follower repeats the request with `have` 0, and gets the data.
//! - Data that the follower keeps is not verified here. Reads and scrubbing detect corruption, as usual.
//!
//! *Where nothing was staged yet, the follower's head is the volume at `have`.* A slot of the state's head that was born by `have` is
//! then the one in the follower's head, so one bit names it. A full leaf without a later birth has all bits set, which both sides see in
//! their directories without reading a page. Slots of snapshots up to `have` are left out, because the follower keeps those anyway.
//!
//! *In a clone,* blocks filled from the base have birth 0 (`map::fill`). Filling proceeds in address order. By the same argument, a
//! follower that was filled up to some block when the transfer began has all filled blocks below it that are visible at `s`. The others
//! are sent with their data. The state records how far the volume was filled at `s`. A portion may also contain blocks that the leader
//! filled after `s`, which equal the base's. When the follower applies the entries that filled them, it finds that the base is no
//! longer visible there, and discards their data.
//!
//! *A snapshot deleted after `s`* may be partly merged away when it is read. The follower's copy is then incomplete until it applies
//! the deletion, but no client can read it meanwhile. A leader serves reads only once it has applied an entry of its own term. The
//! deletion was committed before the portion was read, so it precedes that entry in the log of every later leader. `follower_read` has
//! the argument for other replicas.
//!
//! # Why no acknowledged write is lost, and no replica votes or leads on a partial state
//! 1. *Until `StageDone`, the replica is unchanged.* It keeps its log, term and vote, and uses them to vote and to acknowledge. Its
//!    snapshots, an export and a salvage all show its own state.
//! 2. *No quorum depends on what `StageDone` discards.* raft-rs restores only if its log lacks the entry `(s, term of s)`. Had the
//!    replica acknowledged a committed entry at or after `s`, its log would match the committed log through `s`, and raft-rs would only
//!    advance its commit index. Discarded entries after `s` were never committed, and no leader still relies on their acknowledgement:
//!    a leader that has committed `s` has a different entry there.
//! 3. *`StageDone` is atomic, because it is one record.* A recovery that finds it starts from a checkpoint with the complete transfer,
//!    or from a later one, and takes `s` as committed and applied. A recovery that does not find it has the transfer as far as its
//!    checkpoint does. Data that came later is garbage.
//! 4. *`s` is acknowledged only after `StageDone` is durable,* because every message of a follower waits for the records of its
//!    `Ready`. A quorum that is counted up to `s` therefore has `s` on disk.
//! 5. *The replica does not campaign during installation.* While `StageDone` is being written, raft-rs has its log at `s` and a lower
//!    applied index, and an election would look for the entries in between. So ticks and `TimeoutNow` are suppressed
//!    ([`CatchUp::is_installing`]). The replica may vote: the vote waits for the same record, which also establishes the log that it was
//!    based on.
//! 6. *Leases are unaffected.* Messages of the pull carry no lease timestamps. The receiver keeps answering heartbeats, and keeps the
//!    promises that those answers make.
//! 7. *Membership is that of `s`.* Later changes follow as entries. A replica accepts a volume's state only if it is a member in it, so
//!    a learner added after the mark waits for a new mark. A discarded membership change no longer proves that its predecessor is
//!    committed, but all changes up to `s` are.
//!
//! # Failures
//! - *Lost, late or duplicate messages:* a reply is accepted only if it is of the open stream, and begins at the address reached.
//! - *The leader fails:* its successor offers a state of its own. The follower starts again, but reuses the data that it has staged.
//! - *Two leaders:* an offer is dropped if its term is older than the follower's or the current offer's. Both states are committed
//!   anyway.
//! - *The mark is gone* (its leader restarted, stepped down or needed its space, or a user deleted a snapshot at the same index): the
//!   reply says so, and the follower waits for the next offer.
//! - *The follower fails or is unreachable:* after an election timeout without a request, the leader takes it out of raft-rs's snapshot
//!   state and probes it, which leads to a new offer. A mark that stays unused for several timeouts is dropped.
//! - *The follower's disk is full:* a transfer reserves its growth before it starts. If that exceeds the capacity, the replica reports
//!   it, and lags until space is freed or it is moved to another disk. No request is sent without space for a reply. If the disk
//!   cannot store both states, the replica discards its own ([`space`], [`renew`]).
//! - *The group is dropped:* the staged data is dropped with it. Recovery does the same at that record.
//!
//! # Limits
//! The transfers of a disk share one window ([`pull`]). A reply has at most 1 MiB of data, unless more than 256 snapshots have a block
//! at one address. A disk receives at most `Limits::catch_up_rate` bytes per second, and large transfers take turns (`crate::pace`). The
//! sender yields to client I/O ([`feed`]), and so does the receiver if it is a learner, as long as the transfer converges ([`converge`]).
//!
//! # Cost
//! While a replica pulls, the mark pins the blocks that are overwritten. Metadata takes 19 bytes for each run of new blocks,
//! and 80 for each leaf that is partly kept. A block that is lost on all replicas is sent as a placeholder (`docs/internals/repair.md`).

mod batch;
mod converge;
mod cut;
mod feed;
mod flow;
mod install;
mod lead;
mod mark;
mod plan;
mod pull;
mod receive;
mod renew;
mod serve;
mod space;
mod stage;
mod truncate;

use bytes::Bytes;
use cairn_api::ids::{DiskId, LogIndex, ReplicaId};
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::peer::CatchUpOffer;
use cairn_format::volume_state::VolumeState;
use raft::RawNode;

use self::feed::Feed;
use self::install::snapshot_message;
use self::renew::{Discard, may_renew};
use self::truncate::Retention;
use super::admission::Admission;
use super::apply::Applied;
use super::{BASE, Group, GroupLog, Recovered, membership_of};
use crate::disk::{DiskContext, Origin};
use crate::event::{Backlog, GroupSpec};
use crate::log::{Record, Ticket};
use crate::map::BlockMap;
use crate::time::Timestamp;

pub(crate) use receive::REPLY_SPACE_BLOCKS;

/// A replica's side of state transfers, as their source or their target.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// On a leader, the private snapshot that state transfers are served from.
    mark: Option<mark::Mark>,
    serving: serve::Serving,
    leading: lead::Leading,
    convergence: converge::Convergence,
    /// The state transfer that this replica is receiving, because it is behind the leader's log.
    receiver: Option<receive::Receiver>,
    /// A completed state transfer that raft-rs has accepted, until its next `Ready` installs it.
    restoring: Option<receive::Receiver>,
    /// The number of the raft-rs `Ready` that installed a received state, until that is durable.
    installing: Option<u64>,
    /// The disk had no space for a leader's state beside the replica's own.
    is_crowded_out: bool,
    /// The blocks that only the replica's own state needed, when a transfer last ran out of space.
    crowding_blocks: u64,
    /// As of the last offer of a data replica.
    discard: Discard,
    /// An offered state for which the replica has to discard its own, because the disk cannot store both.
    renewal: Option<CatchUpOffer>,
    floor: Option<EntryId>,
}

impl CatchUp {
    pub(super) fn new(floor: Option<EntryId>) -> Self {
        Self {
            floor,
            ..Self::default()
        }
    }

    /// If the replica has discarded its state for a transfer: the entry that it must reach before it may campaign.
    pub(super) const fn floor(&self) -> Option<EntryId> {
        self.floor
    }

    pub(super) const fn has_mark(&self) -> bool {
        self.mark.is_some()
    }

    /// Whether the replica is receiving a state transfer.
    pub(crate) const fn is_receiving(&self) -> bool {
        self.receiver.is_some()
    }

    /// Takes the offered state for which the replica has to discard its own and restart empty.
    pub(crate) const fn take_renewal(&mut self) -> Option<CatchUpOffer> {
        self.renewal.take()
    }

    pub(super) fn begin_leading(&mut self, now: Timestamp) {
        self.leading.begin(now);
    }

    pub(super) const fn leading_since(&self) -> Timestamp {
        self.leading.since
    }

    /// Counts payload that a leader has proposed.
    pub(super) fn written(&mut self, context: &DiskContext, bytes: u64) {
        self.convergence.written(context, bytes);
    }

    /// Counts payload that a follower has received.
    pub(super) fn delivered(&mut self, replica: ReplicaId, bytes: u64) {
        self.convergence.delivered(replica, bytes);
    }

    /// Whether writes wait so that a replica can catch up.
    pub(super) fn delays_writes(&self) -> bool {
        self.convergence.delays_writes()
    }

    /// Whether writes are slowed down so that a replica can catch up.
    pub(super) fn is_slowing(&self, now: Timestamp) -> bool {
        self.convergence.is_slowing(now)
    }

    pub(super) fn backlogs(&self, context: &DiskContext, node: &RawNode<GroupLog>) -> Vec<Backlog> {
        self.convergence.backlogs(context, node)
    }

    /// Ends the outgoing state transfer to one member, or to all with `None`.
    pub(super) fn end_streams(&mut self, context: &mut DiskContext, only: Option<ReplicaId>) {
        self.serving.end(context, only);
    }
}

/// The parts of a replica that a state transfer may change: it keeps a mark in the map, or stages a received state there.
pub(crate) struct Transfers<'a> {
    catch_up: &'a mut CatchUp,
    spec: &'a GroupSpec,
    map: &'a mut BlockMap,
    log: &'a mut GroupLog,
    admission: &'a mut Admission,
    /// When the replica was created or recovered.
    started: Timestamp,
}

impl Group {
    pub(crate) fn transfers(&mut self) -> Transfers<'_> {
        Transfers {
            catch_up: &mut self.catch_up,
            spec: &self.spec,
            map: &mut self.map,
            log: self.node.mut_store(),
            admission: &mut self.admission,
            started: self.election.started(),
        }
    }

    pub(super) fn feed(&self) -> Feed<'_, impl Fn(&DiskContext, ReplicaId) -> bool> {
        Feed {
            spec: &self.spec,
            node: &self.node,
            members: &self.members,
            convergence: &self.catch_up.convergence,
            is_live: |context: &DiskContext, replica: ReplicaId| self.is_live(context, replica),
        }
    }

    fn retention(&self) -> Retention<'_> {
        Retention {
            node: &self.node,
            members: &self.members,
            map: &self.map,
            applied: self.applied.index(),
        }
    }

    /// Whether the replica has discarded its state for a transfer, and has not caught up since.
    pub(super) const fn is_renewed(&self) -> bool {
        self.catch_up.floor.is_some()
    }

    pub(crate) fn is_staging(&self) -> bool {
        self.catch_up.is_staging(&self.map)
    }

    /// Resumes the group's state transfers, in and out, when the rebuild throttle gives it a turn.
    pub(crate) fn resume_catch_up(&mut self, context: &mut DiskContext) {
        self.transfers().ask_next(context);
        self.serve_streams(context);
    }

    pub(crate) fn into_renewed(self, state: &VolumeState) -> Recovered {
        Recovered::left_of(self.spec, &self.node.raft, self.map, state)
    }

    /// Drops the log's first entry if a state transfer suits an empty learner better, so that raft-rs asks for one.
    pub(super) fn prefer_state(&mut self, context: &DiskContext) {
        if self.feed().prefers_state(context, &self.map, self.applied.index()) {
            self.node.mut_store().truncate_front(BASE + 1);
        }
    }

    /// Compacts a volume's Raft log. The meta group's is compacted only on command (`group::compaction`).
    pub(super) fn truncate_log(&mut self, context: &DiskContext) {
        if context.config.limits.log_kept_max != 0
            && !self.is_external()
            && !self.catch_up.is_installing()
            && let Some(upto) = self.retention().surplus(context, &self.catch_up)
        {
            self.node.mut_store().truncate_front(upto);
        }
    }

    /// Proposes a client's write, or delays it so that a lagging member can catch up.
    pub(super) fn write_or_delay(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        header: EntryHeader,
        payload: Bytes,
    ) {
        if self.catch_up.convergence.admits_at_once(context.now, origin) {
            return self.write(context, origin, &header, payload);
        }
        self.catch_up
            .convergence
            .delay(context.now, self.spec.group, (origin, header, payload));
    }

    pub(super) fn admit_delayed_writes(&mut self, context: &mut DiskContext) {
        while let Some((origin, header, payload)) = self.catch_up.convergence.next_admitted(context.now) {
            self.write(context, origin, &header, payload);
        }
    }

    /// Answers the delayed writes with `NotLeader`, after leadership has ended.
    pub(super) fn refuse_delayed_writes(&mut self, context: &mut DiskContext) {
        for origin in self.catch_up.convergence.stop_leading() {
            self.refuse_not_leading(context, origin);
        }
    }

    /// Handles a leader's offer of a state transfer to this replica.
    pub(crate) fn offered(&mut self, context: &mut DiskContext, disk: DiskId, mut offer: CatchUpOffer) {
        let is_cut: bool = offer.state.size_blocks == 0;
        let is_own = offer.to == self.replica && is_cut == self.is_external() && self.hears(offer.from, disk);
        if !is_own || offer.term.get() < self.term() || self.is_leader() || self.catch_up.is_installing() {
            return;
        }
        let state = &offer.state;
        let joins_behind_cut: bool = is_cut && self.replica > state.replica_last;
        if !state.has_member(self.replica) && !joins_behind_cut {
            tracing::debug!(group = %self.spec.group, mark = %state.index, "a state of before this replica was a member");
            return;
        }
        if self.log_covers(state.last()) {
            // The log already leads to that state. raft-rs restores nothing, and tells the leader its position.
            return self.step_raft(snapshot_message(&offer));
        }
        if !self.prepare_for_changes(context, &mut offer) {
            return;
        }
        if !self.is_staging()
            && self.transfers().is_to_renew(context, &offer)
            && may_renew(&mut self.witnessing, context, &offer)
        {
            self.catch_up.renewal = Some(offer);
            return;
        }
        let have: Option<LogIndex> = self.is_map_at_rest().then_some(LogIndex(self.applied.index()));
        if !self.transfers().take_offer(context, disk, offer, have) {
            return;
        }
        self.catch_up.renewal = self
            .transfers()
            .renewal_in_place(context)
            .filter(|offer| may_renew(&mut self.witnessing, context, offer));
        self.transfers().ask_next(context);
    }

    /// A witness offers only the changes since the last entry that the data replicas share. The receiver must have
    /// applied that entry and have staged no other state, or else have been renewed in place since. Returns whether the
    /// offer can be taken, and adds the blocks that the receiver keeps to the offer's block count.
    fn prepare_for_changes(&mut self, context: &mut DiskContext, offer: &mut CatchUpOffer) -> bool {
        let Some(mirrored) = offer.mirrored else {
            self.catch_up.discard = self.may_discard(context, &offer.state);
            return true;
        };
        self.apply_through(context, mirrored);
        if self.applied.index() < mirrored.index.get() {
            return self.transfers().admit_completion(mirrored.index, offer);
        }
        self.transfers().admit_changes(context, offer)
    }

    /// Applies the log up to an entry that is known to be committed, if the log has it.
    fn apply_through(&mut self, context: &mut DiskContext, entry: EntryId) {
        if self.applied.index() < entry.index.get() && self.log_covers(entry) {
            self.node.raft.raft_log.commit_to(entry.index.get());
            self.drive(context);
        }
    }

    /// Whether this replica's log has or has passed the entry, so that a state transfer up to it is unnecessary.
    fn log_covers(&self, EntryId { index, term }: EntryId) -> bool {
        let log = &self.node.raft.raft_log;
        index.get() <= log.committed || log.match_term(index.get(), term.get())
    }

    /// Whether no committed entry waits to change the map.
    fn is_map_at_rest(&self) -> bool {
        self.is_external() || self.node.raft.raft_log.committed == self.applied.index()
    }

    /// Passes the offer of a state transfer to raft-rs, once all its data is durable here.
    pub(super) fn try_install(&mut self, context: &mut DiskContext) {
        let Some(offer) = self.catch_up.stored_offer(context, &self.map) else {
            return;
        };
        // Pending writes belong to the log that is replaced, and raft-rs must not see them complete afterwards.
        let is_quiet =
            self.persistence.is_idle() && self.is_map_at_rest() && !self.catch_up.is_installing() && !self.is_leader();
        // A leader of a later term repeats the offer, and must be the one that gets the answer.
        if !is_quiet || offer.term.get() < self.term() {
            return;
        }
        self.step_raft(snapshot_message(offer));
        if self.node.raft.snap().is_some() {
            self.catch_up.restoring = self.catch_up.receiver.take();
        } else {
            tracing::debug!(group = %self.spec.group, "the state that was received is not needed any more");
            self.transfers().abandon_transfer(context);
        }
    }

    /// Installs the received state that raft-rs has accepted. Returns the ticket of its log record.
    pub(super) fn install(&mut self, context: &mut DiskContext, index: u64, number: u64) -> Ticket {
        let (group, replica, have) = (self.spec.group, self.replica, LogIndex(self.applied.index()));
        let state: VolumeState = self.transfers().install(context, replica, have, number);
        assert_eq!(state.index, LogIndex(index), "raft-rs restores what was received");
        // The state includes the effect of all entries up to its index.
        self.applied = Applied::new(index, state.term.get());
        self.comparing.install(index);
        self.reads.note_installation();
        self.early_acks.applied(index);
        self.attachment.install(&state);
        self.uncount_kept(context, index);
        self.node.mut_store().restore_to(&state);
        self.fetches.clear();
        let members = membership_of(&state);
        let ticket: Ticket = context.log.push(Record::StageDone { group, state });
        self.members.install(members, ticket);
        ticket
    }

    /// The tick of a state transfer's receiver: abandons a transfer that is not needed, and repeats lost requests.
    pub(super) fn tick_receiver(&mut self, context: &mut DiskContext) {
        if !self.is_staging() {
            return;
        }
        if self.map.transfer_target().is_some_and(|target| self.log_covers(target)) {
            self.transfers().abandon_transfer(context);
        }
        self.transfers().tick(context);
    }
}
