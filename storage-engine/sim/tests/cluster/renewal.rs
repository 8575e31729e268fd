//! A replica returns to a rewritten volume, on a disk that cannot hold both versions, while other members are lost.

use std::time::Duration;

use cairn_api::block::BlockOp;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::event::{Command, DeviceId, GroupSpec, GroupStatus, MemberChange, MemberKind, SpaceStatus};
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
    /// Three quarters of the volume are rewritten while the followers in `full` are offline. These have a quarter of its size free.
    fn new(seed: u64, members: usize, has_witness: bool, full: &[usize]) -> Self {
        let mut setup = Setup::new(seed).with_nodes(members).with_small_disks(96);
        (setup.limits.log_kept_max, setup.limits.scrub.bytes_per_s) = (20, 0);
        setup.limits.catch_up_rate = 8 << 20;
        let mut cluster = Cluster::new(setup);
        let mut spec = cluster.spec(VOLUME, BLOCKS, members);
        if has_witness {
            spec.members[WITNESS].kind = MemberKind::Witness;
        }
        cluster.create(&spec);
        let mut scene = Self {
            device: cluster.open(LEADER, &spec),
            cluster,
            spec,
            content: vec![0; CHUNKS as usize],
            snapshot: None,
        };
        scene.write(0..CHUNKS, 1);
        scene.cluster.run(Duration::from_secs(2));
        for &node in full {
            leave_room(
                &mut scene.cluster,
                GroupId(BALLAST.get() + node as u64),
                node,
                BLOCKS / 4,
            );
            scene.cluster.crash(node);
        }
        scene.write((0..CHUNKS).filter(|chunk| chunk % 4 != 0), 2);
        scene
    }

    fn with_witness(seed: u64) -> Self {
        Self::new(seed, 3, true, &[RETURNING])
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
        let mut scene = Scene::new(1, members, has_witness, full);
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
        let (mut scene, mut rng) = (Scene::with_witness(seed), Rng::new(seed));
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
    let ballast = GroupId(BALLAST.get() + RETURNING as u64);
    scene.cluster.execute(RETURNING, Command::DropGroup(ballast));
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
