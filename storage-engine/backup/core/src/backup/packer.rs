//! Turns blocks into frames, packs and a layer.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};

use super::known::Known;
use super::plan::Job;
use super::source::Blocks;
use crate::error::{Error, Result};
use crate::fetch::fetch;
use crate::format::{
    BLOCK, BLOCK_BYTES, Extent, Footer, Frame, Hash, Id, Lost, ObjectId, Place, Run, compression, runs,
};
use crate::layers::LayerWriter;
use crate::mutation::Mutation;
use crate::repository::Repository;
use crate::store::Pending;

/// A pack is closed when its frames reach this many bytes, or its footer reaches `PACK_EXTENTS` extents.
const PACK_BYTES: usize = if cfg!(test) { 200 } else { 30 << 20 };
const PACK_EXTENTS: usize = 16 << 10;
/// Extra buffer capacity for a pack's last frames and its footer.
const PACK_SLACK_BYTES: usize = PACK_BYTES / 15;
const FRAME_BYTES: usize = if cfg!(test) { 8 } else { 64 } * BLOCK;
/// Pack uploads in flight while the next pack is filled.
const UPLOADS_MAX: usize = 2;
/// The most chunks with lost blocks that a manifest lists, which limits that list to 2 MiB.
const LOST_CHUNKS_MAX: usize = if cfg!(test) { 20 } else { 64 << 10 };

pub(super) struct Packer<'a> {
    repository: &'a Repository,
    pub(super) known: Known<'a>,
    pub(super) layer: LayerWriter<'a>,
    /// The footer of the open pack, so far.
    pub(super) footer: Footer,
    /// The unreadable blocks that the backup lacks.
    pub(super) lost: Lost,
    /// The blocks of `lost` that the base backup lacks too, and that were not written since.
    pub(super) still_lost: Lost,
    id: ObjectId,
    pack: BytesMut,
    frame: Vec<u8>,
    /// Which of the footer's extents are in the open frame.
    framed: Vec<usize>,
    uploads: VecDeque<(Pending<bool>, Bytes)>,
}

/// Takes the blocks of a mask from the front of what was read.
fn split(mask: u64, read: &mut Blocks) -> Bytes {
    read.data.split_to(mask.count_ones() as usize * BLOCK)
}

/// Maps the consecutive blocks in `data` to the chunk positions that `mask` selects. The other positions get zeros.
fn spread(mask: u64, mut data: &[u8]) -> [&[u8]; 64] {
    std::array::from_fn(|index| {
        (mask >> index & 1 == 1)
            .then(|| data.split_off(..BLOCK))
            .flatten()
            .unwrap_or(&[0; BLOCK])
    })
}

impl<'a> Packer<'a> {
    pub(super) fn new(repository: &'a Repository, session: Id, known: Known<'a>, footer: Footer) -> Self {
        Self {
            repository,
            known,
            layer: LayerWriter::new(repository, ObjectId(session, 0)),
            footer,
            lost: Lost::default(),
            still_lost: Lost::default(),
            id: ObjectId(session, 0),
            pack: BytesMut::new(),
            frame: Vec::new(),
            framed: Vec::new(),
            uploads: VecDeque::new(),
        }
    }

    /// Resumes after a pack of an earlier attempt, if that pack starts where this attempt has got to. Otherwise the
    /// pack's content is only used for deduplication.
    pub(super) fn resume(&mut self, mut earlier: Footer) -> Result<()> {
        self.known.learn(&earlier.extents);
        let own: &Footer = &self.footer;
        if (&earlier.snapshot, earlier.base, earlier.chunks.start) == (&own.snapshot, own.base, own.chunks.end) {
            self.layer.extend(&std::mem::take(&mut earlier.extents))?;
            earlier.chunks.start = earlier.chunks.end;
            earlier.figures.resumed_bytes = earlier.figures.stored_bytes;
            self.footer = earlier;
        }
        Ok(())
    }

