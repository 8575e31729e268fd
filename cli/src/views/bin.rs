//! Entries of the recycle bin.

use cairn_api::control::BinEntry;
use cairn_backup::time_text;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::table::Table;
use super::{View, non_empty, or_nothing, printable, size};

/// Formats a duration in two units, rounded to the smaller one, so that three days are still `3d` a moment later.
pub(crate) fn time_left(seconds: u64) -> String {
    let ((large, large_unit), (small, small_unit)): ((u64, &str), (u64, &str)) = match seconds {
        ..60 => return format!("{seconds}s"),
        60..84_600 => ((3600, "h"), (60, "m")),
        _ => ((86_400, "d"), (3600, "h")),
    };
    let rounded: u64 = seconds + small / 2;
    let parts = [(rounded / large, large_unit), (rounded % large / small, small_unit)].into_iter();
    Vec::from_iter(
        parts
            .filter(|(number, _)| *number > 0)
            .map(|(number, unit)| format!("{number}{unit}")),
    )
    .join(" ")
}

/// A deleted volume or snapshot.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct BinEntryView {
    /// The id of the volume, or of the snapshot.
    pub(crate) id: u64,
    pub(crate) volume: String,
    /// The snapshot's name; absent if the entry is a volume.
    pub(crate) snapshot: Option<String>,
    pub(crate) size_bytes: u64,
    /// The allocated space, if it was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) used_bytes: Option<u64>,
    pub(crate) deleted_unix_s: u64,
    /// When the entry expires; 0 for the volume of a deleted PVC that has not reached the bin.
    pub(crate) until_unix_s: u64,
    /// NAMESPACE/NAME of the volume's last PVC.
    pub(crate) claim: Option<String>,
    /// The operator's record of the PVC, from which it can be recreated.
    pub(crate) claim_manifest: Option<Value>,
}

impl BinEntryView {
    pub(crate) fn new(entry: &BinEntry) -> Self {
        Self {
            id: if entry.snapshot_id == 0 {
                entry.volume_id
            } else {
                entry.snapshot_id
            },
            volume: entry.volume.clone(),
            snapshot: non_empty(&entry.snapshot),
            size_bytes: entry.size_bytes,
            used_bytes: entry.allocated_bytes,
            deleted_unix_s: entry.deleted_unix_s,
            until_unix_s: entry.until_unix_s,
            claim: non_empty(&entry.claim),
            claim_manifest: serde_json::from_str(&entry.claim_manifest).ok(),
        }
    }

    pub(crate) fn name(&self) -> String {
        self.snapshot
            .as_ref()
            .map_or_else(|| self.volume.clone(), |snapshot| format!("{}@{snapshot}", self.volume))
    }
}

/// Entries that are in the bin, or have just left it.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct BinView {
    /// Sorted by age, the oldest first.
    pub(crate) entries: Vec<BinEntryView>,
    /// The verb for what was done with the entries, such as "Purged"; `None` for a plain list.
    #[serde(skip)]
    pub(crate) done: Option<String>,
}

impl BinView {
    pub(crate) fn new(entries: &[BinEntry], done: Option<&str>) -> Self {
        Self {
            entries: entries.iter().map(BinEntryView::new).collect(),
            done: done.map(str::to_owned),
        }
    }
}

impl View for BinView {
    fn table(&self) -> String {
        if self.entries.is_empty() {
            return "The bin is empty.".to_owned();
        }
        if let Some(done) = &self.done {
            let of = |own: &BinEntryView| {
                own.claim
                    .as_ref()
                    .map(|claim| format!(" of PVC {}", printable(claim)))
                    .unwrap_or_default()
            };
            return Vec::from_iter(
                self.entries
                    .iter()
                    .map(|own| format!("{done} {}{}.", own.name(), of(own))),
            )
            .join("\n");
        }
        let table: Table<'_, BinEntryView> = Table::of(&self.entries)
            .words("NAME", BinEntryView::name)
            .number("ID", |entry| entry.id)
            .number("SIZE", |entry| size(Some(entry.size_bytes)))
            .words("DELETED", |entry| time_text(entry.deleted_unix_s))
            .words("UNTIL", |entry| {
                or_nothing((entry.until_unix_s > 0).then(|| time_text(entry.until_unix_s)))
            })
            .words("CLAIM", |entry| or_nothing(entry.claim.as_deref()));
        if self.entries.iter().all(|entry| entry.used_bytes.is_none()) {
            return table.render();
        }
        table
            .number("USED", |entry| size(entry.used_bytes))
            .words("CREATED", |entry| {
                or_nothing(entry.claim_manifest.as_ref().and_then(|note| note["created"].as_str()))
            })
            .render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_not_cut_to_whole_days() {
        assert_eq!(
            [259_198, 255_000, 86_398, 3598, 5400, 600, 5].map(time_left),
            ["3d", "2d 23h", "1d", "1h", "1h 30m", "10m", "5s"]
        );
    }
}
