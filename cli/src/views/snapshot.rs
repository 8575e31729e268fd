//! Output of `cairn snapshot`.

use cairn_api::control;
use cairn_api::history::{SNAPSHOTS_BESIDE_POINTS, SNAPSHOTS_MAX};
use cairn_api::units::ByteSize;
use jiff::Timestamp;
use serde::Serialize;

use super::table::{Table, properties};
use super::{View, size};

/// A snapshot of a volume.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotView {
    pub(crate) volume: String,
    /// The volume's PVC; only lists include it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<String>,
    /// Unique among the volume's snapshots.
    pub(crate) name: String,
    /// Unique, and never reused.
    pub(crate) snapshot_id: u64,
    /// `creating`, `ready`, `deleting` or `unknown`.
    pub(crate) state: String,
    /// When the snapshot was requested; 0 if a salvage has found it on a disk.
    pub(crate) created_unix_s: u64,
    /// The volume's size when the snapshot was taken; 0 until then.
    pub(crate) size_bytes: u64,
    /// The index of the Raft log entry that created the snapshot.
    pub(crate) index: u64,
    /// The data that was overwritten since this snapshot and is in no newer one, if the leader reports it.
    pub(crate) kept_bytes: Option<u64>,
    /// The part of `kept_bytes` that deleting the snapshot frees.
    pub(crate) exclusive_bytes: Option<u64>,
    /// The name of the snapshot's read-only NBD export.
    pub(crate) export: String,
    /// The ID that the members of a group snapshot share; absent for a single snapshot.
    pub(crate) together_id: Option<u64>,
    /// Whether the volume's filesystem was frozen for the snapshot.
    pub(crate) frozen: bool,
}

impl SnapshotView {
    pub(crate) fn new(snapshot: &control::Snapshot) -> Self {
        let state = match snapshot.state() {
            control::SnapshotState::Unspecified => "unknown",
            control::SnapshotState::Creating => "creating",
            control::SnapshotState::Ready => "ready",
            control::SnapshotState::Deleting => "deleting",
        };
        Self {
            volume: snapshot.volume.clone(),
            claim: None,
            name: snapshot.name.clone(),
            snapshot_id: snapshot.snapshot_id,
            state: state.to_owned(),
            created_unix_s: snapshot.created_unix_s,
            size_bytes: snapshot.size_bytes,
            index: snapshot.index,
            kept_bytes: snapshot.kept_bytes,
            exclusive_bytes: snapshot.exclusive_bytes,
            export: format!("{}@{}", snapshot.volume, snapshot.name),
            together_id: (snapshot.together_id != 0).then_some(snapshot.together_id),
            frozen: snapshot.frozen,
        }
    }

    fn created(&self) -> String {
        match self.created_unix_s {
            0 => "unknown".to_owned(),
            unix_s => utc(unix_s),
        }
    }
}

/// Formats a Unix time as `2026-01-31 23:59:59Z`, or as a number if it is out of range.
pub(super) fn utc(unix_s: u64) -> String {
    i64::try_from(unix_s)
        .ok()
        .and_then(|second| Timestamp::from_second(second).ok())
        .map_or_else(|| unix_s.to_string(), |time| time.strftime("%F %TZ").to_string())
}

impl View for SnapshotView {
    fn table(&self) -> String {
        properties(&[
            ("Snapshot", format!("{} (number {})", self.name, self.snapshot_id)),
            ("Volume", self.volume.clone()),
            ("State", self.state.clone()),
            ("Created", self.created()),
            ("Size", ByteSize(self.size_bytes).to_string()),
            ("Kept", size(self.kept_bytes)),
            ("Exclusive", size(self.exclusive_bytes)),
            ("Export", self.export.clone()),
            ("Frozen", if self.frozen { "yes" } else { "no" }.to_owned()),
        ])
    }
}

/// Snapshots of one volume or of all.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotListView {
    /// Sorted by volume, the oldest first.
    pub(crate) snapshots: Vec<SnapshotView>,
}

impl SnapshotListView {
    pub(crate) fn new(snapshots: &[control::Snapshot]) -> Self {
        let mut snapshots: Vec<SnapshotView> = snapshots.iter().map(SnapshotView::new).collect();
        snapshots.sort_by(|left, right| (&left.volume, left.snapshot_id).cmp(&(&right.volume, right.snapshot_id)));
        Self { snapshots }
    }
}

impl View for SnapshotListView {
    fn table(&self) -> String {
        if self.snapshots.is_empty() {
            return "No snapshots yet: `cairn snapshot create VOLUME --name NAME` makes one.".to_owned();
        }
        Table::of(&self.snapshots)
            .words("VOLUME", |snapshot| &snapshot.volume)
            .words("SNAPSHOT", |snapshot| &snapshot.name)
            .words("STATE", |snapshot| &snapshot.state)
            .words("CREATED", SnapshotView::created)
            .number("SIZE", |snapshot| ByteSize(snapshot.size_bytes))
            .number("KEPT", |snapshot| size(snapshot.kept_bytes))
            .number("EXCLUSIVE", |snapshot| size(snapshot.exclusive_bytes))
            .optional("PVC", |snapshot| snapshot.claim.as_deref())
            .render()
    }
}

/// The result of `cairn snapshot delete`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotDeletedView {
    pub(crate) volume: String,
    pub(crate) name: String,
    /// Whether the deletion has finished.
    pub(crate) complete: bool,
    /// When the entry in the bin expires; absent after a permanent deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) in_bin_until: Option<String>,
}

impl View for SnapshotDeletedView {
    fn table(&self) -> String {
        let Self {
            volume, name, complete, ..
        } = self;
        if let Some(until) = &self.in_bin_until {
            format!(
                "Deleted snapshot {name} of volume {volume}.\nIt is in the bin until {until}, unless its space is needed or the volume exceeds {SNAPSHOTS_MAX} snapshots ({SNAPSHOTS_BESIDE_POINTS} with recovery points)."
            )
        } else if *complete {
            format!("Deleted snapshot {name} of volume {volume}. This cannot be undone.")
        } else {
            format!("Snapshot {name} of volume {volume} is being deleted. This cannot be undone.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        assert_eq!(utc(0), "1970-01-01 00:00:00Z");
        assert_eq!(utc(951_827_696), "2000-02-29 12:34:56Z");
        assert_eq!(utc(1_798_761_599), "2026-12-31 23:59:59Z");
        assert_eq!(utc(4_107_542_400), "2100-03-01 00:00:00Z");
        assert_eq!(utc(u64::MAX), u64::MAX.to_string());
    }

    #[test]
    fn what_nobody_tells_is_left_out_of_the_table_and_null_in_json() {
        let snapshot = control::Snapshot {
            volume: "data".to_owned(),
            name: "monday".to_owned(),
            state: control::SnapshotState::Ready.into(),
            size_bytes: 1 << 30,
            kept_bytes: Some(4096),
            ..control::Snapshot::default()
        };
        let list = SnapshotListView::new(&[snapshot]);
        assert!(list.table().ends_with("1 GiB  4 KiB          -"), "{}", list.table());
        assert!(list.table().contains("ready  unknown"), "{}", list.table());
        let json = serde_json::to_value(&list).unwrap();
        assert_eq!(json["snapshots"][0]["exclusive_bytes"], serde_json::Value::Null);
        assert_eq!(json["snapshots"][0]["export"], "data@monday");
    }
}
