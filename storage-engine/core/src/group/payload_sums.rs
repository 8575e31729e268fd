//! How much payload a group's log has after an entry, without reading old headers from the disk.

use std::collections::VecDeque;

/// The granularity of the sums: [`PayloadSums::bytes_after`] is too low by less than this.
const STEP_BYTES: u64 = 256 << 10;

#[derive(Default)]
pub(super) struct PayloadSums {
    total_bytes: u64,
    /// Each entry that takes the total past a multiple of [`STEP_BYTES`], with the total before it.
    steps: VecDeque<(u64, u64)>,
}

impl PayloadSums {
    pub(super) fn push(&mut self, index: u64, bytes: u64) {
        if self.total_bytes % STEP_BYTES + bytes >= STEP_BYTES {
            self.steps.push_back((index, self.total_bytes));
        }
        self.total_bytes += bytes;
    }

    fn first_after(&self, index: u64) -> usize {
        self.steps.partition_point(|(own, _)| *own <= index)
    }

    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        if self.steps.back().is_none_or(|(last, _)| *last <= index) {
            return 0;
        }
        self.steps
            .get(self.first_after(index))
            .map_or(0, |(_, before)| self.total_bytes - before)
    }

    pub(super) fn drop_up_to(&mut self, index: u64) {
        self.steps.drain(..self.first_after(index));
    }

    pub(super) fn drop_after(&mut self, index: u64) {
        self.total_bytes -= self.bytes_after(index);
        self.steps.truncate(self.first_after(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_writes_do_not_hide_earlier_large_ones() {
        let bytes = |index: u64| if index <= 100 { 1 << 20 } else { 4096 };
        let mut sums = PayloadSums::default();
        (1..=5000).for_each(|index| sums.push(index, bytes(index)));
        sums.drop_up_to(10);
        sums.drop_after(4000);
        for index in [10, 99, 100, 2000, 4000] {
            assert!(sums.bytes_after(index).abs_diff((index + 1..=4000).map(bytes).sum()) < STEP_BYTES);
        }
    }
}
