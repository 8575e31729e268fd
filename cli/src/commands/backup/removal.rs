//! `cairn backup target remove`, which first makes sure that nothing depends on the target.

use std::path::PathBuf;

use cairn_backup::{Cluster, Error, Target, replication};

use super::job::{Job, to_cli_error};
use super::sleep::target_of;
use super::targets::list;
use crate::error::{CliError, Kind};
use crate::output::remark;

/// Refuses while a sleeping (archived) volume has its only data in the target. Such a volume refers to its target by
/// name.
fn refuse_sleepers(cluster: &Cluster, name: &str) -> Result<(), CliError> {
    let needed: Vec<String> = cluster.plan_sleep(None).map_err(to_cli_error)?.needed;
    let sleeper: Option<&str> = needed
        .iter()
        .find_map(|path| path.strip_prefix(name)?.strip_prefix('/')?.split('@').next());
    sleeper.map_or(Ok(()), |volume| {
        Err(CliError::new(
            Kind::Refused,
            format!("volume '{volume}' sleeps in target '{name}'"),
            "wake it first, or delete it, also from the bin",
        ))
    })
}

/// Refuses while a restore or a copy uses the target. `last` is `None` if another target name leads to the same
/// repository.
fn refuse_work(cluster: &Cluster, name: &str, last: Option<&Target>) -> Result<(), CliError> {
    let refuse = |what: String, remedy: &str| Err(CliError::new(Kind::Refused, what, remedy));
    let mut restoring: Option<String> = None;
    let listed: Result<(), Error> = cluster.each_volume(|volume| {
        let is_of_backup: bool = volume.origin.as_ref().is_some_and(|origin| !origin.backup.is_empty());
        if is_of_backup && target_of(volume) == Some(name) {
            restoring = Some(volume.name.clone());
        }
    });
    if let Some(volume) = listed.map(|()| restoring).map_err(to_cli_error)? {
        return refuse(
            format!("volume '{volume}' is being restored from target '{name}'"),
            "complete that with `cairn volume wake`, delete the volume, or add --force",
        );
    }
    let copies = last.map(|target| replication::copies_in(cluster, target)).transpose();
    match copies.map_err(to_cli_error)?.unwrap_or_default().first() {
        Some(copy) => refuse(
            format!("copy '{copy}' is replicated through target '{name}'"),
            "end it with `cairn copy delete`, release its volumes, or add --force to stop its rounds",
        ),
        None => Ok(()),
    }
}

/// Checks that the target may be removed. An unreachable cluster may depend on it, unless it was added without a
/// cluster.
fn admit(job: &Job<'_>, name: &str, last: Option<&Target>, is_forced: bool) -> Result<(), CliError> {
    if job.cluster().is_err() && job.targets.common.names().contains(name) {
        return Ok(());
    }
    let admitted: Result<(), CliError> = job.cluster().and_then(|cluster| {
        refuse_sleepers(&cluster, name)?;
        if is_forced {
            Ok(())
        } else {
            refuse_work(&cluster, name, last)
        }
    });
    match admitted {
        Err(error) if error.kind == Kind::Refused => Err(error),
        Err(error) if !is_forced => Err(error.with_remedy(
            "the cluster has to say that no volume or copy needs this target; if it is gone, add --force",
        )),
        _ => Ok(()),
    }
}

pub(super) fn remove(job: &Job<'_>, name: &str, keeps_snapshots: bool, is_forced: bool) -> Result<(), CliError> {
    let target: Option<Target> = job.target(name).ok();
    let has_alias = |target: &Target| {
        let mut others = job.targets.names().into_iter().filter(|other| other != name);
        others.any(|other| job.target(&other).is_ok_and(|other| other.id() == target.id()))
    };
    let last: Option<&Target> = target.as_ref().filter(|target| !has_alias(target));
    if job.targets.names().contains(name) {
        admit(job, name, last, is_forced)?;
    }
    if let Some(target) = &target {
        let file: PathBuf = job.targets.common.retire(name, target).map_err(to_cli_error)?;
        remark(&format!(
            "The repository's key stays in {}. Delete that file only if you have the recovery key.",
            file.display()
        ));
    }
    job.targets
        .holder(name)
        .and_then(|holder| holder.remove(name))
        .map_err(to_cli_error)?;
    // The name may still resolve to the same repository, through a target that all clusters share.
    let is_left = |target: &Target| job.target(name).is_ok_and(|left| left.id() == target.id());
    if let Some(target) = last.filter(|target| !keeps_snapshots && !is_left(target))
        && let Err(error) = job
            .cluster()
            .and_then(|cluster| cluster.forget_target(target).map_err(to_cli_error))
    {
        remark(&format!(
            "warning: its snapshots, backup-{:.8}-…, stay: {error}",
            target.id()
        ));
    }
    list(job)
}
