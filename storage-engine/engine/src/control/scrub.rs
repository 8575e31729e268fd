//! Scrub requests: any engine accepts one, and the engine that has the disk carries it out.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::DiskId;
use cairn_catalogue::{Catalogue, VolumeKey, VolumeRecord};
use cairn_core::event::{Command, CommandReply, ScrubReport, ScrubRequest, ScrubStatus};
use tonic::{Request, Response, Status};

use super::verify;
use crate::disks::{AskError, DiskThread, DiskView, ask};
use crate::peers::{convert, route, survey};
use crate::state::Engine;

/// How long a disk's thread may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long the scrub pass before a shutdown may delay it, and how often that pass is polled.
const BEFORE_STOP_MAX: Duration = Duration::from_secs(2);
const BEFORE_STOP_POLL: Duration = Duration::from_millis(10);

/// Carries out a request here, or passes it on to the engine that has the disk.
pub(super) async fn scrub(
    engine: &Arc<Engine>,
    request: Request<api::ScrubDiskRequest>,
) -> Result<Response<api::Scrub>, Status> {
    route::require_cluster(engine)?;
    let disk: DiskId = convert::parse_id("disk_id", &request.get_ref().disk_id)?;
    let regions: Vec<DiskView> = engine.disks.regions_of(disk);
    let action = action(request.get_ref(), regions.len().max(1) as u64)?;
    let mut each: Vec<api::Scrub> = Vec::new();
    for view in regions {
        let Some((region, thread)) = view.serving() else {
            return Err(Status::failed_precondition(format!(
                "disk {disk} of node '{}' is {}: it can be scrubbed when it is ok",
                engine.config.name,
                view.state.describe()
            )));
        };
        match action {
            Some(ScrubRequest::Stop) => verify::stop_with_scrub(engine, region),
            Some(_) => verify::begin_with_scrub(engine, region),
            None => {}
        }
        let mut status = ask_disk(thread, action)
            .await
            .map_err(|error| Status::unavailable(format!("disk {disk} of node '{}': {error}", engine.config.name)))?;
        // A pass is not over until its volumes are compared.
        if verify::is_comparing(engine, region) {
            status.running = status.running.or(status.last.map(|(report, _)| report));
        }
        let path = view.config.path.display().to_string();
        each.push(message(disk, &engine.config.name, path, &status));
    }
    match summed(&each) {
        Some(scrub) => Ok(Response::new(api::Scrub {
            lost_volumes: lost_volumes(engine, disk).await,
            differing_volumes: differing_volumes(&engine.meta.view(), disk),
            uncompared_volumes: verify::uncompared(engine, disk),
            ..scrub
        })),
        None => forward(engine, request, disk).await,
    }
}

/// The volumes whose replicas on the disk have lost blocks, whether or not a scrub found them.
async fn lost_volumes(engine: &Engine, disk: DiskId) -> Vec<String> {
    let (groups, view) = (survey::local_groups(engine, None).await, engine.meta.view());
    let lost = groups
        .iter()
        .filter(|(region, status)| region.whole() == disk.whole() && !status.lost.is_empty());
    lost.filter_map(|(_, status)| Some(view.volumes.get(&status.spec.group)?.name.clone()))
        .collect()
}

fn differing_volumes(view: &Catalogue, disk: DiskId) -> Vec<api::DifferingVolume> {
    let is_here = |volume: &&VolumeRecord| volume.salvageable().iter().any(|own| own.disk.whole() == disk.whole());
    let describe = |volume: &VolumeRecord| api::DifferingVolume {
        name: volume.name.clone(),
        set_aside_nodes: convert::set_aside_nodes(view, volume),
    };
    view.volumes
        .with(VolumeKey::Differing)
        .filter(is_here)
        .map(describe)
        .collect()
}

/// Sums up the scrubs of a disk's regions. The disk's pass is running while that of any region is.
fn summed(regions: &[api::Scrub]) -> Option<api::Scrub> {
    let add = |sum: api::ScrubPass, more: api::ScrubPass| api::ScrubPass {
        blocks: sum.blocks + more.blocks,
        damaged: sum.damaged + more.damaged,
        repaired: sum.repaired + more.repaired,
        unrepairable: sum.unrepairable + more.unrepairable,
        took_ms: sum.took_ms.max(more.took_ms),
    };
    let all = || regions.iter();
    Some(api::Scrub {
        bytes_per_s: all().map(|region| region.bytes_per_s).sum(),
        blocks_expected: all().map(|region| region.blocks_expected).sum(),
        running: all()
            .filter_map(|region| region.running.or(region.last))
            .reduce(add)
            .filter(|_| all().any(|region| region.running.is_some())),
        last: all().try_fold(api::ScrubPass::default(), |sum, region| Some(add(sum, region.last?))),
        last_ended_s_ago: all().map(|region| region.last_ended_s_ago).max()?,
        next_in_s: all().map(|region| region.next_in_s).min()?,
        ..regions.first()?.clone()
    })
}

