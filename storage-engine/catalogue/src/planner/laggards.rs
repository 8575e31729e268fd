//! Tracks lagging replicas: how long each has been catching up, and whether it makes progress.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::ReplicaId;

use crate::catalogue::Catalogue;
use crate::observation::{CATCHING_UP, Observation};

/// A shorter lag is not reported.
const REPORTED_FROM: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct Laggard {
    since: Duration,
    /// The highest progress seen, so that a transfer that starts over does not count as progress.
    progress: u128,
    progressed: Duration,
}

/// The replicas that were catching up at the last poll.
#[derive(Debug, Default)]
pub(super) struct Laggards {
    polled_at: Duration,
    all: BTreeMap<ReplicaId, Laggard>,
}

impl Laggards {
    pub(super) fn note(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) {
        let before: BTreeMap<ReplicaId, Laggard> = std::mem::take(&mut self.all);
        self.polled_at = now;
        for group in catalogue.groups() {
            for member in group
                .all()
                .filter(|member| seen.trouble(&group, member) == Some(CATCHING_UP))
            {
                let progress: u128 = seen.replicas.get(&member.replica).map_or(0, |report| report.progress);
                let laggard: Laggard = match before.get(&member.replica) {
                    Some(known) if known.progress >= progress => *known,
                    known => Laggard {
                        since: known.map_or(now, |known| known.since),
                        progress,
                        progressed: now,
                    },
                };
                self.all.insert(member.replica, laggard);
            }
        }
    }

    /// Describes the replica's progress, if it has been lagging for a while.
    pub(super) fn describe(&self, replica: ReplicaId) -> Option<String> {
        let laggard: &Laggard = self.all.get(&replica)?;
        let (behind, stuck) = (
            self.polled_at.saturating_sub(laggard.since),
            self.polled_at.saturating_sub(laggard.progressed),
        );
        if stuck >= REPORTED_FROM {
            return Some(format!(
                "is behind, and has made no progress for at least {} s",
                stuck.as_secs()
            ));
        }
        (behind >= REPORTED_FROM).then(|| format!("has been catching up for at least {} s", behind.as_secs()))
    }
}
