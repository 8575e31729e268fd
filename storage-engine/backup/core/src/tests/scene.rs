//! The test fixture: one worker, one volume, and direct access to the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::volume::{Pair, Volume, restore};
use super::world::World;
use crate::backup::{Committed, Request};
use crate::collect::Collected;
use crate::format::BackupId;
use crate::{Pin, Repository, Result};

pub(super) type Objects = BTreeMap<String, (Bytes, u64)>;

pub(super) struct Scene {
    pub(super) world: Arc<World>,
    pub(super) repository: Repository,
    pub(super) volume: Volume,
    pub(super) base: Option<(BackupId, Volume)>,
}

impl Scene {
    /// A volume of eight chunks, no two blocks of which are the same.
    pub(super) fn new() -> Self {
        let (world, mut volume) = (World::new(1), Volume::new("data"));
        (0..512_u16).for_each(|block| volume.write(block.into()..usize::from(block) + 1, block + 1));
        Self {
            repository: world.repository(0),
            world,
            volume,
            base: None,
        }
    }

    pub(super) fn submit(&self, request: &Request, source: &Pair<'_>) -> Result<Committed> {
        self.repository
            .back_up(request, source, &mut || Ok(self.world.new_id()))
    }

    pub(super) fn back_up(&mut self) -> Result<Committed> {
        let source = Pair(&self.volume, self.base.as_ref());
        let made: Committed = self.submit(&source.request(), &source)?;
        self.base = Some((made.id.clone(), self.volume.clone()));
        self.volume.write(0..0, 0);
        Ok(made)
    }

    /// Backs up after a write to one block.
    pub(super) fn change(&mut self, block: u16) -> Committed {
        self.volume.write(block.into()..usize::from(block) + 1, 1000 + block);
        self.back_up().unwrap()
    }

    /// Collects, and abandons all that is unfinished.
    pub(super) fn collect(&self) -> Collected {
        self.repository.collect(self.world.collection(0, false)).unwrap()
    }

    pub(super) fn pin(&self, made: &Committed) -> Pin {
        let pin = Pin {
            backup: made.id.clone(),
            id: self.world.new_id(),
        };
        self.repository.pin(&pin, &made.manifest).unwrap();
        pin
    }

    /// Takes the objects whose keys begin so out of the store.
    pub(super) fn take(&self, prefix: &str) -> Objects {
        let objects: &mut Objects = &mut self.world.state().objects;
        objects.extract_if(.., |key, _| key.starts_with(prefix)).collect()
    }

    pub(super) fn put_back(&self, objects: Objects) {
        self.world.state().objects.extend(objects);
    }

    pub(super) fn count(&self, prefix: &str) -> usize {
        self.world
            .state()
            .objects
            .keys()
            .filter(|key| key.starts_with(prefix))
            .count()
    }

    pub(super) fn is_whole(&self, made: &Committed) -> bool {
        self.repository.verify(&made.id, &made.manifest, &|_| {}).is_ok()
    }

    pub(super) fn holds_volume(&self, made: &Committed) -> bool {
        restore(&self.repository, &made.id).as_ref() == Ok(&self.volume.values)
    }
}
