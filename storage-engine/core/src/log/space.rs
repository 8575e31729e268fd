//! The log's segment allocator, which uses next fit.
//!
//! The log takes the lowest free segment above the last one taken, and wraps around at the end. Recovery relies on this
//! fixed order to find where the log continues after an unreadable segment header. Segments for other purposes are
//! taken from the far end of the order, which leaves the rest of it unchanged.

use std::collections::BTreeMap;

use cairn_format::superblock::Geometry;

/// A segment, and the epoch that distinguishes this use of it from earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentEpoch {
    /// The index of the segment on its disk.
    pub segment: u32,
    /// One more than the epoch of the segment's previous use.
    pub epoch: u64,
}

/// The free segments, each with the epoch of its next use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FreeSegments {
    epochs: BTreeMap<u32, u64>,
    last_taken: Option<u32>,
}

impl FreeSegments {
    /// Every segment of a disk whose log was never written to.
    pub fn all(geometry: &Geometry) -> Self {
        Self {
            epochs: (0..geometry.segment_count).map(|segment| (segment, 1)).collect(),
            last_taken: None,
        }
    }

    /// The free segments in `epochs`. Allocation continues after `last_taken`.
    pub fn new(epochs: BTreeMap<u32, u64>, last_taken: Option<u32>) -> Self {
        Self { epochs, last_taken }
    }

    /// Raises the epochs of segments above those that were seen in their frames.
    pub(in crate::log) fn raise_epochs(&mut self, seen: &BTreeMap<u32, u64>) {
        for (segment, epoch) in &mut self.epochs {
            *epoch = (*epoch).max(seen.get(segment).map_or(0, |seen| seen + 1));
        }
    }

    /// The number of free segments.
    pub fn len(&self) -> usize {
        self.epochs.len()
    }

    /// Whether no segment is free.
    pub fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    /// The segments in the order in which they will be taken.
    pub fn in_order(&self) -> impl DoubleEndedIterator<Item = u32> + '_ {
        let first = self.last_taken.map_or(0, |last| last + 1);
        self.epochs
            .range(first..)
            .chain(self.epochs.range(..first))
            .map(|(segment, _)| *segment)
    }

    /// Adds a segment that has become free.
    pub(super) fn add(&mut self, freed: SegmentEpoch) {
        let SegmentEpoch { segment, epoch } = freed;
        let known = self.epochs.insert(segment, epoch);
        assert_eq!(known, None, "segment {segment} was free already");
    }

    /// Whether the segment is free.
    pub(crate) fn has(&self, segment: u32) -> bool {
        self.epochs.contains_key(&segment)
    }

    /// Removes a segment that recovery finds to be in use.
    pub(crate) fn remove(&mut self, segment: u32) {
        self.epochs.remove(&segment);
    }

    /// Takes a particular segment, if it is free, with the epoch of its next use.
    pub(super) fn take_this(&mut self, segment: u32) -> Option<SegmentEpoch> {
        let epoch: u64 = self.epochs.remove(&segment)?;
        Some(SegmentEpoch { segment, epoch })
    }

    /// The free segments in ascending order.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> + '_ {
        self.epochs.keys().copied()
    }

    /// Whether this segment would be taken next if it were free.
    pub(super) fn would_be_next(&self, segment: u32) -> bool {
        let first: u32 = self.last_taken.map_or(0, |last| last + 1);
        let rank = |segment: u32| (segment < first, segment);
        self.in_order().next().is_none_or(|next| rank(segment) < rank(next))
    }

    /// The free segments that have been written before.
    pub(super) fn used(&self) -> impl Iterator<Item = u32> + '_ {
        self.epochs
            .iter()
            .filter_map(|(segment, epoch)| (*epoch > 1).then_some(*segment))
    }

    /// Takes the segment that the log would take last, for a use outside the log. The order of the others is unchanged.
    pub(super) fn take_last(&mut self) -> Option<SegmentEpoch> {
        let segment = self.in_order().next_back()?;
        self.take_this(segment)
    }

    /// Takes the next segment for the log, with the epoch of its new use.
    pub(super) fn take(&mut self) -> Option<SegmentEpoch> {
        let segment = self.in_order().next()?;
        self.last_taken = Some(segment);
        self.take_this(segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_taken_upwards_and_around() {
        let epochs = [0, 1, 3, 5].into_iter().map(|segment| (segment, 1)).collect();
        let mut free = FreeSegments::new(epochs, Some(2));
        let order: Vec<u32> = free.in_order().collect();
        assert_eq!([2, 4].map(|segment| free.would_be_next(segment)), [false; 2]);
        assert!(FreeSegments::new([(0, 1)].into(), Some(2)).would_be_next(4));
        let taken: Vec<u32> = std::iter::from_fn(|| free.take()).map(|taken| taken.segment).collect();
        assert_eq!(taken, [3, 5, 0, 1]);
        assert_eq!(order, taken);
        assert!(free.is_empty());
    }
}
