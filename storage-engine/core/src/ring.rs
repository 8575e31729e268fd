//! A map on a ring buffer, for keys that are inserted in increasing order and removed in roughly that order: requests, reads,
//! proposals.
//!
//! A key is found by its offset from the first key, or by binary search if keys were skipped. A removal leaves a gap until all earlier
//! keys are removed. Gaps are compacted when they outnumber the entries, so one stuck request costs one slot.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// Up to this many gaps are never worth compacting.
const GAPS_MIN: usize = 64;

/// A map with mostly increasing integer keys, stored in a ring buffer.
#[derive(Debug)]
pub(crate) struct Ring<V> {
    /// The entries by ascending key, with `None` for removed ones. The first is never `None`.
    slots: VecDeque<(u64, Option<V>)>,
    length: usize,
}

impl<V> Default for Ring<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> Ring<V> {
    pub(crate) const fn new() -> Self {
        Self {
            slots: VecDeque::new(),
            length: 0,
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.length
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.0)
    }

    fn search(&self, number: u64) -> Result<usize, usize> {
        self.slots.binary_search_by_key(&number, |slot| slot.0)
    }

    #[inline]
    fn find(&self, number: u64) -> Option<usize> {
        let distance: usize = usize::try_from(number.checked_sub(self.first()?)?).unwrap_or(usize::MAX);
        match self.slots.get(distance) {
            Some(slot) if slot.0 == number => Some(distance),
            _ => self.search(number).ok(),
        }
    }

    pub(crate) fn get(&self, number: u64) -> Option<&V> {
        self.slots[self.find(number)?].1.as_ref()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut V> {
        self.find(number).and_then(|place| self.slots[place].1.as_mut())
    }

    #[inline]
    pub(crate) fn insert(&mut self, number: u64, value: V) {
        self.length += 1;
        if self.slots.back().is_none_or(|last| last.0 < number) {
            return self.slots.push_back((number, Some(value)));
        }
        match self.search(number) {
            Ok(place) => self.length -= usize::from(self.slots[place].1.replace(value).is_some()),
            Err(place) => self.slots.insert(place, (number, Some(value))),
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, number: u64) -> Option<V> {
        let place: usize = self.find(number)?;
        let value: V = self.slots[place].1.take()?;
        self.length -= 1;
        while self.slots.front().is_some_and(|slot| slot.1.is_none()) {
            self.slots.pop_front();
        }
        if self.slots.len() > 2 * self.length + GAPS_MIN {
            self.retain(|_| true);
        }
        // Shrink after a burst, since each of many idle volumes would otherwise keep the memory.
        if self.length == 0 && self.slots.capacity() > GAPS_MIN {
            self.slots.shrink_to(GAPS_MIN);
        }
        Some(value)
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&V) -> bool) {
        self.slots.retain(|slot| slot.1.as_ref().is_some_and(&mut is_kept));
        self.length = self.slots.len();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        self.slots.iter().filter_map(|slot| Some((slot.0, slot.1.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut V)> {
        self.slots
            .iter_mut()
            .filter_map(|slot| Some((slot.0, slot.1.as_mut()?)))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.slots.into_iter().filter_map(|slot| slot.1)
    }

    pub(crate) fn range(&self, numbers: RangeInclusive<u64>) -> impl Iterator<Item = &V> {
        let (Ok(first) | Err(first)) = self.search(*numbers.start());
        self.slots
            .range(first..)
            .take_while(move |slot| numbers.contains(&slot.0))
            .filter_map(|slot| slot.1.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_map(steps in prop::collection::vec((0_u8..3, 0_u64..12), 0..600)) {
            let (mut ring, mut model): (Ring<u64>, BTreeMap<u64, u64>) = Default::default();
            for (step, (kind, ahead)) in (0_u64..).zip(steps) {
                let number: u64 = step / 3 + ahead;
                if kind == 0 {
                    ring.insert(number, step);
                    model.insert(number, step);
                } else {
                    prop_assert_eq!(ring.remove(number), model.remove(&number));
                }
                prop_assert_eq!((ring.len(), ring.first(), ring.get(step / 4)), (model.len(), model.keys().next().copied(), model.get(&(step / 4))));
                prop_assert!(ring.range(ahead..=number).eq(model.range(ahead..=number).map(|(_, value)| value)));
            }
        }
    }

    #[test]
    fn one_that_hangs_keeps_no_later_slots() {
        let mut ring: Ring<u64> = Ring::new();
        ring.insert(0, 7);
        for number in 1..10_000 {
            ring.insert(number, number);
            assert_eq!(ring.remove(number), Some(number));
        }
        assert!(ring.slots.capacity() <= 4 * GAPS_MIN && ring.get(0) == Some(&7));
    }
}
