//! Plans the creation of a clone of a volume or snapshot.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, NodeId};
use cairn_api::reason::Reason;
use cairn_api::reserved::Owner;
use cairn_api::state::Operation;
use cairn_catalogue::commands::clones::check_same;
use cairn_catalogue::commands::encryption::WantedEncryption;
use cairn_catalogue::limits::{check_limits, check_volume};
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, SnapshotPhase, Source, VolumePolicy, VolumeRecord};
use tonic::Status;

use super::admission::{Turn, rejected};
use super::diff;
use super::encryption::DataKey;
use super::new_volume::{Creation, NewVolume, writable_bytes};
use super::wanted_volume::WantedVolume;
use crate::clock::now_unix_s;
use crate::peers::route::refuse;
use crate::peers::{lookup, pools, volume_state};
use crate::state::Engine;

/// The requested clone, with the source's values where the request names none.
struct AskedClone {
    source: Source,
    size_bytes: u64,
    replicas: usize,
}

impl AskedClone {
    fn new(catalogue: &Catalogue, wanted: &WantedVolume<'_>, volume: &VolumeRecord) -> Result<Self, Status> {
        let WantedVolume { request, spec, .. } = wanted;
        let snapshot = match request.source_snapshot.as_str() {
            "" => None,
            name => Some(lookup::snapshot(catalogue, volume, name)?),
        };
        if spec.encrypted == Some(true) && volume.encryption.is_none() {
            return Err(Status::failed_precondition(format!(
                "volume '{}' is not encrypted, and a clone shares its blocks: create an encrypted volume and copy to it",
                volume.name
            )));
        }
        if volume.encryption.is_none() && wanted.key_name().is_some() {
            return Err(Status::invalid_argument(format!(
                "key_name is for a clone of an encrypted volume, and '{}' is none",
                volume.name
            )));
        }
        let source = Source {
            backup: None,
            group: volume.group,
            snapshot: snapshot.map(|snapshot| snapshot.id),
            created_unix_s: now_unix_s(),
        };
        let replicas = spec
            .replicas
            .map_or_else(|| volume.shape().data, |count| count as usize);
        if replicas != volume.shape().data && replicas != volume.replicas_wanted() {
            return Err(Status::invalid_argument(format!(
                "replicas is {replicas}, and a clone has as many as its source: volume '{}' has {}",
                volume.name,
                volume.shape().data
            )));
        }
        // A retry without a size refers to the existing clone, even if the source has been expanded since.
        let existing = catalogue.volume_by_name(&request.name);
        let existing = existing.filter(|existing| check_same(existing, Some(&source)).is_ok());
        let size_bytes = spec
            .size_bytes
            .or(existing.map(|existing| existing.size_bytes))
            .or(snapshot.map(|snapshot| snapshot.size_bytes))
            .unwrap_or(volume.size_bytes);
        check_limits(&wanted.limits).map_err(refuse)?;
        Ok(Self {
            source,
            size_bytes,
            replicas,
        })
    }
}

/// Refuses a source whose content is not crash-consistent. Only a partly applied round of a copy can be forced, since
/// nothing better may be left.
async fn admit_content(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    request: &api::CreateVolumeRequest,
) -> Result<(), Status> {
    let (volume, snapshot): (&str, &str) = (&request.source_volume, &request.source_snapshot);
    let admitted: Result<(), Status> = match snapshot {
        "" => volume_state::admit(engine, catalogue, volume, Operation::Clone).await.map(drop),
        _ if Owner::of(snapshot) == Owner::PartialRound => Err(Reason::NeedsForce.refusal(format!(
            "snapshot {volume}@{snapshot} may hold half a round of its copy: clone another one, or repeat this with --force"
        ))),
        _ => Ok(()),
    };
    match admitted {
        Err(status) if request.force && Reason::of(&status) == Some(Reason::NeedsForce) => Ok(()),
        admitted => admitted,
    }
}

