//! A modelled disk of any size: a [`Layout`], under a sparse file with the segments that were written since.
//!
//! Client data is zeros, which are not stored. The file keeps the model out of the process's memory, which is measured.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_core::config::Limits;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_format::superblock::Geometry;

use super::checkpoint;
use super::layout::{Layout, VOLUME};
use crate::solo::{DISK, Disk, DiskModel, Solo};

pub(super) static ZEROS: [u8; BLOCK_SIZE as usize] = [0; BLOCK_SIZE as usize];

/// Writes are lost while it is off.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Power {
    On,
    FailsAtAnchor,
    Off,
}

pub(super) struct AgedDisk {
    geometry: Geometry,
    layout: Option<Layout>,
    file: File,
    /// Where each written segment is in the file, and where the next one will be. What precedes the segments is at its own offset.
    places: HashMap<u32, u64>,
    end: u64,
    pub(super) power: Cell<Power>,
    pub(super) reads: u64,
    read_bytes: u64,
    pub(super) written_bytes: u64,
}

impl AgedDisk {
    /// A core creates the volume and writes a checkpoint, which then gets the layout's leaves.
    pub(super) fn new(geometry: Geometry, limits: &Limits, path: &Path) -> Self {
        let file: File = File::create_new(path).expect("a new file");
        fs::remove_file(path).expect("the file is kept open");
        file.set_len(geometry.segments_start).expect("a sparse file");
        let mut disk: Self = Self {
            geometry,
            layout: None,
            file,
            places: HashMap::new(),
            end: geometry.segments_start,
            power: Cell::new(Power::On),
            reads: 0,
            read_bytes: 0,
            written_bytes: 0,
        };
        for offset in ANCHOR_OFFSETS {
            disk.write(offset, &[Anchor::formatted(DISK).encode()]);
        }
        let mut solo: Solo<Self> = Solo::on(disk, Limits::default(), DiskModel::INSTANT).0;
        let layout: Layout = Layout::new(geometry, &solo.space(), limits);
        solo.create_volume(VOLUME, layout.blocks);
        solo.open(VOLUME, layout.blocks);
        solo.checkpoint();
        let mut disk: Self = solo.into_disk();
        checkpoint::age(&mut disk, &layout);
        Self {
            layout: Some(layout),
            ..disk
        }
    }

    /// The volume's size.
    pub(super) fn blocks(&self) -> u64 {
        self.layout.as_ref().map_or(0, |layout| layout.blocks)
    }

    /// The place in the file, or else the segment of the layout.
    fn locate(&self, offset: u64) -> Result<u64, u32> {
        self.geometry.segment_of(offset).map_or(Ok(offset), |segment| {
            Ok(self.places.get(&segment).ok_or(segment)? + offset - self.geometry.segment_offset(segment))
        })
    }
}

impl Disk for AgedDisk {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    fn write(&mut self, offset: u64, buffers: &[Bytes]) {
        if self.power.get() == Power::FailsAtAnchor && ANCHOR_OFFSETS.contains(&offset) {
            self.power.set(Power::Off);
        }
        if self.power.get() == Power::Off {
            return;
        }
        if let Some(segment) = self
            .geometry
            .segment_of(offset)
            .filter(|segment| self.geometry.segment_offset(*segment) == offset)
        {
            self.places.insert(segment, self.end);
            self.end += self.geometry.segment_size;
            self.file.set_len(self.end).expect("a sparse file");
        }
        let mut at: u64 = self.locate(offset).expect("a segment is written from its start");
        for buffer in buffers {
            if *buffer != ZEROS[..] {
                self.file.write_all_at(buffer, at).expect("space for the file");
            }
            at += buffer.len() as u64;
            self.written_bytes += buffer.len() as u64;
        }
    }

    fn read(&mut self, offset: u64, length: u32) -> Bytes {
        self.reads += 1;
        self.read_bytes += u64::from(length);
        let mut buffer: Vec<u8> = vec![0; length as usize];
        match (self.locate(offset), &self.layout) {
            (Ok(at), _) => self.file.read_exact_at(&mut buffer, at).expect("a readable file"),
            (Err(segment), Some(layout)) => {
                layout.read(segment, offset - self.geometry.segment_offset(segment), &mut buffer);
            }
            (Err(_), None) => {}
        }
        buffer.into()
    }
}
