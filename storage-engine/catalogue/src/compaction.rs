//! Log compaction for the catalogue: a snapshot of the state is stored in the log itself, so that older entries can be discarded.
//!
//! The leader encodes the catalogue *as of* the last entry that it has applied, and proposes the result in [`parts`]. A reader that has
//! seen all parts no longer needs any entry up to that index. A reader that has missed such entries has a *gap*: it buffers the
//! commands that follow until it has seen all parts, restores the state, and then applies the buffered commands that are newer than the
//! state.
//!
//! Commands may be interleaved with the parts, so compaction blocks nothing and does not depend on who leads in the meantime. An
//! incomplete set of parts has no effect.
//!
//! # Why a gap is always closed
//! A log starts after index `c` only if some [`Reader`] has seen all parts of a state as of `c`. Those parts come after `c` and are
//! committed. Whether a set of parts is complete depends only on the entries from its first part onwards. A reader that starts after
//! `c` therefore finds the set complete too, unless it is told of a later gap, to which the same argument applies.

use cairn_api::ids::LogIndex;
use cairn_api::units::BLOCK_BYTES;
use prost::Message;

use crate::wire::{StateEntry, StatePart};

/// The size of one part of a catalogue snapshot: small enough not to delay other clients of the same disks.
pub const PART_BYTES: usize = 256 << 10;
/// A shorter log is not compacted, since each compaction costs every member a checkpoint.
const ENTRIES_MIN: u64 = 256;
/// The log may grow to this multiple of the state's size, so that snapshots are at most a fifth of all writes.
const LOG_PER_STATE: u64 = 4;

/// How many entries the log may have before a state of this size is written. An entry takes at least a block.
pub fn entries_max(state_bytes: usize) -> u64 {
    ((state_bytes as u64).div_ceil(BLOCK_BYTES) * LOG_PER_STATE).max(ENTRIES_MIN)
}

/// Splits a state into log entries, to be committed in this order. `attempt` distinguishes them from the parts of other
/// writers.
pub fn parts(state: &[u8], as_of: LogIndex, attempt: u64, part_bytes: usize) -> Vec<Vec<u8>> {
    let count: u64 = state.len().div_ceil(part_bytes) as u64;
    let encode = |(number, bytes): (u64, &[u8])| -> Vec<u8> {
        let part = StatePart {
            attempt,
            as_of: as_of.get(),
            number,
            count,
            bytes: bytes.to_vec(),
        };
        StateEntry { part: Some(part) }.encode_to_vec()
    };
    (0..).zip(state.chunks(part_bytes)).map(encode).collect()
}

/// Where a log may be compacted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CompactionPoint {
    /// The last entry that the state contains.
    pub behind: LogIndex,
    /// The index of the entry with the state's last part.
    pub complete: LogIndex,
}

/// What a state machine is to do about an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Do nothing: the entry was seen before, or follows a gap.
    Wait,
    /// Apply the entry, which is a command.
    Apply,
    /// Count the entry as applied, since it is only a part of a snapshot.
    Pass,
    /// Take this state, apply these commands to it, and count the entry as applied.
    Restore {
        /// The encoded state, as it was given to [`parts`].
        state: Vec<u8>,
        /// The commands that are newer than the state, in order.
        commands: Vec<(LogIndex, Vec<u8>)>,
    },
}

/// Log entries that were compacted away before this reader saw them.
#[derive(Debug)]
struct Gap {
    upto: LogIndex,
    /// The commands that came after the gap.
    commands: Vec<(LogIndex, Vec<u8>)>,
}

/// Filters a log's entries for its state machine. Several replicas may feed it at once, each in order.
#[derive(Debug, Default)]
pub struct Reader {
    /// The last entry that was read or skipped.
    seen: LogIndex,
    gap: Option<Gap>,
    /// The latest part of the snapshot being read, if none before it is missing. During a gap it accumulates the bytes
    /// of all parts.
    collected: Option<StatePart>,
    point: Option<CompactionPoint>,
}

impl Reader {
    /// A reader for a state machine that has applied all entries up to `applied`.
    pub fn new(applied: LogIndex) -> Self {
        Self {
            seen: applied,
            ..Self::default()
        }
    }

    /// The furthest compaction point among the entries read so far.
    pub const fn compaction_point(&self) -> Option<CompactionPoint> {
        self.point
    }

    /// Notes that the entries up to `upto` were compacted away.
    pub fn skip(&mut self, upto: LogIndex) {
        if upto > self.seen {
            (self.seen, self.collected) = (upto, None);
            self.gap = Some(Gap {
                upto,
                commands: Vec::new(),
            });
        }
    }

