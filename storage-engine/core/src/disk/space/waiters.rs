//! The queue of volumes whose writes wait for free segments. It keeps short writes from starving a long one.
//!
//! A write needs space on several disks at once. If each disk served its waiters in order of arrival, two volumes could each have
//! their turn on one disk, and wait for ever on the other. So the leader states a *rank*, the logarithm of how long it has waited, and
//! every disk orders by rank and then by group. Ranks change ever more rarely, so all disks come to agree on who is first.

use std::cmp::Reverse;
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::time::Timestamp;

/// A demand lapses unless it is repeated within this time: twice the longest pause between a gateway's retries.
pub(crate) const DEMAND_LAPSES: Duration = Duration::from_secs(1);

/// The free space that a leader waits for. The default is no demand.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Demand {
    pub(crate) blocks: u32,
    /// Demands with a higher rank are served first.
    pub(crate) rank: u64,
}

#[derive(Debug)]
struct Waiter {
    group: GroupId,
    demand: Demand,
    heard: Timestamp,
}

impl Waiter {
    const fn order(&self) -> (Reverse<u64>, GroupId) {
        (Reverse(self.demand.rank), self.group)
    }
}

/// The demands on one disk, in the order in which they are served.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    queue: Vec<Waiter>,
    blocks: u64,
}

impl Waiters {
    /// Replaces a group's demand.
    pub(crate) fn set(&mut self, group: GroupId, demand: Demand, now: Timestamp) {
        self.retain(|waiter| waiter.group != group);
        if demand.blocks > 0 {
            let waiter = Waiter {
                group,
                demand,
                heard: now,
            };
            let place: usize = self.queue.partition_point(|other| other.order() < waiter.order());
            self.queue.insert(place, waiter);
            self.blocks += u64::from(demand.blocks);
        }
    }

    pub(crate) fn tick(&mut self, now: Timestamp) {
        self.retain(|waiter| now.since(waiter.heard) < DEMAND_LAPSES);
    }

    fn retain(&mut self, stays: impl Fn(&Waiter) -> bool) {
        if self.blocks > 0 {
            self.queue.retain(stays);
            self.blocks = self.queue.iter().map(|waiter| u64::from(waiter.demand.blocks)).sum();
        }
    }

    /// The sum of all demands.
    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }

    /// The demand that is served next.
    pub(crate) fn first_blocks(&self) -> u64 {
        self.queue.first().map_or(0, |waiter| waiter.demand.blocks.into())
    }

    /// The group's demand if `free` blocks cover it and all before it, else 0.
    pub(crate) fn granted(&self, group: GroupId, mut free: u64) -> u64 {
        for waiter in &self.queue {
            let blocks: u64 = waiter.demand.blocks.into();
            if blocks > free {
                break;
            }
            if waiter.group == group {
                return blocks;
            }
            free -= blocks;
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_arrival_does_not_matter_and_nobody_overtakes() {
        let start: Timestamp = Timestamp::from_nanos(0);
        for arrivals in [
            [(2, 1, 0), (3, 256, 4), (4, 100, 4)],
            [(4, 100, 4), (3, 256, 4), (2, 1, 0)],
        ] {
            let mut waiters = Waiters::default();
            for (group, blocks, rank) in arrivals {
                waiters.set(GroupId(group), Demand { blocks, rank }, start);
            }
            let granted = |waiters: &Waiters, free: u64| [2, 3, 4].map(|group| waiters.granted(GroupId(group), free));
            assert_eq!(granted(&waiters, 255), [0, 0, 0]);
            assert_eq!(granted(&waiters, 356), [0, 256, 100]);
            waiters.set(GroupId(3), Demand::default(), start);
            assert_eq!((granted(&waiters, 255), waiters.blocks()), ([1, 0, 100], 101));
            waiters.tick(start.after(DEMAND_LAPSES));
            assert_eq!(waiters.blocks(), 0);
        }
    }
}
