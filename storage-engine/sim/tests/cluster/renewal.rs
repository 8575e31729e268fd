//! A replica returns to a rewritten volume, on a disk that cannot hold both versions, while other members are lost.

use std::time::Duration;

use cairn_api::block::BlockOp;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::event::{Base, Command, DeviceId, GroupSpec, GroupStatus, MemberChange, MemberKind, SpaceStatus};
use cairn_format::member::Salvage;
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, Setup, commands, ops};

use crate::common::{VOLUME, leave_room};

const LEADER: usize = 0;
const RETURNING: usize = 1;
const WITNESS: usize = 2;
const CHUNK_BYTES: u64 = 1 << 18;
const CHUNKS: u64 = 96;
const BLOCKS: u64 = CHUNKS * CHUNK_BYTES / 4096;
const BALLAST: GroupId = GroupId(3);

struct Scene {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
    /// The byte that fills each chunk.
    content: Vec<u8>,
    snapshot: Option<SnapshotId>,
}

impl Scene {
    /// An empty volume, or a flattened clone of a small one.
    fn empty(seed: u64, members: usize, has_witness: bool, is_clone: bool) -> Self {
        let mut setup = Setup::new(seed).with_nodes(members).with_small_disks(96);
        (setup.limits.log_kept_max, setup.limits.scrub.bytes_per_s) = (20, 0);
        setup.limits.catch_up_rate = 8 << 20;
        let mut cluster = Cluster::new(setup);
        let mut spec = cluster.spec(VOLUME, BLOCKS, members);
        if has_witness {
            spec.members[WITNESS].kind = MemberKind::Witness;
        }
        let mut content = vec![0; CHUNKS as usize];
        if is_clone {
            let (group, snapshot) = (GroupId(20), SnapshotId(1));
            let source = GroupSpec { group, ..spec.clone() };
            cluster.create(&source);
            let device = cluster.open(LEADER, &source);
            cluster.write(LEADER, device, 0, vec![7; 8 * CHUNK_BYTES as usize]);
            cluster
                .command(LEADER, commands::create_snapshot(group, snapshot))
                .unwrap();
            content[..8].fill(7);
            spec.base = Some(Base {
                group,
                snapshot,
                blocks: BLOCKS,
            });
        }
        cluster.create(&spec);
        let device = cluster.open(LEADER, &spec);
        let mut scene = Self {
            cluster,
            spec,
            device,
            content,
            snapshot: None,
        };
        scene.await_status(RETURNING, |own| own.base.is_none());
        scene
    }

    /// Leaves the node's disk a quarter of the volume's size.
    fn crowd(&mut self, node: usize) {
        self.cluster.run(Duration::from_secs(2));
        leave_room(
            &mut self.cluster,
            GroupId(BALLAST.get() + node as u64),
            node,
            BLOCKS / 4,
        );
    }

    fn free_returning_disk(&mut self) {
        let ballast = GroupId(BALLAST.get() + RETURNING as u64);
        self.cluster.execute(RETURNING, Command::DropGroup(ballast));
    }

    /// Three quarters of the volume are rewritten while the followers in `full` are offline.
    fn rewritten(mut self, full: &[usize]) -> Self {
        self.write(4..CHUNKS, 1);
        for &node in full {
            self.crowd(node);
            self.cluster.crash(node);
        }
        self.write((0..CHUNKS).filter(|chunk| chunk % 4 != 0), 2);
        self
    }

    /// The data moves from the upper half to the lower, so that a renewal in place frees nothing until it is too late.
    fn moved(seed: u64) -> Self {
        let mut scene = Self::empty(seed, 3, true, false);
        scene.write(CHUNKS / 2..CHUNKS, 1);
        scene.crowd(RETURNING);
        scene.cluster.crash(RETURNING);
        (CHUNKS / 2..CHUNKS - 2).for_each(|chunk| scene.trim(chunk));
        scene.write(0..CHUNKS / 2 - 2, 2);
        scene
    }

    fn with_witness(seed: u64) -> Self {
        Self::empty(seed, 3, true, false).rewritten(&[RETURNING])
    }

