//! Replacing one disk with another.
//!
//! [`replace`] plans a move for every group that has a replica on the old disk. It does so in one log entry, so that no crash leaves a
//! partial plan. The engines carry out the moves, and [`advance`] records their progress reports. A replacement counts the groups that
//! are left on the old disk. When the last one has left, the disk is removed, and so is its node if it has no other disk.
//!
//! The checks here depend only on the catalogue. The leader checks that disks and replicas are reachable, and that there is enough free
//! space, before it proposes the command (the engine's `control::replacements`).

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid, known_volume};
use crate::commands::{clones, deletion, replicas};
use crate::member_changes::{MemberChanges, MoveStep, Replacement, ReplicaMove};
use crate::records::{Cluster, NodeRecord, ReplicaRecord, VolumeRecord};

/// The most replacement records, since every engine keeps them in memory permanently.
const REPLACEMENTS_MAX: usize = 100_000;

/// Decides on [`crate::Command::ReplaceDisk`].
pub(crate) fn replace(catalogue: &Catalogue, old: DiskId, new: DiskId) -> Decision {
    let cluster: &Cluster = founded(catalogue)?;
    if is_repeated(catalogue, old, new)? {
        return Ok((Outcome::Done, Vec::new()));
    }
    let (old_node, new_node) = check_disks(catalogue, old, new)?;
    let mut plan = ReplacementPlan {
        catalogue,
        old,
        new: (new_node.id, new),
        cluster: cluster.clone(),
        groups: 0,
        changes: Vec::new(),
    };
    plan.meta_group()?;
    for volume in catalogue.volumes.values() {
        plan.volume(volume)?;
    }
    // If the disk was declared lost earlier, some of its replicas may already be moving to other disks.
    let leaves = |replica_move: &ReplicaMove| replica_move.leaving.iter().any(|member| member.disk == old);
    if catalogue
        .moves()
        .any(|(_, own)| leaves(own) && own.step == MoveStep::Withdraw)
    {
        return Err(Refusal::Precondition(format!(
            "a move away from disk {old} is being cancelled: ask again in a moment"
        )));
    }
    let moving = catalogue
        .moves()
        .filter(|(_, replica_move)| leaves(replica_move))
        .count();
    let left = plan.groups.saturating_add(u32::try_from(moving).unwrap_or(u32::MAX));
    let replacement = Replacement {
        old,
        old_node: old_node.id,
        new,
        new_node: new_node.id,
        groups: left,
        left,
        was_lost: catalogue.is_lost_or_replaced(old),
    };
    let mut changes = plan.changes;
    changes.push(Change::Cluster(plan.cluster));
    changes.extend(deletion::record(catalogue, replacement));
    Ok((Outcome::Done, changes))
}

/// Whether this replacement was already requested. Refuses it if another disk was named.
fn is_repeated(catalogue: &Catalogue, old: DiskId, new: DiskId) -> Result<bool, Refusal> {
    if old == new {
        let rule = "a disk cannot replace itself; reformat it to give it a new id";
        return Err(invalid("new disk", new, rule));
    }
    match catalogue.replacements.get(&old) {
        None => Ok(false),
        Some(known) if known.new == new => Ok(true),
        // The disk was declared lost. Any replicas that have no destination yet may still go to the new disk.
        Some(known) if known.is_spread() => Ok(known.is_done()),
        Some(known) if known.is_taken_out() => Err(Refusal::Exists(format!(
            "disk {old} was removed already, and nothing is left on it"
        ))),
        Some(known) if known.is_done() => Err(Refusal::Exists(format!(
            "disk {old} was replaced by {} already, and nothing is left on it",
            known.new
        ))),
        Some(known) => Err(Refusal::Exists(format!(
            "disk {old} is being replaced by {} already: wait until that is done; if {0} fails, replace that disk",
            known.new
        ))),
    }
}

fn check_disks(catalogue: &Catalogue, old: DiskId, new: DiskId) -> Result<(&NodeRecord, &NodeRecord), Refusal> {
    let old_node = catalogue.node_of(old).ok_or_else(|| unknown_disk(old))?;
    let new_node = catalogue.node_of(new).ok_or_else(|| {
        Refusal::NotFound(format!(
            "disk {new} is not in the cluster: name it in the configuration of an engine and restart that; a new engine \
             joins with `cairn cluster add`"
        ))
    })?;
    if let Some(known) = catalogue.replacements.get(&new) {
        let fate = match known.is_spread() || known.is_taken_out() {
            true => "declared lost".to_owned(),
            false => format!("replaced by {}", known.new),
        };
        return Err(Refusal::Precondition(format!(
            "disk {new} is itself {fate}: choose another one, or reformat it"
        )));
    }
    check_replacement_limit(catalogue)?;
    Ok((old_node, new_node))
}

