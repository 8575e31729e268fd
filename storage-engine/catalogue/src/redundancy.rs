//! Whether a volume is down to one full copy of its data, for any replica count.
//!
//! Votes say nothing about that: a witness has no full copy, and a replica on a lost disk votes until its successor has caught up. A
//! replica that is merely offline still counts, so a restart raises no alarm. So does one on a disk that is being replaced and still
//! serves. A volume that has only ever had its first replica, and is now getting more, has lost nothing.

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::member_changes::MoveStep;
use crate::records::VolumeRecord;
use crate::tiering;

/// What the caller knows of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// The replica is reachable, and a member.
    Present,
    /// The replica is unreachable, and may return.
    Absent,
    /// The replica's disk is reachable, but has lost it.
    Destroyed,
}

/// Whether the volume should have several full copies, and exactly one is left.
pub fn has_one_copy(catalogue: &Catalogue, volume: &VolumeRecord, presence: impl Fn(ReplicaId) -> Presence) -> bool {
    let has_had_more: bool = volume.replicas.len() > 1 || volume.member_changes.revision > LogIndex(0);
    if !has_had_more || volume.replicas_wanted() == 1 || volume.deleting || tiering::needs_no_replica(catalogue, volume)
    {
        return false;
    }
    let is_copy = |member: &Member| match presence(member.replica) {
        _ if member.is_witness() => false,
        Presence::Present => true,
        Presence::Absent => !catalogue.is_lost_or_replaced(member.disk),
        Presence::Destroyed => false,
    };
    let moves = volume.member_changes.moves.iter();
    let caught_up = moves.filter(|own| own.step >= MoveStep::Switch).map(|own| own.joining);
    volume.members().into_iter().chain(caught_up).filter(is_copy).count() == 1
}
