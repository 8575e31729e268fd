//! The progress of a disk's removal.

use cairn_api::control;
use serde::Serialize;

use super::{View, count, non_empty};

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct DiskRemovalView {
    pub(crate) disk_id: String,
    pub(crate) cancelled: bool,
    /// Whether the disk is empty and permanently out of the cluster.
    pub(crate) done: bool,
    /// Whether no reachable engine has the disk open.
    pub(crate) closed: bool,
    /// The number of replicas left on the disk.
    pub(crate) replicas: u32,
    /// Why one of the remaining replicas cannot move yet.
    pub(crate) waiting: Option<String>,
}

impl DiskRemovalView {
    pub(crate) fn new(
        asked: &control::RemoveDiskRequest,
        control::DiskRemoval {
            done,
            replicas,
            waiting,
            ..
        }: control::DiskRemoval,
    ) -> Self {
        Self {
            disk_id: asked.disk_id.clone(),
            cancelled: asked.cancel,
            done,
            closed: false,
            replicas,
            waiting: non_empty(&waiting),
        }
    }

    /// Describes the removal's progress in one line.
    pub(crate) fn progress(&self) -> String {
        self.waiting
            .clone()
            .unwrap_or_else(|| format!("{} left", count(self.replicas as usize, "replica")))
    }
}

impl View for DiskRemovalView {
    fn table(&self) -> String {
        let disk: &str = &self.disk_id;
        if self.cancelled {
            return format!("Disk {disk} stays in service.");
        }
        if !self.done {
            return format!(
                "Disk {disk} is being emptied: {}. The same command shows the progress.",
                self.progress()
            );
        }
        let open: &str = if self.closed {
            ""
        } else {
            " Its engine keeps it open while that is its last disk, or serves clients through it: stop the engine before you unplug or format it."
        };
        format!(
            "Disk {disk} is removed.{open}\nIf the engine's configuration names it, delete that [[disk]] section, unless you format the disk to use it again."
        )
    }
}
