//! Tracks how full a disk is, and logs when it crosses a threshold.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_api::ids::DiskId;
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_core::event::SpaceStatus;

use crate::config::Thresholds;
use crate::mutex::locked;

/// The hysteresis of the fill level, in thousandths of the capacity, which keeps the warnings from flapping.
const BACK_PERMILLE: u16 = 10;

/// How full a disk is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Fullness {
    /// Below the warning threshold.
    #[default]
    Normal,
    /// Above the warning threshold.
    Filling,
    /// Above the alarm threshold.
    NearlyFull,
    /// Writes that need space are refused. Reads, trims and deletions go on.
    Full,
}

impl Fullness {
    /// 0 to 3, for metrics.
    pub const fn level(self) -> u64 {
        self as u64
    }

    fn of(permille: u16, thresholds: Thresholds) -> Self {
        match permille {
            1000.. => Self::Full,
            some if some >= u16::from(thresholds.alarm) * 10 => Self::NearlyFull,
            some if some >= u16::from(thresholds.warning) * 10 => Self::Filling,
            _ => Self::Normal,
        }
    }

    /// The level that follows this one at a new usage, with hysteresis on the way down.
    fn next(self, permille: u16, thresholds: Thresholds) -> Self {
        let found = Self::of(permille, thresholds);
        found.max(self.min(Self::of(permille.saturating_add(BACK_PERMILLE).min(999), thresholds)))
    }
}

impl fmt::Display for Fullness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Normal => "roomy",
            Self::Filling => "filling up",
            Self::NearlyFull => "nearly full",
            Self::Full => "full",
        })
    }
}

/// The space usage of one disk, as its core last reported it.
pub(super) struct SpaceWatch {
    disk: DiskId,
    thresholds: Thresholds,
    last: Mutex<(SpaceStatus, Fullness)>,
    /// Bytes in the recycle bin, which do not count as used.
    pub(super) bin_bytes: AtomicU64,
}

impl SpaceWatch {
    pub(super) fn new(disk: DiskId, thresholds: Thresholds) -> Self {
        Self {
            disk,
            thresholds,
            last: Mutex::default(),
            bin_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn last(&self) -> (SpaceStatus, Fullness) {
        *locked(&self.last)
    }

    /// Takes the core's report of its usage, and logs a change of the fill level.
    pub(super) fn update(&self, mut status: SpaceStatus) {
        status.live_blocks = status
            .live_blocks
            .saturating_sub(self.bin_bytes.load(Ordering::Relaxed) / BLOCK_BYTES);
        let mut last = locked(&self.last);
        let before = last.1;
        *last = (status, before.next(status.used_permille(), self.thresholds));
        let now = last.1;
        drop(last);
        let (disk, used, capacity) = (
            self.disk,
            ByteSize(status.used_bytes()),
            ByteSize(status.capacity_bytes()),
        );
        match now {
            _ if now == before => {}
            Fullness::Normal => tracing::info!(%disk, %used, %capacity, "the disk has free space again"),
            Fullness::Filling => tracing::warn!(
                %disk, %used, %capacity,
                "the disk is filling up: delete snapshots or volumes, trim, or add disks"
            ),
            Fullness::NearlyFull => tracing::warn!(
                %disk, %used, %capacity,
                "the disk is nearly full: writes will be refused soon. Delete snapshots or volumes, trim, or move replicas to \
                 another disk with `cairn disk replace`"
            ),
            Fullness::Full => tracing::error!(
                %disk, %used, %capacity,
                "the disk is full: writes that need space are refused, reads, trims and deletions continue"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: Thresholds = Thresholds { warning: 80, alarm: 90 };

    #[test]
    fn each_threshold_is_passed_once_on_the_way_up_and_once_on_the_way_down() {
        let path = [0, 799, 800, 795, 791, 790, 789, 899, 900, 895, 999, 1000, 999, 889, 0];
        let mut now = Fullness::Normal;
        let found: Vec<u64> = path
            .iter()
            .map(|permille| {
                now = now.next(*permille, THRESHOLDS);
                now.level()
            })
            .collect();
        assert_eq!(found, [0, 0, 1, 1, 1, 1, 0, 1, 2, 2, 2, 3, 2, 1, 0]);
    }

    #[test]
    fn what_the_core_tells_is_what_is_answered() {
        let watch = SpaceWatch::new(DiskId::from_bytes([3; 16]), THRESHOLDS);
        assert_eq!(watch.last().1, Fullness::Normal);
        let status = SpaceStatus {
            live_blocks: 95,
            capacity_blocks: 100,
            ..SpaceStatus::default()
        };
        watch.update(status);
        assert_eq!(watch.last(), (status, Fullness::NearlyFull));
    }
}
