//! On the meta leader: moves idle volumes to their cold pools and active ones back, and cleans up after failed attempts
//! to archive a volume (`docs/internals/sleep.md`).

use std::sync::Arc;
use std::time::Duration;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::holder::Holder;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, Command, TenancyCommand, VolumePolicy, VolumeRecord};
use cairn_core::event::AttachmentChange;
use tonic::Status;

use crate::peers::attachment::hand;
use crate::peers::observe;
use crate::peers::survey::{self, Survey};
use crate::peers::traffic::ClusterTraffic;
use crate::state::Engine;

const PAUSE_S_MAX: u64 = 10;
/// A pass asks every engine, so the pause grows with a large cluster.
const NODES_PER_S: u64 = 10;
/// The limit of concurrent moves to cold pools.
const COOLING_MAX: usize = 8;

pub(super) async fn run(engine: &Arc<Engine>) {
    let pause_s: u64 = Some(engine.config.usage_interval_s)
        .filter(|own| (1..PAUSE_S_MAX).contains(own))
        .unwrap_or(PAUSE_S_MAX);
    let is_tiered = |VolumeRecord { policy, .. }: &VolumeRecord| {
        !policy.terms.cold_pool.is_empty() || policy.tier.warm_pool.is_some() || policy.tier.attempts > 0
    };
    while !engine.signals.is_draining() {
        tokio::time::sleep(Duration::from_secs(
            pause_s.max(engine.meta.view().nodes.len() as u64 / NODES_PER_S),
        ))
        .await;
        if engine.meta.is_leader()
            && engine.meta.view().volumes.values().any(is_tiered)
            && let Err(status) = reconcile(engine).await
        {
            tracing::debug!(%status, "cold volumes were not reconciled");
        }
    }
}

/// `Some(true)` if the volume should move to its cold pool, and `Some(false)` if it should move back.
fn direction(policy: &VolumePolicy, idle_s: u64) -> Option<bool> {
    let cold: &str = &policy.terms.cold_pool;
    let is_cold: bool = !cold.is_empty() && idle_s >= policy.terms.cold_after_s;
    match &policy.tier.warm_pool {
        _ if policy.tier.is_asleep => None,
        Some(warm) if !is_cold => (policy.pool.as_ref() != Some(warm)).then_some(false),
        _ => (is_cold && policy.may_cool() && policy.wanted_pool() != Some(cold)).then_some(true),
    }
}

async fn reconcile(engine: &Arc<Engine>) -> Result<(), Status> {
    let (view, traffic): (Arc<Catalogue>, ClusterTraffic) =
        (engine.meta.barrier().await?, ClusterTraffic::gather(engine).await);
    let mut cooling: Vec<&VolumeRecord> = Vec::new();
    for volume in view.visible_volumes().filter(|volume| !volume.deleting) {
        match direction(
            &volume.policy,
            traffic.idle(&view, volume).map_or(0, |meter| meter.idle_s),
        ) {
            Some(true) => cooling.push(volume),
            Some(false) => {
                _ = engine
                    .meta
                    .execute(&TenancyCommand::SetCold(volume.group, false).into())
                    .await?;
            }
            None => {}
        }
    }
    let tried: Vec<&VolumeRecord> = view
        .visible_volumes()
        .filter(|volume| !volume.deleting && volume.policy.tier.attempts > 0)
        .collect();
    let seen: Survey = survey::survey_volumes(engine, &view, &tried, |_, holds| holds).await;
    for volume in tried {
        if (volume.policy.tier.is_falling_asleep || fence_of(volume, &seen).is_some())
            && let Some(_turn) = engine.planning.try_lock_sleeping()
            && let Err(status) = end_attempts(engine, volume).await
        {
            tracing::debug!(volume = volume.name, %status, "a volume may still be fenced");
        }
    }
    cool(engine, &view, cooling).await
}

async fn cool(engine: &Arc<Engine>, view: &Catalogue, mut volumes: Vec<&VolumeRecord>) -> Result<(), Status> {
    let moving: usize = view
        .visible_volumes()
        .filter(|volume| volume.policy.pool.as_ref() == Some(&volume.policy.terms.cold_pool))
        .count();
    if volumes.is_empty() || moving >= COOLING_MAX {
        return Ok(());
    }
    // The order is random, so that volumes that do not fit cannot starve the others.
    volumes.sort_by_cached_key(|_| uuid::Uuid::new_v4());
    let seen: Observation = observe::everything(engine, view).await;
    let _turn = engine.planning.lock_admission().await;
    for volume in volumes.into_iter().take(COOLING_MAX - moving) {
        let command: Command = TenancyCommand::SetCold(volume.group, true).into();
        match admission::can_arrive(
            &engine.meta.view(),
            &seen,
            volume.group,
            &volume.policy.terms.cold_pool,
            &command,
        ) {
            Ok(()) => _ = engine.meta.execute(&command).await?,
            Err(why) => tracing::debug!(
                volume = volume.name,
                why = why.to_string(),
                "an idle volume stays in its pool"
            ),
        }
    }
    Ok(())
}

/// The fence that an attempt to archive the volume has left on it, if any.
fn fence_of(volume: &VolumeRecord, seen: &Survey) -> Option<ClientId> {
    Holder::from_api(&survey::leader_of(volume, seen)?.1.holder)
        .client()
        .filter(|own| {
            own.is_called(STANDBY) && own.generation() <= ClientId::standby(volume.policy.tier.attempts).generation()
        })
}

/// Ensures that no earlier attempt to archive the volume can succeed, and only then lifts the fence that one has left.
pub(crate) async fn end_attempts(engine: &Arc<Engine>, volume: &VolumeRecord) -> Result<(), Status> {
    let seen: Survey = survey::survey(engine, &engine.meta.view(), Some(volume)).await;
    let fence: Option<ClientId> = fence_of(volume, &seen);
    if fence.is_some() || volume.policy.tier.is_falling_asleep {
        // This is refused if an attempt has succeeded, which deletes the volume's record.
        engine.meta.execute(&TenancyCommand::Wake(volume.group).into()).await?;
    }
    if let Some(fence) = fence {
        hand(engine, volume, AttachmentChange::give_back(fence)).await?;
    }
    Ok(())
}
