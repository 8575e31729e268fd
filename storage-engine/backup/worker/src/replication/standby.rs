//! Gives a standby volume its primary's settings, except for placement that its own cluster cannot meet or overrides.
//!
//! Most settings are compared with the primary's in every round. Placement is inherited when the volume is created, and then follows
//! only changes on the primary, so that each cluster keeps its own pools and counts across failovers. Only a standby that has no zones, or
//! no strict spread, always tries to get its primary's.
//!
//! Placement never delays a round. What the cluster refuses is recorded in a label before the round counts, and retried
//! with every round, until it succeeds, the primary reverts it, or somebody gives the standby another value.
//!
//! A primary that was promoted by a build before 0.1.0 never got its predecessor's settings. Its defaults must not strip that
//! volume's protection. So until either volume has had all of the other's settings, a default counts only if the primary has changed to it.
//! A volume without a round has nothing to protect.

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::notes::{COPY_CONFIGURED, COPY_UNMET, LabelMap, SECTOR_SIZE, short};
use cairn_api::reason::Reason;
use cairn_api::spec::{Mutability, PLACEMENTS, SETTINGS, Setting, VolumeSpec};
use cairn_backup_core::replication::Shape;
use cairn_backup_core::{Error, Result};

use super::marks;
use crate::cluster::Cluster;
use crate::{legacy_settings, settings};

/// Where new standby volumes go.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The pool of standby volumes. `None` for the primary's pool, or the default one if this cluster has no other.
    pub pool: Option<String>,
    /// The replica count of standby volumes. `None` for the primary's count.
    pub replicas: Option<u32>,
    /// The master key of encrypted standbys, empty for the cluster's default. `None` for the primary's key name.
    pub key_name: Option<String>,
}

impl Placement {
    /// The master key of the standby of an encrypted volume. Empty if the cluster is to choose.
    pub(super) fn key_for(&self, shape: &Shape) -> Option<String> {
        let primary = || settings::read(&shape.notes).and_then(|(_, spec)| spec.key_name);
        self.key_name.clone().or_else(primary).filter(|_| shape.encrypted)
    }

    /// Removes from a change of settings those that the worker's flags override.
    fn leaves(&self, change: VolumeSpec) -> VolumeSpec {
        VolumeSpec {
            replicas: change.replicas.filter(|_| self.replicas.is_none()),
            pool: change.pool.filter(|_| self.pool.is_none()),
            ..change
        }
    }
}

/// The sector size in the labels of a volume or a round, as text.
pub(super) fn sector_size<'a>(labels: impl LabelMap<'a>) -> &'a str {
    SECTOR_SIZE.text(labels).unwrap_or("4096")
}

/// The settings that a new standby must have, apart from its size, and those that it inherits. The tenant comes later, with
/// [`configure`], so that no quota refuses the creation.
pub(super) fn first_settings(shape: &Shape, own: &Placement) -> (VolumeSpec, VolumeSpec) {
    let primary: VolumeSpec = settings::read(&shape.notes).map_or_else(
        || legacy_settings::settings_from_labels(shape.replicas, &shape.notes),
        |(_, spec)| spec,
    );
    let (_, placement): (VolumeSpec, VolumeSpec) = primary.by_inheritance();
    let named = VolumeSpec {
        replicas: own.replicas.or(Some(shape.replicas)),
        pool: own.pool.clone(),
        encrypted: Some(shape.encrypted),
        key_name: own.key_for(shape),
        sector_size: primary.sector_size,
        ..VolumeSpec::default()
    };
    (named, placement)
}

/// The primary's pool, if a new standby has landed in a different pool without anybody choosing that.
fn replaced_pool<'a>(own: &Placement, primary: &'a VolumeSpec, given: &str) -> Option<&'a str> {
    let pool: &str = primary.pool.as_deref()?;
    (own.pool.is_none() && !["", settings::DEFAULT_POOL, given].contains(&pool)).then_some(pool)
}

