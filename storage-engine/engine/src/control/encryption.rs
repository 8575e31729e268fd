//! Encrypted volumes: wraps and rewraps their data keys, and reports the master keys that they depend on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::reason::Reason;
use cairn_api::reserved::LOST_KEY;
use cairn_api::state::Operation;
use cairn_catalogue::commands::encryption::WantedEncryption;
use cairn_catalogue::{Catalogue, Command, NodeRecord, ServiceKind, VolumeRecord, WrappedKey};
use cairn_crypto::Owner;
use tonic::Status;

use crate::keys::{KeyError, Rewrapped, is_key_name};
use crate::peers::{convert, lookup, route, volume_state};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// How long other engines may take to ask their key services.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(3);

impl From<KeyError> for Status {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Refused { .. } => Reason::KeyRefused.refusal(error.to_string()),
            // Not `unavailable`: the client would try another engine, but it is the meta leader that needs the key
            // service.
            _ => Self::failed_precondition(error.to_string()),
        }
    }
}

/// The encryption that a creation asks for. A key's name is refused for an unencrypted volume.
pub(super) fn wanted(is_encrypted: bool, key_name: Option<&str>) -> Result<WantedEncryption<'_>, Status> {
    match (is_encrypted, key_name) {
        (false, Some(_)) => Err(Status::invalid_argument(
            "key_name is for an encrypted volume: ask for encryption, too",
        )),
        (false, None) => Ok(WantedEncryption::Plain),
        (true, name) => check_key_name(name).map(WantedEncryption::Encrypted),
    }
}

fn check_key_name(name: Option<&str>) -> Result<Option<&str>, Status> {
    match name.filter(|name| !is_key_name(name)) {
        None => Ok(name),
        Some(name) => Err(Status::invalid_argument(format!(
            "key_name is '{name}': a key's name is 1 to 63 of letters, digits, '-', '_' and '.'"
        ))),
    }
}

/// The cluster and volume that a wrapped data key is bound to.
pub fn owner(catalogue: &Catalogue, volume: GroupId) -> Result<Owner, Status> {
    let cluster = catalogue.cluster.as_ref();
    let cluster = cluster.ok_or_else(|| Status::failed_precondition("the cluster is not initialized yet"))?;
    Ok(Owner {
        cluster: cluster.id,
        volume,
    })
}

/// The data key of a new volume, and the name of the master key that is to wrap it, if one is named.
pub(super) enum DataKey {
    /// A newly generated key.
    Fresh(Option<String>),
    /// The key of a clone's source, whose blocks the clone shares.
    Source(Owner, WrappedKey, Option<String>),
}

impl DataKey {
    /// The data key of a clone, which is its source's; `None` if the source is not encrypted.
    pub(super) fn of_clone(
        catalogue: &Catalogue,
        source: &VolumeRecord,
        key_name: Option<&str>,
    ) -> Result<Option<Self>, Status> {
        let Some(key) = &source.encryption else { return Ok(None) };
        let key_name = check_key_name(key_name)?.map(str::to_owned);
        Ok(Some(Self::Source(
            owner(catalogue, source.group)?,
            key.clone(),
            key_name,
        )))
    }

    /// Wraps the key with the master key, bound to this volume.
    pub(super) async fn wrap(&self, engine: &Engine, volume: Owner) -> Result<WrappedKey, KeyError> {
        match self {
            Self::Fresh(key_name) => engine.keys.create(volume, key_name.as_deref()).await,
            Self::Source(source, key, key_name) => engine.keys.share(*source, key, volume, key_name.as_deref()).await,
        }
    }
}

