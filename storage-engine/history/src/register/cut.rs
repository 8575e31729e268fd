//! Checking that a snapshot is a consistent cut: the state of the whole volume at one unknown instant between request and reply.
//!
//! Each sector must show a value that a read over that interval could have returned, and the same value every time. Together, the
//! sectors must form a state that the volume was in: if a write is visible, so is every write that was acknowledged before it began,
//! unless a later one has overwritten it. The check bounds the instant from both sides. It is after the start of every visible write,
//! and before the acknowledgement of every write that followed the visible one in the same sector.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{EventKind, History, NOBODY, OpId, Possible, Sector, place, value_at};

/// A snapshot under test: the interval in which it was taken, and the values that its sectors may have.
#[derive(Clone)]
pub struct Cut {
    asked: u64,
    answered: u64,
    /// The value that each sector was known to have when the snapshot was requested.
    base: Vec<u64>,
    /// The other values that a sector may have had meanwhile, as pairs of sector and value.
    more: BTreeSet<(u64, u64)>,
    /// The value that has been read from each sector of the snapshot, if any.
    seen: Vec<Option<u64>>,
}

/// A write, as reconstructed from the history's log.
struct LoggedWrite {
    began: u64,
    /// When the client learnt that the write had succeeded or failed, after which it cannot take effect.
    ended: Option<u64>,
    acknowledged: Option<u64>,
    sectors: Range<u64>,
    stamp: u64,
}

impl Cut {
    /// The snapshot's size in sectors.
    pub fn len(&self) -> u64 {
        self.base.len() as u64
    }

    /// Whether the snapshot has no sectors.
    pub fn is_empty(&self) -> bool {
        self.base.is_empty()
    }
}

impl History {
    /// Records that a snapshot of the first `sectors` sectors was requested.
    pub fn begin_cut(&mut self, now: u64, sectors: u64) -> OpId {
        self.begin_read(now, 0..sectors)
    }

    /// Records that the snapshot has been taken.
    pub fn end_cut(&mut self, now: u64, op: OpId) -> Cut {
        let read = self.reads.remove(&op).expect("a cut under way");
        Cut {
            asked: read.began,
            answered: now,
            seen: vec![None; read.base.len()],
            base: read.base,
            more: read.more.into_iter().collect(),
        }
    }

    /// Checks the `values` that were read from the snapshot, from sector `first` on.
    pub fn check_cut(&mut self, cut: &mut Cut, first: u64, values: &[u64]) {
        for (at, value) in (first..).zip(values) {
            self.checked += 1;
            let is_possible = cut.base[place(at)] == *value || cut.more.contains(&(at, *value));
            assert!(
                is_possible,
                "sector {at} of the state between {} and {} is {value}, which it was not then:\n{}",
                cut.asked,
                cut.answered,
                self.events_of(at)
            );
            let before = cut.seen[place(at)].replace(*value);
            assert!(
                before.is_none_or(|before| before == *value),
                "sector {at} of the state between {} and {} was {before:?} and is {value} now",
                cut.asked,
                cut.answered
            );
        }
    }

    /// Makes one of these snapshots the present state, as a revert does. Whatever was under way has no effect any more.
    pub fn reset(&mut self, now: u64, cuts: &[&Cut]) {
        (self.writes, self.orphans, self.refuted) = Default::default();
        let sector = |(base, seen): (&u64, &Option<u64>)| Sector {
            base: seen.unwrap_or(*base),
            base_at: now,
            possible: Vec::new(),
        };
        self.sectors = cuts[0].base.iter().zip(&cuts[0].seen).map(sector).collect();
        for cut in cuts {
            let more = cut
                .more
                .iter()
                .copied()
                .filter(|(at, _)| cut.seen[place(*at)].is_none());
            let known = (0..).zip(cut.base.iter().zip(&cut.seen).map(|(base, seen)| seen.unwrap_or(*base)));
            // The volume may have been expanded, and written there, while the snapshot was being taken.
            let writes = self.log.iter().filter(|write| write.at <= cut.answered);
            let beyond = writes.flat_map(|write| {
                let sectors: Range<u64> = write.sectors.start.max(cut.len())..write.sectors.end;
                sectors.map(|at| (at, value_at(write.stamp, at - write.sectors.start)))
            });
            let others = known
                .chain(more)
                .chain(beyond)
                .filter(|(at, value)| *value != self.value_of(*at));
            for (at, value) in Vec::from_iter(others) {
                let (op, closed_at): (OpId, Option<u64>) = (NOBODY, Some(now));
                self.sectors_of(&(at..at + 1))[0]
                    .possible
                    .push(Possible { op, value, closed_at });
            }
        }
        self.resets.push(now);
    }

