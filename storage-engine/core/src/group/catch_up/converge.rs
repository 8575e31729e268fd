//! Makes a catch-up end: while a member catches up, its volume is written at most half as fast as that member is sent data.
//!
//! The leader keeps a *credit* for each such member. It starts at an allowance, which is also its maximum. Each byte sent adds half
//! a byte, and each byte written takes one. Below half of the allowance, the rebuild throttles are lifted. Below zero, writes wait at the
//! leader. So a member that lacks `D` bytes is sent `S <= D + allowance + S / 2`, which is at most `2 * (D + allowance)`.
//!
//! A minority must not stall a volume, so writers always keep a *floor*: an eighth of the rate that they had before. A voter that takes
//! less than that could not keep up afterwards either, and slows nobody. The floor is a 64th where a low rate is no sign of a sick voter:
//! for a new member, while a transfer waits for the leader's own disk, and while other volumes take the rest of a fast link.
//! It always clears the waiting writes before clients time out.
//!
//! A member that has stopped answering slows nobody. Neither does a follower that is merely slower than the others, for its first
//! minute behind. Nor does a member that an administrator's limit holds back: that is set for the clients' sake.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::EntryHeader;
use raft::{Progress, RawNode};

use super::super::GroupLog;
use super::super::follower_space::FollowerSpace;
use super::super::leader_transfer::Succession;
use super::super::members::Members;
use super::super::window::TURN_BYTES;
use super::serve::Serving;
use crate::disk::{DiskContext, Origin};
use crate::event::Backlog;
use crate::map::BlockMap;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Writers may outrun a catch-up by the volume's data divided by this, within the bounds below.
const ALLOWANCE_PART: u64 = 16;
const ALLOWANCE_BYTES_MIN: u64 = 2 << 20;
const ALLOWANCE_BYTES_MAX: u64 = 1 << 30;
/// The most that writers can owe a lagging member. They repay it later, because deliveries come in bursts.
const DEBT_BYTES_MAX: u64 = 8 << 20;
/// Slowed writers keep at least their former rate divided by one of these.
const FLOOR_PART: u64 = 8;
const LOW_FLOOR_PART: u64 = 64;
/// The least write rate, in bytes per second, that slowing leaves to all volumes of a disk together.
const DISK_FLOOR_MIN: u64 = 2 << 20;
/// Delayed writes are drained within this many seconds, because the kernel's NBD client reconnects after 10.
const DELAY_S_MAX: u64 = 4;
/// The longest pause between two writes of a remote gateway, which looks for another leader after 2 s without a reply.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a follower that is merely slow may lag before writes are slowed, so that bursts run at the quorum's speed.
const SLOWNESS_TOLERATED: Duration = Duration::from_secs(60);
/// Rates are averaged over about this many ticks.
const RATE_TICKS: u64 = 16;
/// For this long after a write was delayed, the volume counts as being slowed.
const SLOWED_FOR: Duration = Duration::from_secs(2);

type DelayedWrite = (Origin, EntryHeader, Bytes);

/// An exponentially decaying byte count, from which a recent rate is estimated.
#[derive(Clone, Copy, Default)]
struct Rate(u64);

impl Rate {
    const fn tick(&mut self) {
        self.0 -= self.0.div_ceil(RATE_TICKS);
    }

    fn bytes_per_s(self, context: &DiskContext) -> u64 {
        let micros: u128 = context.config.timing.tick.as_micros().max(1) * u128::from(RATE_TICKS);
        u64::try_from(u128::from(self.0) * 1_000_000 / micros).unwrap_or(u64::MAX)
    }
}

/// Compares the traffic to a member's disk, of all volumes, with the write rate of the leader's disk.
#[derive(Default)]
struct Intake {
    link_bytes: Option<u64>,
    rate: Rate,
    /// The peak write rate of the leader's disk. The current one would understate it once writers are slowed.
    written_per_s: u64,
}

impl Intake {
    fn tick(&mut self, context: &DiskContext, disk: DiskId) {
        let link_bytes: u64 = context.links.sent_bytes(disk);
        self.rate.tick();
        self.rate.0 += link_bytes.saturating_sub(self.link_bytes.replace(link_bytes).unwrap_or(link_bytes));
        self.written_per_s = self
            .written_per_s
            .max(context.ledger.writers().bytes_per_s(context.config.timing.tick));
    }

    /// Whether the link is fast but busy with other volumes: they take most of it, and half of it exceeds the
    /// guaranteed rate of all writers.
    fn is_ample(&self, context: &DiskContext, own: Rate) -> bool {
        self.rate.0 / 2 > own.0 && self.rate.bytes_per_s(context) / 2 > self.written_per_s / FLOOR_PART
    }
}

