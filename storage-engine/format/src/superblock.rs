//! The superblock: a disk's identity and geometry, so that a reinstalled node can find its replicas by scanning its disks.
//!
//! There are two copies, in the first and the last whole block of the device. An update increments the generation and writes one copy
//! after the other, each durably. The newest valid copy is current.
//!
//! A disk's regions are consecutive. Each is laid out like a disk without regions, with its own anchors and segments.
//!
//! A disk without regions expands with its device, by more segments at its end. Nothing else on it changes: the last
//! checkpoint does not list them as free, so recovery takes them for segments without live blocks, and the next
//! checkpoint frees them.

use bytes::{BufMut, Bytes};
use cairn_api::ids::{ClusterId, DiskId, NodeId, REGIONS_MAX};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, has_grown};

use crate::error::FormatError;
use crate::sealed_block;
use crate::wire::Reader;

const STRUCTURE: &str = "superblock";
/// The first eight bytes of a Cairn disk: `CAIRNDSK`.
pub const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNDSK");
/// The version of the disk format that this build reads and writes.
pub const FORMAT_VERSION: u16 = 1;
/// Flag: the disk has several regions, whose count is the last field. Builds that do not know the flag refuse the disk.
const FLAG_REGIONS: u16 = 1;
/// Length of an encoded superblock in bytes.
pub const SUPERBLOCK_BYTES: usize = BLOCK_SIZE as usize;
/// The default segment size: large enough that the header and the unused tail are negligible, and small enough for
/// garbage collection. Small disks use less, see [`segment_size_for`].
pub const SEGMENT_SIZE_DEFAULT: u64 = 64 << 20;
/// The smallest segment size, which fits the longest entry (1 MiB), its frame header and the segment header.
pub const SEGMENT_SIZE_MIN: u64 = 2 << 20;
/// The largest segment size. Block numbers within a larger segment would still fit, but garbage collection would be too
/// coarse.
pub const SEGMENT_SIZE_MAX: u64 = 1 << 30;
/// The default offset of the first segment. The first MiB is reserved for the superblock, the anchors and future
/// structures.
pub const SEGMENTS_START_DEFAULT: u64 = 1 << 20;
/// The fewest segments of a disk: four in reserve, one each for the log and for moved blocks, two for a checkpoint and
/// the one that it replaces, and as many again for data.
pub const SEGMENT_COUNT_MIN: u32 = 16;
/// The smallest disk: both superblocks and the fewest segments a log can live with.
pub const DEVICE_BYTES_MIN: u64 = SEGMENTS_START_DEFAULT + SEGMENT_COUNT_MIN as u64 * SEGMENT_SIZE_MIN + BLOCK_BYTES;
/// Segments are shrunk, down to the minimum size, until a disk has this many, because garbage collection frees whole
/// segments.
const SEGMENT_COUNT_WANTED: u64 = 64;

/// A disk that was formatted with small segments cannot expand beyond this many, because startup reads each one.
const SHORT_SEGMENTS_MAX: u32 = 1 << 16;

/// The segment size for a device of `device_size` bytes: 64 MiB from 4 GiB on, and down to 2 MiB below.
pub const fn segment_size_for(device_size: u64) -> u64 {
    let mut size = SEGMENT_SIZE_DEFAULT;
    while size > SEGMENT_SIZE_MIN && device_size / size < SEGMENT_COUNT_WANTED {
        size /= 2;
    }
    size
}

/// Where the segments of a disk are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Geometry {
    /// Byte offset of the first segment; a multiple of the block.
    pub segments_start: u64,
    /// Length of each segment in bytes; a multiple of the block.
    pub segment_size: u64,
    /// The number of segments.
    pub segment_count: u32,
}

impl Geometry {
    /// The geometry with as many segments as fit on a device of `device_size` bytes.
    pub fn for_device(device_size: u64, segment_size: u64) -> Result<Self, FormatError> {
        let space = second_copy_offset(device_size).saturating_sub(SEGMENTS_START_DEFAULT);
        let segment_count = u32::try_from(space / segment_size.max(1)).unwrap_or(u32::MAX);
        let geometry = Self {
            segments_start: SEGMENTS_START_DEFAULT,
            segment_size,
            segment_count,
        };
        geometry.check(device_size)?;
        Ok(geometry)
    }

    /// Byte offset of a segment.
    pub const fn segment_offset(&self, segment: u32) -> u64 {
        assert!(segment < self.segment_count);
        self.segments_start + segment as u64 * self.segment_size
    }

    /// Byte offset just after a segment.
    pub const fn segment_end(&self, segment: u32) -> u64 {
        self.segment_offset(segment) + self.segment_size
    }

    /// Byte offset just after the last segment.
    pub const fn end(&self) -> u64 {
        self.segments_start + self.segment_count as u64 * self.segment_size
    }

