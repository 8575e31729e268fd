//! Coalesced heartbeats: one beat between two disks stands for all groups that hibernate on both (`docs/internals/scale.md`).
//!
//! A beat vouches for those groups only if no message between the disks was lost, since each replica announces when it wakes or
//! stops. Links deliver in order until they break. So a sender starts a new *session* with each link, and a new session in either
//! direction starts a new *epoch*, which ends the hibernation of all groups that the two disks share.
//!
//! A beat also says whether the disk is about to fill.
//! The leaders of volumes with recovery points ask for beats to learn this, also while they are awake.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, GroupId};
use cairn_format::peer::{DiskBeat, Fitness, Notice, PeerMessage};

use super::{DiskContext, Room};
use crate::time::Timestamp;

/// No group has this id, so its credit includes no space that is reserved for a particular group.
const NO_GROUP: GroupId = GroupId(0);

/// The content of a peer's latest heartbeat in the current epoch.
#[derive(Clone, Copy)]
pub(crate) struct Beat {
    /// When this disk sent the heartbeat that the peer echoes, by this disk's clock.
    pub(crate) answers: Timestamp,
    pub(crate) fitness: Fitness,
    pub(crate) room: Room,
    pub(crate) is_about_to_fill: bool,
}

/// The state of a peer that hibernating groups rely on. When it changes, those groups are reviewed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Condition {
    epoch: u64,
    is_heard: bool,
    /// If the peer answers in time: whether it is stalled, and whether it is short of space.
    troubles: Option<[bool; 2]>,
}

#[derive(Default)]
struct Peer {
    epoch: u64,
    own_session: u64,
    session: u64,
    stamp_ns: u64,
    beat: Option<Beat>,
    /// The tick of the peer's latest heartbeat, and of its last one before the current epoch.
    heard: u64,
    heard_before: u64,
    /// The tick until which this disk wants heartbeats, and the tick until which the peer does.
    wanted_until: u64,
    asked_until: u64,
    groups: BTreeSet<GroupId>,
    reviewed: Condition,
}

#[derive(Default)]
pub(crate) struct Beats {
    /// Ticks since startup. Unlike the clock, they do not advance while the process is paused.
    ticks: u64,
    /// The groups that are not hibernating, and so get ticks.
    awake: BTreeSet<GroupId>,
    /// Hibernating groups whose status may have changed since [`Self::take_active`].
    changed: BTreeSet<GroupId>,
    peers: BTreeMap<DiskId, Peer>,
    epoch_last: u64,
}

impl Beats {
    fn begin_epoch(&mut self, disk: DiskId) -> &mut Peer {
        self.epoch_last += 1;
        let peer: &mut Peer = self.peers.entry(disk).or_default();
        (peer.epoch, peer.beat, peer.heard_before) = (self.epoch_last, None, peer.heard);
        peer
    }

    /// Begins a new session because a link was established. `seed` differs with each process start.
    pub(crate) fn begin_session(&mut self, disk: DiskId, seed: u64) {
        if self.peers.contains_key(&disk) {
            let peer: &mut Peer = self.begin_epoch(disk);
            peer.own_session = seed.rotate_left(32).wrapping_add(peer.epoch);
        }
    }

    pub(crate) fn epoch(&self, disk: DiskId) -> u64 {
        self.peers.get(&disk).map_or(0, |peer| peer.epoch)
    }

    /// Ticks since the peer's last heartbeat in `epoch`.
    pub(crate) fn silence(&self, disk: DiskId, epoch: u64) -> u64 {
        self.ticks
            - self.peers.get(&disk).map_or(0, |peer| {
                if peer.epoch == epoch {
                    peer.heard
                } else {
                    peer.heard_before
                }
            })
    }

    /// The group has begun to hibernate, or has stopped.
    pub(crate) fn stop_ticks(&mut self, group: GroupId) {
        self.awake.remove(&group);
        self.changed.insert(group);
    }

    /// The groups whose status may have changed since the last call.
    pub(crate) fn take_active(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.changed).union(&self.awake).copied().collect()
    }

    /// Records that the group does not rely on heartbeats from `disk` any more.
    pub(crate) fn leave(&mut self, disk: DiskId, group: GroupId) {
        if let Some(peer) = self.peers.get_mut(&disk) {
            peer.groups.remove(&group);
        }
    }

    pub(crate) const fn tick(&mut self) {
        self.ticks += 1;
    }

    pub(crate) const fn ticks(&self) -> u64 {
        self.ticks
    }

    pub(crate) const fn awake(&self) -> &BTreeSet<GroupId> {
        &self.awake
    }

    pub(crate) fn start_ticks(&mut self, group: GroupId) {
        self.awake.insert(group);
    }

    pub(crate) fn note_change(&mut self, group: GroupId) {
        self.changed.insert(group);
    }
}

impl DiskContext {
    fn peer(&mut self, disk: DiskId) -> &mut Peer {
        if self.beats.peers.entry(disk).or_default().epoch == 0 {
            self.beats.begin_session(disk, self.config.seed);
        }
        self.beats.peers.entry(disk).or_default()
    }

