//! A test state machine for the meta group, fed by the catalogue's real log reader. Its state is a running checksum of all commands.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::LogIndex;
use cairn_catalogue::compaction::{CompactionPoint, Reader, Step};

use crate::node::Node;

/// What is known of all stores.
#[derive(Default)]
pub(super) struct States {
    /// The state at each index, as the first that got there had it.
    digests: BTreeMap<LogIndex, u32>,
    /// The entries as of which a state is complete in the log.
    complete: BTreeSet<LogIndex>,
}

#[derive(Default)]
pub(super) struct Store {
    pub(super) applied: LogIndex,
    digest: u32,
    reader: Reader,
    /// How many of the node's commands it has taken in this life.
    taken: usize,
    /// The last cut that the node was told of in this life.
    told: Option<CompactionPoint>,
}

impl Store {
    /// The process restarts, with what the store had or with nothing. Gives where it stands.
    pub(super) fn restart(&mut self, is_kept: bool) -> LogIndex {
        let (applied, digest): (LogIndex, u32) = if is_kept {
            (self.applied, self.digest)
        } else {
            Default::default()
        };
        *self = Self {
            applied,
            digest,
            reader: Reader::new(applied),
            ..Self::default()
        };
        applied
    }

    pub(super) const fn state(&self) -> [u8; 4] {
        self.digest.to_le_bytes()
    }

    /// A cut that the node has not been told of.
    pub(super) fn take_cut(&mut self) -> Option<CompactionPoint> {
        let cut: Option<CompactionPoint> = self.reader.compaction_point();
        cut.filter(|_| std::mem::replace(&mut self.told, cut) != cut)
    }

    /// Takes what the node has handed over since.
    pub(super) fn follow(&mut self, number: usize, node: &Node, states: &mut States) {
        while let Some((_, index, data)) = node.applied.get(self.taken) {
            if let Some(upto) = node.skipped.get(&self.taken) {
                assert!(
                    states.complete.contains(upto),
                    "[history] node {number} has no commands up to {upto}, and no state is of that entry"
                );
                self.reader.skip(*upto);
            }
            self.taken += 1;
            let step: Step = self.reader.take(*index, data);
            states
                .complete
                .extend(self.reader.compaction_point().map(|cut| cut.behind));
            match step {
                Step::Wait => continue,
                Step::Pass => {}
                Step::Apply => self.apply(data),
                Step::Restore { state, commands } => {
                    self.digest = u32::from_le_bytes(state.try_into().unwrap());
                    commands.iter().for_each(|(_, command)| self.apply(command));
                }
            }
            self.applied = *index;
            let known: u32 = *states.digests.entry(*index).or_insert(self.digest);
            assert_eq!(
                self.digest, known,
                "[equal] node {number} has another state at command {index}"
            );
        }
    }

    fn apply(&mut self, command: &[u8]) {
        self.digest = crc32c::crc32c_append(self.digest, command);
    }
}