pub(crate) fn unknown_disk(disk: DiskId) -> Refusal {
    Refusal::NotFound(format!(
        "the cluster has no disk {disk}: `cairn disk list` shows those it has"
    ))
}

/// Refuses another replacement record if the catalogue has reached [`REPLACEMENTS_MAX`].
pub(crate) fn check_replacement_limit(catalogue: &Catalogue) -> Result<(), Refusal> {
    if catalogue.replacements.len() >= REPLACEMENTS_MAX {
        return Err(Refusal::Precondition(format!(
            "{REPLACEMENTS_MAX} disks were replaced, the most the catalogue keeps"
        )));
    }
    Ok(())
}

/// The moves of a disk replacement, while they are being planned.
struct ReplacementPlan<'a> {
    catalogue: &'a Catalogue,
    old: DiskId,
    new: (NodeId, DiskId),
    cluster: Cluster,
    groups: u32,
    changes: Vec<Change>,
}

impl ReplacementPlan<'_> {
    fn new_replica(&mut self) -> Member {
        let replica = self.cluster.next_replica;
        self.cluster.next_replica = replica.next();
        self.groups += 1;
        let (node, disk) = self.new;
        Member::data(replica, node, disk)
    }

    fn meta_group(&mut self) -> Result<(), Refusal> {
        let members = self.cluster.members.clone();
        if !self.cluster.member_changes.is_on(&members, self.old) {
            return Ok(());
        }
        if !self.cluster.member_changes.departing.is_empty() {
            return Err(Refusal::Precondition(
                "a member of the meta group is being removed: retry in a moment".to_owned(),
            ));
        }
        let staying = self.cluster.member_changes.staying(&members, self.old);
        if let Some(member) = staying.iter().find(|member| member.node == self.new.0) {
            return Err(Refusal::Precondition(format!(
                "node '{}' holds replica {} of the meta group already, and an engine holds at most one: choose a disk of \
                 a node that holds none{}",
                self.catalogue.node_name(member.node),
                member.replica,
                self.other_nodes(&staying),
            )));
        }
        let joining = self.new_replica();
        self.cluster.member_changes.plan(&members, self.old, joining);
        Ok(())
    }

    fn volume(&mut self, volume: &VolumeRecord) -> Result<(), Refusal> {
        if volume.deleting {
            self.changes
                .extend(deletion::without_disk(self.catalogue, volume, self.old));
            return Ok(());
        }
        let members = volume.members();
        if !volume.member_changes.is_on(&members, self.old) {
            return Ok(());
        }
        clones::refuse_to_move(self.catalogue, volume)?;
        if !volume.member_changes.departing.is_empty() {
            return Err(Refusal::Precondition(format!(
                "replicas of volume '{0}' are being removed: retry when `cairn volume show {0}` names none",
                volume.name
            )));
        }
        self.check_place(volume, &volume.member_changes.staying(&members, self.old))?;
        let mut volume = volume.clone();
        let joining = self.new_replica();
        volume.member_changes.plan(&members, self.old, joining);
        self.changes.push(Change::Volume(volume));
        Ok(())
    }

    /// Two replicas of a volume share a node only if no other node has a disk for one.
    fn check_place(&self, volume: &VolumeRecord, staying: &[Member]) -> Result<(), Refusal> {
        let (node, disk) = self.new;
        if let Some(member) = staying.iter().find(|member| member.disk == disk) {
            return Err(Refusal::Precondition(format!(
                "disk {disk} holds replica {} of volume '{}' already: choose another disk",
                member.replica, volume.name
            )));
        }
        let shared = staying.iter().find(|member| member.node == node);
        let others = self.other_nodes(staying);
        match shared {
            Some(member) if !others.is_empty() => Err(Refusal::Precondition(format!(
                "node '{}' holds replica {} of volume '{}' already, and replicas share a node only if no other node has \
                 a disk: choose a disk of another node{others}",
                self.catalogue.node_name(node),
                member.replica,
                volume.name
            ))),
            _ => Ok(()),
        }
    }

    /// The nodes that could take a replica beside those that stay, for a message.
    fn other_nodes(&self, staying: &[Member]) -> String {
        let is_usable = |disk: DiskId| disk != self.old && !self.catalogue.is_lost_or_replaced(disk);
        let nodes = self.catalogue.nodes.values();
        let others: Vec<&str> = nodes
            .filter(|node| staying.iter().all(|member| member.node != node.id))
            .filter(|node| {
                node.disks
                    .iter()
                    .any(|disk| disk.takes_replicas() && is_usable(disk.id))
            })
            .map(|node| node.name.as_str())
            .collect();
        if others.is_empty() {
            return String::new();
        }
        format!(" ({})", others.join(", "))
    }
}