    fn write(&mut self, chunks: impl IntoIterator<Item = u64>, byte: u8) {
        for chunk in chunks {
            let op = ops::write(chunk * CHUNK_BYTES, vec![byte; CHUNK_BYTES as usize]);
            let tag = self.cluster.submit(LEADER, self.device, op);
            self.cluster
                .await_reply(LEADER, self.device, tag, Duration::from_secs(60));
            let reply = self.cluster.take_reply(LEADER, self.device, tag);
            assert!(
                matches!(reply, Some(Ok(_))),
                "{reply:?} {}",
                self.cluster.describe_space()
            );
            self.content[chunk as usize] = byte;
        }
    }

    fn trim(&mut self, chunk: u64) {
        let (offset, length) = (chunk * CHUNK_BYTES, CHUNK_BYTES);
        self.cluster
            .perform(LEADER, self.device, BlockOp::Trim { offset, length });
        self.content[chunk as usize] = 0;
    }

    /// Writes and trims at random, beside one snapshot that comes and goes.
    fn churn(&mut self, rng: &mut Rng, steps: u64) {
        for _ in 0..steps {
            let chunk = rng.below(CHUNKS);
            match rng.below(8) {
                0 => {
                    let command = match self.snapshot.take() {
                        Some(snapshot) => commands::delete_snapshot(VOLUME, snapshot),
                        None => commands::create_snapshot(VOLUME, *self.snapshot.insert(SnapshotId(self.cluster.now))),
                    };
                    self.cluster.command(LEADER, command).unwrap();
                }
                1 | 2 => self.trim(chunk),
                _ => self.write([chunk], 3 + rng.below(200) as u8),
            }
        }
    }

    #[track_caller]
    fn await_status(&mut self, node: usize, holds: impl Fn(&GroupStatus) -> bool) {
        let is_reached = (0..60_000).any(|_| {
            self.cluster.run(Duration::from_millis(1));
            holds(&self.cluster.status(node, VOLUME))
        });
        assert!(is_reached, "{:?}", self.cluster.status(node, VOLUME));
    }

    /// Starts the returning replica, and runs until it has discarded its state and received more than half of the new one.
    fn replace_half(&mut self) {
        self.cluster.recover(RETURNING);
        self.await_status(RETURNING, |own| {
            own.is_discarded && own.catch_up.as_ref().is_some_and(|own| own.permille > 500)
        });
    }

    /// The returning replica serves every acknowledged write without the leader.
    fn assert_served_by_returning(&mut self) {
        self.await_status(RETURNING, |own| own.leader == Some(own.replica));
        self.cluster
            .command(RETURNING, commands::detach(&self.spec, true))
            .unwrap();
        let device = self.cluster.open(RETURNING, &self.spec);
        for (chunk, byte) in (0..).zip(&self.content) {
            let data = self
                .cluster
                .read(RETURNING, device, chunk * CHUNK_BYTES, CHUNK_BYTES as u32);
            assert!(data.iter().all(|own| own == byte), "chunk {chunk}");
        }
    }

    fn assert_goes_on(mut self, data_replicas: usize) {
        self.write(0..4, 9);
        assert_eq!(self.cluster.quiesce(&self.spec).len(), data_replicas);
        let space: SpaceStatus = self.cluster.space_of(RETURNING);
        assert!(space.used_blocks() <= space.capacity_blocks, "{space:?}");
    }
}

#[test]
fn a_bare_quorum_goes_on_if_its_followers_must_discard_their_states() {
    for (members, has_witness, full, dead) in [
        (3, true, &[1][..], &[2][..]),
        (3, false, &[1], &[2]),
        (5, false, &[1, 2], &[3, 4]),
    ] {
        let mut scene = Scene::empty(1, members, has_witness, false).rewritten(full);
        dead.iter().for_each(|node| scene.cluster.crash(*node));
        full.iter().for_each(|node| scene.cluster.start(*node));
        scene.assert_goes_on(1 + full.len());
    }
}

#[test]
fn the_witness_may_be_lost_half_way() {
    let mut scene = Scene::with_witness(2);
    scene.replace_half();
    scene.cluster.crash(WITNESS);
    scene.assert_goes_on(2);
}

#[test]
fn either_data_replica_may_restart_half_way_without_the_witness() {
    for node in [LEADER, RETURNING] {
        let mut scene = Scene::with_witness(3);
        scene.cluster.crash(WITNESS);
        scene.replace_half();
        scene.cluster.crash(node);
        scene.cluster.run(Duration::from_secs(40));
        scene.cluster.recover(node);
        scene.device = scene.cluster.open(LEADER, &scene.spec);
        scene.assert_goes_on(2);
    }
}

