//! Seeds that have caught seeded faults: where a hunt begins, not what it relies on. A change of what is drawn makes them
//! stale, and the hunt goes on from its first seed.

use cairn_core::mutation::Mutation;
use cairn_sim::scenario::Scenario;

/// The seed that caught a fault last.
pub(crate) const fn known_seed(mutation: Mutation) -> u64 {
    match mutation {
        Mutation::MissingTakenForHole => 2,
        Mutation::AppliedOutOfOrder
        | Mutation::FailedFlushTrusted
        | Mutation::FramesOutOfOrder
        | Mutation::LeaseTooLong
        | Mutation::MergeDropsAll
        | Mutation::MergeKeepsAll
        | Mutation::OldSlotDropped
        | Mutation::PageOfThePast => 3,
        Mutation::EdgesInCipher | Mutation::UnalignedInClear => 4,
        Mutation::BaseDroppedTooEarly
        | Mutation::MovedUnchecked
        | Mutation::OverlapsUnlocked
        | Mutation::SnapshotAtAnotherIndex => 5,
        Mutation::LeaseKeptOnTransfer => 6,
        Mutation::ChangesMissTrims | Mutation::UnreadableTakenForEnd => 7,
        Mutation::FlattenOverwritesNewer | Mutation::LeaseFromArrival => 8,
        Mutation::HardStateForgotten => 9,
        Mutation::CommitOneTooFar => 2191,
        Mutation::ReadUnchecked | Mutation::RepairUnchecked => 11,
        Mutation::CutByRequest => 12,
        Mutation::ResendsUnderSameEpoch | Mutation::TrimShowsBase => 16,
        Mutation::RangeRefusalTrusted => 17,
        Mutation::HoldForgotten | Mutation::ReadsWithoutLease | Mutation::ResumesAfterTheft => 22,
        Mutation::VotesAfterRestart => 1744,
        Mutation::MembersForgotten => 26,
        Mutation::ReceivedPayloadUnchecked => 28,
        Mutation::DamageTakenForTorn => 3471,
        Mutation::MovedAgain => 5834,
        Mutation::StageForgetsCommit => 79,
        Mutation::EmptyAppendJoined => 5673,
        Mutation::EdgesBeforeAttachment => 233,
        Mutation::FreedBeforeDurable => 389,
        Mutation::ReadsBeforeOwnTerm => 2844,
        Mutation::StateForgetsTrims => 4460,
        Mutation::EpochUnchecked => 993,
        // Most are caught by the first.
        _ => 1,
    }
}

/// The scenario that was written for a fault which few seeds meet, with one set of latencies and requests after the other.
pub(crate) fn written_scenarios(mutation: Mutation) -> impl Iterator<Item = Scenario> {
    let text: &str = match mutation {
        Mutation::NeverRenewed => include_str!("../../tests/scenarios/away-while-rewritten.json"),
        Mutation::AnchorLandsLate => include_str!("../../tests/scenarios/anchor-under-way.json"),
        Mutation::ScrubUnchecked => include_str!("../../tests/scenarios/rot-that-nobody-reads.json"),
        Mutation::TailPayloadUnchecked => include_str!("../../tests/scenarios/torn-payload.json"),
        Mutation::WritesOutliveClient => include_str!("../../tests/scenarios/client-leaves-its-writes.json"),
        _ => "",
    };
    (1..=20).map_while(move |seed| {
        Some(Scenario {
            seed,
            ..serde_json::from_str(text).ok()?
        })
    })
}
