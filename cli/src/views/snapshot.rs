//! Snapshots.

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
    /// The volume.
    pub(crate) volume: String,
    /// Its claim, in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<String>,
    /// Its name, unique among the volume's.
    pub(crate) name: String,
    /// Its number, never used again.
    pub(crate) snapshot_id: u64,
    /// `creating`, `ready`, `deleting` or `unknown`.
    pub(crate) state: String,
    /// When it was asked for, in seconds since 1970; 0 if a salvage has found it on a disk.
    pub(crate) created_unix_s: u64,
    /// The volume's size then; 0 while it is not made.
    pub(crate) size_bytes: u64,
    /// The entry of the volume's log that made it.
    pub(crate) index: u64,
    /// What the volume has replaced since, and no newer snapshot shows, if the leader tells.
    pub(crate) kept_bytes: Option<u64>,
    /// Of that, what its deletion frees.
    pub(crate) exclusive_bytes: Option<u64>,
    /// The name of its export.
    pub(crate) export: String,
    /// Those that were made together, at one instant, have the same number here; none if it was made alone.
    pub(crate) together_id: Option<u64>,
    /// Whether its filesystem was frozen while it was taken.
    pub(crate) frozen: bool,
}

impl SnapshotView {
    /// From the API's answer.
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

/// A time in seconds since 1970 as `2026-01-31 23:59:59Z`. One beyond the calendar's range stays a number.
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
    /// By volume, oldest first.
    pub(crate) snapshots: Vec<SnapshotView>,
}

impl SnapshotListView {
    /// From the API's answer.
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

/// A snapshot that is gone, or going.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotDeletedView {
    /// The volume.
    pub(crate) volume: String,
    /// The snapshot.
    pub(crate) name: String,
    /// Whether it is gone already.
    pub(crate) complete: bool,
    /// Until when it is in the bin, if it is.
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
