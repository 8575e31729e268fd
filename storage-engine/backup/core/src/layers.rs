//! Layers, read and written as streams: one part of each is in memory, whatever the volume's size.

use std::collections::VecDeque;

use crate::error::{Error, Result, twice};
use crate::format::{Extent, Layer, ObjectId};
use crate::repository::Repository;
use crate::store::Span;

/// Extents per layer object, which cover 4 GiB of full chunks. Tests use a small limit to need little data.
const PART_EXTENTS: usize = if cfg!(test) { 16 } else { 16 << 10 };
/// The most layers that a backup has before some are merged.
const LAYERS_MAX: usize = if cfg!(test) { 3 } else { 12 };

pub(crate) fn read_part(repository: &Repository, part: ObjectId) -> Result<Vec<Extent>> {
    let key: String = part.layer();
    twice(|| {
        let sealed = repository
            .store
            .read(&key, Span::Whole)
            .wait()?
            .ok_or_else(|| Error::missing(&key))?;
        Extent::decode_all(&repository.key.open(&key, &sealed)?).ok_or_else(|| Error::altered(&key))
    })
}

struct Cursor {
    parts: VecDeque<ObjectId>,
    extents: VecDeque<Extent>,
}

impl Cursor {
    fn peek(&mut self, repository: &Repository) -> Result<Option<Extent>> {
        while self.extents.is_empty()
            && let Some(part) = self.parts.pop_front()
        {
            self.extents = read_part(repository, part)?.into();
        }
        Ok(self.extents.front().copied())
    }
}

/// A merged view of several layers, in which each block comes from the newest layer that has it.
pub(crate) struct View<'a> {
    repository: &'a Repository,
    cursors: Vec<Cursor>,
    keeps_zeros: bool,
}

impl<'a> View<'a> {
    /// A view that omits extents of zeros.
    pub(crate) fn new(repository: &'a Repository, layers: &[Layer]) -> Self {
        let cursor = |layer: &Layer| Cursor {
            parts: layer.objects().collect(),
            extents: VecDeque::new(),
        };
        Self {
            repository,
            cursors: layers.iter().map(cursor).collect(),
            keeps_zeros: false,
        }
    }

    /// A view that includes extents of zeros if there are layers `below`, whose data they hide.
    pub(crate) fn above(repository: &'a Repository, layers: &[Layer], below: &[Layer]) -> Self {
        Self {
            keeps_zeros: !below.is_empty(),
            ..Self::new(repository, layers)
        }
    }

    /// The number of the next chunk that any layer has extents in.
    pub(crate) fn peek(&mut self) -> Result<Option<u64>> {
        let mut first: Option<u64> = None;
        for cursor in &mut self.cursors {
            if let Some(extent) = cursor.peek(self.repository)? {
                first = Some(extent.run.chunk().min(first.unwrap_or(u64::MAX)));
            }
        }
        Ok(first)
    }

    /// Returns a chunk's visible extents in block order, and skips all earlier chunks.
    pub(crate) fn take(&mut self, chunk: u64) -> Result<Vec<Extent>> {
        let (mut visible, mut covered): (Vec<Extent>, u64) = (Vec::new(), 0);
        for cursor in &mut self.cursors {
            while let Some(extent) = cursor
                .peek(self.repository)?
                .filter(|extent| extent.run.chunk() <= chunk)
            {
                cursor.extents.pop_front();
                if extent.run.chunk() == chunk {
                    visible.extend(
                        extent
                            .without(covered)
                            .filter(|left| self.keeps_zeros || left.place.is_some()),
                    );
                    covered |= extent.run.mask();
                }
            }
        }
        visible.sort_unstable_by_key(|extent| extent.run.block);
        Ok(visible)
    }

    pub(crate) fn next(&mut self) -> Result<Option<Vec<Extent>>> {
        self.peek()?.map(|chunk| self.take(chunk)).transpose()
    }
}

/// Writes a session's layers, one after the other.
pub(crate) struct LayerWriter<'a> {
    repository: &'a Repository,
    layer: Layer,
    part: Vec<Extent>,
    pub(crate) stored_bytes: u64,
}

impl<'a> LayerWriter<'a> {
    pub(crate) const fn new(repository: &'a Repository, first: ObjectId) -> Self {
        Self {
            repository,
            layer: Layer {
                first,
                parts: 0,
                extents: 0,
            },
            part: Vec::new(),
            stored_bytes: 0,
        }
    }

    pub(crate) fn extend(&mut self, extents: &[Extent]) -> Result<()> {
        for extent in extents {
            self.part.push(*extent);
            if self.part.len() == PART_EXTENTS {
                self.flush()?;
            }
        }
        Ok(())
    }

    const fn next_object(&self) -> ObjectId {
        ObjectId(self.layer.first.0, self.layer.first.1 + self.layer.parts)
    }

    fn flush(&mut self) -> Result<()> {
        if self.part.is_empty() {
            return Ok(());
        }
        let (key, mut plain): (String, Vec<u8>) = (self.next_object().layer(), Vec::new());
        Extent::encode_all(&self.part, &mut plain);
        let sealed: Vec<u8> = self.repository.key.seal(&key, &plain)?;
        self.stored_bytes += sealed.len() as u64;
        self.layer.parts += 1;
        self.layer.extents += self.part.len() as u64;
        self.part.clear();
        self.repository
            .store
            .create(&key, sealed.into(), None)
            .wait()
            .map(|_| ())
    }

    /// Ends the layer, and returns it on top of `below`.
    fn close(&mut self, below: &[Layer]) -> Result<Vec<Layer>> {
        self.flush()?;
        let next = Layer {
            first: self.next_object(),
            parts: 0,
            extents: 0,
        };
        let top: Layer = std::mem::replace(&mut self.layer, next);
        Ok([top]
            .iter()
            .chain(below)
            .filter(|layer| layer.parts > 0)
            .copied()
            .collect())
    }

    /// Like `close`, but if that leaves too many layers, the newest are merged, down to the first layer that is more
    /// than twice their combined size.
    pub(crate) fn finish(&mut self, below: &[Layer]) -> Result<Vec<Layer>> {
        let layers: Vec<Layer> = self.close(below)?;
        if layers.len() <= LAYERS_MAX {
            return Ok(layers);
        }
        let above = |count: usize| layers[..count].iter().map(|layer| layer.extents).sum::<u64>();
        let count: usize = (2..layers.len())
            .find(|count| layers[*count].extents > 2 * above(*count))
            .unwrap_or(layers.len());
        let (merged, kept) = layers.split_at(count);
        let mut view = View::above(self.repository, merged, kept);
        while let Some(extents) = view.next()? {
            self.extend(&extents)?;
        }
        self.close(kept)
    }
}
