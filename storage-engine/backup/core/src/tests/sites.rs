//! Clusters in memory for the simulation of copies. Each call is a point at which its worker may be paused or killed.
//!
//! They check what a copy promises: clients see only the round that their cluster was promoted to, and no client's write is overwritten
//! unless a snapshot or a handed-over round has it. With leases, a promotion never lets clients in while the other cluster does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use super::volume::{LOST, Pair, Volume};
use super::world::World;
use crate::backup::{Blocks, Changes, Side, Source};
use crate::format::{BLOCK, BLOCK_BYTES, BackupId, Id, Lost, Run};
use crate::replication::{DIVERGED_PREFIX, Mark, Patch, Role, Round, Shape, Site, Snapshot, VolumeState};
use crate::store::Span;
use crate::{Error, Pending, Result};

/// The worker's limit for a renewal, and the engines' delay. A promotion's margin has to cover both.
const RENEWAL_S_MAX: u64 = 10;
const FENCING_S: u64 = 10;

pub(super) type Content = BTreeMap<usize, u16>;

pub(super) fn content(volume: &Volume) -> Content {
    volume
        .values
        .iter()
        .copied()
        .enumerate()
        .filter(|(_, value)| *value != 0)
        .collect()
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) head: Volume,
    pub(super) token: Option<u64>,
    /// With the number of their cut, which stands for its time.
    pub(super) snapshots: BTreeMap<String, (u64, Volume)>,
    /// Whether a client was the last to write.
    pub(super) is_dirty: bool,
    /// What clients have last seen.
    pub(super) seen: Content,
    /// The last promotion that it was opened for.
    pub(super) since: u64,
    pub(super) is_dismissed: bool,
    pub(super) is_encrypted: bool,
    pub(super) mark: Mark,
    /// How often it was salvaged, and the last generation that was noted as whole.
    pub(super) generation: u32,
    pub(super) whole_in: u32,
    /// When the engines fence it.
    pub(super) lease_end_s: Option<u64>,
}

impl Disk {
    /// An empty volume of the first primary.
    pub(super) fn of_primary() -> Self {
        Self {
            since: 1,
            ..Self::default()
        }
    }

    /// Takes the volume's log back to that of a replica that has stopped earlier. The catalogue stays.
    pub(super) fn salvage(&mut self, survivor: &Self) {
        (self.head, self.token, self.snapshots) = (survivor.head.clone(), survivor.token, survivor.snapshots.clone());
        self.generation += 1;
        if survivor.token.is_none() {
            self.whole_in = self.generation;
        }
    }
}

#[derive(Default)]
pub(super) struct Clusters {
    pub(super) disks: BTreeMap<(&'static str, String), Disk>,
    cuts: BTreeMap<(u64, String), Content>,
    /// Also the Unix time of snapshots.
    pub(super) counter: u64,
    now_s: u64,
    pub(super) copied_blocks: usize,
}

impl Clusters {
    /// Lets time pass. Engines fence the open volumes whose lease has expired.
    pub(super) fn pass(&mut self, seconds: u64) {
        self.now_s += seconds;
        for disk in self.disks.values_mut() {
            if disk.token.is_none() && disk.lease_end_s.is_some_and(|end_s| end_s <= self.now_s) {
                self.counter += 1;
                disk.token = Some(self.counter);
            }
        }
    }

    pub(super) fn content_of(&self, round: &Round, volume: &str) -> Option<&Content> {
        self.cuts.get(&(round.unix_s, volume.to_owned()))
    }
}

/// All roles, read without a request.
pub(super) fn roles(world: &Arc<World>) -> Vec<Role> {
    let (repository, state) = (world.repository(0), world.state());
    let objects = state.objects.iter().filter(|(key, _)| key.contains("/roles/"));
    objects
        .map(|(key, (sealed, _))| serde_json::from_slice(&repository.key.open(key, sealed).unwrap()).unwrap())
        .collect()
}

pub(super) struct Model<'a> {
    pub(super) world: &'a Arc<World>,
    pub(super) clusters: &'a Mutex<Clusters>,
    pub(super) site: &'static str,
    pub(super) client: usize,
    /// Runs before each call, to put other workers' work between two of them.
    pub(super) before_call: &'a (dyn Fn() + Sync),
}

fn fenced() -> Error {
    Error::Conflict("fenced".to_owned())
}

impl Model<'_> {
    pub(super) fn turn(&self) -> Result<MutexGuard<'_, Clusters>> {
        (self.before_call)();
        self.world.repository(self.client).store.read("", Span::Whole).wait()?;
        let mut clusters = self.clusters.lock().unwrap();
        clusters.counter += 1;
        Ok(clusters)
    }

    fn with<T>(&self, volume: &str, work: impl FnOnce(&mut Disk, &mut Clusters) -> Result<T>) -> Result<T> {
        let mut clusters = self.turn()?;
        let (key, mut disk) = clusters.disks.remove_entry(&(self.site, volume.to_owned())).unwrap();
        let result: Result<T> = work(&mut disk, &mut clusters);
        clusters.disks.insert(key, disk);
        result
    }

    pub(super) fn check(&self, holds: bool, what: &str) {
        self.world
            .state()
            .violations
            .extend((!holds).then(|| format!("{}: {what}", self.site)));
    }
}

