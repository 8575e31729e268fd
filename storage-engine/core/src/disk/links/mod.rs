//! The links to other cores, and the send window of each: how much payload may be in flight, and which groups wait for
//! it (`docs/internals/flow-control.md`).

pub(crate) mod congestion;
pub(crate) mod grants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_api::ids::{DiskId, GroupId};
use cairn_format::peer::PeerMessage;

use self::congestion::Congestion;
use super::send_queue::SEND_BYTES_MAX;
use super::{DiskContext, message_bytes};
use crate::event::Effect;
use crate::time::Timestamp;

/// Appends, gateways' writes and replies to reads each have a window, and together they must fit a link's queue.
const WINDOWS_PER_LINK: usize = 3;
/// A volume with at most this many bytes in flight is *light*: it is not what fills a window, so it skips the queue.
pub(crate) const LIGHT_BYTES_MAX: usize = SEND_BYTES_MAX;

#[derive(Debug, Default)]
struct Link {
    /// Bytes in the driver's send queue.
    queued_bytes: usize,
    /// Bytes that have left the send queue.
    sent_bytes: u64,
    /// Bytes of appends that the peer has not acknowledged.
    appended_bytes: usize,
    /// Bytes that light volumes have sent ahead of waiting leaders since a leader last had its turn. Beyond one window,
    /// light volumes wait too, or the leaders could starve.
    bypassed_bytes: usize,
    /// A reduced window that the peer has granted, and when the grant expires.
    grant: Option<(usize, Timestamp)>,
    /// Leaders that wait for the window, and gateways that wait for the queue.
    leaders: VecDeque<GroupId>,
    gateways: VecDeque<GroupId>,
    /// The peer has announced that it serves state transfers as streams.
    serves_streams: bool,
}

/// A sender that has waited for a link and may now use it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    Leader(GroupId),
    Gateway(GroupId),
}

#[derive(Debug, Default)]
pub(crate) struct Links {
    up: BTreeMap<DiskId, Link>,
    /// The links that are slow and saturated.
    congested: BTreeMap<DiskId, Congestion>,
    /// When each peer last connected to this core.
    accepted: BTreeMap<DiskId, Timestamp>,
    /// The links for which a leader or a gateway waits.
    contended: BTreeSet<DiskId>,
    /// A full send queue has drained since waiters were last served. The driver reports that after it has polled.
    has_drained_for_waiters: bool,
    /// The gateway that may currently queue writes ahead of the waiting ones.
    admitted: Option<GroupId>,
    /// The gateways that share the window to each disk, which may be this one.
    busy_gateways: BTreeMap<DiskId, BTreeSet<GroupId>>,
}

impl Links {
    pub(crate) fn is_up(&self, disk: DiskId) -> bool {
        self.up.contains_key(&disk)
    }

    /// The bytes of all groups' appends that a peer has not acknowledged.
    pub(crate) fn appended_bytes(&self, disk: DiskId) -> usize {
        self.up.get(&disk).map_or(0, |link| link.appended_bytes)
    }

    pub(crate) fn accepted(&mut self, disk: DiskId, now: Timestamp) {
        self.accepted.insert(disk, now);
    }

    /// Whether a peer has reconnected after `since`. Links are one-way, so a request may have arrived although its
    /// reply was lost.
    pub(crate) fn has_reconnected(&self, disk: DiskId, since: Timestamp) -> bool {
        self.accepted.get(&disk).is_some_and(|at| *at > since)
    }

    pub(crate) fn serves_streams(&self, disk: DiskId) -> bool {
        self.up.get(&disk).is_some_and(|link| link.serves_streams)
    }

    pub(crate) fn queued_bytes(&self, disk: DiskId) -> usize {
        self.up.get(&disk).map_or(0, |link| link.queued_bytes)
    }

    pub(crate) fn sent_bytes(&self, disk: DiskId) -> u64 {
        self.up.get(&disk).map_or(0, |link| link.sent_bytes)
    }

