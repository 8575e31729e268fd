//! The status that this engine reports: identity, addresses, disks and role in the meta group.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_api::ids::DiskId;
use cairn_core::event::{Command, CommandReply, SpaceStatus};
use cairn_tls::PlainFrom;

use super::survey;
use crate::config::Listener;
use crate::disks::{DiskState, DiskView, Fullness};
use crate::state::{Engine, Phase};

/// How many of its volumes are named in the status of a disk that is filling up.
const NAMED_MAX: usize = 3;

/// This engine's identity, addresses, disks and place in the meta group.
pub(crate) async fn info(engine: &Engine) -> api::NodeInfo {
    let (counts, spaces): (BTreeMap<DiskId, usize>, BTreeMap<DiskId, CommandReply>) = tokio::join!(
        survey::local_counts(engine),
        survey::ask_disks(&engine.disks, &Command::Space)
    );
    let identity = engine.identity.get();
    let disks = engine
        .disks
        .views()
        .iter()
        .map(|view| {
            let replicas: usize = view.id().and_then(|disk| counts.get(&disk).copied()).unwrap_or(0);
            let reported: api::Disk = disk(engine, view, u32::try_from(replicas).unwrap_or(u32::MAX));
            match view.id().and_then(|disk| spaces.get(&disk)) {
                Some(CommandReply::Space(space)) if !view.is_gateway() => with_space(reported, space),
                _ => reported,
            }
        })
        .collect();
    let state = match engine.phase() {
        Phase::Uninitialised => api::NodeState::Uninitialised,
        Phase::Recovering => api::NodeState::Recovering,
        Phase::Ready => api::NodeState::Ready,
        Phase::Draining => api::NodeState::Draining,
    };
    api::NodeInfo {
        cluster_id: identity.cluster.map(|cluster| cluster.to_string()).unwrap_or_default(),
        node_id: identity.node.to_string(),
        name: engine.config.name.clone(),
        state: state.into(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        control_address: engine.addresses.control.clone(),
        data_address: engine.addresses.data.clone(),
        nbd_address: engine.addresses.nbd.clone(),
        nbd_socket: engine.addresses.nbd_socket.clone(),
        nbd_tls: match &engine.config.nbd.tls {
            Some(tls) if tls.required => "required",
            Some(_) => "offered",
            None => "",
        }
        .to_owned(),
        iscsi_address: Some(engine.addresses.iscsi.clone()),
        disks,
        process: engine.openings.process(),
        access: access(engine).to_owned(),
        rules: cairn_api::features::RULES,
        zone: engine.config.domain.zone.clone(),
        rack: engine.config.domain.rack.clone(),
        heard_revision: engine.signals.told_revision(),
        meta_leader: engine.meta_leader_name().unwrap_or_default(),
        meta_member: engine.meta.is_member() || engine.meta.view().is_meta_member(identity.node),
    }
}

/// Updates a disk's usage. Its periodic report is up to a second old, in which it can fill up, and admission needs
/// current figures.
fn with_space(disk: api::Disk, space: &SpaceStatus) -> api::Disk {
    let used_bytes: u64 = space.used_bytes().saturating_sub(disk.bin_bytes);
    api::Disk {
        used_bytes,
        free_bytes: space.capacity_bytes().saturating_sub(used_bytes),
        capacity_bytes: space.capacity_bytes(),
        ..disk
    }
}

/// Who may use the control API over the network.
fn access(engine: &Engine) -> &'static str {
    match (engine.config.plain(Listener::Control), &engine.credentials) {
        (PlainFrom::Everybody, _) => "everybody",
        (_, Some(_)) => "certificates",
        (_, None) => "this machine",
    }
}

/// A disk's condition, and its description with the fill level if that is above a threshold.
fn describe(view: &DiskView) -> (api::DiskCondition, String) {
    if let Some(wait) = view.unresponsive_for() {
        let is_starved: bool = view.thread.as_ref().is_some_and(|thread| thread.is_out_of_space());
        let cause: &str = if is_starved {
            ", because the storage beneath the disk is out of space"
        } else {
            ""
        };
        let state = format!(
            "unresponsive: an operation has been waiting for {} s{cause}",
            wait.as_secs()
        );
        return (api::DiskCondition::Unresponsive, state);
    }
    let state: String = view.state.describe();
    let fullness: Fullness = view
        .thread
        .as_ref()
        .map_or(Fullness::Normal, |thread| thread.stats().fullness);
    match (&view.state, fullness) {
        (DiskState::Unclaimed, _) => (api::DiskCondition::Unclaimed, state),
        (DiskState::Claimed | DiskState::Recovering, _) => (api::DiskCondition::Recovering, state),
        (DiskState::Failed(_), _) => (api::DiskCondition::Failed, state),
        (DiskState::Ok, Fullness::Normal) => (api::DiskCondition::Ok, state),
        (DiskState::Ok, Fullness::Filling) => (api::DiskCondition::FillingUp, format!("{state}, {fullness}")),
        (DiskState::Ok, Fullness::NearlyFull) => (api::DiskCondition::NearlyFull, format!("{state}, {fullness}")),
        (DiskState::Ok, Fullness::Full) => (api::DiskCondition::Full, format!("{state}, {fullness}")),
    }
}

pub(crate) fn disk(engine: &Engine, view: &DiskView, replicas: u32) -> api::Disk {
    let label = view.label.as_ref();
    let stats = view.thread.as_ref().map(|thread| thread.stats());
    let (condition, state): (api::DiskCondition, String) = describe(view);
    api::Disk {
        disk_id: label.map(|label| label.disk.to_string()).unwrap_or_default(),
        node_id: engine.node().to_string(),
        path: view.config.path.display().to_string(),
        size_bytes: label.filter(|_| !view.is_gateway()).map_or(0, |label| label.size_bytes),
        free_bytes: match (&stats, label) {
            _ if view.is_gateway() => 0,
            (Some(stats), _) => stats.free_bytes,
            (None, Some(label)) if label.cluster.is_nil() => label.size_bytes,
            _ => 0,
        },
        state,
        reported_condition: condition.into(),
        bin_bytes: stats.as_ref().map_or(0, |stats| stats.bin_bytes),
        used_bytes: stats.as_ref().map_or(0, |stats| stats.used_bytes),
        capacity_bytes: match &stats {
            Some(stats) if !view.is_gateway() => stats.capacity_bytes,
            _ => 0,
        },
        replicas,
        regions: 0,
        regions_in_state: 0,
        crowded_volumes: match (view.id(), &stats) {
            (Some(disk), Some(stats)) if stats.fullness > Fullness::Normal => {
                let catalogue = engine.meta.view();
                catalogue
                    .replicas_on(disk)
                    .take(NAMED_MAX)
                    .map(|(volume, _)| volume.name.clone())
                    .collect()
            }
            _ => Vec::new(),
        },
        health: view.health.clone(),
        grown_to_bytes: view.grown_to_bytes.unwrap_or(0),
        filesystem_bytes: view.filesystem_bytes.unwrap_or(0),
        removed: view
            .id()
            .or(view.expected)
            .is_some_and(|disk| engine.meta.view().is_out_for_good(disk)),
        expected_disk_id: view.expected.map(|disk| disk.to_string()).unwrap_or_default(),
        pool: view.config.pool.clone(),
    }
}