#[test]
fn the_witness_completes_a_half_replaced_replica_when_the_leader_is_lost() {
    for seed in 0..6 {
        let (mut scene, mut rng) = (
            Scene::empty(seed, 3, true, seed % 2 == 1).rewritten(&[RETURNING]),
            Rng::new(seed),
        );
        scene.churn(&mut rng, 10);
        scene.cluster.recover(RETURNING);
        scene.await_status(RETURNING, |own| own.is_discarded);
        scene.cluster.run(Duration::from_millis(rng.below(500)));
        // The replica stops where it is, and the volume changes on both sides of that.
        scene.cluster.block_between(LEADER, RETURNING);
        scene.churn(&mut rng, 12);
        scene.cluster.crash(LEADER);
        if rng.chance(50) {
            scene.cluster.command(RETURNING, Command::Checkpoint).unwrap();
            scene.cluster.run(Duration::from_millis(500));
            scene.cluster.crash(RETURNING);
            scene.cluster.recover(RETURNING);
        }
        assert!(scene.cluster.status(RETURNING, VOLUME).is_discarded);
        scene.assert_served_by_returning();
        scene.cluster.heal();
        scene.cluster.recover(LEADER);
        assert_eq!(scene.cluster.quiesce(&scene.spec).len(), 2);
    }
}

#[test]
fn both_data_nodes_may_lose_power_as_the_replica_discards_its_state() {
    for delay_us in [0, 500, 2000, 8000] {
        let mut scene = Scene::with_witness(8);
        scene.cluster.recover(RETURNING);
        scene.await_status(RETURNING, |own| own.is_discarded);
        scene.cluster.run(Duration::from_micros(delay_us));
        scene.cluster.crash(RETURNING);
        scene.cluster.crash(LEADER);
        scene.cluster.recover(RETURNING);
        if !scene.cluster.status(RETURNING, VOLUME).is_discarded {
            scene.free_returning_disk();
        }
        scene.assert_served_by_returning();
    }
}

#[test]
fn a_replica_applies_what_the_witness_has_elided_before_it_discards_its_log() {
    let mut scene = Scene::empty(9, 3, true, false);
    scene.write(0..CHUNKS, 1);
    scene.crowd(RETURNING);
    // It never stores that this write is committed, and the next leader does not know that it has it.
    scene.write([0], 5);
    scene.cluster.crash(RETURNING);
    scene.write((0..CHUNKS).filter(|chunk| chunk % 4 != 0), 2);
    scene.cluster.execute(LEADER, Command::Checkpoint);
    scene.cluster.crash(LEADER);
    scene.cluster.recover(LEADER);
    scene.await_status(LEADER, |own| own.leader == Some(own.replica));
    scene.cluster.run(Duration::from_secs(2));
    scene.replace_half();
    scene.cluster.crash(LEADER);
    scene.assert_served_by_returning();
}

#[test]
fn a_replica_with_unapplied_entries_catches_up_although_the_witness_was_lost_first() {
    let mut scene = Scene::empty(13, 3, true, false);
    scene.write(0..CHUNKS, 1);
    scene.crowd(RETURNING);
    scene.write([0], 5);
    scene.cluster.crash(RETURNING);
    scene.write((0..CHUNKS).filter(|chunk| chunk % 4 != 0), 2);
    scene.cluster.crash(WITNESS);
    scene.cluster.submit(LEADER, scene.device, ops::write(0, vec![5; 4096]));
    scene.await_status(LEADER, |own| own.leader.is_none());
    scene.cluster.recover(RETURNING);
    scene.assert_goes_on(2);
}

#[test]
fn the_witness_completes_a_replica_whose_transfer_has_started_over() {
    let mut scene = Scene::with_witness(10);
    scene.replace_half();
    scene.cluster.block_between(LEADER, RETURNING);
    scene.write((0..CHUNKS).filter(|chunk| chunk % 4 != 0), 3);
    scene.cluster.run(Duration::from_secs(20));
    scene.cluster.heal();
    scene.await_status(RETURNING, |own| {
        own.catch_up
            .as_ref()
            .is_some_and(|own| (1..400).contains(&own.permille))
    });
    scene.cluster.crash(LEADER);
    scene.assert_served_by_returning();
}

