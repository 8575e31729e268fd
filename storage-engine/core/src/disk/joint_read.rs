//! Read coalescing: pieces that lie close together on the disk are fetched with one read.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::units::BLOCK_BYTES;

use super::{DiskContext, ReadPurpose};
use crate::event::DiskFault;
use crate::map::DiskRun;

/// The longest gap between two pieces that one read spans. Transferring it takes about as long as the CPU time of
/// another read.
const GAP_BLOCKS_MAX: u64 = 8;
/// The maximum length of a coalesced read.
const JOINT_READ_BLOCKS_MAX: u64 = (1 << 20) / BLOCK_BYTES;

/// The disk location of one piece of data to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PiecePlace {
    pub(crate) piece: usize,
    pub(crate) run: DiskRun,
}

/// One coalesced disk read, which covers a range of the sorted list of pieces.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct JointRead {
    pub(crate) places: Range<usize>,
    /// The disk blocks to read.
    pub(crate) blocks: Range<u64>,
}

/// The pieces that one coalesced read covers, in disk order.
#[derive(Debug)]
pub(crate) struct JointPlaces(Box<[PiecePlace]>);

impl JointPlaces {
    /// Each piece with its data, which is `None` if the read failed. The data is copied: it may wait long for a link,
    /// and a slice would pin the whole read, gaps included, in buffers that clients and peers need.
    pub(crate) fn split(&self, result: &Result<Bytes, DiskFault>) -> impl Iterator<Item = (PiecePlace, Option<Bytes>)> {
        self.0.iter().map(move |place| {
            let skipped: u64 = place.run.block - self.0[0].run.block;
            (
                *place,
                result
                    .as_ref()
                    .ok()
                    .map(|data| Bytes::copy_from_slice(&slice_of(data, skipped, place.run.count))),
            )
        })
    }
}

impl DiskContext {
    /// Starts coalesced reads of pieces for a replica that catches up. Returns the number of reads.
    pub(crate) fn read_jointly(
        &mut self,
        mut places: Vec<PiecePlace>,
        purpose: impl Fn(JointPlaces) -> ReadPurpose,
    ) -> u64 {
        places.sort_unstable_by_key(|place| place.run.block);
        let reads: Vec<JointRead> = join_reads(&places, |block| self.segments.segment_of(block));
        for JointRead { places: range, blocks } in &reads {
            #[allow(clippy::cast_possible_truncation, reason = "a piece has at most 2 MiB")]
            let length: u32 = ((blocks.end - blocks.start) * BLOCK_BYTES) as u32;
            self.read_in_turn(
                blocks.start * BLOCK_BYTES,
                length,
                purpose(JointPlaces(places[range.clone()].into())),
            );
        }
        reads.len() as u64
    }
}

/// Coalesces `places`, which are in disk order, into reads. No read spans two segments, because reads in flight are
/// tracked by segment to delay its reuse.
pub(crate) fn join_reads(places: &[PiecePlace], segment_of: impl Fn(u64) -> u32) -> Vec<JointRead> {
    let mut reads: Vec<JointRead> = Vec::with_capacity(places.len());
    for (number, place) in places.iter().enumerate() {
        let blocks = place.run.blocks();
        match reads.last_mut() {
            Some(last)
                if blocks.start <= last.blocks.end + GAP_BLOCKS_MAX
                    && blocks.end - last.blocks.start <= JOINT_READ_BLOCKS_MAX
                    && segment_of(blocks.start) == segment_of(last.blocks.start) =>
            {
                last.places.end += 1;
                last.blocks.end = blocks.end;
            }
            _ => reads.push(JointRead {
                places: number..number + 1,
                blocks,
            }),
        }
    }
    reads
}

/// The `blocks` blocks of `data` that follow the first `skipped` blocks.
#[allow(clippy::cast_possible_truncation, reason = "it is in memory")]
pub(crate) fn slice_of(data: &Bytes, skipped: u64, blocks: u64) -> Bytes {
    let begin = (skipped * BLOCK_BYTES) as usize;
    data.slice(begin..begin + (blocks * BLOCK_BYTES) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_near_each_other_are_read_together_but_never_across_segments() {
        let runs = [(10, 2), (20, 1), (30, 1), (95, 4), (100, 1), (108, 250), (359, 1)];
        let places = (0..).zip(runs).map(|(piece, (block, count))| PiecePlace {
            piece,
            run: DiskRun::new(block, count),
        });
        let places: Vec<PiecePlace> = places.collect();
        let reads = join_reads(&places, |block| u32::from(block >= 100));
        let reads: Vec<_> = reads.into_iter().map(|read| (read.places, read.blocks)).collect();
        let expected = [
            (0..2, 10..21),
            (2..3, 30..31),
            (3..4, 95..99),
            (4..5, 100..101),
            (5..7, 108..360),
        ];
        assert_eq!(reads, expected);
    }
}