    /// Checks that all values read from the snapshot so far belong to a single instant.
    pub fn check_one_moment(&self, cut: &Cut) {
        let since: u64 = self.resets.iter().copied().rfind(|at| *at <= cut.asked).unwrap_or(0);
        let mut writes: Vec<LoggedWrite> = self.logged_writes();
        writes.retain(|write| write.began >= since);
        let within = |write: &LoggedWrite| write.sectors.start..write.sectors.end.min(cut.len());
        // When the write of each sector's value ended. Zeros that were also written explicitly are ambiguous.
        let mut ended: Vec<Option<u64>> = cut.seen.iter().map(|seen| seen.filter(|value| *value == 0)).collect();
        let (mut after, mut before) = ((cut.asked, None), (cut.answered, None));
        for write in &writes {
            let is_shown = |at: &u64| cut.seen[place(*at)] == Some(value_at(write.stamp, at - write.sectors.start));
            for at in within(write).filter(is_shown) {
                ended[place(at)] = write.ended.filter(|_| write.stamp != 0);
                if write.stamp != 0 && write.began > after.0 {
                    after = (write.began, Some(at));
                }
            }
        }
        for write in &writes {
            let overwrites = |at: &u64| ended[place(*at)].is_some_and(|ended| ended < write.began);
            if let Some(end) = write.acknowledged.filter(|end| *end < before.0)
                && let Some(at) = within(write).find(overwrites)
            {
                before = (end, Some(at));
            }
        }
        let story = |place: Option<u64>| place.map_or_else(String::new, |place| self.events_of(place));
        assert!(
            after.0 <= before.0,
            "the state asked for at {} and there at {} is of no moment: sector {:?} shows what began at {}, and sector {:?} \
             does not show what was acknowledged at {}\n{}\n{}",
            cut.asked,
            cut.answered,
            after.1,
            after.0,
            before.1,
            before.0,
            story(after.1),
            story(before.1)
        );
    }

    fn logged_writes(&self) -> Vec<LoggedWrite> {
        let mut logged_writes: BTreeMap<OpId, LoggedWrite> = BTreeMap::new();
        for line in &self.log {
            let write = logged_writes.entry(line.op).or_insert_with(|| LoggedWrite {
                began: line.at,
                ended: None,
                acknowledged: None,
                sectors: line.sectors.clone(),
                stamp: line.stamp,
            });
            match line.what {
                EventKind::IsAcknowledged => (write.ended, write.acknowledged) = (Some(line.at), Some(line.at)),
                EventKind::Fails => write.ended = Some(line.at),
                EventKind::Begins | EventKind::IsLeft | EventKind::Dies => {}
            }
        }
        logged_writes.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut_of(history: &mut History, asked: u64, answered: u64, values: &[u64]) {
        let op = history.begin_cut(asked, values.len() as u64);
        let mut cut = history.end_cut(answered, op);
        history.check_cut(&mut cut, 0, values);
        history.check_one_moment(&cut);
    }

    fn written(history: &mut History, began: u64, ended: u64, place: u64) -> u64 {
        let stamp = history.stamps(1);
        let op = history.begin_write(began, began, place..place + 1, stamp);
        history.acknowledge(ended, op);
        stamp
    }

    #[test]
    fn what_was_acknowledged_is_in_it() {
        let mut history = History::default();
        let stamp = written(&mut history, 1, 2, 0);
        cut_of(&mut history, 3, 4, &[stamp, 0]);
    }

    #[test]
    #[should_panic(expected = "which it was not then")]
    fn what_was_acknowledged_is_not_left_out() {
        let mut history = History::default();
        written(&mut history, 1, 2, 0);
        cut_of(&mut history, 3, 4, &[0, 0]);
    }

    #[test]
    #[should_panic(expected = "which it was not then")]
    fn what_begins_later_is_not_in_it() {
        let mut history = History::default();
        let op = history.begin_cut(1, 2);
        let mut cut = history.end_cut(2, op);
        let stamp = written(&mut history, 3, 4, 0);
        history.check_cut(&mut cut, 0, &[stamp, 0]);
    }

    /// Both are written while it is taken, one after the other: the later one is not there without the earlier one.
    fn two_in_a_row(values: impl Fn(u64, u64) -> [u64; 2]) {
        let mut history = History::default();
        let op = history.begin_cut(1, 2);
        let first = written(&mut history, 2, 3, 0);
        let second = written(&mut history, 4, 5, 1);
        let mut cut = history.end_cut(6, op);
        history.check_cut(&mut cut, 0, &values(first, second));
        history.check_one_moment(&cut);
    }

    #[test]
    fn any_moment_will_do() {
        two_in_a_row(|_, _| [0, 0]);
        two_in_a_row(|first, _| [first, 0]);
        two_in_a_row(|first, second| [first, second]);
    }

    #[test]
    #[should_panic(expected = "is of no moment")]
    fn two_moments_are_none() {
        two_in_a_row(|_, second| [0, second]);
    }

    #[test]
    fn a_reset_takes_later_writes_back_and_later_snapshots_show_that() {
        let mut history = History::default();
        let old = written(&mut history, 1, 2, 0);
        let op = history.begin_cut(3, 2);
        let racing = written(&mut history, 4, 5, 1);
        let cut = history.end_cut(6, op);
        let new = written(&mut history, 7, 8, 0);
        history.reset(9, &[&cut]);
        assert!(history.may_hold(0, old) && !history.may_hold(0, new));
        assert!(history.may_hold(1, racing) && history.may_hold(1, 0));
        cut_of(&mut history, 10, 11, &[old, racing]);
    }

    #[test]
    #[should_panic(expected = "is 0 now")]
    fn it_does_not_change() {
        let mut history = History::default();
        let op = history.begin_cut(1, 1);
        let stamp = written(&mut history, 2, 3, 0);
        let mut cut = history.end_cut(4, op);
        history.check_cut(&mut cut, 0, &[stamp]);
        history.check_cut(&mut cut, 0, &[0]);
    }
}
