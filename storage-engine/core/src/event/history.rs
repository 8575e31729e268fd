//! Requests about a volume's recovery points and reverts.

use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_api::units::Lba;

/// What a volume's leader is asked for. Each step may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HistoryStep {
    /// Takes a point, and thins older ones out. A periodic one is skipped if nothing has changed since the last.
    TakePoint {
        /// The new one.
        point: Point,
        /// The points before the latest rollouts, which stay longer.
        rollouts: Vec<Point>,
    },
    /// Drops all points.
    DropPoints,
    /// Turns a point into a snapshot. Replies with its index, or with `Done` if that can never happen.
    Keep {
        /// The snapshot's id.
        snapshot: SnapshotId,
        /// The point's id.
        point: SnapshotId,
    },
    /// Takes a snapshot and begins a revert. Replies with its index, or with `Done` if that can never happen.
    Revert {
        /// The id for the present content.
        snapshot: SnapshotId,
        /// What is written back.
        target: SnapshotId,
    },
    /// Turns a revert around. Replies with the index of the snapshot that it began with.
    Cancel,
}

/// A volume's points and its revert, as one replica has them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryStatus {
    /// The time of its oldest point.
    pub oldest_point_unix_s: Option<u64>,
    /// The latest point that precedes a pod.
    pub latest_start: Option<Point>,
    /// On the leader, whether it has just dropped or skipped a point for lack of space, or of places among the snapshots.
    pub is_losing_points: bool,
    /// On the leader, how far a revert is.
    pub reverted_to: Option<Lba>,
    /// Why that cannot continue.
    pub obstacle: Option<&'static str>,
}
