//! What a step that has succeeded has done to volumes, snapshots and backups. `None` means that it must not succeed.

use super::bin::BinnedSnapshot;
use super::{Cluster, Content, Data, Holder, Model, Origin, Volume};
use crate::image::{self, Image, LARGE, SMALL};
use crate::setting::{Setting, Settings};
use crate::step::Operation::*;
use crate::step::{Name, Site, Step};

pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// The replica count and the encryption that a step creates a volume with.
pub(super) fn wanted(step: &Step) -> (usize, bool) {
    (
        if step.operation == CreateReplicated {
            [3, 2][step.side()]
        } else {
            1
        },
        step.operation == CreateEncrypted,
    )
}

impl Model {
    /// `choice` selects among the results that are allowed.
    pub(super) fn apply(&mut self, step: &Step, choice: usize) -> Option<()> {
        if choice == 1 {
            self.wake_for_client(step);
            self.take_over(step);
        }
        let backup: (Name, u32) = (step.volume, step.number);
        let cluster: &mut Cluster = &mut self.clusters[step.site as usize];
        match step.operation {
            Create | CreateReplicated | CreateEncrypted => cluster.create(step)?,
            Clone | CloneSnapshot | Preview => cluster.clone_volume(step)?,
            Delete | DeleteForce | DeleteNow | DeleteKeep => cluster.delete(step, choice)?,
            Undelete | UndeleteAs => cluster.undelete(step, choice)?,
            Restore | RestoreNoWait => cluster.restore(step, self.backups.get(&backup))?,
            EmptyBin => cluster.empty_bin(),
            UndeleteSnapshot => cluster.undelete_snapshot(step)?,
            DeleteSnapshot => cluster.owner_mut(step.volume)?.apply_to_snapshots(step)?,
            Repair | Rewrap | Salvage => cluster.owner_mut(step.volume)?.apply(step, choice)?,
            Serve => {
                let volumes = cluster.volumes.values_mut();
                let filling = volumes.filter(|own| matches!(own.content, Content::Waking | Content::Restoring));
                filling.for_each(|volume| volume.content = Content::Whole);
            }
            RemoveTarget => {
                let is_restoring: bool = cluster.volumes.values().any(|own| own.content == Content::Restoring);
                require(!cluster.has_sleeper() && !is_restoring)?;
            }
            // Every revert has ended by the next step.
            CancelRevert => return None,
            SetQuota | DeleteQuota => cluster.has_quota = step.operation == SetQuota,
            BackUp => {
                let data: Data = cluster.volumes.get(step.volume)?.present()?.clone();
                require(self.backups.insert(backup, data).is_none())?;
            }
            Verify => require(self.backups.contains_key(&backup))?,
            DeleteBackup => drop(self.backups.remove(&backup)?),
            Collect | Restart | Drain | Scrub => {}
            // A deleted volume can be exported for as long as its disk has it.
            DiskExport if !cluster.volumes.contains_key(step.volume) => {}
            CopyCreate | CopySet | Round | StalledRound | Demote | Promote | ForcePromote | CopyDelete | Release => {
                self.apply_to_copy(step, choice)?;
            }
            Snapshot | Revert => {
                let is_limited: bool = cluster.limits(cluster.volumes.get(step.volume)?);
                let volume: &mut Volume = cluster.volumes.get_mut(step.volume)?;
                let before: usize = volume.snapshots.len();
                volume.apply_to_snapshots(step)?;
                require(!is_limited || volume.snapshots.len() <= before)?;
            }
            Write | Trim | Resize | Replicas | Move | SetTenant | SetLabel | SetBoth | SetLocality | FillLabels
            | Limit | ProtectBin | ProtectPoints | Attach | Detach | Export | Unexport | Sleep | Wake | DiskExport => {
                cluster.volumes.get_mut(step.volume)?.apply(step, choice)?;
            }
        }
        self.note_irregularities(step);
        Some(())
    }

    /// The named client never connects, so after a while an export may have its volume. A write without a name may not.
    fn take_over(&mut self, step: &Step) {
        if let Some(volume) = self.at_mut(step.site).volumes.get_mut(step.volume)
            && volume.holder == Holder::Client
            && step.operation == Export
        {
            volume.holder = Holder::Nobody;
        }
    }

    pub(super) fn wake_for_client(&mut self, step: &Step) {
        if let Some(volume) = self.at_mut(step.site).volumes.get_mut(step.volume)
            && volume.content == Content::Asleep
            && matches!(step.operation, Write | Trim | Attach | Export)
        {
            volume.content = Content::Waking;
        }
    }
}

impl Cluster {
    pub(super) fn add(&mut self, name: Name, volume: Volume) -> Option<()> {
        require(!self.limits(&volume) && !self.is_kept(name) && self.volumes.insert(name, volume).is_none())
    }