#[test]
fn a_replica_that_cannot_renew_in_place_stays_the_second_copy() {
    let mut scene = Scene::moved(11);
    scene.cluster.recover(RETURNING);
    scene.await_status(RETURNING, |own| own.lacking_blocks > 0);
    scene.cluster.run(Duration::from_secs(30));
    scene.cluster.crash(LEADER);
    scene.free_returning_disk();
    scene.assert_served_by_returning();
}

#[test]
fn a_replica_starts_empty_once_the_user_accepts_one_copy() {
    for is_removed in [false, true] {
        let mut scene = Scene::moved(12);
        scene.cluster.crash(WITNESS);
        scene.cluster.recover(RETURNING);
        scene.await_status(RETURNING, |own| own.lacking_blocks > 0);
        let consent = match is_removed {
            true => Command::SetRemovedDisks([scene.spec.members[WITNESS].disk].into()),
            false => Command::SetAloneVolumes([VOLUME].into()),
        };
        scene.cluster.execute(RETURNING, consent);
        scene.assert_goes_on(2);
    }
}

#[test]
fn a_half_replaced_replica_is_not_salvaged_and_waits_for_the_witness() {
    let mut scene = Scene::with_witness(4);
    scene.cluster.crash(WITNESS);
    scene.replace_half();
    scene.cluster.crash(LEADER);
    scene.cluster.run(Duration::from_secs(60));
    let salvage = MemberChange::Salvage(Salvage {
        survivor: scene.spec.members[RETURNING],
        replica_last: scene.spec.replica_last(),
        generation: 1,
    });
    let command = commands::change_members(VOLUME, salvage);
    assert!(scene.cluster.command(RETURNING, command).is_err());
    scene.cluster.recover(WITNESS);
    scene.assert_served_by_returning();
}

#[test]
fn nothing_is_discarded_for_a_witness() {
    let mut scene = Scene::with_witness(5);
    scene.cluster.crash(LEADER);
    scene.cluster.recover(RETURNING);
    scene.cluster.run(Duration::from_secs(30));
    let status = scene.cluster.status(RETURNING, VOLUME);
    assert!(!status.is_discarded && status.lacking_blocks > 0, "{status:?}");
    scene.free_returning_disk();
    scene.assert_served_by_returning();
}

#[test]
fn the_leader_reports_one_copy_until_the_replica_has_its_state() {
    let mut scene = Scene::with_witness(6);
    assert!(!scene.cluster.status(LEADER, VOLUME).has_one_copy());
    scene.cluster.recover(RETURNING);
    scene.await_status(LEADER, GroupStatus::has_one_copy);
    assert!(scene.cluster.status(RETURNING, VOLUME).is_discarded);
    scene.await_status(LEADER, |own| !own.has_one_copy());
    assert!(!scene.cluster.status(RETURNING, VOLUME).is_discarded);
}

#[test]
fn a_neighbour_gets_no_surplus_that_has_not_come_back() {
    let mut scene = Scene::with_witness(7);
    scene.cluster.recover(RETURNING);
    let spec = scene.cluster.create_group_on(GroupId(9), BLOCKS, &[RETURNING]);
    let device = scene.cluster.open(RETURNING, &spec);
    let capacity = scene.cluster.space_of(RETURNING).capacity_blocks;
    let limit = capacity + capacity / 32;
    while scene.cluster.space_of(RETURNING).live_blocks <= limit {
        assert!(!scene.cluster.status(RETURNING, VOLUME).is_discarded);
        scene.cluster.run(Duration::from_millis(1));
    }
    // The transfer has paused, and no offer comes for which it could discard its state.
    scene.cluster.crash(LEADER);
    scene.cluster.crash(WITNESS);
    let tag = scene.cluster.submit(RETURNING, device, ops::write(0, vec![5; 4096]));
    let is_written = |cluster: &Cluster| matches!(cluster.nodes[RETURNING].replies.get(&(device, tag)), Some(Ok(_)));
    if scene.cluster.run_until(Duration::from_secs(20), is_written) {
        assert!(scene.cluster.space_of(RETURNING).live_blocks <= limit);
    }
    scene.cluster.run(Duration::from_secs(20));
    scene.cluster.write(RETURNING, device, 0, vec![6; 4096]);
}
