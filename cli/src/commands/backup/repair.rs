//! `cairn volume repair`.

use cairn_backup::{BackupId, Cluster, Error, Filter, Manifest, Origin, Repaired, Repository};

use super::inspect;
use super::job::{Job, to_cli_error};
use crate::args::VolumeRepairArgs;
use crate::error::CliError;
use crate::output::remark;
use crate::views::{LostView, RepairView};

pub(super) fn repair(job: &Job<'_>, args: &VolumeRepairArgs) -> Result<(), CliError> {
    let (repository, cluster): (Repository, Cluster) = (job.open(&args.from.target)?, job.cluster()?);
    let (mut id, mut manifest) =
        inspect::find(job, &repository, &args.from, &args.choice.filter()).map_err(to_cli_error)?;
    let mut repaired: Repaired = cluster
        .repair(&repository, &manifest, &args.name)
        .map_err(to_cli_error)?;
    // The newest backups may lack the same lost blocks, so earlier ones are tried in turn.
    while repaired.lost.is_some()
        && args.from.name.is_none()
        && !manifest.lost.is_empty()
        && let Some(earlier) = previous(&repository, &id, &manifest).map_err(to_cli_error)?
    {
        (manifest, id) = (repository.manifest(&earlier).map_err(to_cli_error)?, earlier);
        let more: Repaired = cluster
            .repair(&repository, &manifest, &args.name)
            .map_err(to_cli_error)?;
        (repaired.bytes, repaired.lost) = (repaired.bytes + more.bytes, more.lost);
        repaired.unstored_bytes += more.unstored_bytes;
        repaired.corrupt_objects.extend(more.corrupt_objects);
    }
    for key in &repaired.corrupt_objects {
        remark(&format!("warning: object {key} of the backup is missing or corrupt"));
    }
    let view: RepairView = RepairView {
        volume: args.name.clone(),
        backup: format!("{}/{id}", args.from.target),
        repaired_bytes: repaired.bytes,
        lost: repaired.lost.as_ref().map(LostView::new),
    };
    job.output.show(&view)?;
    view.lost.map_or(Ok(()), |lost| {
        let remedy: &str = if lost.truncated {
            "more are lost than the disk can list: run `cairn disk scrub --wait` on the leader's disk, and repeat this command"
        } else if repaired.unstored_bytes > 0 {
            "the backup has blocks that the leader's disk did not keep: replace that disk (`cairn disk replace`), and repeat this command"
        } else {
            "use a backup of a time at which the volume had those blocks (`cairn backup list`), or see `cairn runbook BlocksLost`"
        };
        Err(CliError::failed(
            format!("volume '{}' still has lost blocks: {}", args.name, lost.summary()),
            remedy,
        ))
    })
}

/// The backup of the same volume before this one.
fn previous(repository: &Repository, id: &BackupId, manifest: &Manifest) -> Result<Option<BackupId>, Error> {
    let origin: Origin = Origin::of(&manifest.subject);
    let same: Filter = Filter {
        cluster: Some(origin.cluster),
        volume_id: Some(origin.volume_id),
        ..Filter::default()
    };
    let all = repository.matches(Some(&id.volume), &same)?.candidates.into_iter();
    Ok(all.map(|own| own.id).filter(|own| own < id).max())
}
