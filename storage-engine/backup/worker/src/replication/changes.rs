//! Tracks what a worker has changed in its cluster, so that a command can tell a refusal from a partial failure.
//!
//! A former primary is fenced as soon as its worker has read the role, or an unrelated fault would leave two primaries. Such a fence
//! stays if a later step fails. Leases, marks and reports do not count, since they only repeat what the bucket says.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// What has happened to a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Change {
    Created,
    Expanded,
    Enrolled,
    Dismissed,
    Fenced,
    Unfenced,
    RoundBegun,
}

impl Change {
    /// The earlier change that this one cancels.
    const fn undoes(self) -> Option<Self> {
        match self {
            Self::Dismissed => Some(Self::Enrolled),
            Self::Unfenced => Some(Self::Fenced),
            Self::Created | Self::Expanded | Self::Enrolled | Self::Fenced | Self::RoundBegun => None,
        }
    }

    /// The verb for a message of the form "it has VERB 'VOLUME'".
    const fn verb(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Expanded => "expanded",
            Self::Enrolled => "added",
            Self::Dismissed => "removed",
            Self::Fenced => "fenced",
            Self::Unfenced => "unfenced",
            Self::RoundBegun => "begun a round of",
        }
    }
}

/// The changes that have not been cancelled by a later one.
#[derive(Default)]
pub(super) struct Changes(Mutex<BTreeSet<(Change, String)>>);

impl Changes {
    pub(super) fn note(&self, change: Change, volume: &str) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !change
            .undoes()
            .is_some_and(|earlier| all.remove(&(earlier, volume.to_owned())))
        {
            all.insert((change, volume.to_owned()));
        }
    }

    /// Describes each change as a phrase that completes "it has ...".
    pub(super) fn words(&self) -> Vec<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter()
            .map(|(change, volume)| format!("{} '{volume}'", change.verb()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_was_taken_back_is_none() {
        let changes = Changes::default();
        changes.note(Change::Fenced, "data");
        changes.note(Change::Fenced, "wal");
        changes.note(Change::Unfenced, "wal");
        changes.note(Change::Unfenced, "logs");
        assert_eq!(changes.words(), ["fenced 'data'", "unfenced 'logs'"]);
    }
}
