//! Checks a backup before its commit, through the same layers that a restore reads. It lists the packs that the backup needs, and compares
//! a sample of the blocks that it did not copy with the volume. The sample can reveal unreported changes and corrupt older packs.
//!
//! Part of the sample is random. The other part continues where the base's sample ended, so
//! successive backups eventually read all inherited data.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::source::{Blocks, Side, Source};
use crate::error::Result;
use crate::fetch::fetch;
use crate::format::{BLOCK, BLOCK_BYTES, BackupId, CHUNK_BLOCKS, Extent, Layer, Lost, ObjectId, Run, is_zero, runs};
use crate::layers::View;
use crate::repository::Repository;

/// The sample's size, at most 28 MiB: random extents, sequential extents, and chunks whose holes are checked.
const EXTENTS: usize = 32;
const EXTENTS_IN_TURN: usize = 64;
const CHUNKS: usize = 16;

pub(super) struct Survey {
    /// For each pack, how many of its blocks are needed, and the end offset of the last frame that has any.
    pub(super) packs: BTreeMap<ObjectId, (u64, u32)>,
    /// The block at which the next backup's sequential sample starts.
    pub(super) next_turn: u64,
    extents: Vec<Extent>,
    holes: Vec<Run>,
}

impl Survey {
    pub(super) fn of(repository: &Repository, id: &BackupId, layers: &[Layer], lost: &Lost, turn: u64) -> Result<Self> {
        let mut random = blake3::Hasher::new().update(&id.session.0).finalize_xof();
        let mut draw = || {
            let mut bytes: [u8; 8] = [0; 8];
            random.fill(&mut bytes);
            u64::from_le_bytes(bytes)
        };
        let chunks: u64 = id.size_bytes / BLOCK_BYTES / CHUNK_BLOCKS;
        let mut holes: BTreeMap<u64, u64> = (0..CHUNKS)
            .filter_map(|_| draw().checked_rem(chunks))
            .map(|chunk| (chunk, !lost.mask(chunk)))
            .collect();
        // A uniform sample: the extents that drew the lowest random numbers.
        let mut sample: BTreeMap<u64, Extent> = BTreeMap::new();
        let mut packs: BTreeMap<ObjectId, (u64, u32)> = BTreeMap::new();
        // The sequential sample, plus the extent at which the next backup's starts.
        let mut in_turn: Vec<Extent> = Vec::new();
        let mut view = View::new(repository, layers);
        while let Some(extents) = view.next()? {
            for (frame, extent) in extents
                .into_iter()
                .filter_map(|extent| Some((extent.place?.frame, extent)))
            {
                let (blocks, end) = packs.entry(frame.pack).or_default();
                *blocks += u64::from(extent.run.blocks);
                *end = (frame.offset + frame.bytes).max(*end);
                if let Some(mask) = holes.get_mut(&extent.run.chunk()) {
                    *mask &= !extent.run.mask();
                }
                if frame.pack.0 == id.session {
                    continue;
                }
                if extent.run.block >= turn && in_turn.len() <= EXTENTS_IN_TURN {
                    in_turn.push(extent);
                } else if sample.insert(draw(), extent).is_none() && sample.len() > EXTENTS {
                    sample.pop_last();
                }
            }
        }
        Ok(Self {
            packs,
            next_turn: in_turn.get(EXTENTS_IN_TURN).map_or(0, |next| next.run.block),
            extents: in_turn
                .into_iter()
                .take(EXTENTS_IN_TURN)
                .chain(sample.into_values())
                .collect(),
            holes: holes.into_iter().flat_map(|(chunk, mask)| runs(chunk, mask)).collect(),
        })
    }

    /// Leaves the sample of stored data to a later backup. Holes are still checked, which needs only the volume.
    pub(super) fn postpone_downloads(&mut self, turn: u64) {
        self.extents.clear();
        self.next_turn = turn;
    }

    pub(super) fn sampled_bytes(&self) -> u64 {
        self.extents
            .iter()
            .map(|extent| &extent.run)
            .chain(&self.holes)
            .map(|run| run.bytes() as u64)
            .sum()
    }

    /// Whether the sampled blocks equal the snapshot's. Blocks that the volume has lost are ignored.
    pub(super) fn agrees_with(&self, repository: &Repository, source: &dyn Source) -> Result<bool> {
        let holes: Blocks = source.read(Side::New, self.holes.clone()).wait()?;
        let mut agrees: bool = holes.data.chunks(BLOCK).all(is_zero);
        fetch(repository, &self.extents, |run: Run, stored: Bytes| {
            let Blocks { data, lost }: Blocks = source.read(Side::New, vec![run]).wait()?;
            let mut pairs = run.range().zip(data.chunks(BLOCK).zip(stored.chunks(BLOCK)));
            agrees &=
                data.len() == stored.len() && pairs.all(|(block, (own, kept))| own == kept || lost.contains(block));
            Ok(())
        })?;
        Ok(agrees)
    }
}
