//! The rounds in which lost blocks come back: from a member that returns, from outside, or from a fenced replica.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::{Command, CommandReply, Member, MemberChange, RepairStep, Salvage, Supplied};
use cairn_core::membership::generation_of;

use super::copies;
use super::model::{Version, block_of};
use super::world::World;
use crate::cluster::disk_id;

/// Blocks are lost while their only intact copy is offline, and are repaired when it returns.
pub(super) fn lose_while_offline(world: &mut World) {
    let [away, _, _] = world.members()[..] else {
        return supply(world);
    };
    let (before, chosen): (BTreeSet<Version>, BTreeSet<Version>) =
        (world.model.lost.clone(), world.choose(&world.model.versions()));
    world.cluster.crash(away);
    let running: Vec<usize> = world.running_members();
    chosen.iter().for_each(|version| world.corrupt(&running, *version));
    world.model.lost.extend(chosen);
    world.settle();
    for node in &running {
        world.scrub(*node);
        world.check_list(*node);
    }
    world.start(away);
    world.model.lost = before;
    running.into_iter().for_each(|node| world.check_list(node));
}

fn repair(world: &mut World, node: usize, step: RepairStep) -> CommandReply {
    let reply = world.cluster.command(node, Command::Repair(world.spec.group, step));
    reply.unwrap_or_else(|error| panic!("[error] a repair on node {node}: {error}"))
}

/// One replica is offered wrong bytes, then the right ones. The others get them from it.
pub(super) fn supply(world: &mut World) {
    world.lose_some(&world.model.versions());
    let members: Vec<usize> = world.members();
    members.iter().for_each(|node| _ = world.scrub(*node));
    let lost: Vec<Version> = world
        .model
        .versions()
        .intersection(&world.model.lost)
        .copied()
        .collect();
    for (lba, stamp) in lost {
        let offer = |stamp: u64| {
            RepairStep::Supply(vec![Supplied {
                blocks: lba..lba + 1,
                data: block_of(stamp),
            }])
        };
        assert_eq!(
            repair(world, members[0], offer(!stamp)),
            CommandReply::Count(0),
            "[history] wrong bytes are taken"
        );
        if world.rng.chance(70) {
            assert_ne!(
                repair(world, members[0], offer(stamp)),
                CommandReply::Count(0),
                "[history] a repair is refused"
            );
            world.model.lost.remove(&(lba, stamp));
        }
    }
    for node in members {
        repair(world, node, RepairStep::SetDonors(Vec::new()));
        world.check_list(node);
    }
}

/// The survivor of a salvage has corrupt blocks that nobody has noticed. The fenced replicas supply them before they are dropped.
pub(super) fn salvage(world: &mut World) {
    let [survivor, one, other] = world.members()[..] else {
        return supply(world);
    };
    let group: GroupId = world.spec.group;
    for version in world.choose(&world.model.versions()) {
        let also: usize = [one, other][world.rng.pick(2)];
        world.corrupt(&[survivor, also], version);
    }
    [one, other].into_iter().for_each(|node| world.cluster.crash(node));
    let member: Member = world.spec.members[0];
    let salvage: Salvage = Salvage {
        survivor: member,
        replica_last: ReplicaId(world.number()),
        generation: generation_of(world.cluster.status(survivor, group).membership.revision.get()) + 1,
    };
    world.cluster.is_salvaged = true;
    let change: MemberChange = MemberChange::Salvage(salvage);
    world
        .cluster
        .execute(survivor, Command::ChangeMembers { group, change });
    world.spec.members = vec![member];
    repair(
        world,
        survivor,
        RepairStep::SetDonors(vec![disk_id(one), disk_id(other)]),
    );
    let is_verified = |world: &mut World| repair(world, survivor, RepairStep::Verify) == CommandReply::Verified(true);
    if world.rng.chance(50) {
        is_verified(world);
        world.cluster.run(Duration::from_secs(30));
        let is_blind: bool = is_verified(world) && world.model.versions().len() > world.model.lost.len();
        assert!(!is_blind, "[durable] a replica is verified without its donors");
    }
    for node in [one, other] {
        world.start(node);
        repair(world, node, RepairStep::Fence);
    }
    world.until("the survivor is verified", is_verified);
    world.cluster.run(Duration::from_secs(3));
    assert_eq!(
        world.cluster.claimants(group),
        [survivor],
        "[history] a fenced replica leads"
    );
    for node in [one, other] {
        world.cluster.execute(node, Command::DropGroup(group));
    }
    repair(world, survivor, RepairStep::SetDonors(Vec::new()));
    [one, other]
        .into_iter()
        .for_each(|node| copies::add_member(world, node, false));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::Mutant;

    /// Three replicas, of which the second cannot read a block and the others have it corrupt.
    fn world_with_a_lost_block() -> World {
        let mut worlds = (0..).map(|seed| World::new(seed, false, Mutant::default()));
        let mut world = worlds.find(|world| world.members().len() == 3).unwrap();
        world.write_range(0..4);
        world.settle();
        let version = *world.model.versions().first().unwrap();
        for (place, node) in world.members().into_iter().enumerate() {
            for offset in world.places(node, version) {
                let disk = &mut world.cluster.nodes[node].disk;
                if place == 1 {
                    disk.spoil(offset);
                } else {
                    disk.flip(offset);
                }
            }
        }
        world.model.lost.insert(version);
        world
    }

    fn is_verified(world: &mut World) -> bool {
        repair(world, world.members()[0], RepairStep::Verify) == CommandReply::Verified(true)
    }

    #[test]
    fn a_replica_tells_a_read_error_from_a_wrong_checksum() {
        let mut world = world_with_a_lost_block();
        world.until("the replica is verified", is_verified);
        let group = world.spec.group;
        let members = world.members();
        let failed = Vec::from_iter(
            members
                .iter()
                .map(|node| world.cluster.status(*node, group).has_read_errors),
        );
        assert_eq!(failed, [false, true, false]);
    }

    #[test]
    fn a_verification_does_not_outlast_its_donor() {
        let mut world = world_with_a_lost_block();
        let (own, donor) = (world.members()[0], world.spare()[0]);
        repair(&mut world, own, RepairStep::SetDonors(vec![disk_id(donor)]));
        world.until("the replica is verified", is_verified);
        world.cluster.crash(donor);
        world.cluster.run(Duration::from_secs(30));
        assert!(!is_verified(&mut world));
        world.start(donor);
        world.until("the replica is verified again", is_verified);
    }
}
