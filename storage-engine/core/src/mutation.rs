//! Mutation testing: realistic bugs that a test can switch on, to verify that the simulator detects each of them.
//!
//! The list exists only with the crate's feature `mutations`, which no engine enables, and in the crate's own tests. Without the
//! feature, [`mutated`] is the constant `false`, and the branches that it guards are compiled out.
//!
//! A mutation belongs to one core ([`crate::Core::with_mutations`]). So simulations in one process do not affect each other, and a
//! cluster can have one faulty member among correct ones.
#![cfg_attr(
    not(feature = "mutations"),
    doc = "",
    doc = "The list is not part of an engine:",
    doc = "```compile_fail",
    doc = "use cairn_core::mutation::Mutation;",
    doc = "```"
)]

/// Whether a core has the named seeded bug: `mutated!(seeded, Name)`. Always `false` without the `mutations` feature.
macro_rules! mutated {
    ($seeded:expr, $name:ident) => {{
        #[cfg(feature = "mutations")]
        let is_mutated = $seeded.has($crate::mutation::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let is_mutated = {
            let _: &$crate::mutation::Seeded = &$seeded;
            false
        };
        is_mutated
    }};
}
pub(crate) use mutated;

/// The seeded bugs of a core. Zero-sized without the `mutations` feature.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seeded {
    #[cfg(feature = "mutations")]
    mutations: u128,
}

#[cfg(feature = "mutations")]
impl Seeded {
    pub(crate) fn with(mutations: impl Iterator<Item = Mutation>) -> Self {
        const { assert!(Mutation::ALL.len() <= u128::BITS as usize) };
        Self {
            mutations: mutations.fold(0, |all, mutation| all | 1 << mutation as u32),
        }
    }

    pub(crate) const fn has(self, mutation: Mutation) -> bool {
        self.mutations >> mutation as u32 & 1 == 1
    }
}

/// Declares the `Mutation` enum, with its list of variants and their names and descriptions.
#[cfg(any(test, feature = "mutations"))]
macro_rules! mutations {
    ($($variant:ident, $name:literal: $fault:literal; caught by $check:literal.)*) => {
        /// A seeded bug. Each variant describes the bug, and the check that should detect it.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Mutation {
            $(
                #[doc = concat!($fault, "\n\nCaught by ", $check, ".")]
                $variant,
            )*
        }

        impl Mutation {
            /// All seeded bugs.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The bug's name, for command lines and reports.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name),*
                }
            }

            /// A one-sentence description of the bug.
            pub const fn fault(self) -> &'static str {
                match self {
                    $(Self::$variant => $fault),*
                }
            }

            /// The check that should detect the bug.
            pub const fn check(self) -> &'static str {
                match self {
                    $(Self::$variant => $check),*
                }
            }

            /// The seeded bug with this name.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|mutation| mutation.name() == name)
            }
        }
    };
}

