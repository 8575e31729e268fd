//! When a former replica may be dropped. Until then it is a *donor*: it takes no part in its group, and supplies blocks by checksum.
//!
//! A replica that a salvage has fenced may have the only intact copy of a block, and nobody knows that before the survivor has read all
//! of its own. So it stays until the volume is rebuilt, or until its disk is needed and the leader has verified its replica with the
//! donor's help. A replica that was merely replaced, and left a redundant volume behind, goes at once.
//!
//! While the leader lists lost blocks, every donor stays unless the volume's rebuild needs its disk. Even then it stays
//! if its drive has failed to read one of them: the error may pass, and its bytes may be the last that anybody can
//! recover. A donor whose copies are absent or have the wrong checksum is dropped. The removal of a donor's disk and
//! the retirement of its node wait ([`last_copies`]), also if the loss is found only while the disk is emptied.
//!
//! A fenced replica may also have the only copy of writes that the salvage has lost, and its engine starts before anybody can export
//! them. So it is *retained* for as long as the bin would keep its volume, counted from its return. Only a rebuild that needs its disk,
//! or a write or a replica that waits for more space there than the bin has, ends that early. A removal or a retirement waits for it too.
//!
//! Nothing of this is stored. The donor's engine decides from the catalogue and the leader's report, so a restart of either only
//! repeats a verification, or begins the retention again.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_core::event::{GroupStatus, Member};

use crate::catalogue::Catalogue;
use crate::commands::deletion::clones_of;
use crate::group::Group;
use crate::observation::{Observation, ReplicaReport};
use crate::records::{NodeRecord, VolumeRecord};

/// Whether a former replica that is kept as a source of blocks (a donor) may be dropped now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The donor stays, and is offered to the leader.
    Keep,
    /// The donor is dropped once the leader has verified its own replica with the donor's help.
    Verify,
    /// The donor has nothing that the volume needs.
    Drop,
}

/// A former replica that is still on its disk.
#[derive(Clone, Copy, Debug)]
pub struct Donor {
    /// The disk that has the replica.
    pub disk: DiskId,
    /// Whether the replica predates the volume's last salvage.
    pub is_fenced: bool,
    /// Whether the replica has been back for less than the bin's retention, and nothing waits for its space.
    pub is_recent: bool,
    /// Whether the planner needs its disk for a rebuild ([`crate::planner::Findings::obstacles`]).
    pub is_obstacle: bool,
    /// Whether its drive has lately failed to read a block for the leader.
    pub has_read_errors: bool,
}

/// Whether a replica is from before its volume's last salvage.
pub fn is_fenced(volume: &VolumeRecord, status: &GroupStatus) -> bool {
    status.membership.generation() < volume.member_changes.generation()
}

/// Decides on a donor of `volume`, by what the volume's leader reports.
pub fn judge(view: &Catalogue, volume: &VolumeRecord, donor: Donor, leader: Option<&ReplicaReport>) -> Verdict {
    // The replica was shed from a volume in the bin, because something waits for its space.
    if view.is_only_binned(volume.group) && !donor.is_fenced && volume.shape().data < volume.replicas_wanted() {
        return Verdict::Drop;
    }
    let Some(leader) = leader else {
        // A volume without a leader may need the donor more than ever.
        return Verdict::Keep;
    };
    // A volume in the bin is not rebuilt, and would be purged for the space of its donor.
    if view.is_only_binned(volume.group) && donor.is_fenced && !donor.is_recent && !leader.has_lost_blocks {
        return Verdict::Drop;
    }
    let is_rebuilt: bool = volume.shape().data >= volume.replicas_wanted()
        && !volume.member_changes.is_under_way()
        && leader.lagging.is_empty();
    let is_retained: bool = donor.is_fenced && donor.is_recent;
    let is_useful: bool = donor.is_fenced && (!is_rebuilt || is_only_base(view, volume, donor.disk));
    let is_needed: bool = donor.is_obstacle || volume.members_and_coming().any(|member| member.disk == donor.disk);
    // A rebuild has read, and so verified, every block. A volume reduced to one replica has had no rebuild.
    let is_read: bool = volume.shape().data > 1 && (is_rebuilt || !donor.is_fenced);
    let may_have_last_copy: bool = leader.has_lost_blocks && (!is_needed || donor.has_read_errors);
    if may_have_last_copy || !is_needed && (is_retained || is_useful && !is_departing(view, donor.disk)) {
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

/// The volumes whose fenced replicas are still on a disk in service, by whole disk.
pub fn fenced(view: &Catalogue) -> BTreeMap<DiskId, BTreeSet<&str>> {
    let mut found: BTreeMap<DiskId, BTreeSet<&str>> = BTreeMap::new();
    for (group, member) in view
        .removed()
        .filter(|(_, own)| !own.is_witness() && !view.is_lost_or_replaced(own.disk))
    {
        if let Some(volume) = view
            .volumes
            .get(&group)
            .filter(|volume| was_fenced(volume, member.replica))
        {
            found.entry(member.disk.whole()).or_default().insert(&volume.name);
        }
    }
    found
}

/// The disks that may have a fenced replica, whose space a write or a rebuild may come to need.
pub fn fenced_disks(view: &Catalogue) -> impl Iterator<Item = DiskId> {
    view.removed()
        .filter(|(_, own)| !own.is_witness() && !view.is_removed(own.disk))
        .filter(|(group, own)| {
            view.volumes
                .get(group)
                .is_some_and(|volume| was_fenced(volume, own.replica))
        })
        .map(|(_, own)| own.disk)
}

/// Whether a completed salvage of a living volume has fenced this former replica.
pub(crate) fn was_fenced(volume: &VolumeRecord, replica: ReplicaId) -> bool {
    let changes = &volume.member_changes;
    !volume.deleting && !changes.is_salvaging() && replica <= changes.fenced
}

/// Whether the disk is being removed or replaced, or its node retires.
fn is_departing(view: &Catalogue, disk: DiskId) -> bool {
    view.is_leaving(disk)
        || view
            .replacements
            .get(&disk)
            .is_some_and(|replacement| !replacement.is_spread())
        || view.node_of(disk).is_some_and(|node| node.drain.retires())
}

/// The disk's node, unless the disk can supply no blocks because it is dead or was removed.
fn donor_node<'a>(view: &'a Catalogue, seen: &Observation, disk: DiskId) -> Option<&'a NodeRecord> {
    view.node_of(disk)
        .filter(|_| seen.is_alive(disk) && !view.is_taken_out(disk))
}

