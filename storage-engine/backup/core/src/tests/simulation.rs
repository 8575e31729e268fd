//! Two workers whose volumes share content, and two clients that delete backups and collect, all killed at random.
//!
//! After every request, all that a committed backup needs is there and locked as long as it is. Every backup restores to its snapshot, no job
//! ever meets damage, and in the end nothing is left that no backup needs. `CAIRN_BACKUP_SEEDS` asks for more seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use super::volume::{Pair, Volume, read_by_chunks, restore};
use super::world::World;
use crate::backup::Request;
use crate::format::{BackupId, Generation, Manifest, Origin};
use crate::mutation::Mutation;
use crate::receipts::{deletion, receipt};
use crate::{Error, Pin, Repository, Result};

const SEEDS: u64 = 200;
const ROUNDS: usize = 14;

struct Run {
    world: Arc<World>,
    /// What each backup must hold, by its name.
    expected: Mutex<BTreeMap<String, Vec<u16>>>,
    locks: bool,
    /// One of so many jobs is killed, and one of so many collections gives all sessions up. Where all fails, nothing is built on.
    odds: usize,
}

impl Run {
    fn pick(&self, bound: usize) -> usize {
        self.world.state().rng.pick(bound)
    }

    /// Begins a job, which may be killed.
    fn revive(&self, client: usize) {
        let life: u64 = if self.pick(self.odds) == 0 {
            self.pick(100) as u64
        } else {
            u64::MAX
        };
        self.world.state().lives.insert(client, life);
    }

    fn judge<T>(&self, result: Result<T>) -> Option<T> {
        if let Err(error @ (Error::Damaged { .. } | Error::Failed(_) | Error::Invalid(_))) = &result {
            self.world.state().violations.push(error.to_string());
        }
        result.ok()
    }

    fn work(&self, client: usize) {
        let (repository, mut volume) = (self.world.repository(client), Volume::new(&format!("v{client}")));
        let (mut base, mut goes_on): (Option<(BackupId, Volume)>, bool) = (None, false);
        for _ in 0..ROUNDS {
            for _ in 0..if goes_on { 0 } else { 1 + self.pick(8) } {
                let first: usize = self.pick(400);
                volume.write(
                    first..first + [1, 1, 2, 4, 8, 70][self.pick(6)],
                    self.pick(6).try_into().unwrap(),
                );
            }
            self.expected
                .lock()
                .unwrap()
                .insert(volume.snapshot(), volume.values.clone());
            let source = Pair(&volume, base.as_ref().filter(|_| self.pick(8) > 0));
            let now: u64 = self.world.state().now;
            let lock: Option<u64> = (self.locks && self.pick(2) == 0).then(|| now + self.pick(1000) as u64);
            let request = Request {
                created_unix_s: now,
                locked_until_unix_s: lock,
                ..source.request()
            };
            self.revive(client);
            let made = self.judge(repository.back_up(&request, &source, &mut || Ok(self.world.new_id())));
            goes_on = made.is_none() && self.pick(3) > 0;
            if let Some(made) = made {
                self.world.state().violations.extend(made.warnings);
                base = Some((made.id, volume.clone()));
            }
        }
    }

    fn tidy(&self, client: usize) {
        let repository: Repository = self.world.repository(client);
        while self.world.state().running.iter().any(|other| *other < 2) {
            // A pause, in which generations stay unfinished.
            (0..self.pick(100)).for_each(|_| drop(repository.generations()));
            self.revive(client);
            let odds: usize = [1, 1, 3, 30][self.pick(4)];
            for id in self
                .judge(repository.backups(None))
                .into_iter()
                .flatten()
                .filter(|_| self.pick(odds) == 0)
            {
                match self.pick(8) {
                    0 => self.check(&repository, &id),
                    1 => drop(self.judge(self.check_held(&repository, &id))),
                    _ => {}
                }
                self.judge(repository.delete(&id));
            }
            let limit_s: u64 = if self.pick(self.odds) == 0 { 0 } else { u64::MAX };
            self.judge(repository.collect(self.world.collection(limit_s, false)));
        }
    }

