//! Random access to the chunks of a backup. A layer's parts are sorted, so a binary search finds the right one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::error::Result;
use crate::fetch::fetch;
use crate::format::{Extent, Layer, Manifest, ObjectId, Run, runs};
use crate::layers::read_part;
use crate::repository::Repository;

/// The capacity of the extent cache: 32 MiB, which covers 110 GiB of full chunks.
const EXTENTS_MAX: usize = if cfg!(test) {
    40
} else {
    (32 << 20) / size_of::<Extent>()
};
/// How many layer parts have their last chunk number cached, in 3 MiB.
const ENDS_MAX: usize = 64 << 10;

type Part = Arc<Vec<Extent>>;

/// A cache of layer parts for random reads, shared by any number of backups.
#[derive(Default, Debug)]
pub struct Index {
    /// The cached parts, most recently used first.
    parts: Mutex<VecDeque<(ObjectId, Part)>>,
    last_chunks: Mutex<BTreeMap<ObjectId, u64>>,
}

impl Index {
    /// Reads all blocks of these chunks except lost ones, in any order. Runs of zeros come with empty data.
    pub fn read(&self, repository: &Repository, manifest: &Manifest, chunks: &[u64]) -> Result<Vec<(Run, Bytes)>> {
        let (mut visible, mut pieces): (Vec<Extent>, Vec<(Run, Bytes)>) = (Vec::new(), Vec::new());
        for &chunk in chunks {
            let (mut covered, mut with_data): (u64, u64) = (0, 0);
            for layer in &manifest.layers {
                for extent in self.extents(repository, layer, chunk)? {
                    for left in extent.without(covered).filter(|left| left.place.is_some()) {
                        with_data |= left.run.mask();
                        visible.push(left);
                    }
                    covered |= extent.run.mask();
                }
                if covered == u64::MAX {
                    break;
                }
            }
            pieces.extend(runs(chunk, !with_data & !manifest.lost.mask(chunk)).map(|run| (run, Bytes::new())));
        }
        fetch(repository, &visible, |run: Run, data: Bytes| {
            pieces.push((run, data));
            Ok(())
        })?;
        Ok(pieces)
    }

    /// A layer's extents in one chunk, which may span several parts.
    fn extents(&self, repository: &Repository, layer: &Layer, chunk: u64) -> Result<Vec<Extent>> {
        let ids: Vec<ObjectId> = layer.objects().collect();
        let (mut low, mut high): (usize, usize) = (0, ids.len());
        while low < high {
            let middle: usize = low.midpoint(high);
            if self.last_chunk(repository, ids[middle])? < chunk {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let mut found: Vec<Extent> = Vec::new();
        for id in &ids[low..] {
            let part: Part = self.part(repository, *id)?;
            let [start, end] =
                [chunk, chunk + 1].map(|bound| part.partition_point(|extent| extent.run.chunk() < bound));
            found.extend(&part[start..end]);
            if end < part.len() {
                break;
            }
        }
        Ok(found)
    }

    fn last_chunk(&self, repository: &Repository, id: ObjectId) -> Result<u64> {
        let known = || self.last_chunks.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(chunk) = known().get(&id) {
            return Ok(*chunk);
        }
        let chunk: u64 = self.part(repository, id)?.last().map_or(0, |extent| extent.run.chunk());
        if known().len() >= ENDS_MAX {
            known().clear();
        }
        known().insert(id, chunk);
        Ok(chunk)
    }

    fn part(&self, repository: &Repository, id: ObjectId) -> Result<Part> {
        let lock = || self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        let known: Option<Part> = lock()
            .iter()
            .find(|(kept, _)| *kept == id)
            .map(|(_, part)| Arc::clone(part));
        let part: Part = known.map_or_else(|| read_part(repository, id).map(Arc::new), Ok)?;
        let (mut parts, mut extents) = (lock(), part.len());
        parts.retain(|(kept, _)| *kept != id);
        parts.retain(|(_, kept)| {
            extents += kept.len();
            extents <= EXTENTS_MAX
        });
        parts.push_front((id, Arc::clone(&part)));
        Ok(part)
    }
}
