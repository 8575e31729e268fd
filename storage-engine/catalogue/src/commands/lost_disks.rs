//! Declaring a disk lost without naming a replacement disk.
//!
//! [`crate::commands::replacement`] moves everything from one disk to one other disk, planned in one step. When a
//! machine fails, there may be no such disk, because a disk cannot hold two replicas of one volume. The disk is then
//! declared lost ([`declare_lost`]), and each group rebuilds its replica with a separate move
//! ([`crate::commands::moves`]), as soon as the meta leader finds a target for it. The catalogue records such a disk as
//! a [`Replacement`] without a new disk.
//!
//! The number of groups left on the disk is recounted from the catalogue, never decremented, because volumes may be deleted or lose
//! replicas in the meantime. When none is left, the meta leader issues the same command again. That marks the record as *done*, and
//! removes the node if it has no other disk.
//!
//! **A disk that returns is reinstated** ([`keep`]): its machine was only offline. This is safe at any time. Replicas that are still
//! members vote and serve as before. Replicas that were removed in the meantime are listed as removed in their group's record, and
//! those of deleted volumes are unknown to the catalogue; the disk drops both kinds ([`crate::duties`]).

use cairn_api::ids::{DiskId, NodeId};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded};
use crate::commands::{deletion, replacement};
use crate::member_changes::Replacement;
use crate::records::NodeRecord;

/// Decides on [`crate::Command::GiveUpDisk`].
pub(crate) fn declare_lost(catalogue: &Catalogue, disk: DiskId) -> Decision {
    founded(catalogue)?;
    let known = catalogue.replacements.get(&disk);
    if let Some(known) = known.filter(|known| !known.is_spread()) {
        return Err(Refusal::Exists(format!(
            "disk {disk} is replaced by {} already",
            known.new
        )));
    }
    let old_node = match (catalogue.node_of(disk), known) {
        (Some(node), _) => node.id,
        (None, Some(known)) => known.old_node,
        (None, None) => return Err(replacement::unknown_disk(disk)),
    };
    if known.is_none() {
        replacement::check_replacement_limit(catalogue)?;
    }
    let left = u32::try_from(catalogue.groups_on(disk).count()).unwrap_or(u32::MAX);
    let replacement = Replacement {
        old: disk,
        old_node,
        new: DiskId::NIL,
        new_node: NodeId::NIL,
        groups: known.map_or(0, |known| known.groups).max(left),
        left,
        was_lost: false,
    };
    if known == Some(&replacement) {
        return Ok((Outcome::Done, Vec::new()));
    }
    let deleted = catalogue.volumes.values().filter(|volume| volume.deleting);
    let mut changes: Vec<Change> = deleted
        .filter_map(|volume| deletion::without_disk(catalogue, volume, disk))
        .collect();
    changes.extend(deletion::record(catalogue, replacement));
    Ok((Outcome::Done, changes))
}

/// Decides on [`crate::Command::KeepDisk`].
pub(crate) fn keep(catalogue: &Catalogue, disk: DiskId) -> Decision {
    match catalogue.replacements.get(&disk) {
        None => return Ok((Outcome::Done, Vec::new())),
        Some(known) if !known.is_spread() => {
            return Err(Refusal::Precondition(format!(
                "disk {disk} was replaced by {}: reformat it to use it as a new disk",
                known.new
            )));
        }
        Some(_) => {}
    }
    let node = catalogue.node_of(disk).ok_or_else(|| replacement::unknown_disk(disk))?;
    if let Some(other) = namesake(catalogue, node) {
        return Err(Refusal::Exists(format!(
            "disk {disk} stays lost: the name of its node, '{}', is now that of node {}",
            node.name, other.id
        )));
    }
    Ok((Outcome::Done, vec![Change::KeepDisk(disk)]))
}

/// Another node with the same name that is not permanently gone.
pub(crate) fn namesake<'a>(catalogue: &'a Catalogue, node: &NodeRecord) -> Option<&'a NodeRecord> {
    let mut others = catalogue.nodes.values().filter(|other| other.id != node.id);
    others.find(|other| other.name == node.name && !catalogue.is_gone(other))
}
