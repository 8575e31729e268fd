//! Reconciles `VolumeCopy` objects. The role is in the repository, and only commands change it, so no manifest can cause a failover.

mod claims;
mod lane;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_api::notes::CopyRole;
use cairn_api::units::parse_time;
use cairn_backup::replication::{CopyWorker, Placement, Settings, Status};
use cairn_backup::{Cluster, Location, Target, now_unix_s};
use futures::future::join_all;
use kube::ResourceExt as _;
use kube::api::Api;

use self::lane::{Lane, Shared};
use super::metrics::Metrics;
use super::pod::{MANAGER, Pod, blocking, time};
use crate::claims::{Claim, find};
use crate::conditions::Finding;
use crate::context::write_status;
use crate::crds::{InitialRole, VolumeCopy, VolumeCopyStatus};
use crate::decoding;

/// The timeout for requests to the backup target. It is short, because a failed step is soon repeated.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A copy's replication thread, with the repository and placement that it was started with.
type Running = Option<(Lane, (Location, Placement))>;

pub(super) async fn run(pod: &Pod, metrics: &Metrics) {
    if !pod.has_copies {
        return;
    }
    let mut lanes: BTreeMap<Option<String>, Running> = BTreeMap::new();
    let mut retiring: Vec<Lane> = Vec::new();
    loop {
        match decoding::list::<VolumeCopy>(&Api::all(pod.client.clone())).await {
            Ok(copies) => {
                metrics.set_copies(&copies);
                let passes = copies
                    .iter()
                    .map(|copy| reconcile_and_report(pod, copy, lanes.remove(&copy.uid()).flatten()));
                let current = copies.iter().map(VolumeCopy::uid).zip(join_all(passes).await).collect();
                // A new `VolumeCopy` of the same name takes the copy over, with its own `fenceAfter`.
                let is_orphan = |lane: &Lane| lane.is_alive() && copies.iter().all(|copy| name_of(copy) != lane.name());
                retiring.retain(is_orphan);
                let deleted = std::mem::replace(&mut lanes, current).into_values().flatten();
                for (lane, _) in deleted.filter(|(lane, _)| is_orphan(lane)) {
                    lane.retire();
                    retiring.push(lane);
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list VolumeCopy objects; retrying"),
        }
        tokio::time::sleep(super::PAUSE).await;
    }
}

async fn reconcile_and_report(pod: &Pod, copy: &VolumeCopy, mut running: Running) -> Running {
    let mut status: VolumeCopyStatus = copy.status.clone().unwrap_or_default();
    status.path = format!("{}/{}", copy.spec.target, name_of(copy));
    let finding: Finding = reconcile(pod, copy, &mut running, &mut status)
        .await
        .unwrap_or_else(|error| Finding::bad("Ready", "Failed", format!("{error:#}")));
    status.conditions = pod.judge(copy, &status.conditions, &[finding]).await;
    if let Err(error) = write_status(&pod.client, MANAGER, copy, &status).await {
        tracing::warn!(%error, "cannot write the status of a VolumeCopy");
    }
    running
}

/// The copy's name in the repository. Namespace names have no dot, so no namespace can name another's copy.
fn name_of(copy: &VolumeCopy) -> String {
    format!("{}.{}", copy.namespace().unwrap_or_default(), copy.name_any())
}

async fn settings(pod: &Pod, copy: &VolumeCopy) -> Result<Settings> {
    let seconds = |text: &Option<String>, default: u64| {
        text.as_deref()
            .and_then(parse_time)
            .map_or(default, |time| time.as_secs())
    };
    let selected: Vec<Claim> = find(&pod.client, &copy.namespace().unwrap_or_default(), &copy.spec.claims).await?;
    Ok(Settings {
        volumes: selected
            .into_iter()
            .filter(|claim| !claim.is_temporary)
            .map(|claim| claim.volume)
            .collect(),
        interval_s: seconds(&copy.spec.interval, 60),
        fence_after_s: seconds(&copy.spec.fence_after, 0),
    })
}

async fn reconcile(
    pod: &Pod,
    copy: &VolumeCopy,
    running: &mut Running,
    status: &mut VolumeCopyStatus,
) -> Result<Finding> {
    let target: Target = pod
        .files
        .load(&copy.spec.target)
        .with_context(|| format!("the BackupTarget {} is missing or unusable", copy.spec.target))?;
    let setup: (Location, Placement) = (
        target.location.clone(),
        Placement {
            pool: copy.spec.pool.clone(),
            replicas: copy.spec.replicas,
            key_name: copy.spec.key_name.clone(),
        },
    );
    let (wanted, may_create): (Option<Settings>, bool) = (
        Some(settings(pod, copy).await?),
        copy.spec.initial_role == InitialRole::Primary && status.role.is_empty(),
    );
    let Some((lane, _)) = running.as_ref().filter(|(lane, own)| lane.is_alive() && *own == setup) else {
        claims::check_members(pod, &copy.namespace().unwrap_or_default(), name_of(copy)).await?;
        let (cluster, name, placement, folder): (Cluster, String, Placement, PathBuf) = (
            pod.cluster().await?,
            name_of(copy),
            setup.1.clone(),
            pod.files.0.clone(),
        );
        let worker: CopyWorker = blocking(move |runtime| {
            CopyWorker::new(&cluster, target.open(runtime, TIMEOUT)?, &name, placement, &folder)
        })
        .await?;
        let shared = Shared {
            wanted,
            may_create,
            ..Shared::default()
        };
        *running = Some((Lane::start(worker, shared), setup));
        return Ok(judge(None));
    };
    let seen: Shared = {
        let mut shared = lane.shared();
        (shared.wanted, shared.may_create) = (wanted, may_create);
        shared.clone()
    };
    if let Some(found) = &seen.status {
        (status.role, status.diverged) = (format!("{:?}", found.role), found.diverged.clone());
        (status.standby_time, status.interval_seconds) =
            (found.standby_unix_s.map(time), found.settings.interval_s.cast_signed());
        if let Some(round) = &found.round {
            claims::provide(
                pod,
                &copy.namespace().unwrap_or_default(),
                round,
                found.role != CopyRole::Primary,
            )
            .await?;
        }
    }
    seen.failure
        .map_or_else(|| Ok(judge(seen.status.as_ref())), |error| Err(error.into()))
}

fn judge(status: Option<&Status>) -> Finding {
    match status.filter(|status| status.standby_unix_s.is_some()) {
        None => Finding::underway("Ready", "Syncing", "waiting for a round to reach the standby"),
        Some(status) if status.is_overdue(now_unix_s()) => {
            Finding::bad("Ready", "CopyOverdue", "the standby has missed a round")
        }
        Some(status) if !status.lost_bytes.is_empty() => Finding::bad(
            "Ready",
            "BlocksLost",
            "the last round lacks blocks that the primary has lost",
        ),
        Some(status) if !status.unmet_placement.is_empty() => {
            let lacks = (status.unmet_placement.iter()).map(|(volume, what)| format!("{volume} lacks {what}"));
            let message = format!("the standby is up to date, but {}", Vec::from_iter(lacks).join("; "));
            Finding::good("Ready", "Replicating", message)
        }
        Some(_) => Finding::good("Ready", "Replicating", "the standby is up to date"),
    }
}
