//! Disks, as engines see them and as their superblocks say.

use cairn_api::control::{self, DiskCondition};
use cairn_api::units::ByteSize;
use cairn_client::disks::{self, DiskStatus};
use serde::Serialize;

use super::disk_health::DiskHealthView;
use super::table::Table;
use super::{View, non_empty, or_nothing, size};

/// A disk of an engine.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DiskView {
    pub(crate) node: String,
    pub(crate) path: String,
    pub(crate) disk_id: String,
    /// The number of regions (shards with their own log and thread), if the disk has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) regions: Option<u32>,
    pub(crate) size_bytes: u64,
    /// Absent while the node is unreachable.
    pub(crate) free_bytes: Option<u64>,
    /// Absent while the node is unreachable.
    pub(crate) used_bytes: Option<u64>,
    /// The usable capacity. It is less than the size, since garbage collection needs free space to work in.
    pub(crate) capacity_bytes: Option<u64>,
    /// `ok`, `ok, filling up`, `ok, nearly full`, `ok, full`, `recovering` or `failed: <why>`. It is `missing` if the
    /// node does not have the disk, `removed` once it is replaced, and `unknown` while the node is unreachable.
    pub(crate) state: String,
    /// The typed form of `state`, for code to match on.
    #[serde(skip)]
    pub(crate) status: DiskStatus,
    /// Absent while the node is unreachable.
    pub(crate) replicas: Option<u32>,
    /// Absent if the engine does not support pools.
    pub(crate) pool: Option<String>,
    /// The disk's replacement, if one is running or complete.
    pub(crate) given_up: Option<ReplacementProgressView>,
    /// Whether the disk is being emptied for its removal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) leaving: bool,
    /// The device's size, if it has been expanded since it was formatted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grown_to_bytes: Option<u64>,
    /// Names the regions that are as full as `state` says, if the disk has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fullest_regions: Option<String>,
    /// Present while the disk is in service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) health: Option<DiskHealthView>,
}

/// The progress of replacing a disk.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplacementProgressView {
    /// The ID of the new disk; empty if the replicas go to several disks.
    pub(crate) replaced_by: String,
    /// The number of Raft groups that had a replica on the old disk.
    pub(crate) groups: u32,
    /// The number of Raft groups that have left the old disk.
    pub(crate) groups_done: u32,
    /// Whether the old disk has no replicas left.
    pub(crate) done: bool,
}

impl DiskView {
    /// `live` is true if the node has reported `disk`, and false if it comes from the catalogue.
    pub(crate) fn new(disk: &control::Disk, node: &str, live: bool) -> Self {
        let condition: DiskCondition = disk.condition();
        Self {
            status: if live {
                DiskStatus::Reported(condition)
            } else {
                DiskStatus::Unknown
            },
            node: node.to_owned(),
            path: disk.path.clone(),
            disk_id: disk.disk_id.clone(),
            regions: (disk.regions > 1).then_some(disk.regions),
            size_bytes: disk.size_bytes,
            free_bytes: live.then_some(disk.free_bytes),
            used_bytes: live.then_some(disk.used_bytes),
            capacity_bytes: live.then_some(disk.capacity_bytes),
            state: non_empty(&disk.state)
                .filter(|_| live)
                .unwrap_or_else(|| "unknown".to_owned()),
            replicas: live.then_some(disk.replicas),
            pool: non_empty(&disk.pool),
            given_up: None,
            leaving: false,
            health: disk.health.as_ref().filter(|_| live).map(DiskHealthView::new),
            grown_to_bytes: Some(disk.grown_to_bytes).filter(|bytes| *bytes > 0),
            fullest_regions: disks::fullest_regions(disk),
        }
    }

    /// A disk that is in the catalogue, but that its reachable node does not have.
    pub(crate) fn missing(disk: &control::Disk, node: &str) -> Self {
        Self {
            state: "missing".to_owned(),
            status: DiskStatus::Missing,
            ..Self::new(disk, node, false)
        }
    }

    /// Adds the disk's replacement, if `replacements` has one for it.
    #[must_use]
    pub(crate) fn with_replacements(mut self, replacements: &[control::Replacement]) -> Self {
        let replacement = replacements
            .iter()
            .find(|replacement| replacement.old_disk_id == self.disk_id);
        if let Some(replacement) = replacement {
            if replacement.done {
                "removed".clone_into(&mut self.state);
                self.status = DiskStatus::Removed;
            }
            self.given_up = Some(ReplacementProgressView {
                replaced_by: replacement.new_disk_id.clone(),
                groups: replacement.groups,
                groups_done: replacement.groups_done,
                done: replacement.done,
            });
        }
        self
    }

    /// The used percentage of the capacity; `None` while the node is unreachable.
    pub(crate) fn used_percent(&self) -> Option<u64> {
        (self.used_bytes? * 100).checked_div(self.capacity_bytes?)
    }

