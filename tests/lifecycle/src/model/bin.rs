//! Deleted volumes. One may be in the bin, have snapshots there, or have snapshots that are still visible and keep its name in use.

use std::collections::{BTreeMap, BTreeSet};

use super::effects::require;
use super::{Cluster, Content, Holder, Role, Volume};
use crate::image::Image;
use crate::step::Operation::{Delete, DeleteKeep, DeleteNow, UndeleteAs};
use crate::step::{Name, Step};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deleted {
    name: Name,
    volume: Volume,
    is_binned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BinnedSnapshot {
    pub(super) name: Name,
    pub(super) image: Image,
    /// It was deleted with its volume, and comes back with it.
    pub(super) follows_volume: bool,
}

impl Deleted {
    fn is_kept(&self) -> bool {
        !self.volume.snapshots.is_empty()
    }
}

impl Cluster {
    /// The names of the volumes in the bin.
    pub(crate) fn bin(&self) -> impl Iterator<Item = Name> {
        self.deleted.iter().filter(|own| own.is_binned).map(|own| own.name)
    }

    pub(super) fn binned(&self, name: Name) -> impl DoubleEndedIterator<Item = (usize, &Volume)> {
        let entries = self.deleted.iter().enumerate();
        entries.filter_map(move |(index, own)| (own.is_binned && own.name == name).then_some((index, &own.volume)))
    }

    /// The volumes whose snapshots can be named: the live ones, and the deleted ones that have kept some.
    pub(crate) fn owners(&self) -> BTreeMap<Name, &Volume> {
        let kept = self.deleted.iter().filter(|own| own.is_kept());
        let live = self.volumes.iter().map(|(name, volume)| (*name, volume));
        kept.map(|own| (own.name, &own.volume)).chain(live).collect()
    }

    pub(super) fn is_kept(&self, name: Name) -> bool {
        self.deleted.iter().any(|own| own.name == name && own.is_kept())
    }

    pub(super) fn owner_mut(&mut self, name: Name) -> Option<&mut Volume> {
        let kept: Option<&mut Deleted> = self.deleted.iter_mut().find(|own| own.name == name && own.is_kept());
        self.volumes.get_mut(name).or(kept.map(|own| &mut own.volume))
    }

    pub(super) fn delete(&mut self, step: &Step, choice: usize) -> Option<()> {
        let mut volume: Volume = self.volumes.remove(step.volume)?;
        let is_unused: bool = volume.holder == Holder::Nobody && !volume.is_exported;
        require(step.operation != Delete || (is_unused && volume.snapshots.is_empty() && volume.diverged.is_empty()))?;
        let is_binned: bool = step.operation != DeleteNow && volume.uses_bin();
        if step.operation == DeleteKeep {
            volume.diverged.clear();
        } else {
            let along = std::mem::take(&mut volume.snapshots).into_iter();
            volume
                .binned_snapshots
                .extend(along.map(|(name, image)| BinnedSnapshot {
                    name,
                    image,
                    follows_volume: true,
                }));
        }
        if volume.holder == Holder::Client && choice == 0 {
            volume.holder = Holder::Nobody;
        }
        // A worker's snapshot, which the model does not have, may keep the volume for its snapshots in the bin.
        let may_stay: bool = matches!(step.operation, Delete | DeleteKeep) && !volume.binned_snapshots.is_empty();
        if is_binned || !volume.snapshots.is_empty() || (may_stay && choice == 1) {
            let name: Name = step.volume;
            self.deleted.push(Deleted {
                name,
                volume,
                is_binned,
            });
        }
        Some(())
    }

    pub(super) fn undelete(&mut self, step: &Step, choice: usize) -> Option<()> {
        let (index, _): (usize, &Volume) = self.binned(step.volume).next_back()?;
        let Deleted { name, mut volume, .. } = self.deleted.remove(index);
        let along = volume.binned_snapshots.extract_if(.., |own| own.follows_volume);
        volume.snapshots.extend(along.map(|own| (own.name, own.image)));
        volume.is_exported = false;
        let new: Name = if step.operation == UndeleteAs { step.other } else { name };
        // It has left its copy. If it is fenced, it still needs a release.
        if new != name && volume.holder != Holder::Fence {
            volume.role = Role::None;
        }
        // A primary with a lease waits for its worker.
        if volume.role == Role::Primary && choice == 1 {
            volume.holder = Holder::Fence;
        }
        self.add(new, volume)
    }

    /// Takes the deleted volumes of these names out of their copy.
    pub(super) fn dismiss_deleted(&mut self, names: &BTreeSet<Name>) {
        let is_meant = |own: &&mut Deleted| names.contains(own.name) && own.volume.holder != Holder::Fence;
        self.deleted
            .iter_mut()
            .filter(is_meant)
            .for_each(|own| own.volume.role = Role::None);
    }

    /// Needs `--id` if the bin has several of that name.
    pub(super) fn undelete_snapshot(&mut self, step: &Step) -> Option<()> {
        let is_taken: bool = self.owners().contains_key(step.volume);
        let deleted = self.deleted.iter_mut().filter(|own| own.name == step.volume);
        let live = self.volumes.get_mut(step.volume).map(|volume| (true, volume));
        let mut found: usize = 0;
        for (has_name, volume) in deleted.map(|own| (own.is_kept(), &mut own.volume)).chain(live) {
            let is_limited: bool = self.has_quota && volume.has_tenant();
            for own in volume
                .binned_snapshots
                .extract_if(.., |own| own.name == step.snapshot())
            {
                require(
                    (has_name || !is_taken) && !is_limited && volume.snapshots.insert(own.name, own.image).is_none(),
                )?;
                found += 1;
            }
        }
        require(found == 1)
    }

    pub(super) fn empty_bin(&mut self) {
        self.deleted.retain(Deleted::is_kept);
        self.deleted.iter_mut().for_each(|own| own.is_binned = false);
        let kept = self.deleted.iter_mut().map(|own| &mut own.volume);
        kept.chain(self.volumes.values_mut())
            .for_each(|volume| volume.binned_snapshots.clear());
    }

    /// Whether a volume needs the backup of its sleep, also one in the bin.
    pub(super) fn has_sleeper(&self) -> bool {
        let mut all = self.deleted.iter().map(|own| &own.volume).chain(self.volumes.values());
        all.any(|own| matches!(own.content, Content::Asleep | Content::Waking))
    }
}
