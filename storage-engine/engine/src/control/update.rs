//! Changes a volume's settings, all or none. It runs on the meta leader.
//!
//! Each request becomes a [`VolumeSpec`] with the settings to change, and is committed as one [`Update`].

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control::{self as api, Actor};
use cairn_api::features::Feature;
use cairn_api::holder::Holder;
use cairn_api::ids::GroupId;
use cairn_api::spec::{Mutability, SETTINGS, Storage, VolumeSpec};
use cairn_api::state::Operation;
use cairn_catalogue::planner::{admission, record_of};
use cairn_catalogue::{Catalogue, Command, Terms, Update, VolumeRecord};
use tonic::Status;

use super::admission::{Turn, rejected, turn};
use super::{exempt, inheritance, terms, volumes};
use crate::peers::survey::{self, Survey};
use crate::peers::{feature_gates, volume_state};
use crate::state::Engine;

/// Serves `UpdateVolume`.
pub(super) async fn serve(engine: &Arc<Engine>, request: api::UpdateVolumeRequest) -> Result<api::Volume, Status> {
    let mut change: VolumeSpec = VolumeSpec::parse(&request.settings).map_err(Status::invalid_argument)?;
    change.spread = change.spread.or(request.strict_spread);
    change.labels.extend(request.labels);
    for setting in SETTINGS.iter().filter(|setting| (setting.get)(&change).is_some()) {
        let remedy: String = match setting.mutability {
            Mutability::InPlace => continue,
            // A standby gets other content when its primary is replaced by a volume of the same name.
            Mutability::Fixed if setting.storage == Storage::Label && request.standby_token.is_some() => continue,
            Mutability::Fixed => "it is chosen when a volume is created".to_owned(),
            Mutability::By(command) => format!("`{command}` changes it"),
        };
        return Err(Status::invalid_argument(format!(
            "{} cannot be updated: {remedy}",
            setting.name
        )));
    }
    let volume: api::Volume = apply(engine, &request.name, &change, request.standby_token).await?;
    Ok(api::Volume {
        settings_applied: true,
        ..volume
    })
}

/// Serves `SetTerms`, which is an update of the parts that it names.
pub(super) async fn set_terms(engine: &Arc<Engine>, request: api::SetTermsRequest) -> Result<api::Volume, Status> {
    let mut names: Vec<&str> = Vec::new();
    for part in &request.parts {
        names.extend_from_slice(match part.as_str() {
            "tenant" => &["tenant"],
            "zones" => &["zones"],
            "follows" => &["locality"],
            "cold" => &["cold-pool", "cold-after"],
            "sleep" => &["sleep-target", "sleep-after"],
            _ => {
                return Err(Status::invalid_argument(format!(
                    "'{part:.80}' is not a part of the terms: choose from tenant, zones, follows, cold and sleep"
                )));
            }
        });
    }
    let change = VolumeSpec::from(request.terms.unwrap_or_default()).only(|setting| names.contains(&setting.name));
    apply(engine, &request.name, &change, None).await
}

/// Serves `LimitVolume`, which is an update of the QoS limits. Zero removes a limit.
pub(super) async fn limit(engine: &Arc<Engine>, request: api::LimitVolumeRequest) -> Result<api::Volume, Status> {
    let limit = |value: u64| (value > 0).then_some(value);
    let change = VolumeSpec {
        iops: request.iops.map(limit),
        bandwidth: request.bytes_per_s.map(limit),
        burst_ms: request.burst_ms,
        ..VolumeSpec::default()
    };
    apply(engine, &request.name, &change, None).await
}

