//! Makes the backups of one volume, or of several at one instant, over as many calls as the sidecar needs.
//!
//! The first call takes the snapshots, and one job copies them in turn. A controller that has restarted finds the committed backups in
//! the repository, and the others' snapshots in the cluster. If one of those is deleted, the backup fails rather than mix two instants.
//!
//! Kubernetes deletes only what it has an id for, and stops asking after a final error. So the call that takes the snapshots returns the
//! ids even if its job fails, and the next call reports the failure if it lasts.

use std::collections::BTreeMap;
use std::time::Instant;

use cairn_api::control as api;
use cairn_api::notes::NEEDS_ALL_BLOCKS;
use cairn_backup::{BackupId, BackupPath, Cluster, Error, Manifest, Order, Repository};
use tonic::Status;

use super::{Backups, Member, check_together, committed, status};
use crate::controller::snapshot_class::{ALLOW_LOST, BackupClass};
use crate::protocol::csi;

impl Backups {
    pub(in crate::controller) async fn make_one(
        &self,
        class: &BackupClass,
        volume: &str,
        name: &str,
    ) -> Result<csi::Snapshot, Status> {
        Ok(self.make(class, &[volume], name, &BTreeMap::new()).await?.remove(0))
    }

    /// Backs up `volumes`, which must not be empty, at one instant. Returns one CSI snapshot for each.
    pub(in crate::controller) async fn make_group(
        &self,
        class: &BackupClass,
        volumes: &[&str],
        name: &str,
    ) -> Result<Vec<csi::Snapshot>, Status> {
        let mut labels: BTreeMap<String, String> = BTreeMap::new();
        if !class.allows_lost_blocks {
            labels.extend([NEEDS_ALL_BLOCKS.set(&true)]);
        }
        self.make(class, volumes, name, &labels).await
    }

