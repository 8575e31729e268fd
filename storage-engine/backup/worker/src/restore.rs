//! Restores a backup into a new volume. Until all of it is written and has the manifest's digest, the volume has a label that says how far it
//! is, and for which engines give it to nobody else.

use std::sync::Arc;

use bytes::Bytes;
use cairn_api::control as api;
use cairn_backup_core::backup::{Side, Source as _};
use cairn_backup_core::format::{BackupId, Digest, Id, Manifest, Run};
use cairn_backup_core::restore::{Checkpoint, Sink};
use cairn_backup_core::{Error, Pending, Repository, Result};
use cairn_client::restoring::{CLIENT, DONE, LABEL};

use crate::cluster::{Cluster, Progress, if_found};
use crate::export::{Batch, Export};
use crate::source::Snapshots;

/// What is written while as much is fetched.
const BATCH_BYTES: usize = 8 << 20;

impl Cluster {
    /// A volume as the backup's was.
    pub fn volume_for(id: &BackupId, manifest: &Manifest, name: &str) -> api::CreateVolumeRequest {
        api::CreateVolumeRequest {
            name: name.to_owned(),
            size_bytes: id.size_bytes,
            replicas: manifest.subject.replicas,
            encrypted: manifest.subject.encrypted,
            ..Default::default()
        }
    }

    /// Makes a volume, unless the same one is there.
    pub fn create(&self, volume: &api::CreateVolumeRequest) -> Result<api::Volume> {
        self.call(&format!("cannot create volume '{}'", volume.name), async |client| {
            client.create_volume(volume.clone()).await
        })
    }

    /// Whether a volume's restore of this backup has ended.
    pub fn is_restored(volume: &api::Volume, id: &BackupId) -> bool {
        volume.labels.get(DONE) == Some(&id.session.to_string())
    }

    /// How far a volume's restore of this backup is, if one has begun and not ended.
    pub fn checkpoint(volume: &api::Volume, id: &BackupId) -> Option<Checkpoint> {
        let (session, checkpoint): (Id, Checkpoint) = serde_json::from_str(volume.labels.get(LABEL)?).ok()?;
        (session == id.session && !volume.labels.contains_key(DONE)).then_some(checkpoint)
    }

    /// Writes a backup to a volume that nobody has ever attached, or goes on with that.
    pub fn restore(&self, repository: &Repository, id: &BackupId, name: &str, progress: Progress<'_>) -> Result<()> {
        let manifest: Manifest = repository.manifest(id)?;
        let (from, generation): (Checkpoint, u64) = self.persist(|| self.claim(id, name))?;
        let doing: String = format!("cannot write volume '{name}'");
        let attach = api::AttachVolumeRequest {
            name: name.to_owned(),
            client: CLIENT.to_owned(),
            generation,
            instead_of: 0,
            force: false,
        };
        let export: String = self
            .call(&doing, async |client| client.attach_volume(attach.clone()).await)?
            .export;
        let (title, all): (String, u64) = (format!("restoring {name}"), manifest.data_bytes());
        let mut writer = Writer {
            export: Export::new(self, export),
            batch: Vec::new(),
            batch_bytes: 0,
            writing: None,
            done_bytes: from.bytes,
            progress: &|done: u64| progress(&title, done, all),
            note: &|checkpoint: Checkpoint| self.note(id, name, checkpoint),
        };
        let written: Result<()> = repository.restore(id, &manifest, from, &mut writer);
        drop(writer);
        let detach = api::DetachVolumeRequest {
            name: name.to_owned(),
            force: true,
            client: CLIENT.to_owned(),
            generation,
        };
        written.and(self.call(&doing, async |client| client.detach_volume(detach.clone()).await))?;
        self.label(name, &[(LABEL, String::new()), (DONE, id.session.to_string())])
    }

    /// Where to begin, and a generation above those of earlier workers: each of them has raised the volume's epoch.
    fn claim(&self, id: &BackupId, name: &str) -> Result<(Checkpoint, u64)> {
        let volume: api::Volume = self.volume(name)?;
        let leader = volume
            .replicas
            .iter()
            .filter_map(|replica| replica.status.as_ref())
            .find(|status| status.role == "leader");
        let epoch: u64 = leader
            .ok_or_else(|| Error::Unavailable(format!("volume '{name}' has no leader")))?
            .epoch;
        if let Some(checkpoint) = Self::checkpoint(&volume, id) {
            return Ok((checkpoint, epoch + 1));
        }
        if epoch > 0
            || volume.origin.is_some()
            || volume.labels.contains_key(LABEL)
            || volume.size_bytes < id.size_bytes
        {
            return Err(Error::Conflict(format!(
                "volume '{name}' exists: a backup is restored into a new one, so choose another name"
            )));
        }
        self.note(id, name, Checkpoint::default())
            .map(|()| (Checkpoint::default(), 1))
    }