    /// The segment that holds the byte at `offset`, if one does.
    pub fn segment_of(&self, offset: u64) -> Option<u32> {
        let within = offset.checked_sub(self.segments_start)?;
        u32::try_from(within / self.segment_size)
            .ok()
            .filter(|segment| *segment < self.segment_count)
    }

    /// Blocks in a segment, its header block included.
    pub const fn segment_blocks(&self) -> u64 {
        self.segment_size / BLOCK_BYTES
    }

    fn check(&self, device_size: u64) -> Result<(), FormatError> {
        let refuse = |field, found, expected| {
            Err(FormatError::OutOfRange {
                structure: STRUCTURE,
                field,
                found,
                expected,
            })
        };
        if !self.segment_size.is_multiple_of(BLOCK_BYTES)
            || !(SEGMENT_SIZE_MIN..=SEGMENT_SIZE_MAX).contains(&self.segment_size)
        {
            return refuse(
                "segment size",
                self.segment_size,
                "a multiple of 4 KiB from 2 MiB to 1 GiB",
            );
        }
        if !self.segments_start.is_multiple_of(BLOCK_BYTES) || self.segments_start < BLOCK_BYTES {
            return refuse(
                "start of segments",
                self.segments_start,
                "a multiple of 4 KiB behind the superblock",
            );
        }
        if self.segment_count < SEGMENT_COUNT_MIN {
            return refuse(
                "segment count",
                u64::from(self.segment_count),
                "at least 16: the device is too small",
            );
        }
        let length = u64::from(self.segment_count).checked_mul(self.segment_size);
        let end = length.and_then(|length| self.segments_start.checked_add(length));
        if end.is_none_or(|end| end > second_copy_offset(device_size)) {
            return refuse(
                "segment count",
                u64::from(self.segment_count),
                "no more than the device has room for",
            );
        }
        Ok(())
    }
}

/// A disk's identity and layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// The cluster that owns the disk; NIL while no cluster has claimed it.
    pub cluster: ClusterId,
    /// The node that owns the disk; NIL while it is unclaimed.
    pub node: NodeId,
    /// The disk's id, generated when it was formatted.
    pub disk: DiskId,
    /// Size of the device in bytes when it was formatted, or when the disk was last expanded.
    pub device_size: u64,
    /// Where the segments of a region are, from its start.
    pub geometry: Geometry,
    /// The number of regions (shards with their own log), 1 to [`REGIONS_MAX`].
    pub regions: u8,
    /// Rises with each update. Of the two copies, the one with the higher generation is current.
    pub generation: u64,
    /// When the disk was formatted, in seconds since 1970.
    pub created_unix_s: u64,
}

/// Byte offset of the second copy on a device of `device_size` bytes: its last whole block.
pub const fn second_copy_offset(device_size: u64) -> u64 {
    (device_size & !(BLOCK_BYTES - 1)).saturating_sub(BLOCK_BYTES)
}

impl Superblock {
    /// The superblock of a disk that no cluster has claimed yet.
    pub fn unclaimed(
        disk: DiskId,
        device_size: u64,
        segment_size: u64,
        created_unix_s: u64,
    ) -> Result<Self, FormatError> {
        Ok(Self {
            cluster: ClusterId::NIL,
            node: NodeId::NIL,
            disk,
            device_size,
            geometry: Geometry::for_device(device_size, segment_size)?,
            regions: 1,
            generation: 1,
            created_unix_s,
        })
    }

    /// This superblock with the device divided into `regions` regions.
    pub fn divided(self, regions: u8) -> Result<Self, FormatError> {
        let geometry = Geometry::for_device(self.device_size / u64::from(regions.max(1)), self.geometry.segment_size)?;
        Self {
            geometry,
            regions,
            ..self
        }
        .checked()
    }

    /// This superblock expanded to a device of `device_size` bytes; `None` if the device is no larger, or the disk
    /// cannot expand that far.
    pub fn grown(self, device_size: u64) -> Option<Self> {
        let space: u64 = second_copy_offset(device_size).checked_sub(self.geometry.segments_start)?;
        let segment_count: u32 = u32::try_from(space / self.geometry.segment_size).ok()?;
        let can_grow: bool = self.regions == 1
            && (self.geometry.segment_size >= SEGMENT_SIZE_DEFAULT || segment_count <= SHORT_SEGMENTS_MAX);
        (can_grow && has_grown(self.device_size, device_size)).then_some(Self {
            device_size,
            geometry: Geometry {
                segment_count,
                ..self.geometry
            },
            generation: self.generation + 1,
            ..self
        })
    }