fn action(request: &api::ScrubDiskRequest, regions: u64) -> Result<Option<ScrubRequest>, Status> {
    let bytes_per_s = Some(request.bytes_per_s.div_ceil(regions)).filter(|pace| *pace > 0);
    match api::ScrubAction::try_from(request.action) {
        Ok(api::ScrubAction::Unspecified) => Ok(None),
        Ok(api::ScrubAction::Begin) => Ok(Some(ScrubRequest::Begin { bytes_per_s })),
        Ok(api::ScrubAction::BeginSurface) => Ok(Some(ScrubRequest::BeginSurface { bytes_per_s })),
        Ok(api::ScrubAction::Stop) => Ok(Some(ScrubRequest::Stop)),
        Err(_) => Err(Status::invalid_argument(format!("unknown action {}", request.action))),
    }
}

/// Before a shutdown, makes a disk rewrite the unreadable blocks that its next start would read, while it still serves.
/// Its thread does the rest when it stops.
pub(crate) async fn before_stop(thread: &Arc<dyn DiskThread>) {
    let pass = async {
        let mut request: Option<ScrubRequest> = Some(ScrubRequest::BeforeStop);
        while ask_disk(thread, request.take())
            .await
            .is_ok_and(|status| status.running.is_some())
        {
            tokio::time::sleep(BEFORE_STOP_POLL).await;
        }
    };
    let _ = tokio::time::timeout(BEFORE_STOP_MAX, pass).await;
}

async fn ask_disk(thread: &Arc<dyn DiskThread>, action: Option<ScrubRequest>) -> Result<ScrubStatus, AskError> {
    if let Some(action) = action {
        ask(thread, Command::Scrub(action), TIMEOUT).await?;
    }
    match ask(thread, Command::ScrubStatus, TIMEOUT).await? {
        CommandReply::Scrub(status) => Ok(status),
        other => {
            tracing::error!(
                ?other,
                "the disk's core answered a question about its scrubbing with something else"
            );
            Err(AskError::Gone)
        }
    }
}

async fn forward(
    engine: &Arc<Engine>,
    request: Request<api::ScrubDiskRequest>,
    disk: DiskId,
) -> Result<Response<api::Scrub>, Status> {
    let catalogue = route::catalogue_with(engine, |known| known.node_of(disk).is_some()).await?;
    let node = catalogue
        .node_of(disk)
        .ok_or_else(|| Status::not_found(format!("the cluster has no disk {disk}")))?;
    if node.id == engine.node() || route::was_forwarded(&request) {
        return Err(Status::failed_precondition(format!(
            "node '{}' does not have disk {disk} now: see `cairn disk list`",
            engine.config.name
        )));
    }
    let unreachable = |problem: &str| {
        Status::unavailable(format!(
            "disk {disk} is on node '{}', whose engine does not answer: {problem}",
            node.name
        ))
    };
    let mut client = engine
        .channels
        .client(&node.control_address)
        .map_err(|error| unreachable(&error.to_string()))?;
    let asked = client.scrub_disk(route::forward(request.into_inner())).await;
    asked.map_err(|status| match route::look_elsewhere(&status) {
        true => unreachable(status.message()),
        false => status,
    })
}

fn message(disk: DiskId, node: &str, path: String, status: &ScrubStatus) -> api::Scrub {
    api::Scrub {
        disk_id: disk.to_string(),
        node: node.to_owned(),
        path,
        bytes_per_s: status.bytes_per_s,
        running: status.running.as_ref().map(pass),
        blocks_expected: status.blocks_expected,
        last: status.last.as_ref().map(|(report, _)| pass(report)),
        last_ended_s_ago: status.last.map_or(0, |(_, ago)| ago.as_secs()),
        next_in_s: status.next_in.map(|next| next.as_secs()),
        ..api::Scrub::default()
    }
}

fn pass(report: &ScrubReport) -> api::ScrubPass {
    api::ScrubPass {
        blocks: report.blocks,
        damaged: report.damage.found,
        repaired: report.damage.repaired,
        unrepairable: report.damage.unrepairable,
        took_ms: u64::try_from(report.took.as_millis()).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_was_last_scrubbed_when_its_most_outdated_region_was() {
        let region = |last_ended_s_ago: u64| api::Scrub {
            last: Some(api::ScrubPass::default()),
            last_ended_s_ago,
            ..api::Scrub::default()
        };
        assert_eq!(summed(&[region(1), region(700)]).unwrap().last_ended_s_ago, 700);
    }
}