/// The volumes for which a donor on this disk may have the last copy of a block or of a write, each with the reason and
/// the remedy.
///
/// Only the donor's engine knows when a retention ends. So a fenced replica counts until that engine has dropped it.
pub fn last_copies(view: &Catalogue, seen: &Observation, disk: DiskId) -> Vec<(GroupId, String)> {
    let mut found: Vec<(GroupId, String)> = last_blocks(view, seen, disk);
    let Some(node) = donor_node(view, seen, disk) else {
        return found;
    };
    for (group, member) in view.removed_from(disk).filter(|(_, own)| !own.is_witness()) {
        // A survivor that has moved away has an id as low as the fenced replicas', but the volume's generation.
        let report: Option<&ReplicaReport> = seen.replicas.get(&member.replica);
        let is_retained = |volume: &&VolumeRecord| {
            was_fenced(volume, member.replica)
                && report.is_none_or(|own| own.generation < volume.member_changes.generation())
                && volume.policy.protection.bin_s != Some(0)
        };
        if let Some(volume) = view.volumes.get(&group).filter(is_retained) {
            let text = format!(
                "volume '{}' has a fenced replica on {}, which may have writes that its salvage has lost: export it (`cairn runbook \
                 FencedReplicasKept`), then wait for the end of its retention, or give it up with `cairn disk remove {} --force`",
                volume.name,
                node.name,
                disk.whole()
            );
            found.push((group, text));
        }
    }
    found
}

/// The subset of [`last_copies`] whose donor may have the last intact copy of a block that the volume still uses.
pub(crate) fn last_blocks(view: &Catalogue, seen: &Observation, disk: DiskId) -> Vec<(GroupId, String)> {
    donor_node(view, seen, disk).map_or_else(Vec::new, |node| blocks_on(view, seen, disk, &node.name))
}

/// [`last_copies`] for a disk whose replacement is done. A node is forgotten with its last disk until its engine
/// registers again, and nobody knows meanwhile whether the disk serves. So its blocks count, unless it was declared
/// lost.
pub fn last_copies_after(view: &Catalogue, seen: &Observation, disk: DiskId) -> Vec<(GroupId, String)> {
    let is_forgotten: bool = view.node_of(disk).is_none()
        && view
            .replaced_regions(disk)
            .any(|known| known.old == disk && !known.was_lost);
    if is_forgotten {
        blocks_on(view, seen, disk, "that disk")
    } else {
        last_copies(view, seen, disk)
    }
}

/// The volumes that may need a block of their former replica on a disk, which the messages call `place`.
fn blocks_on(view: &Catalogue, seen: &Observation, disk: DiskId, place: &str) -> Vec<(GroupId, String)> {
    let told = |group: Group<'_>| {
        let has_losses = |member: &Member| {
            seen.replicas
                .get(&member.replica)
                .is_some_and(|own| own.has_lost_blocks)
        };
        let (why, remedy): (&str, &str) = match seen.leader(&group) {
            None if !seen.has_quorum(&group) => ("has no quorum", "start its other nodes"),
            // During an election, any member may be the next leader.
            leader if leader.map_or_else(|| group.members.iter().any(has_losses), |(_, own)| own.has_lost_blocks) => {
                ("has lost blocks", "repair them (`cairn runbook BlocksLost`)")
            }
            _ => return None,
        };
        let text = format!(
            "{} {why}, and its former replica on {place} may have the last intact copy of a block: {remedy}, or give that replica up with \
             `cairn disk remove {} --force`",
            view.group_name(group.id),
            disk.whole()
        );
        Some((group.id, text))
    };
    view.removed_from(disk)
        .filter(|(group, member)| *group != GroupId::META && !member.is_witness())
        .filter_map(|(group, _)| view.group(group))
        .filter_map(told)
        .collect()
}

/// Whether a clone on the disk needs a snapshot that the salvage has lost, and that the donor may have.
fn is_only_base(view: &Catalogue, volume: &VolumeRecord, disk: DiskId) -> bool {
    clones_of(view, volume.group)
        .any(|(clone, origin)| origin.lacks_base() && clone.replicas.iter().any(|replica| replica.disk == disk))
}