    pub(crate) fn state_words(&self) -> String {
        match &self.given_up {
            None => {
                let regions: Option<String> = self.fullest_regions.as_ref().map(|regions| format!(" {regions}"));
                let leaving: Option<String> = self.leaving.then(|| ", being removed".to_owned());
                let grown: Option<String> = self
                    .grown_to_bytes
                    .map(|bytes| format!(", device grown to {}", ByteSize(bytes)));
                let health: Option<String> = self.health.as_ref().map(DiskHealthView::words);
                self.state.clone() + &String::from_iter([regions, leaving, grown, health].into_iter().flatten())
            }
            Some(progress) if progress.replaced_by.is_empty() => match progress.done {
                true => "removed".to_owned(),
                false => format!(
                    "lost; {} of {} replicas rebuilt on other disks",
                    progress.groups_done, progress.groups
                ),
            },
            Some(progress) if progress.done => format!("removed, replaced by {}", progress.replaced_by),
            Some(progress) => format!(
                "{}, being replaced by {} ({} of {} done)",
                self.state, progress.replaced_by, progress.groups_done, progress.groups
            ),
        }
    }
}

/// The disks of a cluster.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DiskListView {
    /// Sorted by node, then by path.
    pub(crate) disks: Vec<DiskView>,
}

impl View for DiskListView {
    fn table(&self) -> String {
        if self.disks.is_empty() {
            return "No disks: name some in the engine's configuration, after `cairn disk format PATH`.".to_owned();
        }
        let table: String = Table::of(&self.disks)
            .words("NODE", |disk| &disk.node)
            .words("PATH", |disk| &disk.path)
            .number("SIZE", |disk| ByteSize(disk.size_bytes))
            .number("USED", |disk| size(disk.used_bytes))
            .number("FREE", |disk| size(disk.free_bytes))
            .number("REPLICAS", |disk| or_nothing(disk.replicas))
            .words("POOL", |disk| or_nothing(disk.pool.as_deref()))
            .words("STATE", DiskView::state_words)
            .words("DISK", |disk| &disk.disk_id)
            .render();
        if self.disks.iter().all(|disk| disk.grown_to_bytes.is_none()) {
            return table;
        }
        table
            + "\n\nA disk grows with its device within seconds. If it does not, the engine's log says why; one with regions must be removed, formatted and added."
    }
}

/// A local device or file, as `cairn disk list PATH` inspects it.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct LocalDiskView {
    pub(crate) path: String,
    /// `cairn`, `empty`, or the kind of foreign data that was recognised.
    pub(crate) content: String,
    pub(crate) size_bytes: Option<u64>,
    /// Present if Cairn has formatted the disk.
    pub(crate) disk_id: Option<String>,
    /// Present once an engine has claimed the disk.
    pub(crate) cluster_id: Option<String>,
    /// Present once an engine has claimed the disk.
    pub(crate) node_id: Option<String>,
    /// Why the disk could not be read.
    pub(crate) problem: Option<String>,
}

/// Local disks, in the order asked.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct LocalDiskListView {
    pub(crate) disks: Vec<LocalDiskView>,
}

impl View for LocalDiskListView {
    fn table(&self) -> String {
        let owner =
            |disk: &LocalDiskView, id: Option<&str>| or_nothing(id.or(disk.disk_id.as_ref().map(|_| "unclaimed")));
        Table::of(&self.disks)
            .words("PATH", |disk| &disk.path)
            .number("SIZE", |disk| size(disk.size_bytes))
            .words("CONTENT", |disk| disk.problem.as_ref().unwrap_or(&disk.content))
            .words("DISK", |disk| or_nothing(disk.disk_id.as_deref()))
            .words("CLUSTER", |disk| owner(disk, disk.cluster_id.as_deref()))
            .words("NODE", |disk| owner(disk, disk.node_id.as_deref()))
            .render()
    }
}

/// A disk that `disk format` has prepared.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct FormattedView {
    pub(crate) path: String,
    /// The number of regions: shards with their own log and thread.
    pub(crate) regions: u8,
    pub(crate) disk_id: String,
    pub(crate) size_bytes: u64,
}

/// A block that `disk clear` has overwritten.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ClearedView {
    pub(crate) path: String,
    pub(crate) disk_id: String,
    /// Where the block begins, in bytes.
    pub(crate) at: u64,
}

impl View for ClearedView {
    fn table(&self) -> String {
        format!(
            "Cleared the block at byte {} of {}, disk {}.\nNext: start the engine. If it names another byte, that block cannot be \
             read either.",
            self.at, self.path, self.disk_id
        )
    }
}

impl View for FormattedView {
    fn table(&self) -> String {
        let regions: String = if self.regions > 1 {
            format!(" in {} regions", self.regions)
        } else {
            String::new()
        };
        format!(
            "Formatted {}: {}{regions}, disk {}.\nNext: name it in an engine's configuration ([[disk]] path = \"{0}\") and start the engine.",
            self.path,
            ByteSize(self.size_bytes),
            self.disk_id
        )
    }
}
