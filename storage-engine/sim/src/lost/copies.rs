//! The rounds in which something copies lost blocks, and must end all the same.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};
use cairn_core::event::{Base, Command, CommandReply, GroupSpec, HistoryStep, Member, MemberChange};

use super::model::{Content, Model, Version};
use super::world::{BLOCKS, World};
use crate::cluster::{disk_id, node_id};

/// A follower misses writes that are then lost. Sometimes it is needed for the quorum when it returns.
pub(super) fn catch_up(world: &mut World) {
    let leader: usize = world.leader();
    let followers: Vec<usize> = world.members().into_iter().filter(|node| *node != leader).collect();
    let [away, other] = followers[..] else {
        return move_replica(world);
    };
    let known: BTreeSet<Version> = world.model.versions();
    world.cluster.crash(away);
    world.write_some();
    world.settle();
    let missed: BTreeSet<Version> = world.model.versions().difference(&known).copied().collect();
    world.lose_some(&missed);
    if world.rng.chance(50) {
        // The log still has what is overwritten now.
        world.write_some();
    }
    let is_needed: bool = world.rng.chance(40) && world.leader() == leader;
    if is_needed {
        world.note("catch-ups without a quorum");
        world.cluster.crash(other);
    }
    world.start(away);
    world.settle();
    if is_needed {
        world.write_some();
        world.start(other);
    }
}

/// Adds a replica on a node, and waits until it votes. With `disturbs`, the leader loses power on the way.
pub(super) fn add_member(world: &mut World, node: usize, disturbs: bool) {
    let (group, created): (GroupId, GroupSpec) = (world.spec.group, world.created.clone());
    let member: Member = Member::data(ReplicaId(world.number()), node_id(node), disk_id(node));
    world.cluster.add_replica(node, &created, member.replica);
    let change = |change: MemberChange| Command::ChangeMembers { group, change };
    world.insist(&change(MemberChange::AddLearner(member)));
    world.spec.members.push(member);
    if disturbs {
        world.cluster.run(Duration::from_millis(world.rng.below(800)));
        let victim: usize = if world.rng.chance(50) { node } else { world.leader() };
        world.restart(&[victim]);
    }
    world.settle();
    world.insist(&change(MemberChange::Promote(member.replica)));
}

fn replace_member(world: &mut World, disturbs: bool) -> usize {
    let (group, members, new): (GroupId, Vec<usize>, usize) = (world.spec.group, world.members(), world.spare()[0]);
    let old: usize = members[world.rng.pick(members.len())];
    add_member(world, new, disturbs);
    // What only the old member has intact would leave with it.
    for node in world.members().into_iter().filter(|node| ![old, new].contains(node)) {
        world.scrub(node);
    }
    let replica: ReplicaId = world.replica_on(old);
    let change: MemberChange = MemberChange::Remove(replica);
    world.insist(&Command::ChangeMembers { group, change });
    world.spec.members.retain(|member| member.replica != replica);
    world.settle();
    world.cluster.execute(old, Command::DropGroup(group));
    world.cluster.nodes[old].leaders.remove(&group);
    new
}

/// A new replica takes the place of one, from the log or from a state. It knows what is lost without reading it.
pub(super) fn move_replica(world: &mut World) {
    world.lose_some(&world.model.versions());
    let disturbs: bool = world.rng.chance(30);
    let new: usize = replace_member(world, disturbs);
    if !disturbs {
        world.check_list(new);
    }
}

/// A read that fails now and then loses nothing.
pub(super) fn move_despite_read_errors(world: &mut World) {
    let members: Vec<usize> = world.members();
    let set = |world: &mut World, percent: u64| {
        for node in &members {
            world.cluster.nodes[*node].disk.read_errors_percent = percent;
        }
    };
    set(world, 3);
    replace_member(world, false);
    set(world, 0);
}

/// Makes a snapshot with lost blocks, and overwrites a part of the volume.
fn snapshot_with_losses(world: &mut World) -> SnapshotId {
    let snapshot: SnapshotId = world.snapshot();
    let first: u64 = world.rng.below(BLOCKS / 2);
    world.write(&[first..first + 256, first + 256..first + 512]);
    world.settle();
    let kept: BTreeSet<Version> = world.model.views[&Some(snapshot)].clone().into_iter().collect();
    world.lose_some(&kept);
    snapshot
}

