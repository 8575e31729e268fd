//! Verifies a backup by restoring it into a scratch volume.

use cairn_api::control as api;
use cairn_api::reason::Reason;
use cairn_api::spec::VolumeSpec;
use cairn_backup_core::backup::{Blocks, Side, Source as _};
use cairn_backup_core::format::{BackupId, Digest, Id, Lost, Manifest, Run};
use cairn_backup_core::{Error, Pin, Repository, Result};

use crate::cluster::{Cluster, Progress, if_found};
use crate::settings;
use crate::source::Snapshots;

/// Creates the scratch volume under a master key, or under the default one if the key service refuses that. No user
/// gets the volume, and a backup has to be verifiable when its master key is lost.
fn under_key_or_default(name: &str, create: impl Fn(&str) -> Result<api::Volume>) -> Result<api::Volume> {
    match create(name) {
        Err(Error::Refused(Reason::KeyRefused, _)) if !name.is_empty() => create(""),
        made => made,
    }
}

impl Cluster {
    /// Restores a backup into a scratch volume with one replica, compares its content with the backup's digest, and
    /// deletes it. The volume is encrypted if the original was, unless `encrypted` says otherwise. Without
    /// `bytes_per_s`, reading it back yields to the clients of its disk.
    pub fn test_restore(
        &self,
        repository: &Repository,
        id: &BackupId,
        encrypted: Option<bool>,
        bytes_per_s: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<()> {
        let manifest: Manifest = repository.manifest(id)?;
        // One name per source volume, so that the next test restore deletes what a crash has left.
        let name = format!("cairn-verify-{}", Id(repository.key().hash(id.volume.as_bytes())));
        self.discard(&name)?;
        // The scratch volume takes only the settings that restrict where the data may be.
        let is_encrypted: bool = encrypted.unwrap_or(manifest.subject.encrypted);
        let mut spec = VolumeSpec {
            size_bytes: Some(id.size_bytes),
            replicas: Some(1),
            encrypted: Some(is_encrypted),
            // The names of zones mean nothing in another cluster.
            zones: settings::of_backup(&manifest.subject)
                .zones
                .filter(|_| manifest.subject.cluster == self.id()),
            ..VolumeSpec::default()
        };
        let mut key_name = String::new();
        if let Some(live) = if_found(self.volume(&id.volume))? {
            spec.pool = Some(live.pool);
            spec.zones = live.terms.map(|terms| terms.zones);
            key_name = live.encryption.filter(|_| is_encrypted).unwrap_or_default().key_name;
        }
        // The pin is not stored, as nobody uses the volume. The origin names no target, so no worker takes it over.
        let pin = Pin {
            backup: id.clone(),
            id: Id::default(),
        };
        let volume: api::Volume = under_key_or_default(&key_name, |key_name| {
            let spec = VolumeSpec {
                key_name: Some(key_name.to_owned()),
                ..spec.clone()
            };
            let wanted = api::CreateVolumeRequest {
                restore_bytes: manifest.data_bytes(),
                ..spec.creation(&name, &VolumeSpec::default())
            };
            self.create_from(repository, &pin, id.to_string(), wanted)
        })?;
        let found: Result<(Digest, Lost)> = self.fill(repository, &volume, progress).and_then(|()| {
            let taken: Vec<api::Snapshot> = self.cut(std::slice::from_ref(&name), "restored", api::Freeze::Never)?;
            self.digest_of(repository, &taken[0], bytes_per_s)
        });
        let deleted = self.discard(&name);
        let found: (Digest, Lost) = found.inspect_err(|error| repository.note_all_damage(id, &manifest, error))?;
        if found != (manifest.digest, manifest.lost) {
            return Err(Error::Failed(format!(
                "backup {id} was read completely, but the volume that it was restored to has different content"
            )));
        }
        deleted
    }

    /// Deletes a scratch volume, if it exists.
    fn discard(&self, name: &str) -> Result<()> {
        let request = api::DeleteVolumeRequest {
            now: true,
            name: name.to_owned(),
            force: true,
            snapshots: true,
            ..Default::default()
        };
        if_found(self.call(&format!("cannot delete volume '{name}'"), async |client| {
            client.delete_volume(request.clone()).await
        }))
        .map(|_| ())
    }

    /// Reads all of a snapshot. Returns its digest and its lost blocks.
    pub(crate) fn digest_of(
        &self,
        repository: &Repository,
        snapshot: &api::Snapshot,
        bytes_per_s: Option<u64>,
    ) -> Result<(Digest, Lost)> {
        let source = Snapshots::new(self, snapshot, None, &|_, _, _| {}, bytes_per_s);
        let (mut digest, mut lost) = (Digest::default(), Lost::default());
        for change in source.changes(false, 0) {
            let blocks: std::ops::Range<u64> = change?.blocks;
            for block in blocks.clone().step_by(64) {
                let run = Run {
                    block,
                    blocks: (blocks.end - block).min(64) as u8,
                };
                let read: Blocks = source.read(Side::New, vec![run]).wait()?;
                repository.digest(&mut digest, block, &read.data);
                lost.append(&read.lost);
            }
        }
        Ok((digest, lost))
    }
}
