//! The worker that replicates volumes to another cluster. [`cairn_backup_core::replication`] has the protocol.

mod changes;
mod marks;
mod mismatch;
mod repair;
mod report;
mod site;
mod standby;
mod status;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_api::control::Volume;
use cairn_api::notes::{CopyRole, copy_id, copy_of};
use cairn_api::state::Operation;
pub use cairn_backup_core::replication::{
    Journal, Member, Phase, Promotion, Replicator, Role, Rollback, Round, Settings, VolumeState, is_for_copy,
};
use cairn_backup_core::{Error, Repository, Result};
use cairn_backup_store::random;
use site::ClusterSite;
pub use standby::Placement;
pub use status::{INTERVAL_METRIC, STANDBY_METRIC, Status};

use crate::cluster::Cluster;
use crate::target::{IDLE_MAX, Target, collect};

const RENEWAL_PAUSE: Duration = Duration::from_secs(5);
/// How often a standby polls for a new round, unless the copy's interval is shorter.
const POLL_PAUSE: Duration = Duration::from_secs(10);
const COLLECTION_PAUSE: Duration = Duration::from_secs(3600);

/// Takes volumes out of whichever copy they are in. See [`cairn_backup_core::replication::release`].
pub fn release(cluster: &Cluster, volumes: &BTreeSet<String>) -> Result<Option<u64>> {
    cairn_backup_core::replication::release(&site_for_release(cluster, volumes)?, volumes)
}

/// What [`release`] would undo.
pub fn preview_release(cluster: &Cluster, volumes: &BTreeSet<String>) -> Result<Option<Rollback>> {
    cairn_backup_core::replication::preview_release(&site_for_release(cluster, volumes)?, volumes)
}

fn site_for_release(cluster: &Cluster, volumes: &BTreeSet<String>) -> Result<ClusterSite> {
    for volume in volumes {
        site::admit(&cluster.volume(volume)?, Operation::Release)?;
    }
    Ok(ClusterSite::new(cluster, None, Placement::default()))
}

/// The snapshots of a volume that keep writes which a copy has undone, as `VOLUME@SNAPSHOT`.
pub fn diverged(cluster: &Cluster, volume: &str) -> Result<Vec<String>> {
    status::diverged(&ClusterSite::new(cluster, None, Placement::default()), volume)
}

/// The names of the copies in a target that have volumes in this cluster. It does not need the store.
pub fn copies_in(cluster: &Cluster, target: &Target) -> Result<BTreeSet<String>> {
    let (suffix, mut names): (String, BTreeSet<String>) = (copy_id("", target.id()), BTreeSet::new());
    cluster.each_volume(|volume| {
        names.extend(
            copy_of(&volume.labels)
                .and_then(|label| label.strip_suffix(&suffix))
                .map(str::to_owned),
        );
    })?;
    Ok(names)
}

/// Refuses to demote an encrypted volume whose standby is unencrypted. The standby would reject its round, even if it
/// has not tried yet.
fn check_standby(volume: &Volume, rounds: &BTreeMap<String, Round>) -> Result<()> {
    let is_plain = |round: &Round| round.members.get(&volume.name).is_some_and(|own| !own.shape.encrypted);
    if volume.encryption.is_none() || rounds.is_empty() || !rounds.values().all(is_plain) {
        return Ok(());
    }
    Err(Error::Locked(format!(
        "volume '{}' is encrypted, and its standby is not: delete that one and wait for a round, or add --force",
        volume.name
    )))
}

/// One cluster's side of a copy.
pub struct CopyWorker {
    journal: Journal,
    site: ClusterSite,
    lock: PathBuf,
    cluster: Cluster,
    /// By volume, the lost bytes that the last repair left. The repair is not repeated until that number changes.
    unrepaired: Mutex<BTreeMap<String, u64>>,
}

impl CopyWorker {
    /// Workers with the same `folder` take turns through a lock file in it. Other workers are safe to run concurrently,
    /// but interrupt each other's rounds.
    pub fn new(
        cluster: &Cluster,
        repository: Repository,
        name: &str,
        placement: Placement,
        folder: &Path,
    ) -> Result<Self> {
        let mark: String = copy_id(name, repository.key().id());
        Ok(Self {
            journal: Journal::new(repository, name)?,
            lock: folder.join(format!("{mark}-{}.lock", cluster.id())),
            site: ClusterSite::new(cluster, Some(mark), placement),
            cluster: cluster.clone(),
            unrepaired: Mutex::default(),
        })
    }