    fn create(&mut self, step: &Step) -> Option<()> {
        let (replicas, is_encrypted): (usize, bool) = wanted(step);
        if let Some(own) = self.volumes.get(step.volume) {
            return require(
                step.keeps_existing()
                    && (own.replicas, own.data.is_encrypted, own.data.image.blocks) == (replicas, is_encrypted, SMALL),
            );
        }
        require(replicas == 1 || step.site == Site::East)?;
        let data: Data = Data {
            image: Image::empty(),
            is_encrypted,
            settings: Settings::new(),
            has_full_labels: false,
        };
        self.add(step.volume, Volume::new(data, replicas, Origin::Created))
    }

    fn clone_volume(&mut self, step: &Step) -> Option<()> {
        let snapshot: Option<Name> = (step.operation != Clone).then(|| step.snapshot());
        let origin: Origin = Origin::Cloned(step.volume, snapshot);
        if let Some(own) = self.volumes.get(step.other) {
            return require(step.keeps_existing() && own.origin == origin);
        }
        let source: &Volume = self.owners().get(step.volume).copied()?;
        let mut clone: Volume = Volume::new(source.data.clone(), source.replicas, origin);
        clone.data.image = match snapshot {
            Some(snapshot) => source.snapshots.get(snapshot)?.clone(),
            None => self.volumes.get(step.volume)?.present()?.image.clone(),
        };
        self.add(step.other, clone)
    }

    fn restore(&mut self, step: &Step, backup: Option<&Data>) -> Option<()> {
        let origin: Origin = Origin::Restored(step.number);
        if !self.volumes.contains_key(step.other) {
            let mut volume: Volume = Volume::new(backup?.clone(), 1, origin);
            volume.content = Content::Restoring;
            self.add(step.other, volume)?;
        }
        let volume: &mut Volume = self.volumes.get_mut(step.other)?;
        // Only an unfinished restore is resumed. What clients have written meanwhile stays.
        require(volume.content == Content::Restoring)?;
        if step.operation == Restore {
            volume.content = Content::Whole;
        }
        require(volume.origin == origin)
    }
}

impl Volume {
    /// Its data, if that is of one instant.
    fn present(&self) -> Option<&Data> {
        (self.content != Content::MidRound).then_some(&self.data)
    }

    fn apply(&mut self, step: &Step, choice: usize) -> Option<()> {
        for setting in Setting::changed_by(step.operation) {
            self.data.settings.remove(setting);
            let value: Option<&str> = setting.describe().1[step.side()];
            self.data
                .settings
                .extend(value.map(|value| (*setting, value.to_owned())));
        }
        match step.operation {
            Write | Trim => self.write(step)?,
            Resize => self.data.image.blocks = LARGE,
            Replicas => self.replicas = [3, 1, 2][step.side()],
            FillLabels => self.data.has_full_labels = true,
            Attach => {
                require(self.holder != Holder::Fence && !self.is_exported)?;
                self.holder = Holder::Client;
            }
            Detach | Salvage => {
                require(step.operation == Salvage || self.holder != Holder::Fence)?;
                if self.holder == Holder::Client && (step.operation == Detach || choice == 0) {
                    self.holder = Holder::Nobody;
                }
                self.is_exported &= step.operation == Detach;
                self.was_salvaged |= step.operation == Salvage;
            }
            Export => {
                require(self.holder == Holder::Nobody)?;
                self.is_exported = true;
            }
            Unexport => self.is_exported = false,
            Sleep if self.content == Content::Asleep => {}
            Sleep => {
                require(self.is_free())?;
                (self.content, self.has_slept) = (Content::Asleep, true);
            }
            Wake if self.content == Content::MidRound || (self.content == Content::Restoring && choice == 0) => {}
            Wake => self.content = Content::Whole,
            // Without the backup, the result would have holes. A round that has written nothing yet does no harm.
            DiskExport => require(matches!(self.content, Content::Whole | Content::MidRound))?,
            _ => {}
        }
        Some(())
    }

    fn write(&mut self, step: &Step) -> Option<()> {
        require(self.holder == Holder::Nobody && self.content != Content::Asleep)?;
        for address in image::blocks_of(step.number) {
            require(address < self.data.image.blocks)?;
            match step.operation {
                Write => self.data.image.written.insert(address, step.number),
                _ => self.data.image.written.remove(&address),
            };
        }
        Some(())
    }

    fn apply_to_snapshots(&mut self, step: &Step) -> Option<()> {
        let name: Name = step.snapshot();
        match step.operation {
            Snapshot if self.snapshots.contains_key(name) => require(step.keeps_existing())?,
            Snapshot => drop(self.snapshots.insert(name, self.present()?.image.clone())),
            DeleteSnapshot => {
                let image: Image = self.snapshots.remove(name)?;
                if self.uses_bin() {
                    self.binned_snapshots.push(BinnedSnapshot {
                        name,
                        image,
                        follows_volume: false,
                    });
                }
            }
            _ => {
                let before: Image = self.data.image.clone();
                self.data.image.overwrite(self.snapshots.get(name)?);
                // The name of an earlier revert's snapshot repeats that revert, whose result must still hold.
                match self.snapshots.contains_key(step.undo()) {
                    true => require(self.data.image == before)?,
                    false => {
                        require(self.is_free())?;
                        self.snapshots.insert(step.undo(), before);
                    }
                }
            }
        }
        Some(())
    }
}
