//! Reads blocks of one region. A failed read costs only the blocks that really cannot be read.

use bytes::Bytes;
use cairn_api::ids::DiskId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::error::FormatError;
use cairn_format::frame::{self, Frame};
use cairn_format::superblock::Geometry;

pub(crate) const BLOCK: usize = BLOCK_SIZE as usize;

/// Blocks that a [`Window`] reads at once: many small frames, but little of the payload of a long one.
const WINDOW_BLOCKS: u64 = 32;

/// A disk that can only be read.
pub trait Device {
    /// Exactly `length` bytes from `offset` on, both multiples of 4 KiB; `None` if any of them cannot be read.
    fn read(&self, offset: u64, length: usize) -> Option<Bytes>;
}

/// The disk holds an intact structure that this build does not know. Skipping it as corrupt would give wrong data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NewerFormat(FormatError);

/// Maps corruption to `None`, and a structure of a newer format to an error.
pub(crate) fn intact<T>(decoded: Result<T, FormatError>) -> Result<Option<T>, NewerFormat> {
    match decoded {
        Err(error) if error.is_newer() => Err(NewerFormat(error)),
        decoded => Ok(decoded.ok()),
    }
}

/// One region of a device.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) device: &'a dyn Device,
    pub(crate) disk: DiskId,
    /// The byte offset of the region on the device.
    pub(crate) start: u64,
    pub(crate) geometry: Geometry,
}

impl Source<'_> {
    pub(crate) fn read(&self, block: u64, blocks: usize) -> Option<Bytes> {
        let end: u64 = block.checked_add(blocks as u64)?;
        if blocks == 0 || end > self.geometry.end() / BLOCK_BYTES {
            return None;
        }
        self.device.read(self.start + block * BLOCK_BYTES, blocks * BLOCK)
    }

    /// Reads consecutive blocks, with `None` for each unreadable one. If the whole read fails, they are retried one by
    /// one.
    pub(crate) fn read_each(&self, block: u64, blocks: usize) -> Vec<Option<Bytes>> {
        let all: Option<Bytes> = self.read(block, blocks);
        let one = |at: usize| match &all {
            Some(all) => Some(all.slice(at * BLOCK..(at + 1) * BLOCK)),
            None => self.read(block + at as u64, 1),
        };
        (0..blocks).map(one).collect()
    }

    /// The blocks of a segment, from its header on.
    pub(crate) fn blocks_of(&self, segment: u32) -> std::ops::Range<u64> {
        self.geometry.segment_offset(segment) / BLOCK_BYTES..self.geometry.segment_end(segment) / BLOCK_BYTES
    }

    /// Decodes the frame at `block`, given that block's content; `None` unless the frame is intact and was written for
    /// this location.
    pub(crate) fn frame(&self, block: u64, first: &Bytes) -> Result<Option<Frame>, NewerFormat> {
        let is_own: bool = frame::claims_of(first).is_some_and(|(disk, _)| disk == self.disk);
        let header: Option<Bytes> = match frame::header_bytes_of(first) {
            Ok(BLOCK) if is_own => Some(Bytes::copy_from_slice(first)),
            Ok(bytes) if is_own => self.read(block, bytes / BLOCK),
            _ => None,
        };
        let Some(header) = header else { return Ok(None) };
        Ok(intact(frame::decode(&header))?.filter(|frame| frame.info.block == block))
    }
}

/// A read-ahead buffer for scanning a segment.
pub(crate) struct Window<'a> {
    source: Source<'a>,
    first: u64,
    end: u64,
    blocks: Vec<Option<Bytes>>,
}

impl<'a> Window<'a> {
    pub(crate) fn new(source: Source<'a>, segment: u32) -> Self {
        Self {
            source,
            first: 0,
            end: source.blocks_of(segment).end,
            blocks: Vec::new(),
        }
    }

    /// A block of the segment; `None` if it cannot be read.
    #[allow(clippy::cast_possible_truncation, reason = "places within the window")]
    pub(crate) fn block(&mut self, block: u64) -> Option<Bytes> {
        if !(self.first..self.first + self.blocks.len() as u64).contains(&block) {
            self.first = block;
            self.blocks = self
                .source
                .read_each(block, WINDOW_BLOCKS.min(self.end - block) as usize);
        }
        self.blocks[(block - self.first) as usize].clone()
    }

    pub(crate) fn frame(&mut self, block: u64) -> Result<Option<Frame>, NewerFormat> {
        self.block(block)
            .map_or(Ok(None), |first| self.source.frame(block, &first))
    }
}
