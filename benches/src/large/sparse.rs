//! An aged disk for a real engine: a [`Layout`] in a sparse file.
//!
//! The file is formatted, an engine creates its volumes on it and stops, and then the file is aged. Pages, directory and
//! table are stored. Payload is zeros, and stays holes. The heads of all cold chunks would take twice the space of the
//! pages, so they are stored only for the emptiest segments, which garbage collection takes first.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_core::config::Limits;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_format::segment::HeadKind;
use cairn_format::superblock::{self, Geometry, SUPERBLOCK_BYTES, Superblock};

use super::layout::Layout;
use super::{checkpoint, limits};
use crate::solo::{DISK, Disk, DiskModel, Solo};

/// Creates an empty disk. Unlike `cairn disk format`, this reserves no space.
pub fn format(path: &Path, disk_bytes: u64) {
    let superblock: Superblock =
        Superblock::unclaimed(DISK, disk_bytes, superblock::segment_size_for(disk_bytes), 0).expect("a valid size");
    let file: File = File::create_new(path).expect("a new file");
    file.set_len(disk_bytes).expect("a sparse file");
    let mut disk: FileDisk = FileDisk {
        file,
        superblock,
        read_bytes: 0,
    };
    for offset in ANCHOR_OFFSETS {
        disk.write(offset, &[Anchor::formatted(DISK).encode()]);
    }
    for offset in [0, superblock::second_copy_offset(disk_bytes)] {
        disk.write(offset, &[superblock.encode()]);
    }
}

/// Fills the cluster's first volume, which has so many blocks, and leaves the disk just where garbage collection
/// starts. That finds chunk heads in its next `victims` segments. No volume may have been written to.
pub fn age(path: &Path, blocks: u64, map_bytes_max: u64, victims: usize) {
    let (disk, limits): (FileDisk, Limits) = (FileDisk::open(path), limits(map_bytes_max));
    let Superblock {
        cluster,
        node,
        geometry,
        ..
    } = disk.superblock;
    let mut solo: Solo<FileDisk> = Solo::as_node((cluster, node), disk, limits, DiskModel::INSTANT).0;
    solo.checkpoint();
    let mut disk: FileDisk = solo.into_disk();

    // A layout rounds each age up to whole segments, and so leaves fewer free than it is asked to.
    let low: u32 = limits
        .space
        .free_segments_low(&geometry)
        .try_into()
        .expect("a segment count");
    let layout: Layout = (0..2 * low)
        .rev()
        .map(|free| Layout::of_volume(geometry, blocks, free, &limits))
        .find(|layout| layout.data.start <= low)
        .expect("a volume that fills the disk");
    let mut segments: Vec<u32> = (layout.data.start..geometry.segment_count).collect();
    segments.sort_by_cached_key(|segment| {
        (
            layout.head(*segment) == Some(HeadKind::Cold),
            layout.live_blocks(*segment),
        )
    });
    let whole: usize = segments.len() - layout.data.len() + victims;
    for (rank, segment) in segments.into_iter().enumerate() {
        let end: u64 = if rank < whole {
            geometry.segment_size
        } else {
            BLOCK_SIZE.into()
        };
        layout.pieces(segment, 0..end, |at, bytes| {
            disk.write(geometry.segment_offset(segment) + at, &[bytes]);
        });
    }
    checkpoint::age(&mut disk, &layout);
    disk.file.sync_all().expect("space for the file");
}

struct FileDisk {
    file: File,
    superblock: Superblock,
    read_bytes: u64,
}

impl FileDisk {
    fn open(path: &Path) -> Self {
        let file: File = File::options().read(true).write(true).open(path).expect("a disk file");
        let mut block: [u8; SUPERBLOCK_BYTES] = [0; SUPERBLOCK_BYTES];
        file.read_exact_at(&mut block, 0).expect("a readable file");
        let superblock: Superblock = Superblock::decode(&block).expect("a superblock");
        assert_eq!(superblock.disk, DISK, "only the benchmark's own disk is overwritten");
        Self {
            file,
            superblock,
            read_bytes: 0,
        }
    }
}

impl Disk for FileDisk {
    fn geometry(&self) -> Geometry {
        self.superblock.geometry
    }

    fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    fn write(&mut self, mut offset: u64, buffers: &[Bytes]) {
        for buffer in buffers {
            self.file.write_all_at(buffer, offset).expect("space for the file");
            offset += buffer.len() as u64;
        }
    }

    fn read(&mut self, offset: u64, length: u32) -> Bytes {
        let mut buffer: Vec<u8> = vec![0; length as usize];
        self.file.read_exact_at(&mut buffer, offset).expect("a readable file");
        self.read_bytes += u64::from(length);
        buffer.into()
    }
}
