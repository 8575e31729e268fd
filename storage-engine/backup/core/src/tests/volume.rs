//! A volume whose blocks are numbers.

use std::ops::Range;

use bytes::Bytes;

use crate::backup::{Blocks, Change, Changes, Request, Side, Source};
use crate::format::{BLOCK, BLOCK_BYTES, BackupId, Manifest, Run, Subject};
use crate::restore::{Checkpoint, Sink};
use crate::{Error, Index, Pending, Pin, Repository, Result};

/// The value of a block that cannot be read.
pub(super) const LOST: u16 = u16::MAX - 1;

#[derive(Clone, Default, Debug)]
pub(super) struct Volume {
    pub(super) name: String,
    /// What each block is filled with.
    pub(super) values: Vec<u16>,
    /// By which write.
    births: Vec<u64>,
    writes: u64,
}

fn index(block: u64) -> usize {
    block.try_into().unwrap()
}

fn content(value: u16) -> Vec<u8> {
    value.to_le_bytes().repeat(BLOCK / 2)
}

impl Volume {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// It grows as needed.
    pub(super) fn write(&mut self, blocks: Range<usize>, value: u16) {
        let length: usize = self.values.len().max(blocks.end);
        self.writes += 1;
        self.values.resize(length, 0);
        self.births.resize(length, 0);
        self.values[blocks.clone()].fill(value);
        self.births[blocks].fill(self.writes);
    }

    pub(super) fn snapshot(&self) -> String {
        format!("{}-{}", self.name, self.writes)
    }
}

/// A snapshot, and the last one that was backed up.
pub(super) struct Pair<'a>(pub(super) &'a Volume, pub(super) Option<&'a (BackupId, Volume)>);

impl Pair<'_> {
    pub(super) fn request(&self) -> Request {
        Request {
            volume: self.0.name.clone(),
            name: self.0.snapshot(),
            size_bytes: self.0.values.len() as u64 * BLOCK_BYTES,
            subject: Subject {
                snapshot: self.0.snapshot(),
                ..Subject::default()
            },
            base: self.1.map(|(id, base)| (id.clone(), base.snapshot())),
            ..Request::default()
        }
    }
}

impl Source for Pair<'_> {
    fn changes(&self, is_since_base: bool, first: u64) -> Changes<'_> {
        let since: u64 = if is_since_base { self.1.unwrap().1.writes } else { 0 };
        let mut next: u64 = first;
        let runs = self.0.births.get(index(first)..).unwrap_or_default().chunk_by(u64::eq);
        Box::new(runs.filter_map(move |run: &[u64]| {
            let blocks: Range<u64> = next..next + run.len() as u64;
            next = blocks.end;
            // Zeros are written as data, too.
            let is_zero: bool = self.0.values[index(blocks.start)] == 0 && run[0].is_multiple_of(2);
            (run[0] > since).then_some(Ok(Change { blocks, is_zero }))
        }))
    }

    fn read(&self, side: Side, runs: Vec<Run>) -> Pending<Blocks> {
        let volume = || if side == Side::New { self.0 } else { &self.1.unwrap().1 };
        let values = runs
            .iter()
            .flat_map(|run| run.range())
            .map(|block| (block, volume().values[index(block)]));
        let data = values
            .clone()
            .map(|(_, value)| content(if value == LOST { 0 } else { value }));
        let read = Blocks {
            data: Vec::from_iter(data).concat().into(),
            lost: values
                .filter(|(_, value)| *value == LOST)
                .map(|(block, _)| block)
                .collect(),
        };
        Pending::new(|| Ok(read))
    }

    fn confirm(&self, _: bool) -> Result<()> {
        Ok(())
    }

    fn progress(&self, _: u64) {}
}

/// Crashes behind each checkpoint.
struct Restored {
    values: Vec<u16>,
    checkpoint: Checkpoint,
}

impl Sink for Restored {
    fn write(&mut self, run: Run, data: Bytes) -> Result<()> {
        for (value, block) in self.values[index(run.block)..][..run.blocks.into()]
            .iter_mut()
            .zip(data.chunks(BLOCK))
        {
            assert_eq!(
                std::mem::replace(value, u16::from_le_bytes([block[0], block[1]])),
                0,
                "written twice"
            );
            assert!(block == content(*value));
        }
        Ok(())
    }

    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<()> {
        let before: Checkpoint = std::mem::replace(&mut self.checkpoint, checkpoint);
        if before.bytes == checkpoint.bytes {
            Ok(())
        } else {
            Err(Error::Failed(String::new()))
        }
    }
}

fn mark_lost(values: &mut [u16], manifest: &Manifest) {
    let blocks = manifest.lost.ranges().into_iter().flatten();
    blocks.for_each(|block| values[index(block)] = LOST);
}

pub(super) fn restore(repository: &Repository, id: &BackupId) -> Result<Vec<u16>> {
    let manifest: Manifest = repository.manifest(id)?;
    let mut sink = Restored {
        values: vec![0; index(id.size_bytes / BLOCK_BYTES)],
        checkpoint: Checkpoint::default(),
    };
    mark_lost(&mut sink.values, &manifest);
    loop {
        match repository.restore(id, &manifest, sink.checkpoint, &mut sink) {
            Err(Error::Failed(crash)) if crash.is_empty() => {}
            result => return result.map(|()| sink.values),
        }
    }
}

/// As clients read a volume that is being restored: here from its end.
pub(super) fn read_by_chunks(repository: &Repository, pin: &Pin) -> Result<Vec<u16>> {
    let (manifest, known, blocks): (Manifest, Index, u64) = (
        repository.pinned(pin)?,
        Index::default(),
        pin.backup.size_bytes / BLOCK_BYTES,
    );
    let mut values: Vec<u16> = vec![u16::MAX; index(blocks.next_multiple_of(64))];
    mark_lost(&mut values, &manifest);
    for chunk in (0..blocks.div_ceil(64)).rev() {
        for (run, data) in known.read(repository, &manifest, &[chunk])? {
            for (at, value) in values[index(run.block)..][..run.blocks.into()].iter_mut().enumerate() {
                assert_eq!(*value, u16::MAX, "given twice");
                *value = data
                    .chunks(BLOCK)
                    .nth(at)
                    .map_or(0, |block| u16::from_le_bytes([block[0], block[1]]));
            }
        }
    }
    values.truncate(index(blocks));
    Ok(values)
}