    /// Reads a committed entry, and says what the state machine should do with it.
    pub fn take(&mut self, index: LogIndex, data: &[u8]) -> Step {
        if index <= self.seen {
            return Step::Wait;
        }
        self.seen = index;
        let Ok(StateEntry { part: Some(part) }) = StateEntry::decode(data) else {
            let Some(gap) = &mut self.gap else { return Step::Apply };
            gap.commands.push((index, data.to_vec()));
            return Step::Wait;
        };
        if let Some(whole) = self.collect(part) {
            let behind = LogIndex(whole.as_of);
            self.point = self.point.max(Some(CompactionPoint {
                behind,
                complete: index,
            }));
            if let Some(Gap { mut commands, .. }) = self.gap.take_if(|gap| gap.upto <= behind) {
                commands.retain(|(at, _)| *at > behind);
                return Step::Restore {
                    state: whole.bytes,
                    commands,
                };
            }
        }
        if self.gap.is_some() { Step::Wait } else { Step::Pass }
    }

    /// Returns the snapshot once its last part has arrived. A first part discards any incomplete snapshot.
    fn collect(&mut self, part: StatePart) -> Option<StatePart> {
        if part.number == 0 {
            self.collected = Some(part);
        } else {
            let follows = |last: &&mut StatePart| (last.attempt, last.number + 1) == (part.attempt, part.number);
            let last: &mut StatePart = self.collected.as_mut().filter(follows)?;
            last.number = part.number;
            if self.gap.is_some() {
                last.bytes.extend(part.bytes);
            }
        }
        self.collected.take_if(|last| last.number + 1 == last.count)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::{CodecError, decode_command};

    /// A state machine whose state is all commands, one after the other.
    fn feed(reader: &mut Reader, all: &mut Vec<u8>, index: u64, data: &[u8]) {
        match reader.take(LogIndex(index), data) {
            Step::Wait | Step::Pass => {}
            Step::Apply => all.extend(data),
            Step::Restore { state, commands } => {
                *all = state;
                all.extend(commands.into_iter().flat_map(|(_, command)| command));
            }
        }
    }

    /// A log in which commands and the parts of two writers are mixed, and some parts are lost; its state; and all cuts that it allows.
    fn log_of(turns: &[u8]) -> (Vec<Vec<u8>>, Vec<u8>, Vec<CompactionPoint>) {
        let (mut log, mut all, mut cuts): (Vec<Vec<u8>>, Vec<u8>, Vec<CompactionPoint>) = Default::default();
        let (mut reader, mut writers): (Reader, [Vec<Vec<u8>>; 2]) = Default::default();
        for (place, turn) in (0_u8..).zip(turns) {
            let left: &mut Vec<Vec<u8>> = &mut writers[usize::from(turn % 4 == 0)];
            match turn {
                0..6 => log.push(vec![0, place]),
                _ if left.is_empty() => *left = parts(&all, LogIndex(log.len() as u64), place.into(), 16),
                6 => drop(left.remove(0)),
                _ => log.push(left.remove(0)),
            }
            if let Some(last) = log.last() {
                feed(&mut reader, &mut all, log.len() as u64, last);
            }
            cuts.extend(reader.compaction_point());
        }
        cuts.dedup();
        (log, all, cuts)
    }

    proptest! {
        #[test]
        fn whoever_is_behind_a_cut_has_the_state_with_its_last_part(turns in prop::collection::vec(0_u8..20, 100), had in 0_usize..60) {
            let (log, all, cuts) = log_of(&turns);
            prop_assume!(!cuts.is_empty());
            for cut in cuts {
                let (mut reader, mut own): (Reader, Vec<u8>) = Default::default();
                let mut other_replica = (1..).zip(&log);
                other_replica.by_ref().take(had).for_each(|(index, data)| feed(&mut reader, &mut own, index, data));
                reader.skip(cut.behind);
                for (index, data) in (1..).zip(&log).filter(|(index, _)| *index > cut.behind.get()) {
                    feed(&mut reader, &mut own, index, data);
                    other_replica.by_ref().take(1).for_each(|(index, data)| feed(&mut reader, &mut own, index, data));
                    prop_assert!(all.starts_with(&own) && (reader.gap.is_none() || index < cut.complete.get()));
                }
                prop_assert_eq!(&own, &all);
            }
        }
    }

    #[test]
    fn a_part_is_never_taken_for_a_command() {
        let part: Vec<u8> = parts(b"state", LogIndex(9), 1, PART_BYTES).remove(0);
        assert_eq!(decode_command(&part), Err(CodecError::UnknownKind));
    }
}
