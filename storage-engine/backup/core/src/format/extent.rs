//! Extents: the locations of a volume's blocks. No extent crosses a chunk boundary, so a 64-bit mask can describe a chunk's blocks.

use bytes::{Buf as _, BufMut as _};

use super::names::{Id, ObjectId};

/// The size of a block, which is the granularity of change tracking.
pub const BLOCK_BYTES: u64 = 4096;
pub(crate) const BLOCK: usize = 4096;
/// The blocks in a chunk (256 KiB), and the most blocks in a compressed frame.
pub const CHUNK_BLOCKS: u64 = 64;
const EXTENT_BYTES: usize = 54;

/// A keyed hash of content.
pub(crate) type Hash = [u8; 16];

pub(crate) fn is_zero(block: &[u8]) -> bool {
    block == [0; BLOCK]
}

/// A range of consecutive blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The number of the first block.
    pub block: u64,
    /// The number of blocks, at most 64.
    pub blocks: u8,
}

impl Run {
    /// The run's length in bytes.
    pub fn bytes(self) -> usize {
        usize::from(self.blocks) * BLOCK
    }

    /// The run's block numbers.
    pub fn range(self) -> std::ops::Range<u64> {
        self.block..self.block + u64::from(self.blocks)
    }

    pub(crate) const fn chunk(self) -> u64 {
        self.block / CHUNK_BLOCKS
    }

    pub(crate) fn mask(self) -> u64 {
        u64::MAX >> (CHUNK_BLOCKS - u64::from(self.blocks)) << (self.block % CHUNK_BLOCKS)
    }

    /// The positions of the run's blocks within their chunk.
    pub(crate) fn indices(self) -> std::ops::Range<usize> {
        let first = (self.block % CHUNK_BLOCKS) as usize;
        first..first + usize::from(self.blocks)
    }
}

/// The runs of a chunk's blocks whose bits are set.
pub(crate) fn runs(chunk: u64, mut mask: u64) -> impl Iterator<Item = Run> {
    std::iter::from_fn(move || {
        let first: u32 = mask.trailing_zeros();
        let run = Run {
            block: chunk * CHUNK_BLOCKS + u64::from(first),
            blocks: u8::try_from(mask.checked_shr(first)?.trailing_ones()).ok()?,
        };
        mask &= !run.mask();
        Some(run)
    })
}

/// Blocks that were compressed and encrypted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Frame {
    pub(crate) pack: ObjectId,
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

/// The location of an extent's data in a pack.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Place {
    pub(crate) frame: Frame,
    /// The number of blocks in the frame that precede the extent.
    pub(crate) skip: u8,
}

/// A run of a volume's blocks, and where its data is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) run: Run,
    /// `None` for zeros.
    pub(crate) place: Option<Place>,
    /// The content hash. `None` for zeros, and for the remainder of a partly overwritten extent.
    pub(crate) hash: Option<Hash>,
}

impl Extent {
    pub(crate) const fn zeros(run: Run) -> Self {
        Self {
            run,
            place: None,
            hash: None,
        }
    }

    pub(crate) fn pack(&self) -> Option<ObjectId> {
        self.place.map(|place| place.frame.pack)
    }

    /// The parts of the extent outside the blocks that the mask `covered` selects.
    pub(crate) fn without(self, covered: u64) -> impl Iterator<Item = Self> {
        runs(self.run.chunk(), self.run.mask() & !covered).map(move |run: Run| {
            let skipped = ((run.block - self.run.block) % CHUNK_BLOCKS) as u8;
            let place: Option<Place> = self.place.map(|place| Place {
                skip: place.skip + skipped,
                ..place
            });
            Self {
                run,
                place,
                hash: self.hash.filter(|_| run == self.run),
            }
        })
    }

    pub(crate) fn encode_all(extents: &[Self], out: &mut Vec<u8>) {
        out.reserve(extents.len() * EXTENT_BYTES);
        for extent in extents {
            let Place { frame, skip } = extent.place.unwrap_or_default();
            out.put_u64_le(extent.run.block);
            out.put_slice(&[extent.run.blocks, skip]);
            out.put_slice(&frame.pack.0.0);
            for number in [frame.pack.1, frame.offset, frame.bytes] {
                out.put_u32_le(number);
            }
            out.put_slice(&extent.hash.unwrap_or_default());
        }
    }

    pub(crate) fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        bytes.chunks(EXTENT_BYTES).map(Self::decode).collect()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != EXTENT_BYTES {
            return None;
        }
        let run = Run {
            block: bytes.get_u64_le(),
            blocks: bytes.get_u8(),
        };
        let skip: u8 = bytes.get_u8();
        let pack = ObjectId(Id(bytes.get_u128().to_be_bytes()), bytes.get_u32_le());
        let frame = Frame {
            pack,
            offset: bytes.get_u32_le(),
            bytes: bytes.get_u32_le(),
        };
        let hash: Hash = bytes.try_into().ok()?;
        let fits = |first: u64| run.blocks > 0 && first + u64::from(run.blocks) <= CHUNK_BLOCKS;
        (fits(run.block % CHUNK_BLOCKS) && fits(skip.into())).then_some(Self {
            run,
            place: (frame.bytes > 0).then_some(Place { frame, skip }),
            hash: (hash != Hash::default()).then_some(hash),
        })
    }
}
