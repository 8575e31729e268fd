//! An in-memory disk that stores everything except client data, and counts the written bytes by purpose.
//!
//! All client data in a benchmark comes from one buffer ([`Payload`]). So a block either contains that data, which
//! takes one bit to record, or something else, which is stored as the core wrote it. Disks of hundreds of gigabytes
//! therefore fit in memory, and data reads copy nothing.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::DiskId;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_format::segment::{HeadKind, SegmentHeader};
use cairn_format::superblock::Geometry;

use crate::solo::Disk;

const BLOCK: usize = 4096;
const BLOCK_U64: u64 = BLOCK as u64;
/// The longest request of a client, and the longest read of a core.
const PAYLOAD_BYTES: usize = 4 << 20;

/// What clients write: every block of it is the same.
#[derive(Debug, Clone)]
pub struct Payload(Bytes);

impl Payload {
    /// The first `bytes` of the payload.
    ///
    /// # Panics
    /// If that is more than 4 MiB.
    pub fn of(&self, bytes: usize) -> Bytes {
        self.0.slice(..bytes)
    }

    fn holds(&self, buffer: &Bytes) -> bool {
        // Garbage collection writes copies.
        self.0.as_ptr_range().contains(&buffer.as_ptr()) || self.0.starts_with(buffer)
    }
}

impl Default for Payload {
    fn default() -> Self {
        Self(Bytes::from(vec![0x5A; PAYLOAD_BYTES]))
    }
}

/// Bytes written, by purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Written {
    /// Clients' data in the log.
    pub payload: u64,
    /// The log's frame and segment headers, with all records that carry no data.
    pub headers: u64,
    /// Data that collection has moved, with its names and the headers of its segments.
    pub moved: u64,
    /// Pages, tables and anchors of checkpoints.
    pub checkpoints: u64,
}

impl Written {
    /// The sum over all purposes.
    pub const fn total(&self) -> u64 {
        self.payload + self.headers + self.moved + self.checkpoints
    }

    /// What was written since `before`.
    #[must_use]
    pub const fn since(&self, before: &Self) -> Self {
        Self {
            payload: self.payload - before.payload,
            headers: self.headers - before.headers,
            moved: self.moved - before.moved,
            checkpoints: self.checkpoints - before.checkpoints,
        }
    }
}

/// A disk in memory that records one bit for each block of client data.
#[derive(Debug)]
pub struct MemoryDisk {
    geometry: Geometry,
    payload: Payload,
    /// One bit for each block, set if it contains client data.
    is_payload: Vec<u64>,
    others: HashMap<u64, Bytes>,
    /// What each segment was last begun for.
    kinds: Vec<HeadKind>,
    written: Written,
    read_bytes: u64,
    requests: u64,
}

impl MemoryDisk {
    /// A disk as formatting leaves it.
    pub fn formatted(geometry: Geometry, disk: DiskId) -> Self {
        let anchors = ANCHOR_OFFSETS.map(|offset| (offset / BLOCK_U64, Anchor::formatted(disk).encode()));
        let words = usize::try_from(geometry.end() / BLOCK_U64 / 64 + 1).expect("a disk that fits");
        Self {
            geometry,
            payload: Payload::default(),
            is_payload: vec![0; words],
            others: HashMap::from(anchors),
            kinds: vec![HeadKind::Hot; geometry.segment_count as usize],
            written: Written::default(),
            read_bytes: 0,
            requests: 0,
        }
    }

    /// What clients are to write.
    pub const fn payload(&self) -> &Payload {
        &self.payload
    }

    /// What was written so far.
    pub const fn written(&self) -> Written {
        self.written
    }

    /// Reads and writes so far.
    pub const fn requests(&self) -> u64 {
        self.requests
    }

    fn has_payload(&self, block: u64) -> bool {
        let (word, bit) = place(block);
        self.is_payload[word] & bit != 0
    }

    fn set_payload(&mut self, block: u64, is_payload: bool) {
        let (word, bit) = place(block);
        if is_payload {
            self.is_payload[word] |= bit;
        } else {
            self.is_payload[word] &= !bit;
        }
    }
}

impl Disk for MemoryDisk {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    fn write(&mut self, offset: u64, buffers: &[Bytes]) {
        self.requests += 1;
        let segment = self.geometry.segment_of(offset).map(|segment| segment as usize);
        if let (Some(segment), Some(first)) = (segment, buffers.first())
            && self.geometry.segment_offset(u32::try_from(segment).expect("a segment")) == offset
            && let Ok(header) = SegmentHeader::decode(&first[..BLOCK])
        {
            self.kinds[segment] = header.head;
        }
        let kind = segment.map(|segment| self.kinds[segment]);
        let mut block = offset / BLOCK_U64;
        for buffer in buffers {
            let is_payload = self.payload.holds(buffer);
            let count = match kind {
                Some(HeadKind::Hot) if is_payload => &mut self.written.payload,
                Some(HeadKind::Hot) => &mut self.written.headers,
                Some(HeadKind::Cold) => &mut self.written.moved,
                Some(HeadKind::Index) | None => &mut self.written.checkpoints,
            };
            *count += buffer.len() as u64;
            for at in (0..buffer.len()).step_by(BLOCK) {
                self.set_payload(block, is_payload);
                if is_payload {
                    self.others.remove(&block);
                } else {
                    self.others.insert(block, buffer.slice(at..at + BLOCK));
                }
                block += 1;
            }
        }
    }

    fn read(&mut self, offset: u64, length: u32) -> Bytes {
        self.read_bytes += u64::from(length);
        self.requests += 1;
        let length = length as usize;
        let first = offset / BLOCK_U64;
        let blocks = first..first + (length / BLOCK) as u64;
        if length <= PAYLOAD_BYTES && blocks.clone().all(|block| self.has_payload(block)) {
            return self.payload.of(length);
        }
        let mut bytes = BytesMut::with_capacity(length);
        for block in blocks {
            match self.others.get(&block) {
                Some(other) => bytes.extend_from_slice(other),
                None if self.has_payload(block) => bytes.extend_from_slice(&self.payload.0[..BLOCK]),
                None => bytes.resize(bytes.len() + BLOCK, 0),
            }
        }
        bytes.freeze()
    }
}

fn place(block: u64) -> (usize, u64) {
    let word = usize::try_from(block / 64).expect("a block of the disk");
    (word, 1 << (block % 64))
}
