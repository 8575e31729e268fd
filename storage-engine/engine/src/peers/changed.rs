//! Surveys only the volumes that may have changed (`state::reports`), for `WatchVolumes` and for the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, NodeId, ReplicaId};
use cairn_api::status::VolumeHealth;
use cairn_catalogue::observation::{Observation, ReplicaReport};
use cairn_catalogue::{Catalogue, VolumeKey, VolumeRecord};
use tonic::Status;

use super::quorum;
use super::survey::{self, Survey};
use super::{convert, observe, volume_status};
use crate::state::Engine;
use crate::state::reports::Cursor;

/// With labels and manifests, a page stays below the 4 MiB that gRPC clients accept by default.
const PAGE_VOLUMES_MAX: usize = 500;

fn since(engine: &Engine, known: Cursor) -> (Arc<Catalogue>, BTreeSet<GroupId>, Cursor) {
    let mut reports = engine.planning.reports();
    let catalogue: Arc<Catalogue> = engine.meta.view();
    let (groups, next) = reports.changed_since(known, &catalogue, engine.planning.now());
    (catalogue, groups, next)
}

/// Serves `WatchVolumes` on the meta leader.
pub(crate) async fn watch(
    engine: &Arc<Engine>,
    asked: api::WatchVolumesRequest,
) -> Result<api::WatchVolumesReply, Status> {
    engine.meta.barrier().await?;
    let known = Cursor {
        epoch: asked.epoch,
        serial: asked.serial,
    };
    let (catalogue, groups, Cursor { epoch, serial }) = since(engine, known);
    let mut reply = api::WatchVolumesReply {
        epoch,
        serial,
        ..Default::default()
    };
    let (mut rest, mut page) = (
        groups.range(GroupId(asked.first_volume_id)..),
        Vec::<&VolumeRecord>::new(),
    );
    for group in rest.by_ref().take(PAGE_VOLUMES_MAX) {
        match catalogue
            .volumes
            .get(group)
            .filter(|volume| !volume.hidden || volume.deleting)
        {
            Some(volume) => page.push(volume),
            None => reply.removed_volume_ids.push(group.get()),
        }
    }
    reply.next_volume_id = rest.next().map_or(0, |group| group.get());
    let stalled: BTreeSet<NodeId> = engine.planning.reports().stalled_nodes(engine.planning.now());
    // Unreachable nodes are skipped, or each page would wait for their timeouts.
    let unreachable: BTreeSet<NodeId> = engine.planning.unreachable();
    let seen: Survey = survey::survey_volumes(engine, &catalogue, &page, |node, holds| {
        (holds || stalled.contains(&node)) && !unreachable.contains(&node)
    })
    .await;
    reply.volumes = page
        .iter()
        .map(|volume| volume_status::describe(&catalogue, volume, &seen))
        .collect();
    // Unhealthy volumes are surveyed again, since the cause may be a late answer, whose end no engine would report.
    engine.planning.reports().mark(
        reply
            .volumes
            .iter()
            .filter(|volume| volume.health != VolumeHealth::Healthy && volume.health != VolumeHealth::Corrupt)
            .map(|volume| GroupId(volume.volume_id)),
    );
    Ok(reply)
}

/// What the planner last learned of each volume's replicas.
#[derive(Default)]
pub(crate) struct KnownReplicas {
    cursor: Cursor,
    volumes: BTreeMap<GroupId, Vec<(ReplicaId, ReplicaReport)>>,
    /// The volumes of which a replica did not answer.
    incomplete: BTreeSet<GroupId>,
}

impl KnownReplicas {
    /// Like [`observe::add_replicas`], but surveys only changed volumes. Returns the catalogue that the result refers
    /// to.
    pub(crate) async fn add_to(&mut self, engine: &Arc<Engine>, seen: &mut Observation) -> Arc<Catalogue> {
        let view: Arc<Catalogue> = engine.meta.view();
        if !quorum::is_large(&view) {
            observe::add_replicas(engine, &view, seen).await;
            return view;
        }
        let (catalogue, mut groups, cursor) = since(engine, self.cursor);
        if std::mem::replace(&mut self.cursor, cursor).epoch != cursor.epoch {
            self.volumes.clear();
        }
        groups.append(&mut self.incomplete);
        groups.extend(catalogue.volumes.with(VolumeKey::Unsettled).map(|volume| volume.group));
        let nodes: BTreeSet<NodeId> = observe::answered(seen);
        let volumes: Vec<&VolumeRecord> = groups.iter().filter_map(|group| catalogue.volumes.get(group)).collect();
        let (found, meta): (Survey, Survey) = tokio::join!(
            survey::survey_volumes(engine, &catalogue, &volumes, |node, holds| holds
                && nodes.contains(&node)),
            survey::survey_meta(engine, &catalogue, &nodes)
        );
        self.volumes.retain(|group, _| !groups.contains(group));
        for volume in volumes {
            for member in volume.salvageable() {
                match found.replicas.get(&member.replica) {
                    Some(status) => self
                        .volumes
                        .entry(volume.group)
                        .or_default()
                        .push((member.replica, convert::replica_report(status))),
                    None => _ = self.incomplete.insert(volume.group),
                }
            }
        }
        let meta = meta
            .replicas
            .iter()
            .map(|(id, status)| (*id, convert::replica_report(status)));
        seen.replicas = self.volumes.values().flatten().cloned().chain(meta).collect();
        catalogue
    }
}
