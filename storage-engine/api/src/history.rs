//! Recovery points and reverts, as they appear in snapshot ids and in a volume's holder. `docs/internals/undo.md` has the design.

use crate::ids::{LogIndex, SnapshotId};

/// The ids of points have `01` in their two highest bits. The catalogue's ids stay far below.
const POINT_SHIFT: u32 = 62;
const TAG_BITS: u32 = 28;
const TAG_MAX: u64 = (1 << TAG_BITS) - 1;
const POINT_PREFIX: &str = "point-";
/// How many snapshots a volume can have, with its points and those in the bin.
pub const SNAPSHOTS_MAX: usize = 1000;
/// Above this many snapshots, a volume with recovery points keeps none in the bin. The points of a day take about 200
/// of the remaining slots, and the rest is for the points before pods and rollouts.
pub const SNAPSHOTS_BESIDE_POINTS: usize = 750;
/// How far back recovery points reach, in seconds.
pub const POINTS_S: u64 = 86_400;
/// The seconds between recovery points that are older than an hour.
pub const POINT_STEP_S: u64 = 600;
/// The start of the default name of the snapshot that undoes a revert.
pub const UNDO_PREFIX: &str = "before-revert-";

/// A snapshot that a volume's leader takes and drops without the catalogue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    /// When it was taken, by the leader's clock.
    pub unix_s: u64,
    /// [`Self::tag_of`] the pod whose start it precedes; 0 for a periodic point.
    pub tag: u64,
}

impl Point {
    /// Its id among the volume's snapshots.
    pub const fn id(self) -> SnapshotId {
        SnapshotId((1 << POINT_SHIFT) | (self.unix_s << (TAG_BITS + 2) >> 2) | (self.tag & TAG_MAX))
    }

    /// The recovery point that this id encodes; `None` for any other snapshot.
    pub fn of(SnapshotId(id): SnapshotId) -> Option<Self> {
        (id >> POINT_SHIFT == 1).then_some(Self {
            unix_s: id << 2 >> (TAG_BITS + 2),
            tag: id & TAG_MAX,
        })
    }

    /// The tag for a pod's uid.
    pub fn tag_of(pod: &str) -> u64 {
        crate::client::digest(pod) % TAG_MAX + 1
    }

    /// The point's name for users, which it retains when it is kept as a snapshot.
    pub fn name(self) -> String {
        match self.tag {
            0 => format!("{POINT_PREFIX}{}", self.unix_s),
            tag => format!("{POINT_PREFIX}{}-{tag:x}", self.unix_s),
        }
    }

    /// The inverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        let rest: &str = name.strip_prefix(POINT_PREFIX)?;
        let (time, tag): (&str, &str) = rest.split_once('-').unwrap_or((rest, "0"));
        let point: Self = Self {
            unix_s: time.parse().ok()?,
            tag: u64::from_str_radix(tag, 16).ok()?,
        };
        Self::of(point.id()).filter(|point| point.name() == name)
    }
}

/// A revert in progress. It holds the volume like a client that cannot be detached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revert {
    /// The log index of the snapshot that is written back.
    pub target: LogIndex,
    /// The log entry that began the revert, which is also the snapshot of the earlier content. After a cancellation,
    /// the entry that cancelled it.
    pub begun: LogIndex,
}

impl Revert {
    /// Whether the snapshot of this index must stay until the revert ends.
    pub fn needs(self, at: LogIndex) -> bool {
        at == self.target || at == self.begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_not_confused_with_other_ids() {
        let point = Point {
            unix_s: 1_800_000_001,
            tag: Point::tag_of("a"),
        };
        assert_eq!(
            [&point.name(), "point-01", "point-99999999999999"].map(Point::named),
            [Some(point), None, None]
        );
        let ids: [SnapshotId; 3] = [point.id(), SnapshotId(1 << 61), SnapshotId(u64::MAX)];
        assert_eq!(ids.map(Point::of), [Some(point), None, None]);
    }
}
