//! The contents of a modelled disk, in memory.

use crate::bench::profile::pattern::{self, BLOCK_BYTES, Stamp};

/// The table of blocks is allocated in pieces of this many.
const CHUNK_BLOCKS: usize = 1024;

#[derive(Clone)]
enum Block {
    Repeated(Stamp),
    Literal(Box<[u8]>),
}

/// Blocks by their number. Those that were never written read as zeros.
#[derive(Default)]
pub(super) struct Store {
    chunks: Vec<Vec<Block>>,
}

impl Store {
    /// Stores whole blocks, from block `first` on.
    pub(super) fn write(&mut self, first: usize, data: &[u8]) {
        for (number, bytes) in (first..).zip(data.chunks(BLOCK_BYTES)) {
            let index: usize = number / CHUNK_BLOCKS;
            if self.chunks.len() <= index {
                self.chunks.resize(index + 1, Vec::new());
            }
            let chunk: &mut Vec<Block> = &mut self.chunks[index];
            if chunk.is_empty() {
                chunk.resize(CHUNK_BLOCKS, Block::Repeated(Stamp::default()));
            }
            chunk[number % CHUNK_BLOCKS] =
                pattern::stamp_of(bytes).map_or_else(|| Block::Literal(bytes.into()), Block::Repeated);
        }
    }

    pub(super) fn read(&self, first: usize, blocks: usize) -> Vec<u8> {
        let mut data: Vec<u8> = Vec::with_capacity(blocks * BLOCK_BYTES);
        for number in first..first + blocks {
            let chunk: Option<&Vec<Block>> = self.chunks.get(number / CHUNK_BLOCKS);
            match chunk.and_then(|chunk| chunk.get(number % CHUNK_BLOCKS)) {
                Some(Block::Repeated(stamp)) => pattern::append(stamp, &mut data),
                Some(Block::Literal(bytes)) => data.extend_from_slice(bytes),
                None => data.extend_from_slice(&[0; BLOCK_BYTES]),
            }
        }
        data
    }
}
