//! Fair queueing of a disk's I/O among its groups, by bytes: deficit round robin (Shreedhar and Varghese, 1995).
//!
//! # Why
//! All writes of a disk's groups pass through one queue. If it were FIFO, a volume with a hundred 1 MiB writes in flight would keep
//! putting 100 MiB ahead of a neighbour's single block. The neighbour's latency would depend on another volume's queue depth.
//!
//! # How
//! Each group has its own *lane*. On its turn, a lane's deficit grows by [`QUANTUM_BYTES`], and it is served while the deficit covers
//! its next item. The remainder carries over to its next turn, unless the lane is empty. So two lanes that stay busy differ in bytes
//! served by at most a quantum plus the largest item, whatever their item sizes. An item that enters an empty lane waits, for each
//! other lane, for at most a quantum plus the deficit saved for one item, however long that lane is.
//! - **Long items.** Equal writers save up in step, so one round can serve a long item of each. After each long item, empty lanes may
//!   therefore enter in second place, until their first items add up to a quantum. Each of those gets one turn more than the bound
//!   above allows. Lanes that stay busy keep their order.
//! - **Order.** A lane is FIFO. The log does not depend on the order of different groups' records: recovery replays each group
//!   separately, and durability is reported per group.
//! - **Items without payload** (hard states, no-ops, attachments) wait only for earlier items of
//!   their own lane, which they must not overtake. A lane whose next item has no payload is served
//!   out of turn and is not charged, unless it is that lane's turn anyway. Such items are a few
//!   dozen bytes in a frame's header, and a vote must not wait for another group's payload.
//! - **Cost.** Finding the next item takes one step per quantum granted: one per 32 KiB served, and one for each lane that cannot
//!   afford its next item yet.

use std::collections::{BTreeMap, VecDeque};

use cairn_api::ids::GroupId;

/// The bytes that a lane's deficit grows by in each turn. It is small against the longest item, 1 MiB, so that a group
/// with short items is served while one with long items accumulates its deficit.
const QUANTUM_BYTES: u64 = 32 << 10;

/// An emptied lane's buffer is kept for reuse if its capacity is at most this many items.
const SPARE_ITEMS_MAX: usize = 256;

struct Item<T> {
    item: T,
    bytes: u64,
    has_payload: bool,
}

struct Lane<T> {
    items: VecDeque<Item<T>>,
    bytes: u64,
    /// The bytes that the lane may still send under deficit round robin.
    deficit: u64,
}

impl<T> Lane<T> {
    const fn new(items: VecDeque<Item<T>>) -> Self {
        Self {
            items,
            bytes: 0,
            deficit: 0,
        }
    }
}

/// The lane that is served next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// A lane that is served out of turn, without being charged.
    Ahead(GroupId),
    /// The lane whose turn it is in the round robin.
    Turn(GroupId),
}

/// A deficit round robin queue with one FIFO lane for each group.
pub(crate) struct FairQueue<T> {
    lanes: BTreeMap<GroupId, Lane<T>>,
    /// The round robin of lanes whose next item has payload. The first one has the turn.
    turns: VecDeque<GroupId>,
    /// Lanes that are served out of turn, usually because their next item has no payload.
    ahead: VecDeque<GroupId>,
    /// Whether the first lane in `turns` has received its quantum for this turn.
    is_granted: bool,
    /// The bytes of new lanes' first items that may still jump to second place, after a long item was served.
    overtaking_bytes: u64,
    length: usize,
    /// An empty buffer for the next new lane, to save an allocation.
    spare: VecDeque<Item<T>>,
    /// Whether all groups share one FIFO lane, to measure what fair queueing gains.
    is_single: bool,
}