    /// Stores what differs in a chunk, whose blocks are taken from the front of `new` and `old`.
    pub(super) fn add(&mut self, job: &Job, new: &mut Blocks, old: &mut Blocks) -> Result<()> {
        let (lost_new, lost_old): (u64, u64) = (new.lost.mask(job.chunk), old.lost.mask(job.chunk));
        self.note_lost(job.chunk, lost_new & job.changed)?;
        self.still_lost
            .insert(job.chunk, lost_new & job.changed & job.still_lacking);
        let kept: BTreeMap<usize, Bytes> = self.fetch_earlier(job, lost_old | lost_new & !job.changed)?;
        let (new, old): (Bytes, Bytes) = (split(job.new, new), split(job.old, old));
        let (mut new, mut old): ([&[u8]; 64], [&[u8]; 64]) = (spread(job.new, &new), spread(job.old, &old));
        for (&index, data) in kept.iter().filter(|_| !Mutation::LostBaseTakenForZeros.is_on()) {
            match job.changed >> index & 1 {
                1 => old[index] = data,
                _ => new[index] = data,
            }
        }
        self.store(job, &new, &old)
    }

    fn note_lost(&mut self, chunk: u64, mask: u64) -> Result<()> {
        self.lost.insert(chunk, mask);
        if mask != 0 && !Mutation::LossResumed.is_on() {
            self.footer.base = Some(self.id.0);
        }
        if self.lost.chunk_count() > LOST_CHUNKS_MAX {
            return Err(Error::Failed(format!(
                "the volume has lost blocks in more than {LOST_CHUNKS_MAX} chunks of 256 KiB, which is the most that a backup lists: see `cairn runbook BlocksLost`, or save the rest with `cairn disk export`"
            )));
        }
        Ok(())
    }

    /// Downloads the blocks that `mask` selects from the previous backup, keyed by their positions in the chunk.
    fn fetch_earlier(&self, job: &Job, mask: u64) -> Result<BTreeMap<usize, Bytes>> {
        let mut found: BTreeMap<usize, Bytes> = BTreeMap::new();
        if mask != 0 {
            let wanted: Vec<Extent> = job.earlier.iter().flat_map(|extent| extent.without(!mask)).collect();
            fetch(self.repository, &wanted, |run: Run, data: Bytes| {
                found.extend(run.indices().zip(data.chunks(BLOCK).map(|block| data.slice_ref(block))));
                Ok(())
            })?;
        }
        Ok(found)
    }

    fn store(&mut self, job: &Job, new: &[&[u8]; 64], old: &[&[u8]; 64]) -> Result<()> {
        let key = &self.repository.key;
        let (mut hashes, mut stored, mut zeros): ([Hash; 64], u64, u64) = ([Hash::default(); 64], 0, 0);
        for (index, block) in runs(job.chunk, job.changed | job.forced).flat_map(|run| run.indices().zip(run.block..)) {
            let bit: u64 = 1 << index;
            let differs: bool = job.changed & bit != 0 && new[index] != old[index];
            if differs || job.forced & bit != 0 {
                hashes[index] = key.block_hash(new[index]);
                *if hashes[index] == Hash::default() {
                    &mut zeros
                } else {
                    &mut stored
                } |= bit;
            }
            if differs {
                self.footer.digest.add(key.term(block, &hashes[index]));
                self.footer
                    .digest
                    .subtract(key.term(block, &key.block_hash(old[index])));
            }
        }
        self.footer.extents.extend(runs(job.chunk, zeros).map(Extent::zeros));
        for run in runs(job.chunk, stored) {
            let hash: Hash = key.hash(hashes[run.indices()].as_flattened());
            let place: Place = match self.known.find(&hash, &job.earlier) {
                Some(place) => place,
                None => self.append(run, &new[run.indices()])?,
            };
            self.footer.extents.push(Extent {
                run,
                place: Some(place),
                hash: Some(hash),
            });
            if self.frame.len() >= FRAME_BYTES {
                self.close_frame()?;
            }
        }
        self.footer.figures.changed_bytes += u64::from(job.changed.count_ones()) * BLOCK_BYTES;
        self.footer.figures.read_bytes += u64::from(job.new.count_ones() + job.old.count_ones()) * BLOCK_BYTES;
        self.footer.chunks.end = job.chunk + 1;
        if self.pack.len() >= PACK_BYTES || self.footer.extents.len() >= PACK_EXTENTS {
            self.close_pack()?;
        }
        Ok(())
    }

