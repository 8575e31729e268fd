//! The steps that must succeed. Any other may be refused, as long as that changes nothing.

use super::{Cluster, Content, Holder, Model, Origin, Role, Volume};
use crate::setting::Setting;
use crate::step::Operation::*;
use crate::step::{Site, Step};

impl Model {
    pub(crate) fn promises(&self, step: &Step) -> bool {
        if self.after(step).is_empty() {
            return false;
        }
        let cluster: &Cluster = self.at(step.site);
        let is_new: bool = !cluster.volumes.contains_key(step.other);
        match step.operation {
            Create | CreateReplicated | CreateEncrypted => {
                self.volume(step).is_none_or(|own| own.origin == Origin::Created)
            }
            Undelete | UndeleteAs => cluster.binned(step.volume).count() == 1,
            Restore | RestoreNoWait => is_new,
            EmptyBin | Collect | SetQuota | Restart | Serve | Scrub | DeleteSnapshot | UndeleteSnapshot => true,
            // Without --force, it may be the last of its volume.
            DeleteBackup => step.side() == 0,
            DeleteQuota => cluster.has_quota,
            // A disk may still have deleted volumes of that name.
            DiskExport => false,
            Verify | CopySet | Move | Salvage | Repair | Drain | RemoveTarget => false,
            CopyCreate => {
                let is_new = |name| cluster.volumes.get(name).is_some_and(|own| !own.was_copied);
                self.copy.is_none() && step.members().into_iter().all(is_new)
            }
            Round | StalledRound | Demote | Promote | ForcePromote | CopyDelete => self.promises_of_copy(step),
            Release => cluster.volumes.values().any(|own| own.holder == Holder::Fence),
            Clone | Preview => is_new && self.volume(step).is_some_and(Volume::is_free),
            CloneSnapshot => is_new,
            _ => self.volume(step).is_some_and(|own| own.promises(step)),
        }
    }
}

impl Volume {
    fn promises(&self, step: &Step) -> bool {
        let is_whole: bool = self.content == Content::Whole;
        let is_bare: bool = self.is_free() && self.role == Role::None && !self.was_copied && self.snapshots.is_empty();
        match step.operation {
            Write | Trim | Attach | Export | Resize => self.is_free(),
            Replicas => self.is_free() && step.site == Site::East,
            Rewrap => self.data.is_encrypted,
            SetLabel | SetBoth => !self.data.has_full_labels,
            SetTenant | SetLocality | FillLabels | Limit | ProtectBin | DeleteForce | DeleteNow | DeleteKeep => true,
            ProtectPoints | BackUp => is_whole,
            // The name may be that of a revert's snapshot.
            Snapshot => is_whole && !self.snapshots.contains_key(step.snapshot()),
            Detach => self.holder == Holder::Client,
            Unexport => self.is_exported,
            Revert => !self.snapshots.contains_key(step.undo()),
            Delete => is_bare,
            // Which recovery points and fenced replicas it has depends on the clock.
            Sleep => {
                is_bare
                    && !self.was_salvaged
                    && self.binned_snapshots.is_empty()
                    && !self.data.settings.contains_key(&Setting::Points)
            }
            Wake => matches!(self.content, Content::Asleep | Content::Waking),
            _ => false,
        }
    }
}
