//! `cairn volume repair`.

use cairn_backup::{Cluster, Repaired, Repository};

use super::inspect;
use super::job::{Job, told};
use crate::args::VolumeRepairArgs;
use crate::error::CliError;
use crate::output::remark;
use crate::views::{LostView, RepairView};

pub(super) fn repair(job: &Job<'_>, args: &VolumeRepairArgs) -> Result<(), CliError> {
    let (repository, cluster): (Repository, Cluster) = (job.open(&args.from.target)?, job.cluster()?);
    let (id, manifest) = inspect::find(job, &repository, &args.from, &args.choice.filter()).map_err(told)?;
    let repaired: Repaired = cluster.repair(&repository, &manifest, &args.name).map_err(told)?;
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
        Err(CliError::failed(
            format!("volume '{}' still has lost blocks: {}", args.name, lost.summary()),
            "use a backup of a time at which the volume had those blocks (`cairn backup list`), or see `cairn runbook BlocksLost`",
        ))
    })
}