    /// Appends the next extent's blocks to the open frame. The frame's location is filled in when it is closed.
    fn append(&mut self, run: Run, blocks: &[&[u8]]) -> Result<Place> {
        if self.frame.len() + run.bytes() > FRAME_BYTES {
            self.close_frame()?;
        }
        let skip: u8 = u8::try_from(self.frame.len() / BLOCK).map_err(Error::internal)?;
        blocks.iter().for_each(|block| self.frame.extend_from_slice(block));
        self.framed.push(self.footer.extents.len());
        Ok(Place {
            frame: Frame::default(),
            skip,
        })
    }

    fn close_frame(&mut self) -> Result<()> {
        if self.frame.is_empty() {
            return Ok(());
        }
        if self.pack.is_empty() {
            self.pack.reserve(PACK_BYTES + PACK_SLACK_BYTES);
        }
        let offset: u32 = length(&self.pack)?;
        let mut sealed: Vec<u8> = compression::compress(&self.frame).map_err(Error::internal)?;
        self.repository
            .key
            .pack_cipher(&self.id.pack())?
            .seal(offset, &mut sealed)?;
        let frame = Frame {
            pack: self.id,
            offset,
            bytes: length(&sealed)?,
        };
        for index in self.framed.drain(..) {
            let extent: &mut Extent = &mut self.footer.extents[index];
            extent.place = extent.place.map(|place| Place { frame, ..place });
            self.known.learn(&[*extent]);
        }
        self.pack.extend_from_slice(&sealed);
        self.frame.clear();
        Ok(())
    }

    fn close_pack(&mut self) -> Result<()> {
        self.close_frame()?;
        self.footer.extents.sort_unstable_by_key(|extent| extent.run.block);
        self.footer.figures.stored_bytes += self.pack.len() as u64;
        let key: String = self.id.pack();
        let footer: Vec<u8> = self
            .repository
            .key
            .seal(&key, &self.footer.encode().map_err(Error::internal)?)?;
        self.footer.figures.stored_bytes += footer.len() as u64 + 4;
        self.pack.extend_from_slice(&footer);
        self.pack.extend_from_slice(&length(&footer)?.to_le_bytes());
        let pack: Bytes = std::mem::take(&mut self.pack).freeze();
        self.await_uploads(UPLOADS_MAX - 1)?;
        self.uploads
            .push_back((self.repository.store.create(&key, pack.clone(), None), pack));
        self.id.1 += 1;
        self.footer.chunks.start = self.footer.chunks.end;
        self.layer.extend(&std::mem::take(&mut self.footer.extents))
    }

    /// Waits until at most `left` uploads are in flight. The next pack reuses the buffer of a finished upload, because
    /// fresh pages cost a third of a backup's CPU time.
    fn await_uploads(&mut self, left: usize) -> Result<()> {
        let count: usize = self.uploads.len().saturating_sub(left);
        for (upload, pack) in self.uploads.drain(..count) {
            // Only this session writes these keys, so an existing object comes from a retried request.
            upload.wait()?;
            self.pack = pack.try_into_mut().unwrap_or_default();
            self.pack.clear();
        }
        Ok(())
    }

    /// Returns once all packs are in the store.
    pub(super) fn finish(&mut self) -> Result<()> {
        if !self.footer.extents.is_empty() {
            self.close_pack()?;
        }
        self.await_uploads(if Mutation::CommitBeforeUploads.is_on() {
            UPLOADS_MAX
        } else {
            0
        })
    }
}

fn length(bytes: &[u8]) -> Result<u32> {
    u32::try_from(bytes.len()).map_err(Error::internal)
}