pub(super) fn create(cluster: &Cluster, name: &str, shape: &Shape, size_bytes: u64, own: &Placement) -> Result<()> {
    let (mut named, placement): (VolumeSpec, VolumeSpec) = first_settings(shape, own);
    named.size_bytes = Some(size_bytes);
    let request = api::CreateVolumeRequest {
        actor: api::Actor::Cairn.into(),
        ..named.creation(name, &placement)
    };
    let created: Result<api::Volume> = cluster
        .call(&format!("cannot create standby volume '{name}'"), async |client| {
            client.create_volume(request.clone()).await
        });
    if let Ok(volume) = &created
        && let Some(pool) = replaced_pool(own, &placement, &volume.pool)
    {
        tracing::warn!(
            volume = name,
            pool,
            "this cluster lacks the primary's pool, so the standby volume is in the default one"
        );
    }
    created.map(drop).map_err(|error| match error {
        // The snapshots of a deleted volume keep the name, until somebody deletes them.
        Error::Conflict(what) => Error::Locked(what),
        Error::Refused(Reason::KeyRefused, what) => Error::Locked(format!(
            "{what}; add that master key to this cluster, or choose another with --key-name (keyName in a VolumeCopy)"
        )),
        error => error,
    })
}

/// See [`cairn_backup_core::replication::Site::configure`].
pub(super) fn configure(
    cluster: &Cluster,
    (name, token): (&str, u64),
    shape: &Shape,
    before: Option<&Shape>,
    own: &Placement,
) -> Result<()> {
    let volume: api::Volume = cluster.volume(name)?;
    // Settings that came from this cluster are older than the volume's current ones, unless the volume was just
    // recreated. Rounds that builds before 0.1.0 stored may pass such settings on.
    let is_news = |(sender, _): &(String, VolumeSpec)| sender != cluster.id() || marks::is_empty(&volume);
    let Some((sender, primary)) = settings::read(&shape.notes).filter(is_news) else {
        return Ok(());
    };
    let (present, was_configured): (VolumeSpec, bool) =
        (VolumeSpec::from(&volume), COPY_CONFIGURED.is_set(&volume.labels));
    let (always, placement): (VolumeSpec, VolumeSpec) = primary.by_inheritance();
    let mut wanted: VolumeSpec = always.only(Setting::is_metadata);
    for key in present.labels.keys() {
        wanted.labels.entry(key.clone()).or_default();
    }
    let earlier: Option<VolumeSpec> = before
        .and_then(|shape| settings::read(&shape.notes))
        .and_then(|(same, earlier)| (same == sender).then_some(earlier));
    let owed: VolumeSpec = own.leaves(owed(&volume, &placement, earlier.as_ref()));
    // Keep a limit that equals the primary's tenant default: an earlier release did not record if it was explicit.
    let defaults: VolumeSpec = settings::defaults(&shape.notes, &volume);
    let all: VolumeSpec = wanted
        .changes_from(&cluster.own_settings(&volume)?)
        .only(|setting| (setting.get)(&defaults).is_none_or(|value| Some(value) != (setting.get)(&present)));
    let mut change: VolumeSpec = if was_configured || marks::is_empty(&volume) || settings::is_configured(&shape.notes)
    {
        all.clone()
    } else {
        chosen(&all, earlier.as_ref())
    };
    let becomes_configured: bool = !was_configured && change == all;
    let is_placed: bool = owed.is_empty() && !COPY_UNMET.is_set(&volume.labels);
    if change.is_empty() && is_placed && !becomes_configured {
        return Ok(());
    }
    let mut updated: Result<()> = update(cluster, name, token, &change);
    // The standby's own labels do not fit beside the primary's, so replace them.
    if let Err(Error::Invalid(_)) = updated {
        change.labels = all.labels;
        updated = update(cluster, name, token, &change);
    }
    match updated {
        Ok(()) if becomes_configured => cluster.label(name, [COPY_CONFIGURED.set(&true)])?,
        Err(Error::Unavailable(_) | Error::Conflict(_)) => return updated,
        // A refused setting must not fail the round.
        Err(error) => tracing::warn!(volume = name, %error, "a standby volume lacks a setting of its primary"),
        Ok(()) => {}
    }
    follow_placement(cluster, &volume, token, &owed)
}