async fn apply(
    engine: &Arc<Engine>,
    name: &str,
    change: &VolumeSpec,
    standby_token: Option<u64>,
) -> Result<api::Volume, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = volume_state::admit(engine, &catalogue, name, Operation::Change).await?;
    if standby_token.is_some() {
        inheritance::check_standby(&engine.config, &catalogue, volume, change)?;
    }
    let update = Update::new(volume.group, &volume.policy.terms, change);
    let mut zone_turn: Option<Turn<'_>> = None;
    if let Some((old, new)) = &update.terms {
        terms::check_new(&engine.config, &catalogue, old, new)?;
        if volume.policy.settled_pool.is_none() || volume.policy.replicas.is_none() {
            engine.meta.execute(&record_of(&catalogue, volume)).await?;
        }
        if new.zones != old.zones {
            let Turn { catalogue, seen, .. } = zone_turn.insert(turn(engine).await?);
            // Only the placement is tried here. The quota judges the whole update when it is committed.
            let trial = Update {
                group: volume.group,
                terms: update.terms.clone(),
                ..Update::default()
            };
            let trial = Command::Exempt(Command::from(trial).into());
            admission::zone_change(catalogue, seen, volume.group, &trial).map_err(rejected)?;
        }
    }
    let actor: Actor = match standby_token {
        Some(token) => confirm_worker(engine, &catalogue, volume, token).await?,
        None => Actor::Unspecified,
    };
    commit(engine, update, actor).await?;
    if zone_turn.take().is_some() || change.spread == Some(true) {
        engine.planning.lock_planner().await.plan_soon();
    }
    engine.signals.wake();
    volumes::after_change(engine, volume.group).await
}

/// Checks that a copy's worker still holds the standby, so that a paused worker cannot give a promoted volume the
/// settings of an old round.
async fn confirm_worker(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    token: u64,
) -> Result<Actor, Status> {
    let worker: ClientId =
        ClientId::new(STANDBY, token).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    if Holder::from_api(&volume_state::leader(volume, &seen)?.holder) != worker.into() {
        return Err(Status::aborted(format!(
            "volume '{}' was fenced again, or promoted",
            volume.name
        )));
    }
    Ok(Actor::Cairn)
}

/// Whether a limit may be recorded as explicit. An engine that ignores that record would let it follow the default.
pub(super) fn records_explicit_limits(engine: &Engine) -> bool {
    feature_gates::are_known(engine, &engine.meta.view(), Feature::ExplicitLimits)
}

/// Marks the limits that a repeated creation names as explicit, where the volume has them without the mark.
///
/// A refusal would be wrong: the record does not tell a followed default from a limit that the same request set under
/// an earlier release.
pub(super) async fn mark_limits_explicit(engine: &Engine, group: GroupId, named: &VolumeSpec) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.view();
    let Some(volume) = catalogue.volumes.get(&group) else {
        return Ok(());
    };
    let (limits, explicit) = (volume.limits, volume.policy.explicit);
    let unmarked = |limit: Option<u64>, is_marked: bool| limit.filter(|_| !is_marked).map(Some);
    let change = VolumeSpec {
        iops: unmarked(limits.iops, explicit.iops).filter(|own| Some(*own) == named.iops),
        bandwidth: unmarked(limits.bytes_per_s, explicit.bytes_per_s).filter(|own| Some(*own) == named.bandwidth),
        ..VolumeSpec::default()
    };
    if !change.is_empty() && records_explicit_limits(engine) {
        set(engine, group, &change, Actor::Unspecified).await?;
    }
    Ok(())
}

/// Sets labels as a step of one of Cairn's own procedures. An empty value removes a label.
pub(super) async fn label(engine: &Engine, group: GroupId, labels: BTreeMap<String, String>) -> Result<(), Status> {
    let change = VolumeSpec {
        labels,
        ..VolumeSpec::default()
    };
    set(engine, group, &change, Actor::Cairn).await
}

/// Commits a change without checking the volume's state. It must name none of the [`Terms`], which need [`apply`].
pub(super) async fn set(engine: &Engine, group: GroupId, change: &VolumeSpec, actor: Actor) -> Result<(), Status> {
    commit(engine, Update::new(group, &Terms::default(), change), actor).await
}

async fn commit(engine: &Engine, mut update: Update, actor: Actor) -> Result<(), Status> {
    update.limits.is_explicit = records_explicit_limits(engine);
    exempt::execute(engine, &update.into(), actor).await?;
    Ok(())
}
