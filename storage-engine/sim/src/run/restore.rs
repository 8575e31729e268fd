//! The worker of a lazy restore: it supplies the chunks that readers wait for, and all others in order, while the volume is used.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::units::Lba;
use cairn_core::event::{CHUNK_BLOCKS, Command, CommandReply, RestoreStep, Supplied};

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::GivenCommand;
use crate::coverage::Feature;
use crate::workload::BLOCK_SECTORS;

/// The backup has data and zeros in runs of so many blocks.
const RUN_BLOCKS: u64 = 8;

#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    AskForWanted,
    SupplyWanted(u64),
    SupplyNext,
    Complete,
}

#[derive(Default)]
pub(super) struct Restore {
    /// The stamp of the backup's first sector.
    stamp: u64,
    /// The chunks that are supplied in order.
    supplied: u64,
    wanted: Vec<u64>,
    step: Step,
    asked: Option<GivenCommand>,
}

/// The runs of these blocks, each with whether the backup has data there.
fn runs(blocks: Range<u64>) -> impl Iterator<Item = (Range<u64>, bool)> {
    let runs = blocks.start / RUN_BLOCKS..blocks.end.div_ceil(RUN_BLOCKS);
    runs.map(move |run| (run * RUN_BLOCKS..blocks.end.min((run + 1) * RUN_BLOCKS), run % 3 != 2))
}

impl ScenarioRun<'_> {
    pub(super) fn begin_restore(&mut self, volume: usize) {
        let (own, now) = (&mut self.volumes[volume], self.cluster.now);
        let stamp: u64 = own.load.history.stamps(own.plan.blocks * BLOCK_SECTORS);
        for (blocks, _) in runs(0..own.plan.blocks).filter(|(_, has_data)| *has_data) {
            let sectors: Range<u64> = blocks.start * BLOCK_SECTORS..blocks.end * BLOCK_SECTORS;
            let write = own
                .load
                .history
                .begin_write(now, 0, sectors.clone(), stamp + sectors.start);
            own.load.history.acknowledge(now, write);
        }
        own.restore = Some(Restore {
            stamp,
            ..Restore::default()
        });
        own.features.insert(Feature::Restore);
        self.after_us(0, Act::Restore(volume));
    }

    /// Takes a restore a step further.
    pub(super) fn restore(&mut self, volume: usize) {
        let Some(mut state) = self.volumes[volume].restore.take() else {
            return;
        };
        let (group, chunks) = (
            self.group_of(volume),
            self.volumes[volume].plan.blocks.div_ceil(CHUNK_BLOCKS),
        );
        let mut asked: Option<GivenCommand> = state.asked.take();
        if let Some(answer) = self.insist(&mut asked, group, |run| {
            Command::Restore(group, run.restore_step(volume, &state))
        }) {
            let may_complete: bool = state.supplied == chunks || self.rng.chance(10);
            match (state.step, answer) {
                (_, Ok(CommandReply::Wanted(chunks))) => state.wanted = chunks,
                (Step::SupplyNext, Ok(_)) => state.supplied += 1,
                (Step::Complete, Ok(_)) if state.supplied == chunks => return self.note("restores", volume),
                _ => {}
            }
            state.step = match (state.wanted.pop(), state.step) {
                (Some(chunk), _) => Step::SupplyWanted(chunk),
                (None, Step::AskForWanted | Step::SupplyWanted(_)) if may_complete => Step::Complete,
                (None, Step::AskForWanted | Step::SupplyWanted(_)) => Step::SupplyNext,
                (None, Step::SupplyNext | Step::Complete) => Step::AskForWanted,
            };
        }
        state.asked = asked;
        self.volumes[volume].restore = Some(state);
        // Whatever its size, it takes a good part of the run.
        self.within_ms(
            if self.is_healing { 4 } else { (6_000 / chunks).min(100) },
            Act::Restore(volume),
        );
    }

    fn restore_step(&self, volume: usize, state: &Restore) -> RestoreStep {
        let end = |chunks: u64| self.volumes[volume].plan.blocks.min(chunks * CHUNK_BLOCKS);
        let (chunk, with_zeros): (u64, bool) = match state.step {
            Step::AskForWanted => return RestoreStep::Wanted,
            Step::Complete => {
                return RestoreStep::Complete {
                    below: Lba(end(state.supplied)),
                    generation: 0,
                };
            }
            Step::SupplyWanted(chunk) => (chunk, true),
            Step::SupplyNext => (state.supplied, false),
        };
        let piece = |(blocks, has_data): (Range<u64>, bool)| Supplied {
            data: match has_data {
                true => self
                    .cluster
                    .stored(self.group_of(volume), blocks.clone(), |sector| state.stamp + sector),
                false => Bytes::new(),
            },
            blocks,
        };
        let pieces = runs(end(chunk)..end(chunk + 1)).filter(|(_, has_data)| *has_data || with_zeros);
        RestoreStep::Supply(pieces.map(piece).collect())
    }
}
