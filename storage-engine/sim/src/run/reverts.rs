//! Recovery points and reverts, as steps of a volume's [snapshot workload](super::snapshots).
//!
//! The clients are closed until the leader has replied that a revert has begun, or has been cancelled. The history is then reset to the
//! target, and they come back at once. So a read that is served during the revert must show the target already, and a write that is
//! acknowledged must survive it. The workload goes on too, and asks for snapshots and deletions that the revert must hold off.

use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_core::event::{Command, CommandError, CommandReply, GroupSpec, HistoryStep};
use cairn_history::register::{Cut, OpId};

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::Answer;
use super::snapshots::Kept;
use crate::cluster::commands;
use crate::coverage::Feature;
use crate::scenario::{Fault, Kind};

/// The time of the first recovery point.
const FIRST_UNIX_S: u64 = 1 << 30;
/// A point of the last hour is dropped only for lack of space.
const HOUR_S: u64 = 3600;

#[derive(Default)]
pub(super) struct Points {
    /// The seconds from the first point to the last.
    seconds: u64,
    /// One of those that were taken.
    chosen: Option<(Point, Cut)>,
    /// The place in the scenario of a revert that is to begin.
    pub(super) revert: Option<usize>,
}

pub(super) struct Revert {
    place: usize,
    target: SnapshotId,
    undo: SnapshotId,
}

pub(super) enum Step {
    Take(Point, OpId),
    Keep(Point, Kept),
    Revert(Revert, Stage),
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    Detach,
    /// With what the undo snapshot may show.
    Begin(OpId),
    Cancel,
}

impl Step {
    pub(super) fn command(&self, spec: &GroupSpec) -> Command {
        let step: HistoryStep = match self {
            Self::Take(point, _) => commands::take_point(point.unix_s),
            Self::Keep(point, kept) => HistoryStep::Keep {
                snapshot: kept.id,
                point: point.id(),
            },
            Self::Revert(_, Stage::Detach) => return commands::detach(spec, true),
            Self::Revert(Revert { target, undo, .. }, Stage::Begin(_)) => HistoryStep::Revert {
                snapshot: *undo,
                target: *target,
            },
            Self::Revert(_, Stage::Cancel) => HistoryStep::Cancel,
        };
        Command::History(spec.group, step)
    }
}

impl ScenarioRun<'_> {
    /// Begins the revert that is due, or now and then takes or keeps a point.
    pub(super) fn want_history(&mut self, volume: usize) -> Option<Step> {
        if let Some(place) = self.volumes[volume].snapshots.points.revert.take() {
            let kept: &[Kept] = &self.volumes[volume].snapshots.kept;
            let target: SnapshotId = kept.get(self.rng.pick(kept.len().max(1)))?.id;
            let Some(undo) = self.next_snapshot(volume) else {
                self.volumes[volume].snapshots.points.revert = (!self.is_healing).then_some(place);
                return None;
            };
            self.close_users(volume);
            return Some(Step::Revert(Revert { place, target, undo }, Stage::Detach));
        }
        if !self.volumes[volume].plan.points || self.is_healing || !self.is_in_use(volume) || !self.rng.chance(15) {
            return None;
        }
        if self.rng.chance(25)
            && let Some((point, cut)) = self.volumes[volume].snapshots.points.chosen.take()
        {
            return Some(Step::Keep(
                point,
                Kept {
                    id: self.next_snapshot(volume)?,
                    cut,
                },
            ));
        }
        let points: &mut Points = &mut self.volumes[volume].snapshots.points;
        points.seconds += [60, 60, 40_000][self.rng.pick(3)];
        let point = Point {
            unix_s: FIRST_UNIX_S + points.seconds,
            tag: 0,
        };
        Some(Step::Take(point, self.begin_cut(volume)))
    }

    /// Takes the answer to a step, and returns the next one.
    pub(super) fn advance_history(&mut self, volume: usize, step: Step, answer: Answer) -> Option<Step> {
        let is_committed: bool = matches!(answer, Ok(CommandReply::Committed(_)));
        match (step, answer) {
            // It has ended. An earlier cancellation, whose reply was lost, may have been what ended.
            (Step::Revert(revert, Stage::Cancel), Err(CommandError::Refused(_))) => {
                self.reset(volume, &revert, &[revert.target, revert.undo]);
            }
            (step, Err(_)) => return Some(step),
            (Step::Take(point, op), Ok(_)) => {
                let cut: Cut = self.end_cut(volume, op);
                let chosen = &mut self.volumes[volume].snapshots.points.chosen;
                if is_committed && (chosen.is_none() || self.rng.chance(40)) {
                    *chosen = Some((point, cut));
                }
            }
            (Step::Keep(point, kept), Ok(_)) if is_committed => {
                self.note("recovery points kept", (volume, point));
                self.volumes[volume].snapshots.kept.push(kept);
            }
            (Step::Keep(point, _), Ok(_)) => {
                let is_old: bool = point.unix_s + HOUR_S < FIRST_UNIX_S + self.volumes[volume].snapshots.points.seconds;
                assert!(
                    is_old || self.scenario.has_small_disks() || self.cluster.fullest_permille > 400,
                    "[history] the recent {point:?} of volume {volume} is gone"
                );
            }
            (Step::Revert(revert, Stage::Detach), Ok(_)) => {
                return Some(Step::Revert(revert, Stage::Begin(self.begin_cut(volume))));
            }
            (Step::Revert(revert, Stage::Begin(op)), Ok(_)) => {
                let cut: Cut = self.end_cut(volume, op);
                // It is refused if the volume has a base, or if a closed client's write has attached it again.
                return is_committed.then(|| self.on_revert_begun(volume, revert, cut))?;
            }
            (Step::Revert(revert, Stage::Cancel), Ok(_)) => {
                self.note("reverts cancelled", volume);
                self.reset(volume, &revert, &[revert.undo]);
            }
        }
        None
    }

    fn on_revert_begun(&mut self, volume: usize, revert: Revert, cut: Cut) -> Option<Step> {
        self.count(Kind::Revert);
        let own = &mut self.volumes[volume];
        own.features.insert(Feature::Revert);
        own.snapshots.kept.push(Kept { id: revert.undo, cut });
        own.load.is_reverted = true;
        if !self.is_healing {
            self.within_ms(3, Act::Sequel(revert.place));
        }
        if let Fault::Revert { is_cancelled: true, .. } = self.scenario.faults[revert.place].fault {
            return Some(Step::Revert(revert, Stage::Cancel));
        }
        self.reset(volume, &revert, &[revert.target]);
        None
    }

    /// The volume shows the first of these snapshots, or perhaps another.
    fn reset(&mut self, volume: usize, revert: &Revert, snapshots: &[SnapshotId]) {
        self.note("reverts", (volume, revert.undo, snapshots));
        let own = &mut self.volumes[volume];
        let cut_of = |id: &SnapshotId| &own.snapshots.kept.iter().find(|kept| kept.id == *id).unwrap().cut;
        own.load
            .history
            .reset(self.cluster.now, &Vec::from_iter(snapshots.iter().map(cut_of)));
    }

    pub(super) fn follow_revert(&mut self, place: usize) {
        if let Fault::Revert { then: Some(fault), .. } = &self.scenario.faults[place].fault {
            self.inject(fault);
        }
    }
}