    /// The replication protocol, bound to this worker's copy and cluster.
    pub fn replicator(&self) -> Replicator<'_> {
        Replicator {
            journal: &self.journal,
            site: &self.site,
        }
    }

    /// Waits for the lock that this copy's workers share. It is held until the returned file is dropped.
    pub fn turn(&self) -> Result<File> {
        let locked = self
            .lock
            .parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| File::create(&self.lock))
            .and_then(|file| file.lock().map(|()| file));
        locked.map_err(|error| Error::Failed(format!("cannot lock {}: {error}", self.lock.display())))
    }

    /// Begins a planned failover, unless its last round could not be sent. Without `force`, a failover that could not
    /// be cancelled is refused too. See [`Replicator::demote`].
    pub fn demote(&self, force: bool) -> Result<()> {
        let role: Role = self.journal.role()?;
        if role.phase_of(self.cluster.id()) == Some(Phase::Primary) {
            let mut standbys: BTreeMap<String, Round> = self.journal.rounds()?;
            standbys.remove(self.cluster.id());
            for name in &role.settings.volumes {
                self.replicator().require_member(name)?;
                let volume: Volume = self.cluster.volume(name)?;
                site::admit(&volume, Operation::Demote)?;
                if !force {
                    self.site.check_reserve(name)?;
                    check_standby(&volume, &standbys)?;
                }
            }
        }
        self.replicator().demote(force)
    }

    /// See [`Replicator::prepare_promotion`]. The volumes' states are not checked if the promotion only cancels or
    /// repeats this cluster's last request.
    pub fn prepare_promotion(&self, force: bool) -> Result<Option<Promotion>> {
        let role: Role = self.journal.role()?;
        if matches!(role.phase_of(self.cluster.id()), None | Some(Phase::Demoted)) {
            drop(self.report_lost_role());
            for volume in &role.settings.volumes {
                let admit = |member| site::admit(&member, Operation::Promote);
                self.cluster
                    .persist(|| self.site.member(volume)?.map_or(Ok(()), admit))?;
            }
        }
        // Check before applying the last round, since no round shrinks a volume or changes its sector size.
        if !force
            && role.phase == Phase::Demoted
            && role.site != self.cluster.id()
            && let Some(round) = &role.round
            && let Some(what) = self.differences(round)?.first()
        {
            return Err(Error::Locked(format!(
                "{what}: delete the standby and repeat this to get a matching one, or add --force to keep it"
            )));
        }
        self.replicator().prepare_promotion(force)
    }

    /// What this worker has changed so far, as phrases that complete "it has ...".
    pub fn changes(&self) -> Vec<String> {
        let mut changes: Vec<String> = self.site.changes.words();
        changes.extend(
            self.journal
                .has_advanced()
                .then(|| "changed the copy's role or settings".to_owned()),
        );
        changes
    }

    /// The copy's state.
    pub fn status(&self) -> Result<Status> {
        let mut status = Status::of(self.replicator())?;
        if status.role == CopyRole::Standby
            && let Some(round) = &status.round
        {
            status.unmet_placement = self.unmet_placement(round)?;
        }
        Ok(status)
    }

    /// Sends or follows rounds until `stop` is set. `prepare` runs before each step, and `report` gets its result and the copy's state.
    pub fn run(
        &self,
        stop: &AtomicBool,
        prepare: impl Fn() -> Result<()>,
        mut report: impl FnMut(Result<()>, Result<Status>),
    ) {
        let pause = |time: Duration| {
            let end = Instant::now() + time;
            while !stop.load(Ordering::Relaxed)
                && let Some(left) = end.checked_duration_since(Instant::now())
            {
                std::thread::sleep(left.min(Duration::from_secs(1)));
            }
            !stop.load(Ordering::Relaxed)
        };
        let repeat = |time: Duration, work: &dyn Fn() -> Result<()>| {
            while pause(time) {
                if let Err(error) = work()
                    && !matches!(error, Error::NotFound(_))
                {
                    tracing::warn!(copy = self.journal.name, %error, "retrying");
                }
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| repeat(POLL_PAUSE, &|| self.replicator().guard().map(drop)));
            scope.spawn(|| repeat(RENEWAL_PAUSE, &|| self.replicator().renew()));
            scope.spawn(|| repeat(COLLECTION_PAUSE, &|| self.collect()));
            let (mut sent, mut wait): (Option<(u64, Instant)>, Duration) = (None, Duration::ZERO);
            while pause(wait) {
                let prepared: Result<()> = prepare();
                let stepped: Result<Duration> = self.step(&mut sent);
                // A random delay after a failure, so that two workers do not interrupt each other forever.
                wait = stepped
                    .clone()
                    .unwrap_or_else(|_| POLL_PAUSE * (u32::from(random().map_or(0, |[byte]| byte)) + 32) / 256);
                report(prepared.and(stepped.map(drop)), self.report());
            }
        });
    }

    /// `sent` is the epoch and start of the last round. Returns the time until the next step.
    fn step(&self, sent: &mut Option<(u64, Instant)>) -> Result<Duration> {
        let (_turn, begun): (File, Instant) = (self.turn()?, Instant::now());
        let role: Role = self.journal.role().inspect_err(|error| {
            // A deleted copy's volumes may still have to leave it.
            if matches!(error, Error::NotFound(_)) {
                drop(self.replicator().step(false));
            }
        })?;
        if sent.is_none_or(|(epoch, _)| epoch != role.epoch) {
            // Report a deadline first: a new role's first round can take hours. The step itself reports any error.
            drop(self.report());
        }
        let interval: Duration = Duration::from_secs(role.settings.interval_s);
        let recent: Option<(u64, Instant)> = sent.filter(|(epoch, at)| *epoch == role.epoch && at.elapsed() < interval);
        match recent {
            None => self.step_with_repairs()?,
            Some(_) => self.step_noting_obstacle(false)?,
        }
        let (_, at) = sent.insert(recent.unwrap_or((role.epoch, begun)));
        // Always pause a little, so that a waiting command can take the lock.
        Ok(interval
            .saturating_sub(at.elapsed())
            .clamp(Duration::from_millis(100), POLL_PAUSE))
    }

    fn collect(&self) -> Result<()> {
        if self.journal.role()?.site == self.replicator().site.id() {
            collect(&self.journal.repository, IDLE_MAX, false)?;
        }
        Ok(())
    }
}
