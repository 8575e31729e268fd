//! Output of `cairn copy`: asynchronous replication to another cluster.

use cairn_backup::replication::Status;
use cairn_backup::{now_unix_s, time_text};
use serde::Serialize;

use super::table::properties;
use super::{NOTHING, View, size, span};

#[derive(Serialize, Debug)]
pub(crate) struct CopyListView {
    /// Sorted by name.
    pub(crate) copies: Vec<Status>,
}

fn describe(copy: &Status) -> String {
    let age = |unix_s: Option<u64>| {
        unix_s.map_or_else(
            || NOTHING.to_owned(),
            |at| format!("{}, {} old", time_text(at), span(now_unix_s().saturating_sub(at))),
        )
    };
    let is_late: bool = copy.standby_unix_s.is_some() && copy.is_overdue(now_unix_s());
    let mut rows: Vec<(&str, String)> = vec![
        ("Copy", copy.name.clone()),
        ("Role here", format!("{:?}", copy.role)),
        ("Primary", format!("cluster {} ({:?})", copy.primary, copy.phase)),
        ("Volumes", Vec::from_iter(copy.settings.volumes.clone()).join(", ")),
        ("Interval", span(copy.settings.interval_s)),
        ("At the target", age(copy.sent_unix_s)),
        (
            "On the standby",
            age(copy.standby_unix_s) + if is_late { " (overdue)" } else { "" },
        ),
        (
            "Last round",
            format!(
                "{} changed, {} stored",
                size(Some(copy.changed_bytes)),
                size(Some(copy.stored_bytes))
            ),
        ),
    ];
    let lacking = copy.lost_bytes.iter();
    rows.extend(lacking.map(|(volume, bytes)| ("Lost blocks", format!("{} of {volume}", size(Some(*bytes))))));
    let unmet = copy.unmet_placement.iter();
    rows.extend(unmet.map(|(volume, what)| ("Unmet placement", format!("{volume} lacks {what}"))));
    for (title, volumes) in [("Fenced here", &copy.fenced), ("Missing here", &copy.missing)] {
        rows.extend((!volumes.is_empty()).then(|| (title, volumes.join(", "))));
    }
    rows.extend((copy.settings.fence_after_s > 0).then(|| ("Fence after", span(copy.settings.fence_after_s))));
    rows.extend(
        copy.diverged
            .iter()
            .map(|snapshot| ("Diverged writes", snapshot.clone())),
    );
    properties(&rows)
}

impl View for CopyListView {
    fn table(&self) -> String {
        if self.copies.is_empty() {
            return "This target has no copies.".to_owned();
        }
        Vec::from_iter(self.copies.iter().map(describe)).join("\n\n")
    }
}

/// Volumes that are no longer replicated to another cluster.
#[derive(Serialize, Debug)]
pub(crate) struct ReleasedView {
    pub(crate) released: Vec<String>,
    /// On a standby: the arrival time of the sync cycle whose data the volumes contain.
    pub(crate) reset_to_unix_s: Option<u64>,
}

impl View for ReleasedView {
    fn table(&self) -> String {
        let reset = self
            .reset_to_unix_s
            .map(|at| format!("They hold the last complete round, which arrived at {}.", time_text(at)));
        Vec::from_iter(
            self.released
                .iter()
                .map(|volume| format!("Volume {volume} is no longer copied."))
                .chain(reset),
        )
        .join("\n")
    }
}
