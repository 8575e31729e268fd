//! A standby volume's settings: those of its primary, except for placement that its own cluster cannot or does not want to give it.
//!
//! Most settings are compared with the primary's in every round. Placement is inherited when the volume is created, and then follows
//! only changes on the primary, so that each cluster keeps its own pools and counts across failovers.

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::spec::{Mutability, Storage, VolumeSpec};
use cairn_backup_core::replication::Shape;
use cairn_backup_core::{Error, Result};

use crate::cluster::Cluster;
use crate::{compat, settings};

/// Where new standby volumes go.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Placement {
    /// `None` for the primary's pool if this cluster has it, and otherwise the default one.
    pub pool: Option<String>,
    /// `None` for the primary's count.
    pub replicas: Option<u32>,
}

/// The tenant comes later, with [`configure`], so that no quota refuses the creation.
pub(super) fn create(cluster: &Cluster, name: &str, shape: &Shape, size_bytes: u64, own: &Placement) -> Result<()> {
    let primary: VolumeSpec = settings::read(&shape.notes).map_or_else(
        || compat::settings_from_labels(shape.replicas, &shape.notes),
        |(_, spec)| spec,
    );
    let (_, placement): (VolumeSpec, VolumeSpec) = primary.by_inheritance();
    let create = |key_name: Option<String>| {
        let named: VolumeSpec = VolumeSpec {
            size_bytes: Some(size_bytes),
            replicas: own.replicas.or(Some(shape.replicas)),
            pool: own.pool.clone(),
            encrypted: Some(shape.encrypted),
            key_name,
            sector_size: primary.sector_size,
            ..VolumeSpec::default()
        };
        let request: api::CreateVolumeRequest = api::CreateVolumeRequest {
            actor: api::Actor::Cairn.into(),
            ..named.creation(name, &placement)
        };
        cluster.call(&format!("cannot create standby volume '{name}'"), async |client| {
            client.create_volume(request.clone()).await
        })
    };
    // The other cluster's key service may be of another kind, in which the name means nothing.
    match placement.key_name.clone().filter(|key| !key.is_empty()) {
        None => create(None),
        key => create(key).or_else(|error| match error {
            Error::Unavailable(_) => Err(error),
            _ => create(None),
        }),
    }
    .map(drop)
}

/// See [`cairn_backup_core::replication::Site::configure`].
pub(super) fn configure(
    cluster: &Cluster,
    (name, token): (&str, u64),
    shape: &Shape,
    before: Option<&Shape>,
    own: &Placement,
) -> Result<()> {
    // A primary of an earlier release only hands on the note that this cluster has sent it.
    let Some((sender, primary)) = settings::read(&shape.notes).filter(|(sender, _)| sender != cluster.id()) else {
        return Ok(());
    };
    let present: VolumeSpec = VolumeSpec::from(&cluster.volume(name)?);
    let (always, placement): (VolumeSpec, VolumeSpec) = primary.by_inheritance();
    let mut wanted: VolumeSpec =
        always.only(|setting| setting.mutability == Mutability::InPlace || setting.storage == Storage::Label);
    for key in present.labels.keys() {
        wanted.labels.entry(key.clone()).or_default();
    }
    let earlier: Option<(String, VolumeSpec)> = before.and_then(|shape| settings::read(&shape.notes));
    let moved: VolumeSpec = match earlier {
        Some((same, earlier)) if same == sender => placement.changes_from(&earlier).changes_from(&present),
        _ => VolumeSpec::default(),
    };
    let change: VolumeSpec = wanted.changes_from(&present);
    // On engines of an earlier release, a tenant's quota or a user's labels could block the rounds.
    if (change.is_empty() && moved.is_empty()) || cluster.engine_without(Feature::Spec)?.is_some() {
        return Ok(());
    }
    update(cluster, name, token, &change)?;
    for error in follow_placement(cluster, (name, token), &moved, own) {
        if matches!(error, Error::Unavailable(_)) {
            return Err(error);
        }
        tracing::warn!(volume = name, %error, "a standby volume keeps its placement, although its primary's has changed");
    }
    Ok(())
}

fn update(cluster: &Cluster, name: &str, token: u64, change: &VolumeSpec) -> Result<()> {
    if change.is_empty() {
        return Ok(());
    }
    let request: api::UpdateVolumeRequest = api::UpdateVolumeRequest {
        standby_token: Some(token),
        ..change.update(name)
    };
    let doing: String = format!("cannot give standby volume '{name}' its primary's settings");
    cluster
        .call(&doing, async |client| client.update_volume(request.clone()).await)
        .map(drop)
}

/// Tries each kind of change, and returns the errors. What the worker's flags have chosen stays.
fn follow_placement(cluster: &Cluster, (name, token): (&str, u64), moved: &VolumeSpec, own: &Placement) -> Vec<Error> {
    let doing: String = format!("cannot place standby volume '{name}' like its primary");
    let in_place: VolumeSpec = moved.only(|setting| setting.mutability == Mutability::InPlace);
    let mut errors: Vec<Error> = Vec::from_iter(update(cluster, name, token, &in_place).err());
    if let Some(replicas) = moved.replicas.filter(|_| own.replicas.is_none()) {
        let request: api::SetReplicasRequest = api::SetReplicasRequest {
            name: name.to_owned(),
            replicas,
        };
        errors.extend(
            cluster
                .call(&doing, async |client| client.set_replicas(request.clone()).await)
                .err(),
        );
    }
    if let Some(pool) = moved.pool.clone().filter(|_| own.pool.is_none()) {
        let request: api::MoveVolumeRequest = api::MoveVolumeRequest {
            name: name.to_owned(),
            pool,
            ..Default::default()
        };
        errors.extend(
            cluster
                .call(&doing, async |client| client.move_volume(request.clone()).await)
                .err(),
        );
    }
    errors
}
