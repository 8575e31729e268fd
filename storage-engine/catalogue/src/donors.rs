//! When a former replica may be dropped. Until then it is a *donor*: it takes no part in its group, and supplies blocks by checksum.
//!
//! A replica that a salvage has fenced may have the only intact copy of a block, and nobody knows that before the survivor has read all
//! of its own. So it stays until the volume is rebuilt, or until its disk is needed and the leader has verified its replica with the
//! donor's help. A replica that was merely replaced, and left a redundant volume behind, goes at once.
//!
//! While the leader lists lost blocks, every donor stays unless its disk is needed. One that cannot supply them now may only have read
//! errors that pass, and its bytes may be the last that anybody can recover.
//!
//! Nothing of this is stored. The donor's engine decides from the catalogue and the leader's report, so a restart of either only
//! repeats a verification.

use cairn_api::ids::DiskId;
use cairn_core::event::GroupStatus;

use crate::catalogue::Catalogue;
use crate::commands::deletion::clones_of;
use crate::observation::ReplicaReport;
use crate::records::VolumeRecord;

/// What becomes of a donor now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It stays, and is offered to the leader.
    Keep,
    /// It is dropped once the leader has verified its own replica with this donor.
    Verify,
    /// It has nothing to give.
    Drop,
}

/// A former replica that is still on its disk.
#[derive(Clone, Copy, Debug)]
pub struct Donor {
    /// That disk.
    pub disk: DiskId,
    /// Whether it is from before the volume's last salvage.
    pub is_fenced: bool,
    /// Whether the planner needs its disk for a rebuild ([`crate::planner::Findings::obstacles`]).
    pub is_obstacle: bool,
}

/// Whether a replica is from before its volume's last salvage.
pub fn is_fenced(volume: &VolumeRecord, status: &GroupStatus) -> bool {
    status.membership.generation() < volume.member_changes.generation()
}

/// Decides on a donor of `volume`, by what the volume's leader reports.
pub fn judge(view: &Catalogue, volume: &VolumeRecord, donor: Donor, leader: Option<&ReplicaReport>) -> Verdict {
    // It was shed, and something waits for its space.
    if view.is_only_binned(volume.group) && !donor.is_fenced && volume.shape().data < volume.replicas_wanted() {
        return Verdict::Drop;
    }
    let Some(leader) = leader else {
        // The volume may need it more than ever. Only a person's request to remove the disk overrides that.
        return if view.is_leaving(donor.disk) {
            Verdict::Drop
        } else {
            Verdict::Keep
        };
    };
    let is_rebuilt: bool = volume.shape().data >= volume.replicas_wanted()
        && !volume.member_changes.is_under_way()
        && leader.lagging.is_empty();
    let is_useful: bool =
        leader.has_lost_blocks || donor.is_fenced && (!is_rebuilt || is_only_base(view, volume, donor.disk));
    // A rebuild has read every block. A volume whose count was lowered to one has had none.
    let is_read: bool = volume.shape().data > 1 && (is_rebuilt || !donor.is_fenced);
    if is_useful && !is_in_the_way(view, volume, donor) {
        Verdict::Keep
    } else if is_read && !leader.has_lost_blocks {
        Verdict::Drop
    } else if view.disk(donor.disk).is_some() {
        Verdict::Verify
    } else {
        // Nobody can dial the disk until its node has registered it again.
        Verdict::Keep
    }
}

fn is_in_the_way(view: &Catalogue, volume: &VolumeRecord, donor: Donor) -> bool {
    donor.is_obstacle
        || view.is_leaving(donor.disk)
        || view
            .replacements
            .get(&donor.disk)
            .is_some_and(|replacement| !replacement.is_spread())
        || view.node_of(donor.disk).is_some_and(|node| node.drain.retires())
        || volume.members_and_coming().any(|member| member.disk == donor.disk)
}

/// Whether a clone on the disk needs a snapshot that the salvage has lost, and that the donor may have.
fn is_only_base(view: &Catalogue, volume: &VolumeRecord, disk: DiskId) -> bool {
    clones_of(view, volume.group)
        .any(|(clone, origin)| origin.lacks_base() && clone.replicas.iter().any(|replica| replica.disk == disk))
}