#[cfg(any(test, feature = "mutations"))]
mutations! {
    AcksBeforeMajority, "acks-before-majority":
        "A leader acknowledges a write once its own frame is durable, before any follower has it.";
        caught by "counting the media that hold an acknowledged write: fewer than a majority; or by a lost write after the leader's death".
    LeadsBeforeDurable, "leads-before-durable":
        "A sole voter leads as soon as it campaigns, before its term is durable.";
        caught by "a message to a learner with a term that the sender's media lacks, or a term that is led twice".
    WitnessNeverGetsPayload, "witness-never-gets-payload":
        "A witness is sent every entry at once, and without its payload.";
        caught by "counting the media that hold an acknowledged write".
    WitnessFreesAtCommit, "witness-frees-at-commit":
        "A witness frees what is committed, although a data replica may lack it.";
        caught by "a volume that does not serve after its leader was destroyed".
    MirroredOmitsLeader, "mirrored-omits-leader":
        "The mirrored index does not wait for the leader's own disk.";
        caught by "a volume that does not serve after the leader lost power and the other data replica was destroyed".
    MirroredOmitsNewReplica, "mirrored-omits-new-replica":
        "A data voter is removed although its successor lacks entries that the witness has elided.";
        caught by "a volume that does not serve after its leader was destroyed".
    WitnessServesReads, "witness-serves-reads":
        "A witness answers reads of snapshots like any follower.";
        caught by "a snapshot that reads as zeros".
    WitnessSurvivesSalvage, "witness-survives-salvage":
        "A witness accepts to go on alone.";
        caught by "a salvage that succeeds without the volume's data".
    RenewsBesideWitness, "renews-beside-witness":
        "A data replica without space discards its state for the offer of a witness, which relies on that state.";
        caught by "a replica that has discarded its data while only a witness could feed it".
    RenewalAwaitsDemotion, "renewal-awaits-demotion":
        "A data replica without space keeps its state until it is demoted, which needs the witness.";
        caught by "a volume that commits nothing although both of its data replicas run".
    WitnessForgetsTrims, "witness-forgets-trims":
        "A trim leaves no tombstone in a witness's map.";
        caught by "trimmed data that is back after a data replica caught up from the witness".
    LeaseKeptInHibernation, "lease-kept-in-hibernation":
        "A hibernating leader keeps its lease.";
        caught by "the lease of a paused leader, which overlaps its successor's term".
    BeatOfOtherSession, "beat-of-other-session":
        "Beats vouch for a hibernating group although a link broke or a disk restarted since.";
        caught by "a replica that stopped meanwhile, and still counts as live or as the leader".
    HibernatingLooksLive, "hibernating-looks-live":
        "A hibernating leader reports all its followers as live.";
        caught by "a drain approval for a node whose volumes have a dead member".
    WakesUnannounced, "wakes-unannounced":
        "A hibernating replica wakes or stops without telling the others.";
        caught by "a dropped replica that still counts as live or as the leader".
    AcksBeforeDurable, "acks-before-durable":
        "A follower confirms entries before its own frame with them is durable.";
        caught by "counting the media that hold an acknowledged write at the moment of the reply, or a lost write after power cuts".
    EpochUnchecked, "epoch-unchecked":
        "Writes take effect whatever epoch they were made under.";
        caught by "the history: a write of a former holder, or an old copy that arrives late, undoes a later one".
    ResumesAfterTheft, "resumes-after-theft":
        "A gateway may renew its attachment although another node has attached since.";
        caught by "the history: a holder that slept sends its old writes again under a fresh epoch".
    AnchorLandsLate, "anchor-lands-late":
        "A disk is opened though an anchor may still be under way to it.";
        caught by "comparing the two anchors of a disk that has just been opened".
    WritesOutliveClient, "writes-outlive-client":
        "A gateway takes the volume for the writes of a client that is gone, however late.";
        caught by "the history: what a client left behind undoes what another node has written since".
    LeaseKeptOnTransfer, "lease-kept-on-transfer":
        "A leader that hands over goes on reading under its lease.";
        caught by "the history: a stale read at the old leader while the new one serves writes".
    LeaseTooLong, "lease-too-long":
        "A lease lasts four times as long as it may, longer than the election time-out.";
        caught by "the history: a stale read at a leader that was cut off".
    LeaseFromArrival, "lease-from-arrival":
        "A lease counts from the arrival of a follower's answer instead of from the stamp that it answers.";
        caught by "the history: a stale read at a leader whose answers were delayed or who was stopped with them in its socket".
    VotesAfterRestart, "votes-after-restart":
        "A replica votes at once after a restart, though it may have promised a leader not to.";
        caught by "the history: a stale read at a leader that is cut off while a restarted follower elects another".
    ReadsWithoutLease, "reads-without-lease":
        "Whoever believes to lead answers reads, without lease or ReadIndex.";
        caught by "the history: a stale read at a leader on the small side of a partition".
    ReadsBeforeOwnTerm, "reads-before-own-term":
        "A new leader answers reads before it has applied an entry of its own term.";
        caught by "the history: a read at a new leader misses what its predecessor acknowledged".
    ReadUnchecked, "read-unchecked":
        "What the disk returns is given to clients without a look at its checksum.";
        caught by "the history: a read of bytes that nobody wrote, after rot on the leader".
    ReceivedPayloadUnchecked, "received-payload-unchecked":
        "A follower writes received payload without checking it (seeded in the codec: `cairn_format::peer::decode_body_trusting`).";
        caught by "comparing every mapped block on the media with its checksum, or reading at that follower once it leads".
    OldSlotDropped, "old-slot-dropped":
        "What the volume replaces is dropped although a snapshot shows it.";
        caught by "the history: a snapshot reads as zeros what was acknowledged before it was asked for".
    HoldForgotten, "hold-forgotten":
        "A leader says that it holds its writes, and carries them out.";
        caught by "the history: a snapshot that was made together with others shows what began after all of them held".
    MergeDropsAll, "merge-drops-all":
        "What a deleted snapshot kept is dropped although an older one shows it.";
        caught by "the history: an older snapshot reads as zeros what was acknowledged before it was asked for".
    MergeKeepsAll, "merge-keeps-all":
        "An older snapshot inherits all that a deleted one kept, younger blocks, too.";
        caught by "the history: an older snapshot loses what it showed; or the space of a volume that does not add up".
    SnapshotAtAnotherIndex, "snapshot-at-another-index":
        "A replica that restarts makes its snapshots one entry too late.";
        caught by "comparing the replicas' digests after a restart, or a snapshot that shows what began later".
    CutByRequest, "cut-by-request":
        "A long write is cut at each MiB of the request, wherever in the volume that is.";
        caught by "a power failure during such a write: what is left of it ends within a page".
    FlattenOverwritesNewer, "flatten-overwrites-newer":
        "What is copied from a clone's base replaces what was written to the clone meanwhile.";
        caught by "the history: a block of a clone reads as its source had it, after it was written".
    BaseDroppedTooEarly, "base-dropped-too-early":
        "A clone drops its base with the first entry that fills it.";
        caught by "the history: a block of a clone that was never written reads as zeros".
    TrimShowsBase, "trim-shows-base":
        "A trim of a clone leaves a hole through which its base shows.";
        caught by "the history: a block of a clone reads as its source had it, after it was trimmed".
    RepairUnchecked, "repair-unchecked":
        "A peer's copy of a damaged block is taken without a look at its checksum, on either side.";
        caught by "the history: a read of bytes that nobody wrote, after rot of one block on two replicas".
    HealsNextBlock, "heals-next-block":
        "A repaired block is written back one block too far.";
        caught by "comparing every mapped block on the media with its checksum, after rot that was read and repaired".
    ScrubUnchecked, "scrub-unchecked":
        "Scrubbing reads everything and compares nothing.";
        caught by "comparing every mapped block on the media with its checksum, after rot and a whole pass of scrubbing".
    MovedUnchecked, "moved-unchecked":
        "Collection changes the map though the block was written anew while it was moved.";
        caught by "the assertion on the counts of segments, or the history: an old version comes back".
    LookupSkipsPatch, "lookup-skips-patch":
        "A read looks up its blocks in the page of an evicted leaf, and ignores the patch.";
        caught by "the history: an old version comes back".
    MovedIntoHead, "moved-into-head":
        "Collection moves a block without reading its leaves, and takes a snapshot's block for the volume's.";
        caught by "the assertion on the counts of segments, or the history: an old version comes back".
    FreedBeforeDurable, "freed-before-durable":
        "Segments are given up when a checkpoint begins instead of when it is durable.";
        caught by "comparing each segment that is begun with what the last durable checkpoint says is free".
    ChangesMissTrims, "changes-miss-trims":
        "What changed between two snapshots leaves out what was trimmed.";
        caught by "bringing a copy of one snapshot up to date by the changes alone".
    AttachesDuringRevert, "attaches-during-revert":
        "A forced attachment takes a volume from its revert.";
        caught by "reading the volume after the revert".
    RevertSkipsAfterFailover, "revert-skips-after-failover":
        "A new leader continues a revert in the middle of the volume.";
        caught by "reading the volume after the revert".
    RevertIgnoresWitness, "revert-ignores-witness":
        "A revert does not ask whether the witness has space, so a full one is neither reported nor demoted.";
        caught by "a revert that never ends, although its volume may go on alone".
    PointSpendsId, "point-spends-id":
        "A recovery point spends the id of the next snapshot.";
        caught by "the refusal of that snapshot".
    PageOfThePast, "page-of-the-past":
        "A leaf that has changed since a checkpoint marked it counts as written with it, and is evicted.";
        caught by "the history: what was written since is gone, or comparing the replicas block for block".
    RemovalNotListed, "removal-not-listed":
        "An incremental checkpoint does not say that a leaf is gone.";
        caught by "recounting the checkpoint, or a start that finds the leaf again".
    OpenHeadFreed, "open-head-freed":
        "A checkpoint spares only the cold segment that was written last, and frees another head's that has no live block yet.";
        caught by "recounting the checkpoint, or comparing every mapped block on the media with its checksum".
    ReusedUnderDiscard, "reused-under-discard":
        "A segment is reused before its discard has ended.";
        caught by "a write to a place that is being discarded".
    MissingTakenForHole, "missing-taken-for-hole":
        "A look at a map does not notice that leaves are evicted.";
        caught by "the history: a read of zeros where something was written".
    ReplacedUncounted, "replaced-uncounted":
        "What an entry replaces counts as garbage twice.";
        caught by "the assertion on the counts of segments".
    DamageTakenForTorn, "damage-taken-for-torn":
        "Recovery cuts the log at any damage, whatever vouches for what was lost, and carries on.";
        caught by "a core that starts on a disk which lost acknowledged frames, and then by lost writes".
    CatchUpEndsEarly, "catch-up-ends-early":
        "Who serves the state at a mark says that a portion was the last one when there is more to come.";
        caught by "comparing the replicas block for block, or a lost write at a replica that was given a state".
    KeepsWhatItHasNot, "keeps-what-it-has-not":
        "A replica that receives a state says that it has applied more than it has, and leaves out what it then does not find.";
        caught by "comparing the replicas block for block, or a lost write at a replica that was given a state".
    StateForgetsTrims, "state-forgets-trims":
        "A replica that was given a state still shows what it had where the state has nothing.";
        caught by "comparing the replicas block for block, or the history: a read of what was trimmed".
    InstalledBeforeCheckpoint, "installed-before-checkpoint":
        "A replica installs a received state before a durable checkpoint has all of it.";
        caught by "a core that refuses its disk, or comparing the replicas block for block".
    UnreadableTakenForEnd, "unreadable-taken-for-end":
        "Recovery takes what it cannot read for the end of the log, if nothing vouches for it, and carries on.";
        caught by "a core that starts without what is durable on its disk, after a read error while it recovered".
    TailPayloadUnchecked, "tail-payload-unchecked":
        "Recovery believes the headers of the last frames without reading their payload.";
        caught by "comparing every mapped block on the media with its checksum after power cuts that tore payload".
    RecoveryForgetsLastEntry, "recovery-forgets-last-entry":
        "Recovery counts the last committed entry as applied without applying it.";
        caught by "comparing the replicas' digests after a restart, or a lost write at a restarted leader".
    LastBlockNotRebuilt, "last-block-not-rebuilt":
        "Recovery maps all blocks of a write but its last.";
        caught by "comparing the replicas' digests after a restart, or a lost write at a restarted leader".
    LastBlockUnmapped, "last-block-unmapped":
        "Applying a write of several blocks leaves the last one as it was.";
        caught by "the history: the last block of a longer write reads as before".
    TrimsOneBlockMore, "trims-one-block-more":
        "A trim or zeroing takes one block more than it should.";
        caught by "the history: the block behind a trim reads as zeros".
    ResizesAsToldOnly, "resizes-as-told-only":
        "A resize is applied though the volume is larger already.";
        caught by "the map, which does not shrink, once an entry with a smaller size follows one with a larger one".
    ResizeNotReplayed, "resize-not-replayed":
        "A replica that restarts has the size that its volume was created with.";
        caught by "comparing the replicas' sizes after a restart, or an entry beyond the end of a replica's map".
    RangeRefusalTrusted, "range-refusal-trusted":
        "A gateway passes a leader's refusal on although the volume is known to be about to be larger.";
        caught by "a client's error for a request within the size that it was told".
    AppliedOutOfOrder, "applied-out-of-order":
        "Neighbouring committed entries of one batch are applied in the wrong order.";
        caught by "comparing the replicas' digests after a follower took overlapping writes in one batch".
    CommitOneTooFar, "commit-one-too-far":
        "A follower takes one entry more for committed than its leader says.";
        caught by "comparing each replica's commit index with what a majority holds, or a replica that must replace what it applied, in five replicas with the leader and one follower cut off".
    HardStateForgotten, "hard-state-forgotten":
        "A replica forgets term and vote when it restarts.";
        caught by "a replica's term that is lower after a restart than before".
    MembersForgotten, "members-forgotten":
        "A replica that restarts counts the members that its group was created with.";
        caught by "the cluster standing still or electing two leaders after replaced members and restarts".
    EmptyAppendJoined, "empty-append-joined":
        "Appends are joined as raft-rs's own batching does it: also to the empty append that announces a commit, without comparing indices.";
        caught by "an append whose entries do not follow its index, with followers that come and go under load".
    FramesOutOfOrder, "frames-out-of-order":
        "A frame that is done counts as durable although the one before it is still under way.";
        caught by "counting the media that hold an acknowledged write, or a lost write after power cuts, with two frames in flight".
    FailedFlushTrusted, "failed-flush-trusted":
        "A durable write that failed is taken for done.";
        caught by "counting the media that hold an acknowledged write after a disk error, or a core that goes on after one".
    OpensWithoutFlush, "opens-without-flush":
        "A disk is opened without a flush, so recovery vouches for frames that are only in the drive's cache.";
        caught by "a core that refuses its disk, after a write error, a restart and a power failure".
    TailUnsealed, "tail-unsealed":
        "The log goes on behind a cut under the same incarnation as before.";
        caught by "an opening of a disk whose incarnation is not higher than its last one's".
    ResendsUnderSameEpoch, "resends-under-same-epoch":
        "After a failover a gateway sends writes again without taking the attachment anew.";
        caught by "the history: the first copy of a write lands after a later write of the same blocks".
    EdgesBeforeAttachment, "edges-before-attachment":
        "The partial blocks of an unaligned write are read before the volume is attached.";
        caught by "the history: an unaligned write brings back what the former holder has replaced".
    OverlapsUnlocked, "overlaps-unlocked":
        "A gateway starts overlapping writes at the same time.";
        caught by "the history: of two writes into one block one is lost".
    NeverRenewed, "never-renewed":
        "A replica whose disk cannot hold the offered state beside its own keeps its own.";
        caught by "a replica that stays behind for ever after it was away while its volume was rewritten".
    CutUntold, "cut-untold":
        "A state machine is not told that commands which it lacks were cut off the log.";
        caught by "comparing the state machines at each index, after a store was wiped or a member was behind a cut".
    CutOneTooFar, "cut-one-too-far":
        "The meta group's log is cut one entry behind the last that its state contains.";
        caught by "a state machine that misses commands up to an index of which no state was written".
    CutForgetsMembers, "cut-forgets-members":
        "The cut of the meta group's log has the members that the group was created with.";
        caught by "comparing the members that each replica knows, after one was given a cut behind a change of them".
    TweakFromRequest, "tweak-from-request":
        "The cipher counts an encrypted volume's blocks from the beginning of each part instead of the volume.";
        caught by "what clients read: a block that was written in one company and read in another is noise".
    ReencryptedOnResend, "reencrypted-on-resend":
        "A write to an encrypted volume is encrypted once more when it is sent again.";
        caught by "what clients read after a failover: a block that was sent twice is noise".
    HoleDecrypted, "hole-decrypted":
        "Blocks of an encrypted volume that were never written are decrypted.";
        caught by "what clients read: a hole is noise instead of zeros".
    EdgesInCipher, "edges-in-cipher":
        "The partial blocks of an unaligned write to an encrypted volume are merged without having been decrypted.";
        caught by "what clients read: the sectors around an unaligned write are noise".
    ReadsPassAcknowledged, "reads-pass-acknowledged":
        "A leader reads blocks from its map although it has acknowledged a write to them that it has not applied.";
        caught by "what clients read: a block is older than an acknowledged write".
    SalvageKeepsWriters, "salvage-keeps-writers":
        "A salvage leaves the attachment and its epoch as they are.";
        caught by "a client from before the salvage, whose write is acknowledged".
    SalvageHearsStrangers, "salvage-hears-strangers":
        "A salvage fences only the replicas that the survivor knows of.";
        caught by "the survivor's data, when a member returns that had joined without its knowledge".
    SalvageDropsTail, "salvage-drops-tail":
        "A salvage keeps only the entries that the survivor knows to be committed.";
        caught by "the survivor's data: an acknowledged write is missing".
    UnalignedInClear, "unaligned-in-clear":
        "Unaligned writes to an encrypted volume are sent and stored as they are.";
        caught by "the search for what clients have written in all messages and writes to disks".
    FullWindowDrops, "full-window-drops":
        "An append that does not fit its link's window is dropped, and its follower counts as unreachable.";
        caught by "counting the bytes that are sent for each byte stored, on a capped link".
    PayloadNotRetained, "payload-not-retained":
        "A leader releases durable payload although a follower still waits for its window.";
        caught by "counting the bytes that a leader reads while its clients only write".
    GatewayIgnoresWindow, "gateway-ignores-window":
        "A gateway sends every request at once.";
        caught by "the length of a link's queue, with bulk writers on a node without a replica".
    WritersNeverSlowed, "writers-never-slowed":
        "A volume is written at full speed although a replica cannot catch up at that speed.";
        caught by "counting the bytes that a rebuild takes under saturating writes".
    SkipsTrimmedLeaf, "skips-trimmed-leaf":
        "A state transfer takes a leaf without new births for unchanged, although slots of it were trimmed.";
        caught by "comparing the replicas, after a trim in a full leaf while a follower was offline".
    ScrubIgnoresClients, "scrub-ignores-clients":
        "A scrub keeps its rate whatever its reads cost.";
        caught by "a database's IOPS on hard disks, before and during a scrub".
    LossStopsCopies, "loss-stops-copies":
        "A block that no replica has is never sent, so its follower waits for it.";
        caught by "waiting for the replicas to level, after the last copy of a missed block is corrupted".
    LossPinsSegment, "loss-pins-segment":
        "Garbage collection leaves a lost block where it is.";
        caught by "overwriting a nearly full disk that has a lost block in many segments".
    LossNotStored, "loss-not-stored":
        "A checkpoint leaves the list of lost blocks out.";
        caught by "comparing the list with the model after a restart".
    LossNeverRetried, "loss-never-retried":
        "A listed block is not requested again when a member with an intact copy returns.";
        caught by "comparing the list with the model, before anything reads the block".
    PlaceholderNotListed, "placeholder-not-listed":
        "A replica that receives a placeholder does not list its block.";
        caught by "comparing the list of a rebuilt replica with the model, before any scrub".
    PlaceholderTakenForTorn, "placeholder-taken-for-torn":
        "Recovery takes a placeholder in the last frames for a torn write.";
        caught by "a power cut just after a placeholder was acknowledged".
    ScrubSkipsPages, "scrub-skips-pages":
        "A scrub does not read the pages of leaves that are in memory.";
        caught by "a restart after a clean scrub of a disk with a corrupt page".
    ScrubSkipsUnused, "scrub-skips-unused":
        "A scrub does not read the headers of segments outside the log, or the space where the log would go on.";
        caught by "a restart after a clean scrub of a disk with an unreadable segment header".
    ScrubSkipsAnchors, "scrub-skips-anchors":
        "A scrub does not read the anchors.";
        caught by "a restart after a clean scrub of a disk with both anchors corrupt".
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_fault_has_a_name_of_its_own_and_says_what_it_is() {
        let names: BTreeSet<&str> = Mutation::ALL.iter().map(|mutation| mutation.name()).collect();
        let sentences: BTreeSet<&str> = Mutation::ALL.iter().map(|mutation| mutation.fault()).collect();
        assert_eq!(names.len(), Mutation::ALL.len());
        assert_eq!(sentences.len(), Mutation::ALL.len());
        for mutation in Mutation::ALL {
            assert_eq!(Mutation::named(mutation.name()), Some(*mutation));
            assert!(
                mutation.fault().ends_with('.'),
                "{mutation:?} is described in a sentence"
            );
            assert!(!mutation.check().is_empty());
        }
        assert_eq!(Mutation::named("no such fault"), None);
    }

    /// All Rust below a folder.
    fn sources(dir: &Path) -> String {
        let mut text = String::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                text.push_str(&sources(&path));
            } else {
                text.push_str(&fs::read_to_string(&path).unwrap());
            }
        }
        text
    }

    #[test]
    fn every_fault_is_switched_on_somewhere() {
        let source = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
        for mutation in Mutation::ALL {
            // These are the driver's.
            let is_elsewhere = matches!(
                mutation,
                Mutation::ReceivedPayloadUnchecked | Mutation::OpensWithoutFlush
            );
            let place = format!(", {mutation:?})");
            assert!(is_elsewhere || source.contains(&place), "{mutation:?} changes nothing");
        }
    }

    #[cfg(not(feature = "mutations"))]
    #[test]
    fn without_the_feature_no_core_has_a_fault() {
        assert_eq!(size_of::<Seeded>(), 0);
        const IS_MUTATED: bool = mutated!(Seeded {}, AcksBeforeMajority);
        const { assert!(!IS_MUTATED) };
    }
}
