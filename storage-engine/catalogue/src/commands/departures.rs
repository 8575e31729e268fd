//! Catalogue commands for decommissioning nodes and disks.
//!
//! **Nodes.** A node's record is deleted with its last disk, by commands that stored logs contain and whose
//! effects therefore cannot change. So just before, the meta leader records the node's [`Fate`] with a separate
//! command. That record counts only while the node is gone or forgotten, and the next departure overwrites it, so a
//! returning node needs no command to clear it.
//!
//! **Disks.** A disk is removed in two steps. While it is *leaving*, it serves and votes as before but gets no new
//! replicas, and the planner moves its replicas away one by one. When no group is left on it, the planner proposes its
//! removal. The catalogue checks again that it is empty, since a volume may have been placed before the disk began to
//! leave. Afterwards it rejects the disk like a lost one.

use cairn_api::ids::{DiskId, NodeId};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded};
use crate::commands::{deletion, replacement};
use crate::former::{Fate, FormerNode};
use crate::member_changes::Replacement;
use crate::mutation::mutated;
use crate::records::{Cluster, NodeRecord};

/// The most former nodes that are remembered. They are part of the cluster's record, which is stored with each new
/// volume.
const FORMER_MAX: usize = 256;

/// Edits the cluster's record, and returns a change only if it differs.
fn update(catalogue: &Catalogue, change: impl FnOnce(&mut Cluster)) -> Decision {
    let known: &Cluster = founded(catalogue)?;
    let mut cluster: Cluster = known.clone();
    change(&mut cluster);
    Ok((
        Outcome::Done,
        Vec::from_iter((cluster != *known).then_some(Change::Cluster(cluster))),
    ))
}

/// Decides on [`crate::PlacementCommand::SetFate`].
pub(crate) fn set_fate(catalogue: &Catalogue, id: NodeId, fate: Fate) -> Decision {
    let record: Option<&NodeRecord> = catalogue.nodes.get(&id);
    let noted: FormerNode = match (record, catalogue.former_nodes().find(|former| former.id == id)) {
        (Some(node), _) => FormerNode {
            id,
            name: node.name.clone(),
            fate,
            retired_by: node
                .drain
                .requests
                .iter()
                .filter(|(_, request)| request.retires)
                .map(|(holder, _)| holder.clone())
                .collect(),
            disks: node
                .disks
                .iter()
                .map(|disk| (disk.id.whole(), disk.path.clone()))
                .collect(),
        },
        (None, Some(former)) => FormerNode { fate, ..former.clone() },
        (None, None) => return Err(Refusal::NotFound(format!("the cluster has no node {id}"))),
    };
    let (outcome, mut changes) = update(catalogue, |cluster| {
        let all: &mut Vec<FormerNode> = &mut cluster.former_nodes;
        all.retain(|former| former.id != id);
        if all.len() >= FORMER_MAX {
            all.remove(all.iter().position(|former| former.fate == Fate::Removed).unwrap_or(0));
        }
        all.push(noted);
    })?;
    // An engine that outlived its last disk has registered again. No disk's removal would forget it, so this does.
    if record.is_some_and(|node| node.disks.iter().all(|disk| catalogue.is_removed(disk.id))) {
        changes.push(Change::ForgetNode(id));
    }
    Ok((outcome, changes))
}

/// The node that has or had the disk, unless the disk is being replaced.
fn owner(catalogue: &Catalogue, disk: DiskId) -> Result<NodeId, Refusal> {
    match catalogue.replacements.get(&disk) {
        Some(known) if !known.is_spread() && !known.is_done() => Err(Refusal::Precondition(format!(
            "disk {0} is being replaced by {1}: wait for that, or end it with `cairn disk replace {0} --cancel`",
            disk.whole(),
            known.new.whole()
        ))),
        Some(known) => Ok(known.old_node),
        None => {
            replacement::check_replacement_limit(catalogue)?;
            catalogue
                .node_of(disk)
                .map(|node| node.id)
                .ok_or_else(|| replacement::unknown_disk(disk))
        }
    }
}

/// Decides on [`crate::PlacementCommand::EmptyDisk`].
pub(crate) fn empty_disk(catalogue: &Catalogue, disk: DiskId) -> Decision {
    owner(catalogue, disk)?;
    update(catalogue, |cluster| {
        cluster
            .leaving_disks
            .extend((!catalogue.is_taken_out(disk)).then_some(disk));
    })
}

/// Decides on [`crate::PlacementCommand::CancelEmptying`]. Moves that have begun end as ordinary ones.
pub(crate) fn cancel_emptying(catalogue: &Catalogue, disk: DiskId) -> Decision {
    if catalogue.is_taken_out(disk) {
        return Err(Refusal::Precondition(format!(
            "disk {} is removed already: format it and add it to use it again",
            disk.whole()
        )));
    }
    update(catalogue, |cluster| {
        cluster.leaving_disks.retain(|leaving| *leaving != disk);
    })
}

/// Decides on [`crate::PlacementCommand::RemoveDisk`].
pub(crate) fn remove_disk(catalogue: &Catalogue, disk: DiskId) -> Decision {
    let old_node: NodeId = owner(catalogue, disk)?;
    if !catalogue.is_leaving(disk) || catalogue.groups_on(disk).next().is_some() && !mutated!(DiskRemovedEarly) {
        return Err(Refusal::Precondition(format!(
            "disk {disk} has not been emptied for its removal"
        )));
    }
    let (outcome, mut changes) = update(catalogue, |cluster| {
        cluster.leaving_disks.retain(|leaving| *leaving != disk);
    })?;
    let deleted = catalogue.volumes.values().filter(|volume| volume.deleting);
    changes.extend(deleted.filter_map(|volume| deletion::without_disk(catalogue, volume, disk)));
    let taken_out = Replacement {
        old: disk,
        old_node,
        new: disk,
        new_node: old_node,
        groups: 0,
        left: 0,
        was_lost: false,
    };
    // The disk's engine keeps running, so the node keeps its record and its drain.
    changes.push(Change::Replacement(taken_out));
    Ok((outcome, changes))
}