/// One entry of the label [`COPY_UNMET`]: a setting's name and a hash of its `present` value. The entry lapses when
/// that value changes.
fn unmet_word(setting: &Setting, present: &VolumeSpec) -> String {
    let value: String = (setting.get)(present).unwrap_or_default();
    format!("{}:{}", setting.name, short(blake3::hash(value.as_bytes())))
}

/// The label [`COPY_UNMET`] of a volume that was refused these settings.
fn unmet_label(volume: &api::Volume, refused: &VolumeSpec) -> String {
    let present = VolumeSpec::from(volume);
    let named = SETTINGS.iter().filter(|setting| (setting.get)(refused).is_some());
    Vec::from_iter(named.map(|setting| unmet_word(setting, &present))).join(" ")
}

/// The part of its primary's `placement` that a standby should have and lacks. `earlier` has the settings from the same
/// primary's previous round.
fn owed(volume: &api::Volume, placement: &VolumeSpec, earlier: Option<&VolumeSpec>) -> VolumeSpec {
    let (present, plain) = (VolumeSpec::from(volume), VolumeSpec::from(&api::Volume::default()));
    let noted: &str = COPY_UNMET.text(&volume.labels).unwrap_or_default();
    let is_owed = |setting: &Setting| {
        let has_moved: bool = earlier.is_some_and(|earlier| (setting.get)(earlier) != (setting.get)(placement));
        let is_inherited: bool = matches!(setting.name, "zones" | "spread")
            || (marks::is_empty(volume) && setting.mutability == Mutability::InPlace);
        let word: String = unmet_word(setting, &present);
        has_moved
            || (is_inherited && (setting.get)(&present) == (setting.get)(&plain))
            || noted.split(' ').any(|own| own == word)
    };
    VolumeSpec {
        key_name: None,
        ..placement.changes_from(&present).only(is_owed)
    }
}

/// Describes the primary's placement settings that a standby still lacks after a round.
pub(super) fn unmet(volume: &api::Volume, shape: &Shape) -> Option<String> {
    let (_, primary): (String, VolumeSpec) = settings::read(&shape.notes)?;
    let lacking: VolumeSpec = owed(volume, &primary.by_inheritance().1, None);
    (!lacking.is_empty()).then(|| lacking.to_string())
}

/// The part of a change that somebody has chosen on the primary: values other than defaults, and what differs from its `earlier` round.
fn chosen(change: &VolumeSpec, earlier: Option<&VolumeSpec>) -> VolumeSpec {
    let defaults = VolumeSpec::from(&api::Volume::default());
    let mut chosen: VolumeSpec = change.only(|setting| {
        [Some(&defaults), earlier]
            .into_iter()
            .flatten()
            .any(|other| (setting.get)(other) != (setting.get)(change))
    });
    chosen
        .labels
        .retain(|key, value| !value.is_empty() || earlier.is_some_and(|earlier| earlier.labels.contains_key(key)));
    chosen
}

fn update(cluster: &Cluster, name: &str, token: u64, change: &VolumeSpec) -> Result<()> {
    if change.is_empty() {
        return Ok(());
    }
    let request = api::UpdateVolumeRequest {
        standby_token: Some(token),
        ..change.update(name)
    };
    let doing = format!("cannot give standby volume '{name}' its primary's settings");
    cluster.persist(|| cluster.update_once(&doing, &request))
}

/// Tries each group of placement changes once, and records the refused ones in a label.
fn follow_placement(cluster: &Cluster, volume: &api::Volume, token: u64, owed: &VolumeSpec) -> Result<()> {
    let name: &str = &volume.name;
    let mut refused = VolumeSpec::default();
    // The count comes first, since it decides whether a spread is possible.
    for names in std::iter::once(["replicas"].as_slice()).chain(PLACEMENTS) {
        let group: VolumeSpec = owed.only(|setting| names.contains(&setting.name));
        if !group.is_empty()
            && let Err(error) = place(cluster, name, token, &group)
        {
            tracing::debug!(volume = name, %error, "a standby volume lacks placement of its primary");
            refused = refused.or(&group);
        }
    }
    let label: String = unmet_label(volume, &refused);
    if COPY_UNMET.text(&volume.labels).unwrap_or_default() == label {
        return Ok(());
    }
    match cluster.label(name, [COPY_UNMET.set(&label)]) {
        Err(error @ Error::Unavailable(_)) => return Err(error),
        Err(error) => {
            tracing::warn!(volume = name, %error, %refused, "cannot note the placement that a standby volume lacks");
        }
        Ok(()) => {}
    }
    Ok(())
}