    fn check(&self, repository: &Repository, id: &BackupId) {
        let restored: Result<Vec<u16>> = restore(repository, id);
        let is_kept: bool = self.world.state().manifests.contains_key(&id.manifest());
        if is_kept
            && self
                .judge(restored)
                .is_some_and(|values| values != self.expected.lock().unwrap()[&id.name])
        {
            self.world.state().violations.push(format!("{id} holds something else"));
        }
    }

    /// What is held can be read, whoever deletes and collects.
    fn check_held(&self, repository: &Repository, id: &BackupId) -> Result<()> {
        let Ok(manifest) = repository.manifest(id) else {
            return Ok(());
        };
        let pin = Pin {
            backup: id.clone(),
            id: self.world.new_id(),
        };
        repository.pin(&pin, &manifest)?;
        repository.delete(id)?;
        if self.pick(2) == 0 {
            repository.collect(self.world.collection(u64::MAX, false))?;
        }
        if read_by_chunks(repository, &pin)? != self.expected.lock().unwrap()[&id.name] {
            return Err(Error::Failed(format!("the chunks of {id} hold something else")));
        }
        repository.release(&pin)
    }

    fn finish(&self) -> Vec<String> {
        while self.world.state().land_late_request() {}
        self.world.state().now += 10_000;
        let repository: Repository = self.world.repository(0);
        for pin in repository.pins().unwrap().into_keys() {
            repository.release(&pin).unwrap();
        }
        // A receipt that was written late, or a refused deletion that took another's record back, leaves a backup missing.
        let forgets: bool = !repository.missing(None).unwrap().is_empty();
        self.judge(repository.collect(self.world.collection(0, forgets)));
        repository
            .backups(None)
            .unwrap()
            .iter()
            .for_each(|id| self.check(&repository, id));
        let state = self.world.state();
        let mut needed: BTreeSet<String> = state.manifests.values().flat_map(Manifest::keys).collect();
        for (key, manifest) in &state.manifests {
            let id: BackupId = BackupId::parse(key).unwrap();
            needed.extend(Generation::needed_by(manifest).sessions().into_iter().map(deletion));
            needed.extend([receipt(&id, &Origin::of(&manifest.subject)), deletion(id.session)]);
        }
        // Records wait for a listing that is not empty.
        if state.manifests.values().all(|manifest| manifest.packs.is_empty()) {
            needed.extend(state.objects.keys().filter(|key| key.starts_with("deleted/")).cloned());
        }
        let left = state.objects.keys().filter(|key| {
            key.contains('/') && !key.starts_with("backups/") && !key.starts_with("keys/") && !needed.contains(*key)
        });
        state
            .violations
            .iter()
            .cloned()
            .chain(left.map(|key| format!("{key} is left over")))
            .collect()
    }
}

/// What went wrong, and how many requests there were.
fn simulate(seed: u64, mutation: Option<Mutation>) -> (Vec<String>, u64) {
    let run = &Run {
        world: World::new(seed),
        expected: Mutex::default(),
        locks: seed.is_multiple_of(4),
        odds: if seed.is_multiple_of(3) { 3 } else { 12 },
    };
    let work = |client: usize| if client < 2 { run.work(client) } else { run.tidy(client) };
    assert!(run.world.run(4, mutation, &work), "seed {seed}");
    let requests: u64 = run.world.state().now;
    (run.finish(), requests)
}

#[test]
fn whatever_is_killed_every_committed_backup_stays_whole() {
    assert_eq!(simulate(1, None), simulate(1, None), "a seed is replayed");
    for seed in 1..=std::env::var("CAIRN_BACKUP_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap()) {
        assert_eq!(simulate(seed, None).0.first(), None, "seed {seed}");
    }
}

#[test]
fn seeded_mistakes_are_caught() {
    use Mutation::{
        CommitBeforeUploads, HoldIgnored, LockNotExtended, NoTombstone, NothingPardoned, SessionNotAwaited,
    };
    for mutation in [
        SessionNotAwaited,
        NothingPardoned,
        NoTombstone,
        LockNotExtended,
        CommitBeforeUploads,
        HoldIgnored,
    ] {
        let caught: Option<(u64, String)> =
            (1..=SEEDS).find_map(|seed| Some((seed, simulate(seed, Some(mutation)).0.into_iter().next()?)));
        eprintln!("{mutation:?}: {caught:?}");
        assert!(caught.is_some(), "{mutation:?} is not caught");
    }
}
