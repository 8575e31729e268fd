//! Requests about a volume's recovery points and reverts.

use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_api::units::Lba;

/// A request to a volume's leader about recovery points or a revert. Each is idempotent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HistoryStep {
    /// Takes a recovery point, and thins out older ones. A periodic one is skipped if the volume has not changed.
    TakePoint {
        /// The recovery point to take.
        point: Point,
        /// The recovery points that precede the workload's latest rollouts, which are kept longer.
        rollouts: Vec<Point>,
    },
    /// Deletes all recovery points of the volume.
    DropPoints,
    /// Turns a recovery point into a snapshot. Replies with its log index, or with `Done` if that can never happen.
    Keep {
        /// The snapshot's id.
        snapshot: SnapshotId,
        /// The point's id.
        point: SnapshotId,
    },
    /// Starts a revert. Replies with its undo snapshot's log index, or with `Done` if it can never happen.
    Revert {
        /// The id of the undo snapshot, which keeps the content from before the revert.
        snapshot: SnapshotId,
        /// The snapshot or recovery point that the volume is reverted to.
        target: SnapshotId,
    },
    /// Cancels a revert by reverting to its undo snapshot. Replies with that snapshot's log index.
    Cancel,
}

/// One replica's view of its volume's recovery points and running revert.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryStatus {
    /// The time of the volume's oldest recovery point.
    pub oldest_point_unix_s: Option<u64>,
    /// The latest recovery point that was taken before a pod started.
    pub latest_start: Option<Point>,
    /// On the leader, whether a recovery point was recently dropped or skipped for lack of space or of snapshot slots.
    pub is_losing_points: bool,
    /// On the leader, the block up to which a running revert has progressed.
    pub reverted_to: Option<Lba>,
    /// Why the running revert cannot continue, if it is blocked.
    pub obstacle: Option<&'static str>,
}