/// Requests a replica count, or one group of [`PLACEMENTS`], for a standby volume.
fn place(cluster: &Cluster, name: &str, token: u64, group: &VolumeSpec) -> Result<()> {
    let doing = format!("cannot place standby volume '{name}' like its primary");
    if let Some(replicas) = group.replicas {
        let request = api::SetReplicasRequest {
            name: name.to_owned(),
            replicas,
            actor: api::Actor::Cairn.into(),
        };
        return cluster
            .call_once(&doing, async |client| client.set_replicas(request.clone()).await)
            .map(drop);
    }
    if let Some(pool) = group.pool.clone() {
        let request = api::MoveVolumeRequest {
            name: name.to_owned(),
            pool,
            actor: api::Actor::Cairn.into(),
            ..Default::default()
        };
        return cluster
            .call_once(&doing, async |client| client.move_volume(request.clone()).await)
            .map(drop);
    }
    if group.spread == Some(true)
        && let Some(engine) = cluster.engine_without(Feature::StandbySpread)?
    {
        return Err(Error::Failed(format!(
            "{doing}: engine '{engine}' is of an earlier release"
        )));
    }
    let request = api::UpdateVolumeRequest {
        standby_token: Some(token),
        ..group.update(name)
    };
    cluster.update_once(&doing, &request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pool_that_nobody_chose_counts_as_replaced() {
        let primary: VolumeSpec = VolumeSpec::parse([("pool", "fast")]).unwrap();
        let mut own = Placement::default();
        assert_eq!(replaced_pool(&own, &primary, "default"), Some("fast"));
        assert_eq!(replaced_pool(&own, &primary, "fast"), None);
        own.pool = Some("default".to_owned());
        assert_eq!(replaced_pool(&own, &primary, "default"), None);
    }

    #[test]
    fn refused_placement_is_owed_until_somebody_chooses_another_value() {
        let mut volume = api::Volume {
            replicas_wanted: 1,
            ..Default::default()
        };
        let (_, before): (VolumeSpec, VolumeSpec) = VolumeSpec::from(&volume).by_inheritance();
        let [three, zoned]: [VolumeSpec; 2] =
            [("replicas", "3"), ("zones", "east")].map(|text| VolumeSpec::parse([text]).unwrap());
        assert_eq!(owed(&volume, &zoned.clone().or(&before), None), zoned);

        let after: VolumeSpec = three.clone().or(&before);
        assert!(owed(&volume, &after, None).is_empty(), "a failover imposes no count");
        assert_eq!(owed(&volume, &after, Some(&before)), three);
        let label: String = unmet_label(&volume, &three);
        volume.labels.extend([COPY_UNMET.set(&label)]);
        assert_eq!(owed(&volume, &after, Some(&after)), three);
        assert!(owed(&volume, &before, Some(&after)).is_empty());
        volume.replicas_wanted = 2;
        assert!(owed(&volume, &after, Some(&after)).is_empty());
    }

    #[test]
    fn defaults_replace_a_former_primarys_settings_only_if_they_were_chosen() {
        let plain = VolumeSpec::from(&api::Volume::default());
        let protected = VolumeSpec {
            bin_s: Some(Some(30 * 86_400)),
            points: Some(true),
            tenant: Some("shop".to_owned()),
            labels: [("team".to_owned(), "web".to_owned())].into(),
            ..plain.clone()
        };
        let mut strip: VolumeSpec = plain.changes_from(&protected);
        strip.labels.insert("team".to_owned(), String::new());
        assert_eq!((strip.bin_s, strip.points), (Some(None), Some(false)));
        assert!(chosen(&strip, None).is_empty() && chosen(&strip, Some(&plain)).is_empty());
        assert_eq!(chosen(&strip, Some(&protected)), strip);
        let protect: VolumeSpec = protected.changes_from(&plain);
        assert_eq!(chosen(&protect, None), protect);
    }
}
