//! The third phase of log recovery: verifies the payload of the last frames, which no later frame proves durable.

use std::collections::VecDeque;

use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::checksum::crc32c;
use cairn_format::lost::is_placeholder;

use super::evidence::Evidence;
use super::trail::{ExpectedBlock, Trail, Unreadable};
use super::walk::End;
use super::{Context, Input, READ_BYTES_MAX, Row, ScanPhase, ScanStep};
use crate::event::ReadRange;
use crate::mutation::{Seeded, mutated};

pub(super) struct TailCheck {
    trail: Trail,
    end: End,
    /// The index, among the unvouched frames, of the one that is being verified.
    place: usize,
    /// The payload blocks of that frame that are not verified yet.
    blocks: VecDeque<ExpectedBlock>,
}

impl TailCheck {
    pub(super) fn new(mut trail: Trail, end: End) -> Self {
        trail.ends(&end);
        let blocks = trail.unvouched.front().map(|frame| frame.payload()).unwrap_or_default();
        Self {
            trail,
            end,
            place: 0,
            blocks,
        }
    }

    pub(super) fn step(mut self: Box<Self>, context: &Context<'_>, input: Option<Input>) -> ScanStep {
        if let Some(input) = input
            && let Err(end) = self.check(input, context.seeded)
        {
            self.trail.ends(&end);
            self.trail.cut(self.place);
            self.end = end;
            return self.finish(context);
        }
        while self.blocks.is_empty() {
            self.place += 1;
            match self.trail.unvouched.get(self.place) {
                Some(frame) => self.blocks = frame.payload(),
                None => return self.finish(context),
            }
        }
        let range = self.next_piece();
        let then = ScanPhase::Tail(self);
        ScanStep::Read { range, then }
    }

    fn finish(self: Box<Self>, context: &Context<'_>) -> ScanStep {
        ScanStep::Next(ScanPhase::Evidence(Box::new(Evidence::new(
            self.trail, self.end, context,
        ))))
    }

    /// The next read: as many unverified blocks as are contiguous on the disk.
    fn next_piece(&self) -> ReadRange {
        let first = self.blocks.front().map_or(0, |expected| expected.block);
        let side_by_side = self
            .blocks
            .iter()
            .zip(first..)
            .take_while(|(expected, next)| expected.block == *next)
            .count();
        let length = u32::try_from(side_by_side)
            .unwrap_or(u32::MAX)
            .saturating_mul(BLOCK_SIZE)
            .min(READ_BYTES_MAX);
        let offset = first * BLOCK_BYTES;
        ReadRange { offset, length }
    }

    fn check(&mut self, input: Input, seeded: Seeded) -> Result<(), End> {
        let offset = input.offset;
        let bytes = input.result.map_err(|fault| {
            let words = fault.to_string();
            End::Unreadable(Unreadable { offset, words })
        })?;
        for content in bytes.as_chunks::<{ BLOCK_SIZE as usize }>().0 {
            let Some(ExpectedBlock { block, crc: expected }) = self.blocks.pop_front() else {
                return Ok(());
            };
            let computed = crc32c(content);
            let is_as_written: bool = computed == expected
                || (is_placeholder(content, expected) && !mutated!(seeded, PlaceholderTakenForTorn));
            if !is_as_written && !mutated!(seeded, TailPayloadUnchecked) {
                let reason = format!(
                    "its payload at disk block {block} has the checksum {computed:#010x} instead of {expected:#010x}"
                );
                return Err(End::Torn(Row::TornPayload, reason));
            }
        }
        Ok(())
    }
}