    pub(crate) fn queued_bytes_in_all(&self) -> usize {
        self.up.values().map(|link| link.queued_bytes).sum()
    }

    pub(crate) fn appended_bytes_in_all(&self) -> usize {
        self.up.values().map(|link| link.appended_bytes).sum()
    }

    pub(crate) fn connected(&mut self, disk: DiskId) {
        self.up.entry(disk).or_default();
    }

    pub(crate) fn lost(&mut self, disk: DiskId) {
        self.up.remove(&disk);
        self.congested.remove(&disk);
        self.contended.remove(&disk);
    }

    pub(crate) fn drained(&mut self, disk: DiskId, bytes: usize, queue_bytes_max: usize) {
        if let Some(link) = self.up.get_mut(&disk) {
            self.has_drained_for_waiters |= !link.takes_requests(queue_bytes_max);
            link.sent_bytes += bytes as u64;
            link.queued_bytes = link.queued_bytes.saturating_sub(bytes);
        }
    }

    /// Returns `bytes` to the window, for appends that were acknowledged or never will be.
    pub(crate) fn release(&mut self, disk: DiskId, bytes: usize) {
        if let Some(link) = self.up.get_mut(&disk) {
            link.appended_bytes = link.appended_bytes.saturating_sub(bytes);
        }
    }

    /// Queues a leader for the window; `false` if the link is down.
    pub(crate) fn wait_for_window(&mut self, disk: DiskId, group: GroupId) -> bool {
        let Some(link) = self.up.get_mut(&disk) else {
            return false;
        };
        link.leaders.push_back(group);
        self.contended.insert(disk);
        true
    }

    pub(crate) fn is_any_contended(&self) -> bool {
        !self.contended.is_empty() || self.has_drained_for_waiters
    }

    pub(crate) const fn has_drained_for_waiters(&self) -> bool {
        self.has_drained_for_waiters
    }

    /// Adds a gateway to those that share the window to a disk, and returns their number.
    pub(crate) fn share_window(&mut self, disk: DiskId, gateway: GroupId) -> usize {
        let busy: &mut BTreeSet<GroupId> = self.busy_gateways.entry(disk).or_default();
        busy.insert(gateway);
        busy.len()
    }

    /// Removes each gateway from the window of a disk with which it is not busy any more.
    pub(crate) fn release_shares(&mut self, busy_with: impl Fn(&GroupId) -> Option<DiskId>) {
        if self.busy_gateways.is_empty() {
            return;
        }
        self.busy_gateways.retain(|disk, gateways| {
            gateways.retain(|gateway| busy_with(gateway) == Some(*disk));
            !gateways.is_empty()
        });
    }
}

impl Link {
    fn window_bytes(&self, queue_bytes_max: usize, now: Timestamp) -> usize {
        let granted: Option<usize> = self.grant.and_then(|(bytes, until)| (now < until).then_some(bytes));
        granted.unwrap_or(usize::MAX).min(queue_bytes_max / WINDOWS_PER_LINK)
    }

    fn takes_appends(&self, window_bytes: usize, queue_bytes_max: usize) -> bool {
        self.appended_bytes < window_bytes && self.queued_bytes < queue_bytes_max
    }

    fn take(
        &mut self,
        window_bytes: usize,
        queue_bytes_max: usize,
        own_bytes: usize,
        bytes: usize,
        has_turn: bool,
    ) -> bool {
        if has_turn || (self.leaders.is_empty() && self.takes_appends(window_bytes, queue_bytes_max)) {
            self.bypassed_bytes = 0;
        } else if own_bytes + bytes <= LIGHT_BYTES_MAX
            && self.bypassed_bytes < window_bytes
            && self.takes_appends(2 * window_bytes, queue_bytes_max)
        {
            self.bypassed_bytes += bytes;
        } else {
            return false;
        }
        self.appended_bytes += bytes;
        true
    }

    /// Whether gateways may queue requests. They leave one window of the send queue for other traffic.
    const fn takes_requests(&self, queue_bytes_max: usize) -> bool {
        self.queued_bytes < queue_bytes_max - queue_bytes_max / WINDOWS_PER_LINK
    }
}