    fn checked(self) -> Result<Self, FormatError> {
        if !(1..=REGIONS_MAX).contains(&self.regions) {
            return Err(FormatError::OutOfRange {
                structure: STRUCTURE,
                field: "regions",
                found: self.regions.into(),
                expected: "1 to 8",
            });
        }
        self.geometry
            .check(self.device_size / u64::from(self.regions))
            .map(|()| self)
    }

    /// Byte offset of a region.
    pub const fn region_start(&self, number: u8) -> u64 {
        assert!(number < self.regions);
        number as u64 * self.geometry.end()
    }

    /// Whether no cluster has claimed the disk.
    pub const fn is_unclaimed(&self) -> bool {
        self.cluster.is_nil()
    }

    /// The 4 KiB to be written at offset 0 and at [`second_copy_offset`]; page-aligned.
    pub fn encode(&self) -> Bytes {
        sealed_block::seal(MAGIC, |block| {
            block.put_u16_le(FORMAT_VERSION);
            block.put_u16_le(if self.regions > 1 { FLAG_REGIONS } else { 0 });
            block.put_slice(&self.cluster.to_bytes());
            block.put_slice(&self.node.to_bytes());
            block.put_slice(&self.disk.to_bytes());
            block.put_u64_le(self.device_size);
            block.put_u64_le(self.geometry.segment_size);
            block.put_u64_le(self.geometry.segments_start);
            block.put_u32_le(self.geometry.segment_count);
            block.put_u64_le(self.generation);
            block.put_u64_le(self.created_unix_s);
            if self.regions > 1 {
                block.put_u8(self.regions);
            }
        })
    }

    /// Decodes one copy: exactly 4 KiB.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = sealed_block::open(STRUCTURE, MAGIC, bytes)?;
        reader.version(FORMAT_VERSION)?;
        let flags: u16 = reader.u16("flags")?;
        if flags & !FLAG_REGIONS != 0 {
            return Err(reader.unknown("flags", flags.into(), "1 regions"));
        }
        let superblock = Self {
            cluster: reader.cluster("cluster")?,
            node: reader.node("node")?,
            disk: reader.disk("disk")?,
            device_size: reader.u64("device size")?,
            geometry: decode_geometry(&mut reader)?,
            generation: reader.u64("generation")?,
            created_unix_s: reader.u64("time of formatting")?,
            regions: if flags == 0 { 1 } else { reader.u8("regions")? },
        };
        reader.reserved(reader.remaining())?;
        if superblock.disk.is_nil() {
            return Err(reader.out_of_range("disk", 0, "an id that is not nil"));
        }
        if flags != 0 && superblock.regions == 1 {
            return Err(reader.out_of_range("regions", 1, "several, with that flag"));
        }
        superblock.checked()
    }
}

fn decode_geometry(reader: &mut Reader<'_>) -> Result<Geometry, FormatError> {
    Ok(Geometry {
        segment_size: reader.u64("segment size")?,
        segments_start: reader.u64("start of segments")?,
        segment_count: reader.u32("segment count")?,
    })
}

/// Why neither copy of a disk's superblock can be chosen.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChooseError {
    /// Neither copy can be used.
    #[error("neither copy of the superblock can be used; the first: {first}; the second: {second}")]
    Neither {
        /// Why the first copy cannot be decoded.
        first: Box<FormatError>,
        /// Why the second copy cannot be decoded.
        second: Box<FormatError>,
    },
    /// One copy was written by a newer build: an upgrade has begun that this build must not undo.
    #[error("one copy of the superblock is of a newer format ({0}): use the newer build")]
    Newer(FormatError),
    /// Both copies are valid, but of different disks: the device was cut from, or joined with, another.
    #[error("the two copies of the superblock name different disks, {first} and {second}: reformat the disk")]
    Different {
        /// The disk that the first copy names.
        first: DiskId,
        /// The disk that the second copy names.
        second: DiskId,
    },
}

/// Decodes both copies of the superblock, and returns the valid one with the highest generation.
pub fn choose(first: &[u8], second: &[u8]) -> Result<Superblock, ChooseError> {
    match (Superblock::decode(first), Superblock::decode(second)) {
        (Ok(first), Ok(second)) if first.disk != second.disk => Err(ChooseError::Different {
            first: first.disk,
            second: second.disk,
        }),
        (Ok(first), Ok(second)) => Ok(if second.generation > first.generation {
            second
        } else {
            first
        }),
        (Ok(_), Err(newer)) | (Err(newer), Ok(_)) if newer.is_newer() => Err(ChooseError::Newer(newer)),
        (Ok(valid), Err(_)) | (Err(_), Ok(valid)) => Ok(valid),
        (Err(first), Err(second)) => Err(ChooseError::Neither {
            first: Box::new(first),
            second: Box::new(second),
        }),
    }
}
