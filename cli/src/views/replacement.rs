//! The progress of a disk replacement.

use cairn_api::control;
use serde::Serialize;

use super::View;
use super::table::Table;

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplacementView {
    pub(crate) old_disk_id: String,
    /// Empty if the replicas go to several disks.
    pub(crate) new_disk_id: String,
    /// The name of the old disk's node, or its ID if the node is gone too.
    pub(crate) old_node: String,
    /// The name of the new disk's node; empty if the replicas go to several disks.
    pub(crate) new_node: String,
    /// Whether the old disk has no replicas left.
    pub(crate) done: bool,
    /// The number of Raft groups (volumes, and perhaps the meta group) that had a replica on the old disk.
    pub(crate) groups: u32,
    /// The number of Raft groups that have left the old disk.
    pub(crate) groups_done: u32,
    /// The Raft groups that still have a replica on the old disk.
    pub(crate) items: Vec<ReplacementItemView>,
    /// Why the old disk must be kept although the replacement is done, by volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) last_copies: Vec<String>,
}

/// A Raft group whose replica is being replaced.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplacementItemView {
    /// The volume; none for the meta group.
    pub(crate) volume: Option<String>,
    pub(crate) old_replica_id: u64,
    pub(crate) new_replica_id: u64,
    /// `make`, `join`, `catch-up` or `switch`.
    pub(crate) step: String,
    /// Log entries that the new replica has.
    pub(crate) entries_held: u64,
    /// Log entries that the group has in total.
    pub(crate) entries_last: u64,
}

impl ReplacementView {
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

    /// Describes the replacement's progress in one line.
    pub(crate) fn progress(&self) -> String {
        // The replica that is furthest along is the most informative.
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
    pub(crate) old_disk_id: String,
    /// Always true. It distinguishes this JSON from that of a running replacement.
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