fn begin_revert(world: &mut World, target: SnapshotId) {
    let (spec, snapshot): (GroupSpec, SnapshotId) = (world.spec.clone(), SnapshotId(world.number()));
    world.insist(&Command::Detach { spec, force: true });
    let begun: CommandReply = world.insist(&Command::History(
        world.spec.group,
        HistoryStep::Revert { snapshot, target },
    ));
    world.note_snapshot(snapshot, &begun);
    let content: Content = world.model.views[&Some(target)].clone();
    *world.model.volume() = content;
}

fn await_revert(world: &mut World) {
    world.until("a revert ends", |world| {
        world.settle();
        let leader: usize = world.leader();
        world.cluster.status(leader, world.spec.group).holder.revert().is_none()
    });
}

pub(super) fn revert(world: &mut World) {
    let target: SnapshotId = snapshot_with_losses(world);
    begin_revert(world, target);
    await_revert(world);
}

/// Every member loses power as soon as one lists a block that a revert has written. Nothing vouches for that frame yet.
pub(super) fn cut_power_after_placeholder(world: &mut World) {
    let lba: u64 = world.rng.below(BLOCKS - 8);
    world.write_range(lba..lba + 8);
    let (target, version): (SnapshotId, Version) = (world.snapshot(), (lba, world.model.volume()[&lba]));
    world.write_range(lba..lba + 8);
    world.settle();
    world.corrupt(&world.members(), version);
    world.model.lost.insert(version);
    begin_revert(world, target);
    let leader: usize = world.leader();
    let is_written = |_| {
        world.cluster.run(Duration::from_micros(200));
        world.places(leader, version).len() > 1
    };
    assert!(
        (0..50_000).any(is_written),
        "[liveness] a revert does not write a lost block"
    );
    world.restart(&world.members());
    let entries: Vec<_> = (world.members().into_iter())
        .map(|node| world.cluster.status(node, world.spec.group).last)
        .collect();
    let begun = *world.indices.values().max().unwrap();
    assert!(
        entries.iter().any(|last| *last > begun),
        "[durable] an applied placeholder is cut off the log"
    );
    await_revert(world);
}

/// A clone becomes independent of a base with lost blocks, and has lost the same.
pub(super) fn flatten_clone(world: &mut World) {
    let snapshot: SnapshotId = snapshot_with_losses(world);
    let (group, members): (GroupId, Vec<usize>) = (GroupId(world.number()), world.members());
    let mut spec: GroupSpec = world.cluster.spec_on(group, BLOCKS, &members);
    spec.base = Some(Base {
        group: world.spec.group,
        snapshot,
        blocks: BLOCKS,
    });
    world.cluster.create(&spec);
    let model: Model = Model {
        views: [(None, world.model.views[&Some(snapshot)].clone())].into(),
        lost: world.model.lost.clone(),
    };
    let source: (GroupSpec, Model) = (
        std::mem::replace(&mut world.spec, spec),
        std::mem::replace(&mut world.model, model),
    );
    world.until("a clone is flattened", |world| {
        members
            .iter()
            .all(|node| world.cluster.status(*node, group).base.is_none())
    });
    members.iter().for_each(|node| world.check_list(*node));
    world.check_reads(None);
    for node in members {
        world.cluster.execute(node, Command::DropGroup(group));
    }
    (world.spec, world.model) = source;
}

/// A lost block is all that is left in its segment. Garbage collection must move it.
pub(super) fn collect(world: &mut World) {
    const KEPT: u64 = 8;
    world.write_range(0..KEPT);
    world.settle();
    let (version, node): (Version, usize) = ((0, world.model.volume()[&0]), world.members()[0]);
    for member in world.members() {
        // An unreadable block would stay where it is.
        for offset in world.places(member, version) {
            world.cluster.nodes[member].disk.flip(offset);
        }
    }
    world.model.lost.insert(version);
    let before: Vec<u64> = world.places(node, version);
    // Each pass leaves some blocks behind, so that no segment empties without collection.
    let mut first: u64 = KEPT;
    world.until("a lost block is moved", |world| {
        first = if first < BLOCKS - 512 { first + 2 } else { KEPT + 2 };
        let passes: Vec<Range<u64>> = vec![first - 2..first + 254, BLOCKS - 256..BLOCKS];
        world.write(&passes);
        world.cluster.run(Duration::from_millis(400));
        world.places(node, version) != before
    });
}