impl Site for Model<'_> {
    fn id(&self) -> &str {
        self.site
    }

    fn new_id(&self) -> Result<Id> {
        Ok(self.world.new_id())
    }

    fn now_s(&self) -> u64 {
        self.clusters.lock().unwrap().now_s
    }

    fn wait(&self, seconds: u64) {
        self.clusters.lock().unwrap().pass(seconds);
    }

    fn state(&self, volume: &str) -> Result<VolumeState> {
        Ok(
            match self
                .turn()?
                .disks
                .get(&(self.site, volume.to_owned()))
                .filter(|disk| !disk.is_dismissed)
            {
                None => VolumeState::Outside,
                Some(Disk { token: None, .. }) => VolumeState::Open,
                Some(_) => VolumeState::Fenced,
            },
        )
    }

    fn each(&self, volumes: &BTreeSet<String>, work: &(dyn Fn(&str) -> Result<()> + Sync)) -> Result<()> {
        volumes.iter().try_for_each(|volume| work(volume))
    }

    fn is_fenced(&self, volume: &str) -> Result<bool> {
        self.with(volume, |disk, _| Ok(disk.token.is_some()))
    }

    fn add_mark(&self, volume: &str, mark: &Mark) -> Result<()> {
        self.with(volume, |disk, _| {
            if mark.version > disk.mark.version {
                disk.mark = mark.clone();
            }
            Ok(())
        })
    }

    fn mark(&self, volume: &str) -> Result<Mark> {
        self.with(volume, |disk, _| Ok(disk.mark.clone()))
    }

    fn unchecked_salvage(&self, volume: &str) -> Result<Option<u32>> {
        let disk: &Disk = &self.clusters.lock().unwrap().disks[&(self.site, volume.to_owned())];
        Ok(Some(disk.generation).filter(|own| *own != disk.whole_in))
    }

    fn note_whole(&self, volume: &str, generation: u32) -> Result<()> {
        self.with(volume, |disk, _| {
            disk.whole_in = generation;
            Ok(())
        })
    }

    fn shape(&self, volume: &str) -> Result<Shape> {
        Ok(Shape {
            encrypted: self.clusters.lock().unwrap().disks[&(self.site, volume.to_owned())].is_encrypted,
            ..Shape::default()
        })
    }

    fn enrol(&self, _: &BTreeSet<String>) -> Result<()> {
        Ok(())
    }

    fn dismiss(&self, volume: &str) -> Result<()> {
        self.with(volume, |disk, _| {
            (disk.is_dismissed, disk.lease_end_s) = (true, None);
            Ok(())
        })
    }

    fn provide(&self, volume: &str, shape: &Shape, size_bytes: u64) -> Result<()> {
        let end: usize = (size_bytes / BLOCK_BYTES).try_into().unwrap();
        self.turn()?
            .disks
            .entry((self.site, volume.to_owned()))
            .or_insert_with(|| Disk {
                is_encrypted: shape.encrypted,
                ..Disk::default()
            })
            .head
            .write(end..end, 0);
        Ok(())
    }

    /// The model's volumes have no settings.
    fn configure(&self, _: &str, _: u64, _: &Shape, _: Option<&Shape>) -> Result<()> {
        Ok(())
    }

    fn fence(&self, volume: &str, _: bool) -> Result<u64> {
        self.with(volume, |disk, clusters| Ok(*disk.token.insert(clusters.counter)))
    }

    fn confirm(&self, volume: &str, token: u64) -> Result<()> {
        self.with(volume, |disk, _| {
            (disk.token == Some(token)).then_some(()).ok_or_else(fenced)
        })
    }

    fn unfence(&self, volume: &str, token: u64) -> Result<()> {
        self.with(volume, |disk, clusters| {
            if disk.token.take_if(|own| *own == token).is_some() && !disk.is_dismissed {
                let role: Role = roles(self.world)
                    .into_iter()
                    .rfind(|role| role.phase_of(self.site) == Some(crate::replication::Phase::Primary))
                    .unwrap();
                if std::mem::replace(&mut disk.since, role.since) != role.since {
                    disk.seen = clusters.content_of(&role.round.unwrap(), volume).unwrap().clone();
                    let is_current: bool = roles(self.world).pop().is_some_and(|last| last.since == role.since);
                    let mut others = clusters.disks.iter().filter(|(key, _)| key.1 == volume);
                    self.check(
                        role.settings.fence_after_s == 0
                            || !is_current
                            || others.all(|(_, other)| other.token.is_some()),
                        "both clusters let clients in",
                    );
                }
                self.check(
                    content(&disk.head) == disk.seen,
                    "clients get other content than was promised",
                );
            }
            Ok(())
        })?;
        // A worker that was paused may unfence a volume whose lease has expired.
        self.wait(0);
        Ok(())
    }

    fn lease(&self, volume: &str, seconds: u64) -> Result<()> {
        let began_s: u64 = self.now_s();
        self.with(volume, |disk, clusters| {
            if clusters.now_s - began_s > RENEWAL_S_MAX {
                return Err(Error::Unavailable("the engines did not answer in time".to_owned()));
            }
            disk.lease_end_s = (seconds > 0 && !disk.is_dismissed).then_some(clusters.now_s + seconds + FENCING_S);
            Ok(())
        })
    }

    fn abandon_lease(&self, _: &str) -> Result<()> {
        Ok(())
    }

    fn write(&self, volume: &str, token: u64, patches: &[Patch]) -> Result<()> {
        self.with(volume, |disk, clusters| {
            disk.token.filter(|own| *own == token).ok_or_else(fenced)?;
            if std::mem::take(&mut disk.is_dirty) {
                let is_kept: bool = disk
                    .snapshots
                    .iter()
                    .any(|(name, (_, own))| name.starts_with(DIVERGED_PREFIX) && content(own) == disk.seen);
                let mut handed = roles(self.world)
                    .into_iter()
                    .filter(|role| role.epoch == role.since)
                    .filter_map(|role| role.round);
                self.check(
                    is_kept
                        || disk.seen.is_empty()
                        || handed.any(|round| clusters.content_of(&round, volume) == Some(&disk.seen)),
                    "a history is dropped",
                );
            }
            for (blocks, data) in patches {
                for (at, block) in blocks.clone().map(|block| usize::try_from(block).unwrap()).enumerate() {
                    self.check(block < disk.head.values.len(), "a write is beyond the end");
                    disk.head.write(
                        block..block + 1,
                        data.chunks(BLOCK)
                            .nth(at)
                            .map_or(0, |own| u16::from_le_bytes([own[0], own[1]])),
                    );
                    clusters.copied_blocks += 1;
                }
            }
            Ok(())
        })
    }

    fn mark_lost(&self, volume: &str, token: u64, lost: &Lost) -> Result<()> {
        let blocks = lost.ranges().into_iter().flatten();
        let patch = |block: u64| (block..block + 1, LOST.to_le_bytes().to_vec().into());
        self.write(volume, token, &Vec::from_iter(blocks.map(patch)))
    }

    fn cut(&self, volumes: &BTreeSet<String>, name: &str) -> Result<()> {
        let Clusters {
            disks, cuts, counter, ..
        } = &mut *self.turn()?;
        let existing: usize = volumes
            .iter()
            .filter(|volume| disks[&(self.site, (*volume).clone())].snapshots.contains_key(name))
            .count();
        if existing > 0 {
            return (existing == volumes.len()).then_some(()).ok_or_else(fenced);
        }
        for volume in volumes {
            let disk: &mut Disk = disks.get_mut(&(self.site, volume.clone())).unwrap();
            disk.snapshots.insert(name.to_owned(), (*counter, disk.head.clone()));
            cuts.insert((*counter, volume.clone()), content(&disk.head));
        }
        Ok(())
    }

    fn snapshots(&self, volume: &str) -> Result<BTreeMap<String, Snapshot>> {
        let describe = |(cut, own): &(u64, Volume)| Snapshot {
            identity: format!("{volume}-{cut}"),
            size_bytes: own.values.len() as u64 * BLOCK_BYTES,
            unix_s: *cut,
        };
        self.with(volume, |disk, _| {
            Ok(disk
                .snapshots
                .iter()
                .map(|(name, own)| (name.clone(), describe(own)))
                .collect())
        })
    }

    fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()> {
        self.with(volume, |disk, _| Ok(disk.snapshots.remove(name))).map(drop)
    }

    fn source(&self, volume: &str, base: Option<&str>, snapshot: &str) -> Result<Box<dyn Source + '_>> {
        let unused: BackupId = BackupId::parse(&format!("backups/a/a-1-1-1-{}", Id::default())).unwrap();
        let opened: Opened = self.with(volume, |disk, _| {
            let find = |name: &str| disk.snapshots.get(name).map(|(_, own)| own.clone()).ok_or_else(fenced);
            Ok(Opened(
                find(snapshot)?,
                base.map(find).transpose()?.map(|base| (unused, base)),
            ))
        })?;
        Ok(Box::new(opened))
    }
}

struct Opened(Volume, Option<(BackupId, Volume)>);

impl Source for Opened {
    fn changes(&self, is_since_base: bool, first: u64) -> Changes<'_> {
        Box::new(Vec::from_iter(Pair(&self.0, self.1.as_ref()).changes(is_since_base, first)).into_iter())
    }

    fn read(&self, side: Side, runs: Vec<Run>) -> Pending<Blocks> {
        Pair(&self.0, self.1.as_ref()).read(side, runs)
    }

    fn confirm(&self, _: bool) -> Result<()> {
        Ok(())
    }

    fn progress(&self, _: u64) {}
}