    async fn make(
        &self,
        class: &BackupClass,
        volumes: &[&str],
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<Vec<csi::Snapshot>, Status> {
        let ids: Vec<String> = volumes
            .iter()
            .map(|volume| format!("{}/{volume}@{name}", class.target))
            .collect();
        let paths: Result<Vec<BackupPath>, Error> = ids.iter().map(|id| id.parse()).collect();
        let paths: Vec<BackupPath> = paths.map_err(|error| status(&error))?;
        let order = Order {
            volumes: volumes
                .iter()
                .map(|&volume| (volume.to_owned(), labels.clone()))
                .collect(),
            name: name.to_owned(),
            bytes_per_s: class.bytes_per_s,
            ..Order::default()
        };
        let own = Self {
            sources: order.volumes.keys().cloned().collect(),
            ..self.clone()
        };
        let (members, is_first): (Vec<Member>, bool) = own.prepare(&paths, &order).await?;
        let left: Vec<(BackupPath, api::Snapshot)> = paths
            .iter()
            .zip(&members)
            .filter_map(|(path, member)| Some((path.clone(), member.snapshot()?)))
            .collect();
        let is_committed: bool = left.is_empty();
        let job = own.job(&paths[0], move |cluster, repository, _| {
            left.iter()
                .try_for_each(|(path, snapshot)| copy(cluster, repository, &order, path, snapshot))
        });
        let is_done: bool = is_committed
            || match self.jobs.pursue(&class.namespace, &ids, job).await {
                Err(error) if is_first => {
                    tracing::warn!(%error, backup = name, "the first attempt at a backup has failed");
                    false
                }
                pursued => pursued?,
            };
        let lack: Option<String> = match is_done && !class.allows_lost_blocks {
            true => own.lack(&paths).await?,
            false => None,
        };
        let mut snapshots: Vec<csi::Snapshot> = Vec::new();
        for (path, member) in paths.iter().zip(&members) {
            let mut snapshot: csi::Snapshot = member
                .describe(path)
                .ok_or_else(|| Status::internal(format!("backup {path} has no snapshot")))?;
            if is_done {
                snapshot.ready_to_use = lack.is_none();
                self.forget_cut(path).await;
            }
            snapshots.push(snapshot);
        }
        // The call that has made the backups returns their ids even if they lack blocks. Without those, Kubernetes
        // could not delete them.
        match lack.filter(|_| is_committed) {
            Some(lack) => Err(Status::data_loss(format!(
                "{lack}. The rest can be restored, and a snapshot class with {ALLOW_LOST}: \"true\" accepts such a backup"
            ))),
            None => Ok(snapshots),
        }
    }

    /// Describes the lost blocks that these committed backups lack, if there are any.
    async fn lack(&self, paths: &[BackupPath]) -> Result<Option<String>, Status> {
        let group: Vec<BackupPath> = paths.to_vec();
        self.ask(&paths[0], move |_, repository, _| {
            let mut lacks: Vec<String> = Vec::new();
            for path in &group {
                let id: BackupId = path.find(repository)?;
                lacks.extend(repository.manifest(&id)?.lack(&id));
            }
            Ok((!lacks.is_empty()).then(|| lacks.join("; ")))
        })
        .await
    }

    /// Verifies the backups of the group that are committed, and takes snapshots for the others. Also returns whether
    /// any of those snapshots is new to this controller.
    async fn prepare(&self, paths: &[BackupPath], order: &Order) -> Result<(Vec<Member>, bool), Status> {
        let mut members: Vec<Member> = self.members(paths).await?;
        let done: Vec<BackupId> = members.iter().filter_map(Member::backup).collect();
        // Verifying is too expensive to repeat on each of the sidecar's polls.
        if done.len() < members.len() && !members.iter().any(|member| matches!(member, Member::Unknown)) {
            return Ok((members, false));
        }
        let (group, order): (Vec<BackupPath>, Order) = (paths.to_vec(), order.clone());
        let cuts: Vec<api::Snapshot> = self
            .ask(&paths[0], move |cluster, repository, _| {
                done.iter()
                    .try_for_each(|id| check_own(cluster, repository, id, &group))?;
                cluster.cut_for(repository, &order, &done)
            })
            .await?;
        let mut pending = self.pending_snapshots.lock().await;
        for (path, member) in paths.iter().zip(&mut members) {
            if let Some(cut) = cuts.iter().find(|cut| path.volume.as_ref() == Some(&cut.volume)) {
                *member = Member::Cut(pending.insert(path.to_string(), cut.clone(), Instant::now()).into());
            }
        }
        Ok((members, !cuts.is_empty()))
    }
}

/// Checks that an existing backup is from an earlier try of this request: it must be from this cluster, belong to
/// `group`, and be restorable.
fn check_own(cluster: &Cluster, repository: &Repository, id: &BackupId, group: &[BackupPath]) -> Result<(), Error> {
    let manifest: Manifest = repository.manifest(id)?;
    if manifest.subject.cluster != cluster.id() {
        return Err(Error::Invalid(format!(
            "backup {id} already exists, from cluster {}: give the snapshot another name",
            manifest.subject.cluster
        )));
    }
    check_together(id, &manifest, group)?;
    repository.check_restorable(id, &manifest)
}

fn copy(
    cluster: &Cluster,
    repository: &Repository,
    order: &Order,
    path: &BackupPath,
    snapshot: &api::Snapshot,
) -> Result<(), Error> {
    if committed(repository, path)?.is_some() {
        return Ok(());
    }
    let made = match cluster.copy(repository, order, snapshot, &|_, _, _| {}) {
        // Only after a final error does the sidecar let the VolumeSnapshot be deleted.
        Err(_) if cluster.is_gone(snapshot) => Err(Error::Invalid(format!(
            "the snapshot for backup {path} was deleted before it was copied: take another one"
        ))),
        copied => copied.inspect_err(|error| {
            cluster.report_unprepared(repository, std::slice::from_ref(&snapshot.volume), error);
        }),
    }?;
    tracing::info!(backup = %path, figures = ?made.manifest.figures, warnings = ?made.warnings, "made");
    if let lost_bytes @ 1.. = made.manifest.lost.bytes() {
        tracing::error!(backup = %path, lost_bytes, "a backup lacks blocks that its volume has lost");
    }
    Ok(())
}
