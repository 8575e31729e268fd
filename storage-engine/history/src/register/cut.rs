//! Checking that a snapshot is a consistent cut: the state of the whole volume at one unknown instant between request and reply.
//!
//! Each sector must show a value that a read over that interval could have returned, and the same value every time. Together, the
//! sectors must form a state that the volume was in: if a write is visible, so is every write that was acknowledged before it began,
//! unless a later one has overwritten it. The check bounds the instant from both sides. It is after the start of every visible write,
//! and before the acknowledgement of every write that followed the visible one in the same sector.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{EventKind, History, OpId, value_at};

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
        for (place, value) in (first..).zip(values) {
            self.checked += 1;
            let is_possible = cut.base[super::place(place)] == *value || cut.more.contains(&(place, *value));
            assert!(
                is_possible,
                "sector {place} of the state between {} and {} is {value}, which it was not then:\n{}",
                cut.asked,
                cut.answered,
                self.events_of(place)
            );
            let before = cut.seen[super::place(place)].replace(*value);
            assert!(
                before.is_none_or(|before| before == *value),
                "sector {place} of the state between {} and {} was {before:?} and is {value} now",
                cut.asked,
                cut.answered
            );
        }
    }

    /// Checks that all values read from the snapshot so far belong to a single instant.
    pub fn check_one_moment(&self, cut: &Cut) {
        let logged_writes = self.logged_writes();
        let mut writes_of: BTreeMap<u64, Vec<&LoggedWrite>> = BTreeMap::new();
        for write in &logged_writes {
            for place in write.sectors.clone() {
                writes_of.entry(place).or_default().push(write);
            }
        }
        let (mut after, mut before) = ((cut.asked, None), (cut.answered, None));
        for (place, value) in (0..)
            .zip(&cut.seen)
            .filter_map(|(place, value)| Some((place, (*value)?)))
        {
            let writes = writes_of.get(&place).map_or(&[][..], Vec::as_slice);
            let Some((began, ended)) = life_of(place, value, writes) else {
                continue;
            };
            if began > after.0 {
                after = (began, Some(place));
            }
            let later = writes
                .iter()
                .filter(|write| ended.is_some_and(|ended| ended < write.began));
            if let Some(end) = later.filter_map(|write| write.acknowledged).min()
                && end < before.0
            {
                before = (end, Some(place));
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

/// When the write of this value began, and when it ended; `None` if that write is ambiguous, as for zeros that were
/// also written explicitly.
fn life_of(place: u64, value: u64, writes: &[&LoggedWrite]) -> Option<(u64, Option<u64>)> {
    if value == 0 {
        let is_zeroed = writes.iter().any(|write| write.stamp == 0);
        return (!is_zeroed).then_some((0, Some(0)));
    }
    let leaves =
        |write: &&&LoggedWrite| write.stamp != 0 && value_at(write.stamp, place - write.sectors.start) == value;
    let write = writes.iter().find(leaves)?;
    Some((write.began, write.ended))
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