/// A leader's record of one member that is catching up.
pub(super) struct Laggard {
    replica: ReplicaId,
    allowance_bytes: u64,
    /// How far writes have outrun the data sent to the member. Writers are slowed once this exceeds `allowance_bytes`.
    spent_bytes: u64,
    rate: Rate,
    /// A bit for each recent tick: whether the member's state transfer was waiting for the leader's disk.
    reading_ticks: u16,
    intake: Intake,
    /// The write rate, in bytes per second, down to which writers may be slowed for this member. `None` unless it
    /// receives faster than that.
    floor: Option<u64>,
    /// Until then the member counts as receiving faster than `floor`. On a busy link its deliveries are seconds apart.
    above_floor_until: Timestamp,
    /// Until then no writes are slowed for this member.
    spares_until: Timestamp,
    /// The member's backlog when a state transfer was last considered ([`super::truncate::Retention::overwritten`]).
    pub(super) considered_bytes: u64,
}

/// A leader's state for slowing writes, so that lagging members eventually catch up.
#[derive(Default)]
pub(crate) struct Convergence {
    laggards: Vec<Laggard>,
    /// The volume's unthrottled write rate. It is frozen while writes are slowed.
    free_rate: Rate,
    slowed_until: Timestamp,
    /// A member that falls behind again before this time gets no grace period before writes are slowed.
    relapse_until: Timestamp,
    /// When the guaranteed minimum rate admits the next write.
    floor_ready: Timestamp,
    /// The writes that are being delayed. The gateway's window bounds their number.
    delayed: VecDeque<DelayedWrite>,
    delayed_bytes: u64,
    is_client_remote: bool,
}

impl Convergence {
    pub(in crate::group) fn is_slowing(&self, now: Timestamp) -> bool {
        now < self.slowed_until
    }

    pub(super) fn delays_writes(&self) -> bool {
        !self.delayed.is_empty()
    }

    pub(super) fn is_falling_behind(&self, replica: ReplicaId) -> bool {
        self.laggards
            .iter()
            .any(|laggard| laggard.replica == replica && laggard.spent_bytes > laggard.allowance_bytes / 2)
    }

    fn admits_write(&self, now: Timestamp) -> bool {
        now >= self.floor_ready
            || !self
                .laggards
                .iter()
                .any(|laggard| laggard.floor.is_some() && laggard.spent_bytes > laggard.allowance_bytes)
    }

    /// Credits `bytes` that a lagging member was sent.
    pub(in crate::group) fn delivered(&mut self, replica: ReplicaId, bytes: u64) {
        if let Some(laggard) = self.laggards.iter_mut().find(|laggard| laggard.replica == replica) {
            laggard.spent_bytes = laggard.spent_bytes.saturating_sub(bytes / 2);
            laggard.rate.0 += bytes;
        }
    }

    /// Charges the payload of a proposed write against all lagging members.
    pub(in crate::group) fn written(&mut self, context: &DiskContext, bytes: u64) {
        self.free_rate.0 += bytes * u64::from(!self.is_slowing(context.now));
        if self.laggards.is_empty() {
            return;
        }
        for laggard in &mut self.laggards {
            laggard.spent_bytes = (laggard.spent_bytes + bytes).min(laggard.allowance_bytes + DEBT_BYTES_MAX);
        }
        let Some(floor) = self.laggards.iter().filter_map(|laggard| laggard.floor).min() else {
            return;
        };
        let pause: Duration = Duration::from_nanos(bytes * 1_000_000_000 / floor.max(self.delayed_bytes / DELAY_S_MAX));
        let from: Timestamp = self
            .floor_ready
            .clamp(context.now.before(context.config.timing.tick), context.now);
        self.floor_ready = from.after(if self.is_client_remote {
            pause.min(PAUSE_MAX)
        } else {
            pause
        });
    }
}

/// The parts of a leader's state that decide whether writes are slowed for a lagging member.
pub(super) struct Circumstances<'a> {
    pub(super) members: &'a Members,
    pub(super) follower_space: &'a FollowerSpace,
    pub(super) succession: &'a Succession,
    pub(super) serving: &'a Serving,
    pub(super) map: &'a BlockMap,
}

impl Convergence {
    /// Whether a client's write may be proposed at once. If not, the caller is to [`Self::delay`] it.
    pub(super) fn admits_at_once(&mut self, now: Timestamp, origin: Origin) -> bool {
        self.is_client_remote = matches!(origin, Origin::Peer(..));
        self.delayed.is_empty() && self.admits_write(now)
    }

    pub(super) fn delay(&mut self, now: Timestamp, group: GroupId, write: DelayedWrite) {
        if !self.is_slowing(now) {
            tracing::info!(%group, "slowing writes so that a replica can catch up");
        }
        self.slowed_until = now.after(SLOWED_FOR);
        self.delayed_bytes += write.2.len() as u64;
        self.delayed.push_back(write);
    }

    /// The oldest delayed write, if it may be proposed now.
    pub(super) fn next_admitted(&mut self, now: Timestamp) -> Option<DelayedWrite> {
        if self.delayed.is_empty() || !self.admits_write(now) {
            return None;
        }
        self.delayed
            .pop_front()
            .inspect(|(_, _, payload)| self.delayed_bytes -= payload.len() as u64)
    }

