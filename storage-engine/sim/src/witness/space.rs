//! A witness that fills while a data replica is offline, and a data replica that has no space to catch up.

use bytes::Bytes;
use cairn_api::block::BlockOp;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{Command, DeviceId, GroupSpec, GroupStatus, SpaceStatus};
use cairn_history::rng::Rng;

use super::world::{FOLLOWER, GROUP, LEADER, WITNESS, World};
use crate::check::Counts;
use crate::cluster::{Cluster, SECOND, Setup};
use crate::mutant::Mutant;
use crate::workload::Mix;

const BLOCKS: u64 = 3000;
const BALLAST_STEP: u64 = 16;

fn world(seed: u64, is_printing: bool, mutant: Mutant) -> World {
    let mut setup: Setup = Setup {
        mutant,
        compares: true,
        ..Setup::new(seed).with_small_disks(56)
    };
    setup.limits.log_kept_max = 20;
    let mut world: World = World::new(setup, BLOCKS, LEADER, is_printing);
    world.load.blocks_max = 40;
    world.load.mix = Mix {
        write: 80,
        trim: 0,
        zero: 0,
        ..Mix::default()
    };
    world
}

/// Fills a node's disk with another volume, until at most so many blocks of its capacity are left.
pub fn leave_room(cluster: &mut Cluster, ballast: GroupId, node: usize, blocks: u64) {
    let spec: GroupSpec = cluster.create_group_on(ballast, 1 << 16, &[node]);
    let space: SpaceStatus = cluster.space_of(node);
    let device: DeviceId = cluster.open(node, &spec);
    let data: Bytes = vec![0xBA; usize::try_from(BALLAST_STEP * BLOCK_BYTES).unwrap()].into();
    for step in 0..(space.capacity_blocks - space.used_blocks() - blocks).div_ceil(BALLAST_STEP) {
        let (offset, data): (u64, Bytes) = (step * BALLAST_STEP * BLOCK_BYTES, data.clone());
        if cluster.call(node, device, BlockOp::Write { offset, data }).is_err() {
            break;
        }
    }
}

impl World {
    fn status(&mut self, node: usize) -> GroupStatus {
        self.cluster.status(node, GROUP)
    }

    fn voters(&self) -> usize {
        self.members().map_or(0, |members| members.voters.len())
    }

    fn assert_writes_go_on(&mut self, when: &str) {
        let since: u64 = self.cluster.now;
        self.work_until(when, |world| world.load.last_acknowledged > since + SECOND);
        assert_eq!(self.load.refusals, 0, "[error] a write was refused {when}");
    }

    /// Both data replicas have everything again, and any node may be lost.
    fn finish(mut self, victim: usize) {
        self.work_until("all three vote, and the witness is empty", |world| {
            world.voters() == 3 && world.status(WITNESS).space.stored() == 0
        });
        self.assert_writes_go_on("after the replica has returned");
        self.destroy_and_verify(victim);
    }
}

pub(super) fn full_witness(seed: u64, is_printing: bool, mutant: Mutant) -> Counts {
    let (mut rng, mut world): (Rng, World) = (Rng::new(seed ^ 0xF011), world(seed, is_printing, mutant));
    let goes_alone: bool = rng.chance(50);
    let volumes = goes_alone.then_some(GROUP).into_iter().collect();
    world.cluster.start_command(LEADER, Command::SetAloneVolumes(volumes));
    leave_room(&mut world.cluster, GROUP.next(), WITNESS, [0, 400, 1200][rng.pick(3)]);
    world.assert_writes_go_on("while only the witness is full");
    world.cluster.crash(FOLLOWER);
    if goes_alone {
        world.work_until("the leader goes on alone", |world| world.voters() == 1);
        world.cluster.pause(WITNESS, 2 * SECOND);
        world.assert_writes_go_on("with one copy");
    } else {
        world.work_until("the witness fills", |world| world.status(LEADER).is_witness_full);
        // Longer than a write waits for a data replica's space.
        world.work(5 * SECOND);
        assert_eq!(world.voters(), 3, "[durable] a voter was demoted without permission");
    }
    world.cluster.start(FOLLOWER);
    world.finish(rng.pick(3));
    let title: &str = [
        "full witnesses that made writes wait",
        "full witnesses that were demoted",
    ][usize::from(goes_alone)];
    Counts::from([(title.to_owned(), 1)])
}

pub(super) fn full_replica(seed: u64, is_printing: bool, mutant: Mutant) -> Counts {
    let mut world: World = world(seed, is_printing, mutant);
    let written = |world: &mut World, node: usize| world.status(node).space.stored() > BLOCKS * 9 / 10;
    world.work_until("the volume is written", |world| written(world, FOLLOWER));
    leave_room(&mut world.cluster, GROUP.next(), FOLLOWER, BLOCKS / 5);
    world.cluster.crash(FOLLOWER);
    world.work_until("the volume is written again", |world| written(world, WITNESS));
    world.cluster.recover(FOLLOWER);
    let mut has_discarded: bool = false;
    world.work_until("the replica catches up", |world| {
        let (own, leader): (GroupStatus, GroupStatus) = (world.status(FOLLOWER), world.status(LEADER));
        has_discarded |= own.is_discarded;
        leader.behind.is_empty()
            && leader.silent.is_empty()
            && own.membership.voters.len() == 3
            && own.applied.get() + 50 > leader.applied.get()
    });
    world.finish(LEADER);
    Counts::from([
        ("full data replicas".to_owned(), 1),
        (
            "full data replicas that discarded their state".to_owned(),
            has_discarded.into(),
        ),
    ])
}
