//! The seeds that last caught each mutation, and scenarios written for the mutations that few seeds catch.
//!
//! The seeds only shorten the search. A change to scenario generation makes them stale, and the search then continues from its first seed.

use cairn_core::mutation::Mutation;
use cairn_sim::scenario::Scenario;

/// The seed that caught a fault last.
pub(crate) const fn known_seed(mutation: Mutation) -> u64 {
    match mutation {
        Mutation::MissingTakenForHole | Mutation::WitnessSurvivesSalvage => 2,
        Mutation::AppliedOutOfOrder
        | Mutation::FailedFlushTrusted
        | Mutation::FramesOutOfOrder
        | Mutation::LeaseTooLong
        | Mutation::LookupSkipsPatch
        | Mutation::MergeDropsAll
        | Mutation::MergeKeepsAll
        | Mutation::OldSlotDropped
        | Mutation::OpensWithoutFlush
        | Mutation::PageOfThePast => 3,
        Mutation::EdgesInCipher | Mutation::UnalignedInClear => 4,
        Mutation::BaseDroppedTooEarly
        | Mutation::MovedUnchecked
        | Mutation::OverlapsUnlocked
        | Mutation::SnapshotAtAnotherIndex => 5,
        Mutation::LeaseKeptOnTransfer | Mutation::WitnessForgetsTrims => 6,
        Mutation::ChangesMissTrims | Mutation::FreedBeforeDurable | Mutation::UnreadableTakenForEnd => 7,
        Mutation::LeaseFromArrival | Mutation::MovedIntoHead => 8,
        Mutation::WitnessServesReads => 5,
        Mutation::FlattenOverwritesNewer => 42,
        Mutation::HardStateForgotten | Mutation::OpenHeadFreed => 9,
        Mutation::ReadUnchecked | Mutation::RepairUnchecked => 11,
        Mutation::CutByRequest => 3,
        Mutation::TrimShowsBase => 16,
        Mutation::RangeRefusalTrusted | Mutation::ScrubSkipsPages => 17,
        Mutation::ScrubSkipsUnused => 179,
        Mutation::RemovalNotListed => 21,
        Mutation::HoldForgotten
        | Mutation::ReadsWithoutLease
        | Mutation::ResumesAfterTheft
        | Mutation::ReusedUnderDiscard
        | Mutation::ScrubSkipsAnchors => 22,
        Mutation::MembersForgotten => 26,
        Mutation::ReceivedPayloadUnchecked => 28,
        Mutation::EdgesBeforeAttachment => 233,
        Mutation::FullWindowDrops => 9,
        Mutation::PayloadNotRetained => 36,
        Mutation::VotesAfterRestart => 16,
        Mutation::WritersNeverSlowed => 5,
        Mutation::SkipsTrimmedLeaf => 8,
        Mutation::ScrubIgnoresClients => 3,
        Mutation::MirroredOmitsLeader => 210,
        Mutation::MirroredOmitsNewReplica => 99,
        Mutation::RenewsBesideWitness => 24,
        // Most are caught by the first.
        _ => 1,
    }
}

/// The scenario that was written for a fault which few seeds meet, with one set of latencies and requests after the other.
pub(crate) fn written_scenarios(mutation: Mutation) -> impl Iterator<Item = Scenario> {
    let text: &str = match mutation {
        Mutation::AnchorLandsLate => include_str!("../../tests/scenarios/anchor-under-way.json"),
        Mutation::NeverRenewed => include_str!("../../tests/scenarios/away-while-rewritten.json"),
        Mutation::ScrubUnchecked => include_str!("../../tests/scenarios/rot-that-nobody-reads.json"),
        Mutation::TailPayloadUnchecked => include_str!("../../tests/scenarios/torn-payload.json"),
        Mutation::WritesOutliveClient => include_str!("../../tests/scenarios/client-leaves-its-writes.json"),
        Mutation::CommitOneTooFar => include_str!("../../tests/scenarios/minority-keeps-writing.json"),
        Mutation::VotesAfterRestart => include_str!("../../tests/scenarios/restart-within-lease.json"),
        Mutation::DamageTakenForTorn => include_str!("../../tests/scenarios/rotten-header-then-restart.json"),
        Mutation::ReadsBeforeOwnTerm => include_str!("../../tests/scenarios/reads-at-new-leader.json"),
        Mutation::StateForgetsTrims => include_str!("../../tests/scenarios/trimmed-while-away.json"),
        Mutation::EpochUnchecked => include_str!("../../tests/scenarios/former-holder-writes-on.json"),
        Mutation::FreedBeforeDurable => include_str!("../../tests/scenarios/checkpoints-while-collecting.json"),
        Mutation::ReadsPassAcknowledged => include_str!("../../tests/scenarios/reads-at-slow-leader.json"),
        Mutation::EmptyAppendJoined => include_str!("../../tests/scenarios/link-breaks-while-paused.json"),
        Mutation::InstalledBeforeCheckpoint => include_str!("../../tests/scenarios/restart-after-state.json"),
        Mutation::ResendsUnderSameEpoch => include_str!("../../tests/scenarios/writes-sent-twice.json"),
        _ => "",
    };
    (known_seed(mutation)..).take(20).map_while(move |seed| {
        Some(Scenario {
            seed,
            ..serde_json::from_str(text).ok()?
        })
    })
}