    fn tick_after_timeout(&self) -> u64 {
        self.beats.ticks + u64::from(self.config.timing.election_ticks)
    }

    /// Requests an exchange of heartbeats with `disk` for the next election timeout.
    pub(crate) fn want_beats(&mut self, disk: DiskId) {
        self.peer(disk).wanted_until = self.tick_after_timeout();
    }

    /// Records that the group relies on heartbeats from `disk`. Returns the current epoch.
    pub(crate) fn rely_on(&mut self, disk: DiskId, group: GroupId) -> u64 {
        let peer: &mut Peer = self.peer(disk);
        peer.groups.insert(group);
        peer.epoch
    }

    /// The disk's latest beat, if it proves a round trip within an election timeout.
    pub(crate) fn timely_beat(&self, disk: DiskId) -> Option<Beat> {
        self.beats
            .peers
            .get(&disk)?
            .beat
            .filter(|beat| !self.is_overdue(disk, beat.answers, self.config.timing.election_timeout()))
    }

    /// Whether heartbeats from `disk` still arrive. Turns false one tick before the earliest election timeout.
    pub(crate) fn hears_beats(&self, disk: DiskId) -> bool {
        let silence: u64 = self.beats.silence(disk, self.beats.epoch(disk)) + 1;
        let timeout: u64 = self.config.timing.election_ticks.into();
        silence < timeout || silence < timeout + self.link_delay_ticks(disk)
    }

    pub(crate) fn send_notice(&mut self, disk: DiskId, notice: Notice) {
        let session: u64 = self.peer(disk).own_session;
        self.send(disk, PeerMessage::Hibernation { session, notice });
    }

    /// Records the sender's session from a heartbeat or notice. A changed session begins a new epoch.
    pub(crate) fn note_session(&mut self, disk: DiskId, session: u64) {
        if std::mem::replace(&mut self.peer(disk).session, session) != session {
            self.beats.begin_epoch(disk).stamp_ns = 0;
        }
    }

    pub(crate) fn take_beat(&mut self, disk: DiskId, beat: &DiskBeat) {
        self.note_session(disk, beat.session);
        let (ticks, until): (u64, u64) = (self.beats.ticks, self.tick_after_timeout());
        let peer: &mut Peer = self.peer(disk);
        (peer.heard, peer.stamp_ns) = (ticks, beat.stamp_ns);
        if beat.wants_beats {
            peer.asked_until = until;
        }
        peer.beat = (beat.echoed_session == peer.own_session && beat.echoed_stamp_ns != 0).then(|| Beat {
            answers: Timestamp::from_nanos(beat.echoed_stamp_ns),
            fitness: beat.fitness,
            room: Room {
                free_blocks: beat.free_blocks,
                room_blocks: beat.room_blocks,
            },
            is_about_to_fill: beat.is_about_to_fill,
        });
    }

    /// Sends the heartbeats that are due with this tick. A disk whose writes hang sends none, like its replicas.
    pub(crate) fn send_beats(&mut self) {
        let ticks: u64 = self.beats.ticks;
        if !ticks.is_multiple_of(self.config.timing.heartbeat_ticks.into()) || self.latency.are_writes_hung(self.now) {
            return;
        }
        let wants = |peer: &Peer| !peer.groups.is_empty() || ticks < peer.wanted_until;
        let mut peers: BTreeMap<DiskId, Peer> = std::mem::take(&mut self.beats.peers);
        peers.retain(|_, peer| wants(peer) || ticks < peer.asked_until);
        for (disk, peer) in &peers {
            let Room {
                free_blocks,
                room_blocks,
            } = self.credit(NO_GROUP);
            let beat = DiskBeat {
                session: peer.own_session,
                stamp_ns: self.now.as_nanos(),
                echoed_session: peer.session,
                echoed_stamp_ns: peer.stamp_ns,
                is_about_to_fill: self.is_about_to_fill(),
                wants_beats: wants(peer),
                fitness: self.fitness(),
                free_blocks,
                room_blocks,
            };
            self.send(*disk, PeerMessage::Beat(beat));
        }
        self.beats.peers = peers;
    }

    /// The groups that rely on a disk whose condition has changed.
    pub(crate) fn take_groups_to_review(&mut self) -> Vec<GroupId> {
        let news = |(disk, peer): (&DiskId, &Peer)| {
            let troubles: Option<[bool; 2]> = self
                .timely_beat(*disk)
                .map(|beat| [beat.fitness.is_stalled, beat.is_about_to_fill]);
            let condition = Condition {
                epoch: peer.epoch,
                is_heard: self.hears_beats(*disk),
                troubles,
            };
            (condition != peer.reviewed).then_some((*disk, condition))
        };
        let mut groups: Vec<GroupId> = Vec::new();
        for (disk, condition) in Vec::from_iter(self.beats.peers.iter().filter_map(news)) {
            let peer: &mut Peer = self.peer(disk);
            peer.reviewed = condition;
            groups.extend(&peer.groups);
        }
        groups
    }
}
