//! The progress of a disk replacement.

use cairn_api::control;
use serde::Serialize;

use super::View;
use super::table::Table;

/// A disk that another one replaces.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplacementView {
    /// The disk that is given up.
    pub(crate) old_disk_id: String,
    /// The disk that takes its place; empty if several do.
    pub(crate) new_disk_id: String,
    /// The node of the first, or its id if the node is gone with it.
    pub(crate) old_node: String,
    /// The node of the second; empty likewise.
    pub(crate) new_node: String,
    /// Whether no member of a group is left on the old disk.
    pub(crate) done: bool,
    /// Groups (volumes, and perhaps the meta group) that had a replica on it.
    pub(crate) groups: u32,
    /// Those that have none there any more.
    pub(crate) groups_done: u32,
    /// Those that still have.
    pub(crate) items: Vec<ReplacementItemView>,
    /// Why the old disk must be kept although the replacement is done, by volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) last_copies: Vec<String>,
}

/// A group whose replica is being replaced.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplacementItemView {
    /// The volume; none for the meta group.
    pub(crate) volume: Option<String>,
    /// The replica that goes.
    pub(crate) old_replica_id: u64,
    /// The replica that comes.
    pub(crate) new_replica_id: u64,
    /// `make`, `join`, `catch-up` or `switch`.
    pub(crate) step: String,
    /// Log entries that the new replica has.
    pub(crate) entries_held: u64,
    /// Log entries that there are.
    pub(crate) entries_last: u64,
}

impl ReplacementView {
    /// From the API's answer.
    pub(crate) fn new(replacement: &control::Replacement) -> Self {
        Self {
            old_disk_id: replacement.old_disk_id.clone(),
            new_disk_id: replacement.new_disk_id.clone(),
            old_node: replacement.old_node.clone(),
            new_node: replacement.new_node.clone(),
            done: replacement.done,
            groups: replacement.groups,
            groups_done: replacement.groups_done,
            items: replacement.items.iter().map(ReplacementItemView::new).collect(),
            last_copies: replacement.last_copies.clone(),
        }
    }

    /// What happens now, in one line.
    pub(crate) fn progress(&self) -> String {
        // The one that is furthest on its way says most.
        let moving = self.items.iter().filter(|item| item.step == "catch-up");
        let item = moving
            .max_by_key(|item| item.entries_held)
            .or_else(|| self.items.first());
        item.map_or_else(|| "done".to_owned(), ReplacementItemView::words)
    }
}

impl ReplacementItemView {
    fn new(item: &control::ReplacementItem) -> Self {
        Self {
            volume: super::non_empty(&item.volume),
            old_replica_id: item.old_replica_id,
            new_replica_id: item.new_replica_id,
            step: item.step.clone(),
            entries_held: item.entries_held,
            entries_last: item.entries_last,
        }
    }

    fn name(&self) -> String {
        self.volume.clone().unwrap_or_else(|| "(meta group)".to_owned())
    }

    fn words(&self) -> String {
        let doing = match self.step.as_str() {
            "make" => "its new replica is being created",
            "join" => "its new replica is joining",
            "catch-up" => "its new replica is catching up",
            "switch" => "the new replica replaces the old one",
            other => other,
        };
        format!(
            "{}: {doing}, {} of {} entries",
            self.name(),
            self.entries_held,
            self.entries_last
        )
    }
}

/// A replacement that was cancelled.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct CancelledReplacementView {
    /// The disk that stays.
    pub(crate) old_disk_id: String,
    /// Always true: it tells this answer from that of a replacement.
    pub(crate) cancelled: bool,
    /// Groups that had left the disk already, and stay where they are.
    pub(crate) groups_done: u32,
}

impl View for CancelledReplacementView {
    fn table(&self) -> String {
        format!(
            "Disk {} stays in service. Replicas that had left it already: {}.",
            self.old_disk_id, self.groups_done
        )
    }
}

impl View for ReplacementView {
    fn table(&self) -> String {
        let old = format!("Disk {} of {}", self.old_disk_id, self.old_node);
        let new = match self.new_disk_id.as_str() {
            "" => "disks of other nodes".to_owned(),
            id => format!("disk {id} of {}", self.new_node),
        };
        if self.done {
            let fate: &str = if self.last_copies.is_empty() {
                "The old disk is no longer used."
            } else {
                "Keep the old disk."
            };
            return format!(
                "{old} is replaced by {new}: {} of {} groups moved. {fate}",
                self.groups_done, self.groups
            );
        }
        let table: String = Table::of(&self.items)
            .words("VOLUME", ReplacementItemView::name)
            .words("STEP", |item| &item.step)
            .number("ENTRIES", |item| item.entries_held)
            .number("OF", |item| item.entries_last)
            .number("OLD REPLICA", |item| item.old_replica_id)
            .number("NEW REPLICA", |item| item.new_replica_id)
            .render();
        format!(
            "{old} is being replaced by {new}: {} of {} groups moved. This continues in the background; the same \
             command shows the progress.\n\n{table}",
            self.groups_done, self.groups
        )
    }
}