impl<T> FairQueue<T> {
    /// All queued items, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.lanes
            .values()
            .flat_map(|lane| lane.items.iter().map(|item| &item.item))
    }

    pub(crate) const fn new(is_single: bool) -> Self {
        Self {
            lanes: BTreeMap::new(),
            turns: VecDeque::new(),
            ahead: VecDeque::new(),
            is_granted: false,
            overtaking_bytes: 0,
            length: 0,
            spare: VecDeque::new(),
            is_single,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(crate) const fn len(&self) -> usize {
        self.length
    }

    /// Drops the queued items of a group for which `is_void` is true.
    pub(crate) fn forget(&mut self, group: GroupId, mut is_void: impl FnMut(&T) -> bool) {
        let number = self.lane_of(group);
        let Some(lane) = self.lanes.get_mut(&number) else {
            return;
        };
        let before = lane.items.len();
        lane.items.retain(|item| !is_void(&item.item));
        lane.bytes = lane.items.iter().map(|item| item.bytes).sum();
        self.length -= before - lane.items.len();
        if lane.items.is_empty() {
            self.lanes.remove(&number);
            self.is_granted &= self.turns.front() != Some(&number);
            self.turns.retain(|other| *other != number);
            self.ahead.retain(|other| *other != number);
        }
    }

    /// The bytes that are queued in a group's lane.
    pub(crate) fn bytes_of(&self, group: GroupId) -> u64 {
        self.lanes.get(&self.lane_of(group)).map_or(0, |lane| lane.bytes)
    }

    const fn lane_of(&self, group: GroupId) -> GroupId {
        if self.is_single { GroupId(0) } else { group }
    }

    /// Queues an item in its group's lane, at a cost of `bytes`.
    pub(crate) fn push(&mut self, group: GroupId, item: T, bytes: u64, has_payload: bool) {
        let group = self.lane_of(group);
        let has_payload = has_payload || self.is_single;
        let lane = self
            .lanes
            .entry(group)
            .or_insert_with(|| Lane::new(std::mem::take(&mut self.spare)));
        if lane.items.is_empty() {
            if !has_payload {
                self.ahead.push_back(group);
            } else if bytes <= self.overtaking_bytes && self.turns.len() > 1 {
                self.overtaking_bytes -= bytes;
                self.turns.insert(1, group);
            } else {
                self.turns.push_back(group);
            }
        }
        lane.items.push_back(Item {
            item,
            bytes,
            has_payload,
        });
        lane.bytes += bytes;
        self.length += 1;
    }

    /// The item that is served next. It stays the same until it is popped, unless something is pushed.
    pub(crate) fn peek(&mut self) -> Option<&T> {
        let (Next::Ahead(group) | Next::Turn(group)) = self.next()?;
        let lane = self.lanes.get(&group)?;
        lane.items.front().map(|next| &next.item)
    }

    /// Serves the next item of one of these groups out of turn. Returns whether any has one that waits for its turn.
    pub(crate) fn promote(&mut self, groups: &[GroupId]) -> bool {
        let Some(place) = self.turns.iter().position(|group| groups.contains(group)) else {
            return false;
        };
        self.is_granted &= place > 0;
        if let Some(group) = self.turns.remove(place) {
            self.ahead.push_front(group);
        }
        true
    }

    /// Takes the item that [`Self::peek`] shows.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let next = self.next()?;
        let (Next::Ahead(group) | Next::Turn(group)) = next;
        let lane = self.lanes.get_mut(&group)?;
        let taken = lane.items.pop_front()?;
        lane.bytes -= taken.bytes;
        self.length -= 1;
        let has_payload_next = lane.items.front().map(|next| next.has_payload);
        match next {
            Next::Turn(_) => {
                lane.deficit -= taken.bytes;
                if taken.bytes > QUANTUM_BYTES {
                    self.overtaking_bytes = QUANTUM_BYTES;
                }
                if has_payload_next.is_none() {
                    self.turns.pop_front();
                    self.is_granted = false;
                }
            }
            Next::Ahead(_) if has_payload_next != Some(false) => {
                self.ahead.pop_front();
                if has_payload_next.is_some() {
                    self.turns.push_back(group);
                }
            }
            Next::Ahead(_) => {}
        }
        if has_payload_next.is_none()
            && let Some(lane) = self.lanes.remove(&group)
            && lane.items.capacity() <= SPARE_ITEMS_MAX
        {
            self.spare = lane.items;
        }
        Some(taken.item)
    }

    /// Advances the round robin to the first lane whose deficit covers its next item.
    fn next(&mut self) -> Option<Next> {
        if let Some(group) = self.ahead.front() {
            return Some(Next::Ahead(*group));
        }
        loop {
            let group = *self.turns.front()?;
            let lane = self.lanes.get_mut(&group)?;
            if !self.is_granted {
                lane.deficit += QUANTUM_BYTES;
                self.is_granted = true;
            }
            let next = lane.items.front()?;
            if next.bytes <= lane.deficit {
                return Some(Next::Turn(group));
            }
            self.turns.pop_front();
            self.is_granted = false;
            if next.has_payload {
                self.turns.push_back(group);
            } else {
                self.ahead.push_back(group);
                return Some(Next::Ahead(group));
            }
        }
    }
}