impl DiskContext {
    /// Queues a message to another core; false if its link is down.
    pub(crate) fn send(&mut self, to: DiskId, message: PeerMessage) -> bool {
        let Some(link) = self.links.up.get_mut(&to) else {
            return false;
        };
        link.queued_bytes += message_bytes(&message);
        self.io.emit(Effect::Send { to, message });
        true
    }

    /// The send window to a disk that has not granted a smaller one.
    pub(crate) const fn window_bytes_max(&self) -> usize {
        self.config.limits.link_bytes_max / WINDOWS_PER_LINK
    }

    /// The window to a disk, which may be this one.
    pub(crate) fn window_bytes(&self, disk: DiskId) -> usize {
        let link: Option<&Link> = self.links.up.get(&disk);
        link.map_or(self.window_bytes_max(), |link| {
            link.window_bytes(self.config.limits.link_bytes_max, self.now)
        })
    }

    /// Takes `bytes` of the window for a leader that has `own_bytes` in flight, unless it has to wait for its turn.
    pub(crate) fn take_window(&mut self, disk: DiskId, own_bytes: usize, bytes: usize, has_turn: bool) -> bool {
        let Some(link) = self.links.up.get_mut(&disk) else {
            return false;
        };
        let queue_bytes_max: usize = self.config.limits.link_bytes_max;
        let window_bytes: usize = link.window_bytes(queue_bytes_max, self.now);
        link.take(window_bytes, queue_bytes_max, own_bytes, bytes, has_turn)
    }

    /// Whether a gateway may queue a write to a disk. If not, it gets a turn later.
    pub(crate) fn may_queue_write(&mut self, disk: DiskId, group: GroupId) -> bool {
        let Some(link) = self.links.up.get_mut(&disk) else {
            return true;
        };
        let is_first: bool = link.gateways.is_empty() || self.links.admitted == Some(group);
        if is_first && link.takes_requests(self.config.limits.link_bytes_max) {
            return true;
        }
        if !link.gateways.contains(&group) {
            link.gateways.push_back(group);
        }
        self.links.contended.insert(disk);
        false
    }

    /// Ends the previous sender's turn, and returns the next waiting sender that may use its link.
    pub(crate) fn next_turn(&mut self) -> Option<(DiskId, Turn)> {
        self.links.has_drained_for_waiters = false;
        let Links {
            up,
            contended,
            admitted,
            ..
        }: &mut Links = &mut self.links;
        let queue_bytes_max: usize = self.config.limits.link_bytes_max;
        *admitted = None;
        contended.retain(|disk| {
            up.get(disk)
                .is_some_and(|link| link.leaders.len() + link.gateways.len() > 0)
        });
        contended.iter().find_map(|disk| {
            let link: &mut Link = up.get_mut(disk)?;
            if link.takes_appends(link.window_bytes(queue_bytes_max, self.now), queue_bytes_max)
                && let Some(group) = link.leaders.pop_front()
            {
                return Some((*disk, Turn::Leader(group)));
            }
            *admitted = link
                .takes_requests(queue_bytes_max)
                .then(|| link.gateways.pop_front())?;
            Some((*disk, Turn::Gateway((*admitted)?)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_volumes_pass_a_full_window_but_do_not_keep_it_full() {
        const MIB: usize = 1 << 20;
        let mut link = Link {
            appended_bytes: MIB,
            leaders: [GroupId(2)].into(),
            ..Link::default()
        };
        assert!(!link.take(MIB, 3 * MIB, 0, MIB, false));
        let is_passed = |_: &u32| {
            link.appended_bytes = MIB;
            link.take(MIB, 3 * MIB, 0, MIB / 8, false)
        };
        assert_eq!((0..100).take_while(is_passed).count(), 8);
        assert!(link.take(MIB, 3 * MIB, 0, MIB / 2, true) && link.take(MIB, 3 * MIB, 0, MIB / 8, false));
    }
}
