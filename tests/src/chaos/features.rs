//! What a round has besides its faults, drawn from its seed, and what a run counts of it.

use std::collections::BTreeSet;

use cairn_history::rng::Rng;

/// Each is on in half of the rounds, whatever the others are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    /// The volume of the snapshots has two replicas and a witness.
    Witness,
    /// Each of its snapshots is cloned.
    Clones,
    /// It is reverted to each of its snapshots.
    Reverts,
    /// All disks are small, and nearly full until the faults are healed.
    NearlyFull,
    /// Each disk has 16 MiB of I/O buffers.
    SmallBuffers,
    /// Clients stop within the payload of their largest write.
    StoppedInPayload,
    /// Clients ask for much data, and read no reply.
    NotReading,
    /// Two volumes with deep queues lose their quorum, and some of their clients are killed.
    NoQuorum,
}

impl Feature {
    const ALL: [Self; 8] = [
        Self::Witness,
        Self::Clones,
        Self::Reverts,
        Self::NearlyFull,
        Self::SmallBuffers,
        Self::StoppedInPayload,
        Self::NotReading,
        Self::NoQuorum,
    ];

    pub(super) fn draw(seed: u64) -> BTreeSet<Self> {
        let mut rng: Rng = Rng::new(seed ^ 0x4645_455E);
        Self::ALL.into_iter().filter(|_| rng.chance(50)).collect()
    }
}

/// Something that happens beside the recorded load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    BystanderRequest,
    BystanderInterrupted,
    Cycle,
    WitnessCycle,
    Clone,
    Revert,
    CommandRepeated,
    NearlyFull,
    StoppedInPayload,
    NotReading,
    NoQuorum,
    KilledWhileHeldBack,
}

impl Event {
    /// All events, each with what a report calls its count.
    pub(super) const ALL: [(Self, &'static str); 12] = [
        (Self::BystanderRequest, "requests of 1 MiB answered to the bystander"),
        (Self::BystanderInterrupted, "faults that interrupted the bystander"),
        (Self::Cycle, "snapshots verified"),
        (Self::WitnessCycle, "snapshots verified with a witness"),
        (Self::Clone, "clones written, flattened and verified"),
        (Self::Revert, "reverts verified"),
        (Self::CommandRepeated, "commands that failed and were repeated"),
        (Self::NearlyFull, "rounds on nearly full disks"),
        (Self::StoppedInPayload, "clients stopped within a payload"),
        (Self::NotReading, "clients that read no replies"),
        (Self::NoQuorum, "deep queues that waited for a quorum"),
        (Self::KilledWhileHeldBack, "clients killed while held back"),
    ];
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::{Options, plan};

    #[test]
    fn the_default_rounds_have_every_feature() {
        let usual = Options::default();
        let seeds = usual.seed..usual.seed + usual.rounds;
        let features: BTreeSet<Feature> = seeds
            .flat_map(|seed| plan::draw(seed, usual.round, 3, 2).features)
            .collect();
        assert_eq!(features, BTreeSet::from(Feature::ALL));
    }
}