    /// Resets the state, and returns the senders of the delayed writes, which the caller must refuse.
    pub(super) fn stop_leading(&mut self) -> impl Iterator<Item = Origin> + use<> {
        std::mem::take(self).delayed.into_iter().map(|(origin, ..)| origin)
    }

    /// Starts a tick, and takes out the lagging members. The caller returns those that still lag with [`Self::keep`].
    pub(super) fn tick(&mut self, now: Timestamp) -> Vec<Laggard> {
        if !self.is_slowing(now) {
            self.free_rate.tick();
        }
        std::mem::take(&mut self.laggards)
    }

    /// Takes a lagging member's record out of `before`, or creates one, and updates how far it may slow writers.
    pub(super) fn review(
        &self,
        context: &DiskContext,
        known: &Circumstances<'_>,
        before: &mut Vec<Laggard>,
        replica: ReplicaId,
    ) -> Laggard {
        let mut laggard: Laggard = before
            .extract_if(.., |laggard| laggard.replica == replica)
            .next()
            .unwrap_or_else(|| self.new_laggard(context, known, replica));
        if known.serving.is_rate_limited(replica)
            || (!known.members.applied().is_voter(replica) && context.catch_up.is_binding(context.now))
        {
            laggard.spares_until = laggard.spares_until.max(context.now.after(SLOWED_FOR));
        }
        laggard.reading_ticks = laggard.reading_ticks << 1 | u16::from(known.serving.is_reading_for(replica));
        laggard.floor = self.floor_for(context, known, &mut laggard);
        laggard.rate.tick();
        laggard
    }

    /// Keeps tracking a lagging member that is reachable on `disk`.
    pub(super) fn keep(&mut self, context: &DiskContext, mut laggard: Laggard, disk: DiskId) {
        laggard.intake.tick(context, disk);
        if context.now >= laggard.spares_until {
            self.relapse_until = context.now.after(SLOWNESS_TOLERATED);
        }
        self.laggards.push(laggard);
    }

    fn new_laggard(&self, context: &DiskContext, known: &Circumstances<'_>, replica: ReplicaId) -> Laggard {
        let is_only_slow: bool = known.follower_space.is_only_slow(replica);
        let is_relapse: bool =
            is_only_slow && (context.now < self.relapse_until || !known.members.applied().is_voter(replica));
        let data_bytes: u64 = if is_relapse {
            0
        } else {
            known.map.blocks_in_all() * BLOCK_BYTES
        };
        Laggard {
            replica,
            allowance_bytes: (data_bytes / ALLOWANCE_PART).clamp(ALLOWANCE_BYTES_MIN, ALLOWANCE_BYTES_MAX),
            spent_bytes: 0,
            rate: Rate::default(),
            reading_ticks: 0,
            intake: Intake::default(),
            floor: None,
            above_floor_until: Timestamp::default(),
            spares_until: context
                .now
                .after(SLOWNESS_TOLERATED * u32::from(is_only_slow && !is_relapse)),
            considered_bytes: 0,
        }
    }

    fn floor_for(&self, context: &DiskContext, known: &Circumstances<'_>, laggard: &mut Laggard) -> Option<u64> {
        let may_be_sick: bool = known.members.applied().is_voter(laggard.replica)
            && laggard.reading_ticks.count_ones() < u16::BITS / 2
            && !laggard.intake.is_ample(context, laggard.rate);
        let part: u64 = if may_be_sick { FLOOR_PART } else { LOW_FLOOR_PART };
        let share: u64 = DISK_FLOOR_MIN.div_ceil(context.ledger.writers().shares());
        let floor: u64 = share.max(self.free_rate.bytes_per_s(context) / part);
        if laggard.rate.bytes_per_s(context) > floor {
            laggard.above_floor_until = context
                .now
                .after(Duration::from_nanos(TURN_BYTES as u64 * 1_000_000_000 / floor));
        }
        let may_slow: bool = (laggard.spares_until..laggard.above_floor_until).contains(&context.now)
            && !known.succession.is_stalled(laggard.replica)
            && !mutated!(context.seeded, WritersNeverSlowed);
        may_slow.then_some(floor)
    }

    pub(super) fn backlogs(&self, context: &DiskContext, node: &RawNode<GroupLog>) -> Vec<Backlog> {
        let backlog = |laggard: &Laggard| {
            let progress: Option<&Progress> = node.raft.prs().get(laggard.replica.get());
            let reached: u64 = progress.map_or(0, |progress| progress.matched.max(progress.pending_snapshot));
            Backlog {
                replica: laggard.replica,
                bytes_per_s: laggard.rate.bytes_per_s(context),
                log_bytes: node.store().bytes_after(reached),
            }
        };
        self.laggards.iter().map(backlog).collect()
    }
}