/// On the meta leader: rewraps a volume's data key.
pub(super) async fn rewrap(
    engine: &Arc<Engine>,
    request: &api::RewrapVolumeRequest,
) -> Result<api::RewrapVolumeReply, Status> {
    let key_name = check_key_name(Some(request.key_name.as_str()).filter(|name| !name.is_empty()))?;
    let catalogue = engine.meta.barrier().await?;
    let kept: Option<&VolumeRecord> = catalogue
        .volumes
        .values()
        .find(|own| is_kept(&catalogue, own) && kept_name(&catalogue, own) == request.name);
    let volume: &VolumeRecord = kept.map_or_else(|| lookup::volume(&catalogue, &request.name), Ok)?;
    volume_state::check(engine, &catalogue, volume, Operation::Rewrap).await?;
    let Some(key) = &volume.encryption else {
        let text = format!("volume '{}' is not encrypted: there is nothing to rewrap", request.name);
        return Err(Status::failed_precondition(text));
    };
    let rewrapped = engine
        .keys
        .rewrap(owner(&catalogue, volume.group)?, key, key_name)
        .await?;
    let Rewrapped::Changed(new_key) = rewrapped else {
        return Ok(reply(false, key));
    };
    let command = Command::RewrapVolume {
        group: volume.group,
        replaces: key.bytes.clone(),
        key: new_key.clone(),
    };
    engine.meta.execute(&command).await?;
    tracing::info!(
        volume = volume.name, group = %volume.group, from = key.master(), to = new_key.master(), "rewrapped a volume's key"
    );
    Ok(reply(true, &new_key))
}

fn reply(changed: bool, key: &WrappedKey) -> api::RewrapVolumeReply {
    api::RewrapVolumeReply {
        changed,
        encryption: Some(convert::encryption(key)),
    }
}

type MasterKeys = BTreeMap<(ServiceKind, String), BTreeMap<u32, u32>>;

/// Whether a volume was deleted while its snapshots stay, or is in the bin.
fn is_kept(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    volume.hidden
        && !volume.deleting
        && (catalogue.has_visible_snapshots(volume.group) || catalogue.has_in_bin(volume.group))
}

/// The name under which a deleted volume is listed. Names in the bin are not unique, so those get the volume's id.
fn kept_name(catalogue: &Catalogue, volume: &VolumeRecord) -> String {
    match catalogue.has_visible_snapshots(volume.group) {
        true => volume.name.clone(),
        false => format!("{} (in the bin, id {})", volume.name, volume.group),
    }
}

/// The master keys that volumes depend on, with the number of volumes for each version. A deleted volume that remains
/// only for its clones does not count, since the clones have their own wrapped keys.
fn in_use(catalogue: &Catalogue) -> MasterKeys {
    let mut keys = MasterKeys::new();
    let is_opened = |volume: &VolumeRecord| !volume.hidden || is_kept(catalogue, volume);
    let of_volume = |volume: &VolumeRecord| {
        let key = volume.encryption.clone();
        key.filter(|key| !key.is_erased() && is_opened(volume))
    };
    for key in catalogue.volumes.values().filter_map(of_volume) {
        let versions = keys.entry((key.service, key.key_name)).or_default();
        *versions.entry(key.version).or_default() += 1;
    }
    keys
}

/// The entry for the volumes whose keys a salvage has lost, if there are any.
fn lost_keys(catalogue: &Catalogue) -> Option<api::MasterKeyUse> {
    let locked = catalogue
        .visible_volumes()
        .filter(|volume| !volume.deleting && volume.encryption.as_ref().is_some_and(WrappedKey::is_lost));
    let volumes: u32 = u32::try_from(locked.count()).unwrap_or(u32::MAX);
    (volumes > 0).then(|| api::MasterKeyUse {
        key_name: LOST_KEY.to_owned(),
        volumes,
        problem: "lost in a salvage: `cairn runbook VolumesLocked`".to_owned(),
        ..Default::default()
    })
}

/// Serves `GetKeyStatus`.
pub(super) async fn status(engine: &Arc<Engine>, request: api::GetKeyStatusRequest) -> Result<api::KeyStatus, Status> {
    if !request.before_restart {
        return survey(engine, request).await;
    }
    let obstacle: Option<String> = engine.keys.restart_obstacle(&engine.meta.view(), OTHERS_TIMEOUT).await;
    Ok(api::KeyStatus {
        restart_obstacle: obstacle.unwrap_or_default(),
        ..Default::default()
    })
}