impl<T> std::fmt::Debug for FairQueue<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("FairQueue")
            .field("lanes", &self.lanes.len())
            .field("length", &self.length)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn pushed(items: &[(u64, u64, bool)]) -> FairQueue<usize> {
        let mut queue = FairQueue::new(false);
        for (number, (group, bytes, has_payload)) in items.iter().enumerate() {
            queue.push(GroupId(*group), number, *bytes, *has_payload);
        }
        queue
    }

    fn drained(queue: &mut FairQueue<usize>) -> Vec<usize> {
        std::iter::from_fn(|| {
            let next = queue.peek().copied();
            let taken = queue.pop();
            assert_eq!(next, taken, "what is shown is what is taken");
            taken
        })
        .collect()
    }

    #[test]
    fn one_block_waits_for_a_turn_and_not_for_a_queue() {
        let mut items = vec![(2, MIB, true); 100];
        items.push((3, 4096, true));
        let order = drained(&mut pushed(&items));
        let place = order.iter().position(|number| *number == 100).unwrap();
        assert!(place <= 1, "{place} of 100 long writes went first");
        let mut single = FairQueue::new(true);
        for (number, (group, bytes, has_payload)) in items.iter().enumerate() {
            single.push(GroupId(*group), number, *bytes, *has_payload);
        }
        assert_eq!(
            drained(&mut single),
            (0..=100).collect::<Vec<_>>(),
            "without lanes all of them"
        );
    }

    /// Sixteen lanes can all afford a long item, and the first has been served.
    fn in_step() -> FairQueue<usize> {
        let mut queue: FairQueue<usize> = pushed(&Vec::from_iter((2..18).map(|group| (group, MIB, true))));
        assert_eq!(queue.pop(), Some(0));
        queue
    }

    #[test]
    fn one_block_waits_for_one_long_item_however_many_write() {
        let mut queue: FairQueue<usize> = in_step();
        queue.push(GroupId(99), 99, 4096, true);
        assert_eq!(drained(&mut queue)[..2], [1, 99]);
    }

    #[test]
    fn short_items_do_not_starve_long_ones() {
        let mut queue: FairQueue<usize> = in_step();
        let mut short: u64 = 0;
        while queue.iter().any(|number| *number != 99) {
            queue.push(GroupId(99 + short), 99, 4096, true);
            short += u64::from(queue.pop() == Some(99));
            assert!(short * 4096 <= 16 * QUANTUM_BYTES);
        }
    }

    #[test]
    fn what_has_no_payload_waits_for_its_own_group_only() {
        let mut items = vec![(2, MIB, true); 5];
        items.extend([(3, MIB, true), (3, 60, false), (4, 60, false), (4, 4096, true)]);
        let order = drained(&mut pushed(&items));
        assert_eq!(order[0], 7, "another group's hard state");
        let place = |number| order.iter().position(|other| *other == number).unwrap();
        assert_eq!(place(6), place(5) + 1, "its own entry, then it");
    }

    #[test]
    fn an_empty_lane_saves_nothing_up() {
        let mut queue = pushed(&[(2, 10, true)]);
        assert_eq!(queue.pop(), Some(0));
        assert!(queue.is_empty() && queue.lanes.is_empty() && queue.turns.is_empty());
        assert_eq!(queue.bytes_of(GroupId(2)), 0);
    }

    #[test]
    fn who_is_forgotten_has_no_turn() {
        let mut queue = pushed(&[(2, MIB, true), (3, MIB, true), (2, 10, true), (4, 60, false)]);
        assert_eq!(queue.pop(), Some(3));
        queue.forget(GroupId(2), |_| true);
        assert_eq!((queue.len(), queue.bytes_of(GroupId(2))), (1, 0));
        assert_eq!(drained(&mut queue), [1]);
    }

    proptest! {
        #[test]
        fn every_lane_keeps_its_order_and_nobody_gets_ahead_of_his_share(
            items in prop::collection::vec((2_u64..6, 1_u64..1 << 20, any::<bool>()), 1..200)
        ) {
            let items: Vec<_> = items.into_iter()
                .map(|(group, bytes, has_payload)| (group, if has_payload { bytes } else { 60 }, has_payload))
                .collect();
            let mut queue = pushed(&items);
            let mut order = Vec::new();
            // Of each group that still waits, what it has moved.
            let mut moved: BTreeMap<u64, u64> = BTreeMap::new();
            while let Some(number) = queue.pop() {
                let (group, bytes, has_payload) = items[number];
                *moved.entry(group).or_default() += if has_payload { bytes } else { 0 };
                order.push(number);
                let waiting = |group: &u64| queue.lanes.contains_key(&GroupId(*group));
                let all: Vec<u64> = (2..6).filter(waiting).map(|group| moved.get(&group).copied().unwrap_or(0)).collect();
                let spread = all.iter().max().unwrap_or(&0) - all.iter().min().unwrap_or(&0);
                prop_assert!(spread <= 2 * (MIB + QUANTUM_BYTES), "{all:?}");
            }
            prop_assert_eq!(order.len(), items.len());
            for group in 2..6 {
                let of_group: Vec<usize> = order.iter().copied().filter(|number| items[*number].0 == group).collect();
                prop_assert!(of_group.is_sorted());
            }
        }
    }
}