/// Decides on [`crate::Command::AdvanceMove`].
pub(crate) fn advance(
    catalogue: &Catalogue,
    group: GroupId,
    joining: ReplicaId,
    step: MoveStep,
    revision: LogIndex,
) -> Decision {
    if group == GroupId::META {
        let mut cluster: Cluster = founded(catalogue)?.clone();
        if step == catalogue.departure_step() && cluster.member_changes.depart(joining, revision) {
            cluster.members.retain(|member| member.replica != joining);
            return Ok((Outcome::Done, vec![Change::Cluster(cluster)]));
        }

        let done = move_on(
            &mut cluster.member_changes,
            group,
            joining,
            &cluster.members,
            step,
            revision,
        )?;
        if let Moved::Settled(replica_move) = &done {
            put(
                &mut cluster.members,
                |member| member.replica,
                replica_move,
                replica_move.joining,
            );
        }
        return Ok((Outcome::Done, done.changes(catalogue, Change::Cluster(cluster))));
    }
    let volume: &VolumeRecord = known_volume(catalogue, group)?;
    if step == catalogue.departure_step()
        && let Some(decision) = replicas::depart(catalogue, volume, joining, revision)
    {
        return decision;
    }
    let mut volume = volume.clone();
    let members: Vec<Member> = volume.members();
    let done = move_on(&mut volume.member_changes, group, joining, &members, step, revision)?;
    if let Moved::Settled(replica_move) = &done {
        let new_replica = ReplicaRecord::made(replica_move.joining);
        put(&mut volume.replicas, |replica| replica.id, replica_move, new_replica);
    }
    Ok((Outcome::Done, done.changes(catalogue, Change::Volume(volume))))
}

/// The effect of a progress report on a move.
enum Moved {
    Nothing,
    On,
    Settled(ReplicaMove),
}

impl Moved {
    fn changes(&self, catalogue: &Catalogue, change: Change) -> Vec<Change> {
        match self {
            Self::Nothing => Vec::new(),
            Self::On => vec![change],
            Self::Settled(replica_move) => {
                let mut changes = vec![change];
                changes.extend(deletion::count_off(catalogue, std::slice::from_ref(replica_move)));
                changes
            }
        }
    }
}

fn move_on(
    member_changes: &mut MemberChanges,
    group: GroupId,
    joining: ReplicaId,
    members: &[Member],
    step: MoveStep,
    revision: LogIndex,
) -> Result<Moved, Refusal> {
    if member_changes.move_of(joining).is_none() {
        // The move has already ended, and this report is late or a duplicate.
        return if members.iter().any(|member| member.replica == joining) {
            Ok(Moved::Nothing)
        } else {
            Err(Refusal::NotFound(format!(
                "replica {joining} replaces no replica in group {group}"
            )))
        };
    }
    if matches!(step, MoveStep::Settled | MoveStep::Joined) {
        return Ok(member_changes
            .complete(joining, revision)
            .map_or(Moved::Nothing, Moved::Settled));
    }
    let is_news: bool = match step {
        MoveStep::Withdrawn => member_changes.withdraw(members, joining, revision),
        _ => member_changes.advance(joining, step),
    };
    Ok(if is_news { Moved::On } else { Moved::Nothing })
}

/// Puts the new replica at the position of the one that it replaces, or else at the end.
fn put<T>(present: &mut Vec<T>, id: impl Fn(&T) -> ReplicaId, replica_move: &ReplicaMove, new_replica: T) {
    let is_leaving = |item: &T| replica_move.leaving.iter().any(|member| member.replica == id(item));
    match present.iter().position(is_leaving) {
        Some(place) => present[place] = new_replica,
        None => present.push(new_replica),
    }
}