/// Refuses a clone that could not be flattened. Its data is measured only if an estimate does not fit.
async fn admit_space(
    engine: &Arc<Engine>,
    turn: &Turn<'_>,
    wanted: &WantedVolume<'_>,
    source: &Source,
) -> Result<(), Status> {
    let WantedVolume { request, spec, .. } = wanted;
    let admit = |measured: Option<u64>| {
        admission::clone(&turn.catalogue, &turn.seen, source, measured)?;
        match spec.witness_full {
            Some(true) => Ok(()),
            _ => admission::witness_of_clone(&turn.catalogue, &turn.seen, source, measured),
        }
    };
    if admit(None).is_err() {
        admit(diff::data_bytes(engine, &request.source_volume, &request.source_snapshot).await).map_err(rejected)?;
    }
    Ok(())
}

/// Plans a clone of the request's source, or finds the identical clone that exists already.
pub(super) async fn plan(engine: &Arc<Engine>, turn: &Turn<'_>, wanted: &WantedVolume<'_>) -> Result<Creation, Status> {
    let WantedVolume { request, spec, .. } = wanted;
    let catalogue: &Catalogue = &turn.catalogue;
    let volume = match request.source_snapshot.as_str() {
        "" => lookup::volume(catalogue, &request.source_volume)?,
        _ => lookup::volume_or_kept(catalogue, &request.source_volume)?,
    };
    if volume.deleting {
        let reason = format!("volume '{}' is being deleted and cannot be cloned", volume.name);
        return Err(Status::failed_precondition(reason));
    }
    if volume.difference().is_some() {
        return Err(Status::failed_precondition(format!(
            "the replicas of volume '{}' differ, so it cannot be cloned: see `cairn runbook ReplicasDiffer`",
            volume.name
        )));
    }
    pools::check_same(catalogue, volume.group, wanted.pool())?;
    let asked = AskedClone::new(catalogue, wanted, volume)?;
    if asked.size_bytes > 0 {
        check_volume(&request.name, asked.size_bytes, asked.replicas).map_err(refuse)?;
    }
    let encryption = match volume.encryption {
        Some(_) => WantedEncryption::Encrypted(wanted.key_name()),
        None => WantedEncryption::Plain,
    };
    if let Some(group) = wanted.existing(
        catalogue,
        asked.size_bytes,
        asked.replicas,
        encryption,
        Some(&asked.source),
    )? {
        return Ok(Creation::Exists(group));
    }
    admit_content(engine, catalogue, request).await?;
    admit_space(engine, turn, wanted, &asked.source).await?;
    // A clone reads its source's blocks from the same disks.
    let places: Vec<(NodeId, DiskId)> = volume.replicas.iter().map(|one| (one.node, one.disk)).collect();
    tracing::info!(clone = request.name, of = volume.name, "a clone is asked for");
    let key: Option<DataKey> = DataKey::of_clone(catalogue, volume, wanted.key_name())?;
    let mut policy = VolumePolicy {
        settled_pool: Some(catalogue.pool_of(volume).to_owned()),
        replicas: u32::try_from(volume.replicas_wanted()).ok(),
        // A request that leaves the replica count to the source also leaves it the spread.
        is_strict: spec
            .spread
            .unwrap_or(spec.replicas.is_none() && volume.policy.is_strict),
        ..wanted.policy()?
    };
    policy.tier.warm_pool.clone_from(&volume.policy.tier.warm_pool);
    Ok(Creation::New(Box::new(NewVolume {
        name: request.name.clone(),
        size_bytes: asked.size_bytes,
        writable_bytes: writable_bytes(&turn.seen, &places, asked.size_bytes),
        places,
        limits: wanted.limits,
        key,
        policy,
        source: Some(asked.source),
    })))
}

/// Whether the snapshot that a clone is based on has been taken, which fixes the clone's content. True for a volume
/// that is no clone.
pub(super) fn is_there(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    let Some(origin) = &volume.origin else { return true };
    let snapshot = catalogue.snapshots.get(&(origin.group, origin.snapshot));
    snapshot.is_none_or(|snapshot| snapshot.phase != SnapshotPhase::Creating)
}