/// Why a node could not reopen one of its encrypted volumes after a restart. An unreachable node raises no objection.
pub(super) async fn restart_obstacle(engine: &Engine, node: &NodeRecord) -> Option<String> {
    if node.id == engine.node() {
        return engine.keys.restart_obstacle(&engine.meta.view(), OTHERS_TIMEOUT).await;
    }
    if in_use(&engine.meta.view()).is_empty() || engine.planning.unreachable().contains(&node.id) {
        return None;
    }
    let mut client = engine.channels.client(&node.control_address).ok()?;
    let asked = client.get_key_status(api::GetKeyStatusRequest {
        everywhere: false,
        before_restart: true,
    });
    let reply: api::KeyStatus = tokio::time::timeout(OTHERS_TIMEOUT * 4 / 3, asked)
        .await
        .ok()?
        .ok()?
        .into_inner();
    Some(reply.restart_obstacle).filter(|why| !why.is_empty())
}

/// The key services as this engine reaches them, and the master keys that volumes depend on.
async fn survey(engine: &Arc<Engine>, request: api::GetKeyStatusRequest) -> Result<api::KeyStatus, Status> {
    route::require_cluster(engine)?;
    let catalogue = route::catalogue_soon(engine).await?;
    let others = match request.everywhere {
        true => ask_others(engine, &catalogue).await,
        false => Vec::new(),
    };
    let kept_volumes = catalogue
        .volumes
        .values()
        .filter(|volume| volume.encryption.as_ref().is_some_and(|key| !key.is_lost()) && is_kept(&catalogue, volume))
        .map(|volume| kept_name(&catalogue, volume))
        .collect();
    let services = engine.keys.services();
    let mut keys = in_use(&catalogue);
    if let Some(wraps) = services.first() {
        keys.entry((wraps.kind(), engine.keys.default_key().to_owned()))
            .or_default();
    }
    let mut uses = Vec::new();
    for ((kind, key_name), mut versions) in keys {
        let service = services.iter().find(|service| service.kind() == kind);
        let (current, problem): (Option<u32>, String) = match service {
            Some(service) => match service.current_version(&key_name).await {
                Ok(version) => (Some(version), String::new()),
                Err(error) => (None, error.to_string()),
            },
            None => (
                None,
                format!("engine '{}' has no [encryption.{}]", engine.config.name, kind.name()),
            ),
        };
        if versions.is_empty() || current.is_some() {
            versions.entry(current.unwrap_or_default()).or_default();
        }
        uses.extend(versions.into_iter().map(|(version, volumes)| api::MasterKeyUse {
            service: kind.name().to_owned(),
            key_name: key_name.clone(),
            version,
            volumes,
            current: current == Some(version),
            problem: problem.clone(),
        }));
    }
    uses.extend(lost_keys(&catalogue));
    Ok(api::KeyStatus {
        engine: engine.config.name.clone(),
        default_key: engine.keys.default_key().to_owned(),
        services: services
            .iter()
            .enumerate()
            .map(|(place, service)| api::KeyServiceStatus {
                kind: service.kind().name().to_owned(),
                description: service.describe(),
                wraps: place == 0,
            })
            .collect(),
        keys: uses,
        kept_volumes,
        others,
        restart_obstacle: String::new(),
    })
}

/// Asks the other engines for the state of their master keys. Unreachable engines are left out.
async fn ask_others(engine: &Arc<Engine>, catalogue: &Catalogue) -> Vec<api::EngineMasterKeys> {
    let others = catalogue.nodes.values().filter(|node| node.id != engine.node());
    let clients = others.filter_map(|node| engine.channels.client(&node.control_address).ok());
    let asked: Vec<_> = clients
        .map(|mut client| {
            spawn_boxed(async move {
                let request = api::GetKeyStatusRequest::default();
                tokio::time::timeout(OTHERS_TIMEOUT, client.get_key_status(request)).await
            })
        })
        .collect();
    let mut told = Vec::with_capacity(asked.len());
    for answer in asked {
        if let Ok(Ok(Ok(reply))) = answer.await {
            let api::KeyStatus { engine, keys, .. } = reply.into_inner();
            told.push(api::EngineMasterKeys { engine, keys });
        }
    }
    told
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{add_volume, sample};

    use super::*;

    #[test]
    fn the_status_counts_the_volumes_with_lost_keys() {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        assert_eq!(lost_keys(&catalogue), None);
        let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
        volume.encryption = Some(WrappedKey::lost());
        catalogue.volumes.insert(group, volume);
        assert_eq!(lost_keys(&catalogue).map(|key| key.volumes), Some(1));
    }
}
