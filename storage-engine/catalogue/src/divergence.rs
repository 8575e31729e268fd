//! Detects that a volume's record and its Raft group disagree about the members, which only a salvage of the meta group
//! can cause.
//!
//! The lost meta group may have moved replicas after the copy that its successor starts from, and goes on doing so
//! while it runs in another part of the network. The group's own log is the authority, so the record follows it,
//! whenever a replica with a newer state is found: at the salvage, or months later ([`crate::commands::corrections`]).
//! Until then the group's leader changes no members. Corrections call this module while a command is applied, so its
//! results must be the same in all versions.
//!
//! A correction never drops a replica on its own account. A replica that is not a voter *departs*,
//! and is dropped only when the leader has confirmed that it is no member. The exception is a
//! replica that a salvage of the volume has fenced.

use cairn_api::ids::LogIndex;
use cairn_core::event::Member;
use cairn_core::membership::generation_of;

use crate::member_changes::MemberChanges;
use crate::records::VolumeRecord;
use crate::remains::Remains;

/// Whether the group's actual voters and learners contradict the volume's record and the moves planned in it.
pub(crate) fn differs(volume: &VolumeRecord, voters: &[Member], learners: &[Member], revision: LogIndex) -> bool {
    let (changes, members): (&MemberChanges, Vec<Member>) = (&volume.member_changes, volume.members());
    let is_moving = |member: &Member| {
        let mut moves = changes.moves.iter();
        moves.any(|own| own.joining == *member || own.leaving.contains(member))
    };
    let is_dismissed = |member: &Member| changes.departing.contains(member);
    generation_of(revision.get()) != changes.generation()
        || voters.iter().any(|voter| !members.contains(voter) && !is_moving(voter))
        || learners
            .iter()
            .any(|learner| !is_moving(learner) && !is_dismissed(learner))
        || members
            .iter()
            .any(|member| !voters.contains(member) && !changes.is_leaving(member.replica))
}

/// Whether the record has the replica in any role. A new one may not know its own kind.
pub(crate) fn is_known(volume: &VolumeRecord, member: &Member) -> bool {
    let is_same = |own: &Member| {
        Member {
            kind: member.kind,
            ..*own
        } == *member
    };
    volume.salvageable().iter().any(is_same) || volume.member_changes.removed.iter().any(is_same)
}

/// Whether the replica's report can be trusted: it belongs to the history that the record describes, or to a later
/// salvage of that. The generation alone is not enough, since the lost meta group may have salvaged the volume too.
pub(crate) fn is_credible(volume: &VolumeRecord, remains: &Remains) -> bool {
    let (changes, member): (&MemberChanges, &Member) = (&volume.member_changes, &remains.member);
    let is_fenced: bool =
        changes.removed.contains(member) || member.replica <= changes.fenced && !is_known(volume, member);
    !is_fenced && !remains.is_stopped() && remains.revision >= changes.revision
}
