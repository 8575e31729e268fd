//! Reads a backup, to restore or to verify it. Each frame is authenticated, and the whole is compared with the manifest's digest.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Damage, Error, Result};
use crate::fetch::fetch;
use crate::format::{BLOCK, BackupId, CHUNK_BLOCKS, Digest, Extent, Manifest, Run};
use crate::layers::View;
use crate::repository::Repository;

/// The blocks that are fetched between two checkpoints: 1 GiB, whose extents take at most 35 MiB of memory.
pub(crate) const WINDOW_BLOCKS: u64 = if cfg!(test) { 40 } else { 256 << 10 };

/// The position from which an interrupted restore resumes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Checkpoint {
    chunk: u64,
    digest: Digest,
    /// The bytes restored so far.
    pub bytes: u64,
}

impl Checkpoint {
    /// All data below this block has been written.
    pub const fn block(&self) -> u64 {
        self.chunk * CHUNK_BLOCKS
    }
}

/// The destination of a restore: a volume that is initially empty.
pub trait Sink {
    /// Starts a write. No block is written twice.
    fn write(&mut self, run: Run, data: Bytes) -> Result<()>;
    /// Waits for all writes, so that the restore can resume from this checkpoint after a crash.
    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<()>;
}

impl Repository {
    /// Writes a backup's data to `sink`, from a checkpoint on. The caller marks the blocks of [`Manifest::lost`] first.
    /// A corrupt object is recorded, so that later backups do not reuse it.
    pub fn restore(&self, id: &BackupId, manifest: &Manifest, from: Checkpoint, sink: &mut dyn Sink) -> Result<()> {
        self.copy(id, manifest, from, sink)
            .map_err(|error| self.explain(id, error))
    }

    /// Reads a whole backup, reporting bytes to `progress`. Marks all corrupt objects, and fails with the first.
    pub fn verify(&self, id: &BackupId, manifest: &Manifest, progress: &dyn Fn(u64)) -> Result<()> {
        let footers = |()| manifest.pack_ids().try_for_each(|pack| self.footer(pack).map(drop));
        self.copy(id, manifest, Checkpoint::default(), &mut Counter(progress))
            .and_then(footers)
            .map_err(|error| self.explain(id, error))
            .inspect_err(|error| self.note_all_damage(id, manifest, error))
    }

    /// If `first` reports corruption, finds and marks all of the backup's bad objects, so the next backup avoids them.
    pub fn note_all_damage(&self, id: &BackupId, manifest: &Manifest, first: &Error) {
        if matches!(first, Error::Damaged { .. })
            && let Ok(notes) = self.list_notes()
        {
            // The caller reports the first error, even if no more objects can be read or marked.
            let _ = manifest.keys().try_for_each(|key| match self.read_all(&key) {
                Err(error @ Error::Damaged { .. }) => self.add_note(&notes, &error, id.session),
                read => read,
            });
        }
    }

    /// Adds blocks of a volume to its digest.
    pub fn digest(&self, digest: &mut Digest, first: u64, data: &[u8]) {
        for (number, block) in (first..).zip(data.chunks(BLOCK)) {
            digest.add(self.key.term(number, &self.key.block_hash(block)));
        }
    }

    fn copy(&self, id: &BackupId, manifest: &Manifest, mut done: Checkpoint, sink: &mut dyn Sink) -> Result<()> {
        let mut view = View::new(self, &manifest.layers);
        while view.peek()?.is_some() {
            let (mut window, mut blocks): (Vec<Extent>, u64) = (Vec::new(), 0);
            while blocks < WINDOW_BLOCKS
                && let Some(next) = view.peek()?
            {
                let chunk: u64 = next.max(done.chunk);
                for extent in view.take(chunk)? {
                    blocks += u64::from(extent.run.blocks);
                    window.push(extent);
                }
                done.chunk = chunk + 1;
            }
            fetch(self, &window, |run: Run, data: Bytes| {
                self.digest(&mut done.digest, run.block, &data);
                done.bytes += data.len() as u64;
                sink.write(run, data)
            })?;
            sink.checkpoint(done)?;
        }
        if done.digest == manifest.digest {
            return Ok(());
        }
        // Blame the top layer, so that no later backup builds on it.
        let key: String = manifest
            .layers
            .first()
            .map_or_else(|| id.manifest(), |layer| layer.first.layer());
        Err(Error::Damaged {
            key,
            how: Damage::WrongDigest,
        })
    }

    fn explain(&self, id: &BackupId, error: Error) -> Error {
        if !matches!(error, Error::Damaged { .. }) {
            return error;
        }
        match self.backups(Some(&id.volume)) {
            Ok(backups)
                if backups.contains(id) || self.pins().is_ok_and(|pins| pins.keys().any(|pin| pin.backup == *id)) =>
            {
                // With read-only credentials the note fails, and the caller still gets the error.
                let _ = self.note_damage(&error, id.session);
                error
            }
            Ok(_) => Error::NotFound(format!("backup {id} was deleted while it was read")),
            Err(absence) => absence,
        }
    }
}

struct Counter<'a>(&'a dyn Fn(u64));

impl Sink for Counter<'_> {
    fn write(&mut self, _: Run, data: Bytes) -> Result<()> {
        (self.0)(data.len() as u64);
        Ok(())
    }

    fn checkpoint(&mut self, _: Checkpoint) -> Result<()> {
        Ok(())
    }
}
