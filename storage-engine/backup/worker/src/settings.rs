//! A volume's settings as its backups and the rounds of its copy store them.
//!
//! They are one JSON value among the backup's labels or the round's notes.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_api::notes::{COPY_CONFIGURED, Change, SETTINGS};
use cairn_api::spec::VolumeSpec;
use cairn_backup_core::Result;
use cairn_backup_core::format::Subject;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::legacy_settings::settings_from_labels;

pub(crate) const DEFAULT_POOL: &str = "default";

#[derive(Serialize, Deserialize)]
struct Note {
    cluster: String,
    settings: BTreeMap<String, String>,
    /// The I/O limits that the volume had from its tenant's defaults, and that `settings` therefore lacks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    defaults: BTreeMap<String, String>,
    /// Whether the volume had the label [`COPY_CONFIGURED`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_configured: bool,
}

fn parse(notes: &BTreeMap<String, String>) -> Option<Note> {
    serde_json::from_str(SETTINGS.text(notes)?).ok()
}

/// The settings stored in these notes, with the id of the cluster that they came from.
pub(crate) fn read(notes: &BTreeMap<String, String>) -> Option<(String, VolumeSpec)> {
    parse(notes).map(|note| (note.cluster, VolumeSpec::read_known(note.settings)))
}

/// The I/O limits that a primary had from its tenant's defaults, except those that its standby has set explicitly.
pub(crate) fn defaults(notes: &BTreeMap<String, String>, standby: &api::Volume) -> VolumeSpec {
    let all: VolumeSpec = VolumeSpec::read_known(parse(notes).into_iter().flat_map(|note| note.defaults));
    VolumeSpec {
        iops: all.iops.filter(|_| standby.iops_explicit != Some(true)),
        bandwidth: all.bandwidth.filter(|_| standby.bandwidth_explicit != Some(true)),
        ..all
    }
}

/// Whether these notes are of a volume that has had all of its primary's settings.
pub(crate) fn is_configured(notes: &BTreeMap<String, String>) -> bool {
    parse(notes).is_some_and(|note| note.is_configured)
}

/// The settings that a backup's volume had, as far as they were stored. The size is omitted: the backup's id has it.
pub fn of_backup(subject: &Subject) -> VolumeSpec {
    let stored: Option<VolumeSpec> = read(&subject.labels).map(|(_, spec)| spec);
    VolumeSpec {
        size_bytes: None,
        encrypted: Some(subject.encrypted),
        ..stored.unwrap_or_else(|| settings_from_labels(subject.replicas, &subject.labels))
    }
}

fn lacks_pool(pools: &[api::Pool], named: &VolumeSpec, inherited: &VolumeSpec) -> bool {
    let has_choice: bool = pools.iter().any(|pool| pool.name != DEFAULT_POOL);
    let wanted: Option<&str> = named
        .pool
        .as_deref()
        .or(inherited.pool.as_deref().filter(|_| has_choice));
    let name: &str = wanted.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_POOL);
    !pools
        .iter()
        .any(|pool| pool.name == name && pool.nodes >= named.replicas.unwrap_or(1))
}

impl Cluster {
    /// A volume's settings, without the limits that are its tenant's defaults: those belong to the quota, and change with it.
    pub(crate) fn own_settings(&self, volume: &api::Volume) -> Result<VolumeSpec> {
        let mut spec = VolumeSpec::from(volume);
        if spec.iops.flatten().or(spec.bandwidth.flatten()).is_some()
            && let Some(quota) = self.tenant(volume)?.and_then(|tenant| tenant.quota)
        {
            spec = VolumeSpec::without_default_limits(volume, quota.default_iops, quota.default_bytes_per_s);
        }
        Ok(spec)
    }

    /// The key and value of the note with a volume's settings.
    pub(crate) fn note_settings(&self, volume: &api::Volume) -> Result<Change> {
        let own: VolumeSpec = self.own_settings(volume)?;
        let note = Note {
            cluster: self.id().to_owned(),
            settings: own.texts().collect(),
            defaults: VolumeSpec::from(volume).changes_from(&own).texts().collect(),
            is_configured: COPY_CONFIGURED.is_set(&volume.labels),
        };
        Ok(SETTINGS.set(&serde_json::json!(note).to_string()))
    }

    /// Whether the pool of a volume with these settings seems to be missing or to have too few nodes.
    ///
    /// Only an actual creation gets the engines' verdict. So a caller that creates several volumes begins with a
    /// doubtful one, whose refusal then leaves nothing behind. A wrong guess changes only the order.
    pub fn may_lack_pool(&self, named: &VolumeSpec, inherited: &VolumeSpec) -> bool {
        let listed: Result<api::ListPoolsReply> = self.call_once("cannot list pools", async |client| {
            client.list_pools(api::ListPoolsRequest::default()).await
        });
        listed.is_ok_and(|reply| lacks_pool(&reply.pools, named, inherited))
    }
}
