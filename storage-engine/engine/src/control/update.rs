//! Changes a volume's settings, all or none. It runs on the meta leader.

use std::sync::Arc;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control::{self as api, Actor};
use cairn_api::holder::Holder;
use cairn_api::spec::{Mutability, SETTINGS, Storage, VolumeSpec};
use cairn_api::state::Operation;
use cairn_catalogue::planner::{admission, record_of};
use cairn_catalogue::{Catalogue, Command, TenancyCommand, Update, VolumeRecord};
use tonic::Status;

use super::admission::{Turn, rejected, turn};
use super::{exempt, inheritance, settings, terms};
use crate::peers::survey::{self, Survey};
use crate::peers::{convert, volume_state};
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
    let asked: VolumeSpec = VolumeSpec {
        zones: Some(convert::terms(request.terms.as_ref()).zones),
        ..request.terms.unwrap_or_default().into()
    };
    apply(
        engine,
        &request.name,
        &asked.only(|setting| names.contains(&setting.name)),
        None,
    )
    .await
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
    let update: Update = Update::new(volume.group, &volume.policy.terms, change);
    let mut zone_turn: Option<Turn<'_>> = None;
    if let Some((old, new)) = &update.terms {
        terms::check_new(&engine.config, &catalogue, old, new)?;
        if volume.policy.settled_pool.is_none() || volume.policy.replicas.is_none() {
            engine.meta.execute(&record_of(&catalogue, volume)).await?;
        }
        if new.zones != old.zones {
            let Turn { catalogue, seen, .. } = zone_turn.insert(turn(engine).await?);
            let command: Command = TenancyCommand::SetTerms(volume.group, old.clone(), new.clone()).into();
            admission::zone_change(catalogue, seen, volume.group, &command).map_err(rejected)?;
        }
    }
    let actor: Actor = match standby_token {
        Some(token) => confirm_worker(engine, &catalogue, volume, token).await?,
        None => Actor::Unspecified,
    };
    commit(engine, &update, actor).await?;
    if zone_turn.take().is_some() || update.is_strict == Some(true) {
        engine.planning.lock_planner().await.plan_soon();
    }
    engine.signals.wake();
    settings::present(engine, volume.group).await
}

/// Keeps a worker that was paused from giving a promoted volume the settings of an old round.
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

/// Commits an update as one command.
pub(super) async fn commit(engine: &Engine, update: &Update, actor: Actor) -> Result<(), Status> {
    let mut update: Update = update.clone();
    update.limits.is_explicit = settings::records_explicit_limits(engine);
    exempt::execute(engine, &update.into(), actor).await?;
    Ok(())
}
