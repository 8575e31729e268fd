//! Two clusters with up to two workers each fail over and back, planned and forced, while clients write and workers are killed.
//! Even seeds have leases. `CAIRN_BACKUP_SEEDS` asks for more seeds.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use super::sites::{Clusters, Content, Disk, Model, content, roles};
use super::volume::LOST;
use super::world::World;
use crate::mutation::{Mutation, SEEDED};
use crate::replication::{DIVERGED_PREFIX, Journal, Phase, Replicator, Role, Settings, Site as _, release};
use crate::{Error, Result};

const SEEDS: u64 = 60;
const JOBS: usize = 30;
const SITES: [&str; 2] = ["east", "west"];
const VOLUMES: [&str; 2] = ["data", "wal"];

pub(super) fn volumes() -> BTreeSet<String> {
    VOLUMES.map(str::to_owned).into()
}

pub(super) fn settings(fence_after_s: u64) -> Settings {
    Settings {
        volumes: volumes(),
        interval_s: 60,
        fence_after_s,
    }
}

pub(super) fn promote(copy: Replicator<'_>, force: bool) -> Result<()> {
    copy.prepare_promotion(force)?
        .map_or(Ok(()), |promotion| copy.promote(promotion))?;
    copy.step(false)
}

pub(super) struct Run {
    pub(super) world: Arc<World>,
    pub(super) clusters: Mutex<Clusters>,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        Self::leased(seed, 0)
    }

    pub(super) fn leased(seed: u64, fence_after_s: u64) -> Self {
        let run = Self {
            world: World::new(seed),
            clusters: Mutex::default(),
        };
        for volume in volumes() {
            run.clusters().disks.insert(("east", volume), Disk::of_primary());
        }
        (0..12).for_each(|_| run.write("east", 30));
        run.at("east", 0, |copy| copy.create(&settings(fence_after_s))).unwrap();
        run
    }

    pub(super) fn synced(seed: u64) -> Self {
        let run = Self::new(seed);
        run.sync();
        run
    }

    pub(super) fn clusters(&self) -> MutexGuard<'_, Clusters> {
        self.clusters.lock().unwrap()
    }

    pub(super) fn with_disk<T>(&self, site: &'static str, volume: &str, work: impl FnOnce(&mut Disk) -> T) -> T {
        work(self.clusters().disks.get_mut(&(site, volume.to_owned())).unwrap())
    }

    pub(super) fn violation(&self) -> Option<String> {
        self.world.state().violations.first().cloned()
    }

    fn pick(&self, bound: usize) -> usize {
        self.world.state().rng.pick(bound)
    }

    pub(super) fn model(&self, site: &'static str, client: usize) -> Model<'_> {
        Model {
            world: &self.world,
            clusters: &self.clusters,
            site,
            client,
            before_call: &|| {},
        }
    }

    pub(super) fn at<T>(
        &self,
        site: &'static str,
        client: usize,
        job: impl FnOnce(Replicator<'_>) -> Result<T>,
    ) -> Result<T> {
        job(Replicator {
            journal: &Journal::new(self.world.repository(client), "shop")?,
            site: &self.model(site, client),
        })
    }

    pub(super) fn step(&self, site: &'static str) -> Result<()> {
        self.at(site, 0, |copy| copy.step(true))
    }

    pub(super) fn promote(&self, site: &'static str, force: bool) {
        self.at(site, 0, |copy| promote(copy, force)).unwrap();
    }

    /// Kills the worker of `job` at its request number `life`.
    pub(super) fn killed_at(&self, life: u64, job: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.world.state().lives.insert(0, life);
        let result = job(self);
        self.world.state().lives.clear();
        result
    }

    /// Runs `job` with a hook before each of its calls to the cluster.
    pub(super) fn hooked(
        &self,
        site: &'static str,
        before_call: &(dyn Fn() + Sync),
        job: impl FnOnce(Replicator<'_>) -> Result<()>,
    ) -> Result<()> {
        job(Replicator {
            journal: &Journal::new(self.world.repository(0), "shop").unwrap(),
            site: &Model {
                before_call,
                ..self.model(site, 0)
            },
        })
    }

    /// Runs `job`, with `meanwhile` before its call number `pause`. Returns whether it got so far.
    pub(super) fn interleave(
        &self,
        site: &'static str,
        pause: usize,
        job: impl FnOnce(Replicator<'_>) -> Result<()>,
        meanwhile: impl Fn() + Sync,
    ) -> bool {
        let calls = AtomicUsize::new(0);
        let count = || {
            if calls.fetch_add(1, Relaxed) == pause {
                meanwhile();
            }
        };
        drop(self.hooked(site, &count, job));
        calls.load(Relaxed) > pause
    }

    /// Clients write wherever they are let in.
    pub(super) fn write(&self, site: &str, blocks: usize) {
        let mut clusters = self.clusters();
        for (_, disk) in clusters
            .disks
            .iter_mut()
            .filter(|(key, disk)| key.0 == site && disk.token.is_none() && disk.since > 0)
        {
            let first: usize = self.pick(200);
            let value: u16 = (self.pick(5) * self.pick(1000)).try_into().unwrap();
            // Some blocks are lost before any round has read them.
            disk.head
                .write(first..first + blocks, if value % 8 == 1 { LOST } else { value });
            (disk.seen, disk.is_dirty) = (content(&disk.head), true);
        }
    }

    pub(super) fn contents(&self, site: &'static str) -> [Content; 2] {
        VOLUMES.map(|volume| content(&self.clusters().disks[&(site, volume.to_owned())].head))
    }

    fn work(&self, client: usize) {
        let model: Model<'_> = self.model(SITES[client % 2], client);
        for _ in 0..JOBS {
            let life: u64 = if self.pick(3) == 0 {
                self.pick(150) as u64
            } else {
                u64::MAX
            };
            (0..self.pick(if client < 2 { 50 } else { 400 })).for_each(|_| drop(model.turn()));
            self.world.state().lives.insert(client, life);
            let result: Result<()> = self.at(model.site, client, |copy| match self.pick(13) {
                0 => copy.demote(self.pick(2) == 0),
                1 | 2 => promote(copy, false),
                3 => promote(copy, true),
                4 => copy
                    .journal
                    .repository
                    .collect(self.world.collection(u64::MAX, false))
                    .map(drop),
                5 => copy.renew(),
                _ => copy.step(true),
            });
            model.wait(self.pick(8) as u64);
            model.check(
                !matches!(result, Err(Error::Failed(_) | Error::Invalid(_))),
                &format!("{result:?}"),
            );
            self.world.state().lives.remove(&client);
            SITES.iter().for_each(|site| self.write(site, [1, 2, 50][self.pick(3)]));
            self.check_handover(&model);
            self.check_common_round(&model).unwrap_or_default();
        }
    }

    fn check_handover(&self, model: &Model<'_>) {
        if let Some(Role {
            phase: Phase::Demoted,
            site,
            round: Some(round),
            ..
        }) = roles(&self.world).pop()
        {
            let clusters = self.clusters();
            let mut disks = clusters.disks.iter().filter(|(key, _)| key.0 == site);
            model.check(
                disks.all(|(key, disk)| clusters.content_of(&round, &key.1) == Some(&content(&disk.head))),
                "a planned failover loses writes",
            );
        }
    }

    /// The backups of a round exist for as long as a cluster has no newer one.
    fn check_common_round(&self, model: &Model<'_>) -> Result<()> {
        self.at(model.site, model.client, |copy| {
            for (site, round) in copy.journal.rounds()? {
                let is_whole: bool = round
                    .members
                    .values()
                    .all(|member| self.world.state().manifests.contains_key(&member.backup));
                model.check(
                    is_whole || copy.journal.rounds()?.get(&site) != Some(&round),
                    "a common round is deleted",
                );
            }
            Ok(())
        })
    }

    pub(super) fn sync(&self) {
        SITES.repeat(3).into_iter().for_each(|site| self.step(site).unwrap());
    }

    /// Without faults both clusters agree, and keep one round each.
    fn finish(&self) {
        while self.world.state().land_late_request() {}
        let site: &str = SITES[usize::from(roles(&self.world).pop().unwrap().site == "west")];
        self.promote(site, false);
        self.sync();
        let model: Model<'_> = self.model(site, 0);
        model.check(self.contents("east") == self.contents("west"), "the clusters differ");
        for (key, disk) in &self.clusters().disks {
            model.check(
                disk.token.is_none() == (key.0 == site),
                "a fence does not match the role",
            );
            model.check(
                disk.snapshots
                    .keys()
                    .filter(|name| !name.starts_with(DIVERGED_PREFIX))
                    .count()
                    == 1,
                "snapshots are left over",
            );
        }
        let backups: usize = self.world.state().manifests.len();
        model.check(backups <= 2 * VOLUMES.len(), "backups are left over");
    }
}

/// Kills the west's download of a round at each of its requests in turn. `check` also gets both clusters' contents from
/// before the round, and the number of the request.
pub(super) fn after_each_killed_download(check: impl Fn(&Run, [[Content; 2]; 2], u64)) {
    for life in 1.. {
        let run = Run::synced(2);
        run.write("east", 100);
        let rounds = SITES.map(|site| run.contents(site));
        run.step("east").unwrap();
        let followed = run.killed_at(life, |run| run.step("west"));
        check(&run, rounds, life);
        if followed.is_ok() {
            break;
        }
    }
}

/// The first violation, and the number of promotions.
fn simulate(seed: u64, mutation: Option<Mutation>) -> (Option<String>, usize) {
    let run: &Run = &Run::leased(seed, if seed.is_multiple_of(2) { 30 } else { 0 });
    let workers: usize = 2 + run.pick(3);
    assert!(
        run.world.run(workers, mutation, &|client| run.work(client)),
        "seed {seed}"
    );
    if catch_unwind(AssertUnwindSafe(|| run.finish())).is_err() {
        // A seeded mistake may also show in that the clusters never agree again.
        assert!(mutation.is_some(), "seed {seed}");
        return (Some("the copy does not recover".to_owned()), 0);
    }
    let promotions: usize = roles(&run.world)
        .iter()
        .filter(|role| role.phase == Phase::Promoting)
        .count();
    (run.violation(), promotions)
}

#[test]
fn whatever_is_killed_no_history_is_mixed_or_dropped() {
    let seeds: u64 = std::env::var("CAIRN_BACKUP_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut promotions: usize = 0;
    for seed in 1..=seeds {
        let (violation, count) = simulate(seed, None);
        assert_eq!(violation, None, "seed {seed}");
        promotions += count;
    }
    eprintln!("{seeds} seeds, {promotions} promotions");
    assert!(promotions as u64 > seeds);
}

#[test]
fn seeded_mistakes_are_caught() {
    use Mutation::{
        CommonRoundDeleted, DivergenceDropped, LastRoundUnfenced, LeaseNotAwaited, LossNotMarked, OldEpochFollowed,
        PromotedMidRound,
    };
    for mutation in [
        OldEpochFollowed,
        CommonRoundDeleted,
        PromotedMidRound,
        LastRoundUnfenced,
        DivergenceDropped,
        LeaseNotAwaited,
        LossNotMarked,
    ] {
        let caught: Option<(u64, String)> = (1..=200).find_map(|seed| Some((seed, simulate(seed, Some(mutation)).0?)));
        eprintln!("{mutation:?}: {caught:?}");
        assert!(caught.is_some(), "{mutation:?} is not caught");
    }
}

#[test]
fn a_failback_writes_only_what_either_side_has_changed() {
    let run = Run::synced(1);
    run.write("east", 3);
    run.promote("west", true);
    run.write("west", 2);
    run.clusters().copied_blocks = 0;
    run.finish();
    assert!(run.clusters().copied_blocks <= VOLUMES.len() * (3 + 2));
    assert_eq!(run.violation(), None);
}

#[test]
fn a_release_gives_a_whole_round_wherever_the_download_was_killed() {
    after_each_killed_download(|run, rounds, life| {
        run.world.state().objects.clear();
        for disk in run.clusters().disks.values_mut() {
            disk.snapshots.retain(|name, _| !name.ends_with(".partial"));
        }
        release(&run.model("west", 0), &volumes()).unwrap();
        assert!(rounds.contains(&run.contents("west")), "killed at request {life}");
    });
}

#[test]
fn a_release_gives_the_round_that_the_status_shows_once_a_killed_worker_is_back() {
    after_each_killed_download(|run, _, life| {
        run.step("west").unwrap();
        release(&run.model("west", 0), &volumes()).unwrap();
        assert!(run.contents("west") == run.contents("east"), "killed at request {life}");
    });
}

#[test]
fn a_release_keeps_the_unsent_writes_of_a_former_primary_that_has_no_newer_round_to_follow() {
    let run = Run::synced(7);
    run.write("east", 9);
    let [unsent, _] = run.contents("east");
    run.promote("west", true);
    run.step("east").unwrap();
    release(&run.model("east", 0), &volumes()).unwrap();
    assert!(run.contents("east")[0] == unsent);
}

#[test]
fn a_promotion_outlasts_the_lease_wherever_a_change_of_it_was_killed() {
    for (before, after) in [(0, 30), (3600, 30), (30, 3600), (30, 0)] {
        for life in 1.. {
            let run = Run::leased(8, before);
            run.sync();
            let changed = run.killed_at(life, |run| run.at("east", 0, |copy| copy.configure(&settings(after))));
            while run.world.state().land_late_request() {}
            run.promote("west", true);
            assert_eq!(run.violation(), None, "{before} to {after}, killed at request {life}");
            if changed.is_ok() {
                break;
            }
        }
    }
}

/// Pauses a worker of the east before each call to its cluster in turn, and has the west promoted by force afterwards.
fn first_violation_with_a_pause(before: fn(&Run), during: fn(&Run), after: fn(&Run)) -> Option<String> {
    (0..12).find_map(|pause| {
        let run = Run::leased(9, 30);
        run.sync();
        before(&run);
        let has_paused = run.interleave("east", pause, |copy| copy.guard().map(drop), || during(&run));
        has_paused.then(|| after(&run))?;
        run.violation()
    })
}

#[test]
fn a_paused_worker_neither_extends_nor_ends_a_lease() {
    // The worker has read that it is the primary. Meanwhile the west takes the role, and waits for most of the lease.
    let extends = || {
        first_violation_with_a_pause(
            |_| {},
            |run| {
                let promoted = |copy: Replicator<'_>| copy.promote(copy.prepare_promotion(true)?.unwrap());
                run.at("west", 0, promoted).unwrap();
                run.model("west", 0).wait(25);
            },
            |run| {
                run.model("west", 0).wait(25);
                let is_open: bool = run.clusters().disks.values().any(|disk| disk.token.is_none());
                run.model("east", 0)
                    .check(!is_open, "the lease outlasts the promotion's wait");
            },
        )
    };
    // The worker has read that it is the standby. Meanwhile its cluster is promoted, which takes no time if it is planned.
    let ends = || {
        first_violation_with_a_pause(
            |run| run.promote("west", true),
            |run| {
                run.at("west", 0, |copy| copy.demote(true).and_then(|()| copy.step(true)))
                    .unwrap();
                run.promote("east", false);
            },
            |run| run.promote("west", true),
        )
    };
    assert_eq!((extends(), ends()), (None, None));
    SEEDED.set(Some(Mutation::LeaseCountedLate));
    assert!(extends().is_some());
    SEEDED.set(Some(Mutation::FencedLeaseEnded));
    assert!(ends().is_some());
}

#[test]
fn a_second_worker_does_not_delete_the_round_that_the_first_hands_over() {
    for pause in 0.. {
        let run = Run::synced(10);
        // With a lost block, each round has a backup of its own.
        for (_, disk) in run.clusters().disks.iter_mut().take(1) {
            disk.head.write(0..1, LOST);
            disk.seen = content(&disk.head);
        }
        run.at("east", 0, |copy| copy.demote(false)).unwrap();
        let hand_over = |copy: Replicator<'_>| copy.step(true).map(|()| run.promote("west", false));
        let second_worker = || {
            run.world.state().losing = ("copies/shop/roles/", 1);
            assert!(run.step("east").is_err());
        };
        if !run.interleave("east", pause, hand_over, second_worker) {
            break;
        }
    }
}

#[test]
fn lost_objects_are_sent_again_or_a_promotion_takes_the_round_before() {
    for (folder, promotes) in ["packs/", "layers/", "backups/"]
        .into_iter()
        .flat_map(|folder| [(folder, false), (folder, true)])
    {
        let run = Run::synced(3);
        (0..5).for_each(|_| run.write("east", 20));
        let expected: [Content; 2] = run.contents(SITES[usize::from(promotes)]);
        run.step("east").unwrap();
        run.world.state().objects.retain(|key, _| !key.starts_with(folder));
        assert!(matches!(run.step("west"), Err(Error::Damaged { .. })));
        if promotes {
            run.promote("west", true);
        }
        SITES.repeat(6).into_iter().for_each(|site| drop(run.step(site)));
        assert!(
            SITES.iter().all(|site| run.contents(site) == expected),
            "{folder} {promotes}"
        );
    }
}

#[test]
fn a_new_volume_of_the_same_name_does_not_erase_the_standbys() {
    let run = Run::synced(4);
    let [before, _] = run.contents("west");
    run.with_disk("east", "data", |disk| *disk = Disk::of_primary());
    run.write("east", 1);
    run.finish();
    assert_eq!(run.violation(), None);
    let disk: &Disk = &run.clusters().disks[&("west", "data".to_owned())];
    assert!(disk.snapshots.values().any(|(_, kept)| content(kept) == before));
}

#[test]
fn a_former_primary_is_fenced_although_the_copy_was_deleted() {
    let run = Run::new(5);
    assert!(
        matches!(run.at("east", 0, |copy| copy.demote(false)), Err(Error::Locked(_))),
        "it has no standby"
    );
    run.sync();
    run.at("west", 0, |copy| promote(copy, true).and_then(|()| copy.delete(false)))
        .unwrap();
    assert!(matches!(run.step("east"), Err(Error::NotFound(_))));
    assert!(
        run.clusters()
            .disks
            .iter()
            .all(|(key, disk)| disk.token.is_some() == (key.0 == "east"))
    );
}

#[test]
fn a_promotion_whose_round_expires_while_it_is_confirmed_takes_the_newer_one() {
    let run = Run::synced(6);
    let prepared = run.at("west", 0, |copy| copy.prepare_promotion(true)).unwrap().unwrap();
    run.write("east", 9);
    run.sync();
    let newer: [Content; 2] = run.contents("east");
    run.at("west", 0, |copy| copy.promote(prepared)).unwrap();
    run.finish();
    assert_eq!(run.violation(), None);
    assert_eq!(run.contents("west"), newer);
}
