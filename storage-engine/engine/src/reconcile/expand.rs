//! Volume expansion: brings each volume that is led on this engine to the size in the catalogue.
//!
//! A command of the meta group first raises the size in the catalogue. The volume has that size once its own Raft group has applied a
//! resize entry. The group's leader proposes the entry whenever its own replica is too small, so after any crash the next leader repeats
//! the step. That is safe, because the entry has no effect on a volume that is already large enough.
//!
//! An applied entry is undone only by a salvage. So once a local replica, leader or not, was seen at the right size, the volume is not
//! checked until its next expansion or salvage. Volumes that were never expanded are not checked at all.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command as CoreCommand, GroupStatus, Role};

use super::task::Task;
use crate::disks::ask;
use crate::peers::survey;
use crate::state::Engine;

/// How long the resize may take to commit: a few round trips, unless the leader has lost its quorum.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct ExpansionDriver {
    /// For each volume: the salvage generation of the local replica, and the size that it was seen to have.
    seen: BTreeMap<GroupId, (u8, u64)>,
    problems: BTreeMap<GroupId, String>,
}

impl Task for ExpansionDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(100);
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    /// Expands the volumes whose leader is on this engine. Returns whether any local replica is still too small.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view = engine.meta.view();
        let disks: Vec<DiskId> = engine.disks.serving().iter().map(|(disk, _)| *disk).collect();
        self.seen.retain(|group, _| view.volumes.contains_key(group));
        let pending = self.pending(&view, &disks);
        if pending.is_empty() {
            self.problems.clear();
            return false;
        }
        let groups: BTreeSet<GroupId> = pending.iter().map(|volume| volume.group).collect();
        for (disk, status) in survey::local_groups(engine, Some(&groups)).await {
            if let Some(volume) = view.volumes.get(&status.spec.group) {
                self.reconcile(engine, disk, volume, &status).await;
            }
        }
        !self.pending(&view, &disks).is_empty()
    }
}

impl ExpansionDriver {
    /// The expanded volumes with a replica on these disks that has not been seen at its new size.
    fn pending<'a>(&self, view: &'a Catalogue, disks: &[DiskId]) -> Vec<&'a VolumeRecord> {
        let is_here = |volume: &VolumeRecord| volume.replicas.iter().any(|replica| disks.contains(&replica.disk));
        let has_size = |volume: &VolumeRecord| {
            self.seen
                .get(&volume.group)
                .is_some_and(|seen| *seen >= (volume.member_changes.generation(), volume.size_bytes))
        };
        let grown = view.volumes.with(VolumeKey::Expanded);
        grown
            .filter(|volume| !volume.deleting && is_here(volume) && !has_size(volume))
            .collect()
    }

    async fn reconcile(&mut self, engine: &Arc<Engine>, disk: DiskId, volume: &VolumeRecord, status: &GroupStatus) {
        let group = volume.group;
        let wanted = volume.size_bytes / BLOCK_BYTES;
        if status.size_blocks >= wanted {
            self.note(volume, status);
        } else if status.role == Role::Leader {
            let Some(thread) = engine.disks.thread_of(disk) else {
                return;
            };
            let resize = CoreCommand::Resize {
                group,
                size_blocks: wanted,
            };
            match ask(&thread, resize, TIMEOUT).await {
                Ok(_) => {
                    tracing::info!(volume = volume.name, %group, size_bytes = volume.size_bytes, "expanded a volume");
                    self.note(volume, status);
                }
                Err(error) => self.problem(volume, error.to_string()),
            }
        }
    }

    fn note(&mut self, volume: &VolumeRecord, status: &GroupStatus) {
        self.seen
            .insert(volume.group, (status.membership.generation(), volume.size_bytes));
        self.problems.remove(&volume.group);
    }

    /// Logs why a volume is not expanded yet, but only when the reason changes.
    fn problem(&mut self, volume: &VolumeRecord, problem: String) {
        if self.problems.get(&volume.group) != Some(&problem) {
            tracing::info!(volume = volume.name, problem, "a volume is not expanded yet");
            self.problems.insert(volume.group, problem);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, disk, sample};
    use cairn_core::membership::first_revision;

    #[test]
    fn only_volumes_that_grew_and_are_here_are_looked_at_until_they_were_seen_to_have_their_size() {
        let mut catalogue = sample(4);
        add_volume(&mut catalogue, "never", 8192, &[1, 2, 3]);
        let grown = add_volume(&mut catalogue, "grown", 8192, &[1, 2, 3]);
        catalogue
            .volumes
            .update(grown, |volume| volume.size_bytes = 16384)
            .unwrap();
        let mut driver = ExpansionDriver::default();
        let pending = |driver: &ExpansionDriver, number| -> Vec<GroupId> {
            let pending = driver.pending(&catalogue, &[disk(number)]);
            pending.iter().map(|volume| volume.group).collect()
        };
        assert_eq!(pending(&driver, 1), [grown]);
        assert!(pending(&driver, 4).is_empty());
        driver.seen.insert(grown, (0, 12288));
        assert_eq!(pending(&driver, 1), [grown], "it had an earlier size only");
        driver.seen.insert(grown, (0, 16384));
        assert!(pending(&driver, 1).is_empty());
        let salvage = |volume: &mut VolumeRecord| volume.member_changes.revision = first_revision(1);
        catalogue.volumes.update(grown, salvage).unwrap();
        assert_eq!(driver.pending(&catalogue, &[disk(1)]).len(), 1);
    }
}