    fn note(&self, id: &BackupId, name: &str, checkpoint: Checkpoint) -> Result<()> {
        self.label(
            name,
            &[(LABEL, serde_json::json!([id.session, checkpoint]).to_string())],
        )
    }

    fn label(&self, name: &str, labels: &[(&str, String)]) -> Result<()> {
        let labels = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.clone()))
            .collect();
        let request = api::UpdateVolumeRequest {
            name: name.to_owned(),
            labels,
            strict_spread: None,
        };
        self.call(&format!("cannot label volume '{name}'"), async |client| {
            client.update_volume(request.clone()).await
        })
        .map(|_| ())
    }

    /// Deletes a volume that was made for a restore and given to nobody, if it is there.
    pub fn discard(&self, name: &str) -> Result<()> {
        let request = api::DeleteVolumeRequest {
            name: name.to_owned(),
            force: true,
            snapshots: true,
            keep_snapshots: false,
        };
        if_found(self.call(&format!("cannot delete volume '{name}'"), async |client| {
            client.delete_volume(request.clone()).await
        }))
        .map(|_| ())
    }

    /// Restores a backup into a scratch volume with one replica, compares what that then holds with the digest, and deletes it.
    pub fn rehearse(&self, repository: &Repository, id: &BackupId, progress: Progress<'_>) -> Result<()> {
        let manifest: Manifest = repository.manifest(id)?;
        // One name for each volume, so that what a crash leaves goes with the next rehearsal.
        let name: String = format!("cairn-verify-{}", Id(repository.key().hash(id.volume.as_bytes())));
        self.discard(&name)?;
        let pool: String = if_found(self.volume(&id.volume))?
            .map(|volume| volume.pool)
            .unwrap_or_default();
        self.create(&api::CreateVolumeRequest {
            replicas: 1,
            pool,
            ..Self::volume_for(id, &manifest, &name)
        })?;
        let found: Result<Digest> = self
            .restore(repository, id, &name, progress)
            .and_then(|()| self.digest(repository, &name));
        let deleted = self.discard(&name);
        if found? != manifest.digest {
            return Err(Error::Failed(format!(
                "backup {id} was read whole, but the volume that it was restored to holds something else"
            )));
        }
        deleted
    }

    fn digest(&self, repository: &Repository, volume: &str) -> Result<Digest> {
        let snapshot: api::Snapshot = self.cut(&[volume.to_owned()], "restored")?.remove(0);
        let (source, mut digest) = (Snapshots::new(self, &snapshot, "", &|_, _, _| {}), Digest::default());
        for change in source.changes(false, 0) {
            let blocks: std::ops::Range<u64> = change?.blocks;
            for block in blocks.clone().step_by(64) {
                let run = Run {
                    block,
                    blocks: (blocks.end - block).min(64) as u8,
                };
                repository.digest(&mut digest, block, &source.read(Side::New, vec![run]).wait()?);
            }
        }
        Ok(digest)
    }
}

struct Writer<'a> {
    export: Arc<Export>,
    batch: Batch,
    batch_bytes: usize,
    writing: Option<Pending<Bytes>>,
    done_bytes: u64,
    progress: &'a dyn Fn(u64),
    note: &'a dyn Fn(Checkpoint) -> Result<()>,
}

impl Writer<'_> {
    fn wait(&mut self) -> Result<()> {
        self.writing.take().map(Pending::wait).transpose()?;
        (self.progress)(self.done_bytes);
        Ok(())
    }

    fn send(&mut self) -> Result<()> {
        self.wait()?;
        self.done_bytes += std::mem::take(&mut self.batch_bytes) as u64;
        self.writing = Some(self.export.begin(std::mem::take(&mut self.batch)));
        Ok(())
    }
}

impl Sink for Writer<'_> {
    fn write(&mut self, run: Run, data: Bytes) -> Result<()> {
        self.batch_bytes += data.len();
        self.batch.push((run, Some(data)));
        if self.batch_bytes >= BATCH_BYTES {
            self.send()
        } else {
            Ok(())
        }
    }

    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<()> {
        self.send()?;
        self.wait()?;
        (self.note)(checkpoint)
    }
}
