//! State transfers that outlast many checkpoints, of maps that are larger than memory.

use std::time::Duration;

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_core::event::{Command, CommandReply, GroupSpec, SpaceStatus};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands};

use super::ledger::{LOCAL, MIB, SHARED, Volume, at_random, in_order};

const SIZE: u64 = 64 * MIB;
/// A quarter of the volume's map.
const MAP_BYTES: u64 = SIZE * 16 / 4;
const WINDOW_SEGMENTS: u32 = 4;
const RECEIVER: usize = 2;

struct Scene {
    cluster: Cluster,
    spec: GroupSpec,
    volume: Volume,
    /// The digest of the receiver's own state.
    own: CommandReply,
}

impl Scene {
    /// The receiver had half of the volume when it failed. All was then written block by block, which takes 8 s to transfer.
    fn new(seed: u64) -> Self {
        let mut setup: Setup = Setup::new(seed).with_small_disks(256);
        setup.limits.scrub.bytes_per_s = 0;
        setup.limits.space.window_segments_max = Some(WINDOW_SEGMENTS);
        (setup.limits.map_bytes_max, setup.limits.catch_up_rate) = (MAP_BYTES, 8 << 20);
        let mut cluster: Cluster = Cluster::new(setup);
        let volume: Volume = Volume::create(&mut cluster, SHARED, SIZE, &[0, 1, 2]);
        volume.serve(&mut cluster, 8, in_order(SIZE / 2, 8));
        cluster.run(Duration::from_secs(1));
        let own: CommandReply = cluster.command(RECEIVER, Command::Digest(SHARED)).unwrap();
        cluster.demand(RECEIVER, Command::Checkpoint);
        cluster.run(Duration::from_secs(1));
        cluster.crash(RECEIVER);
        volume.serve(&mut cluster, 64, in_order(SIZE, 1));
        cluster.recover(RECEIVER);
        Self {
            spec: cluster.spec_on(SHARED, SIZE, &[0, 1, 2]),
            cluster,
            volume,
            own,
        }
    }

    fn await_permille(&mut self, permille: u16) {
        let end: u64 = self.cluster.now + 60 * SECOND;
        while self
            .cluster
            .status(RECEIVER, SHARED)
            .catch_up
            .is_none_or(|status| status.permille < permille)
        {
            assert!(
                self.cluster.now < end,
                "the transfer does not reach {permille} permille"
            );
            self.cluster.run(Duration::from_millis(20));
        }
    }

    fn restart(&mut self, node: usize, pause: Duration) {
        self.cluster.crash(node);
        self.cluster.run(pause);
        self.cluster.recover(node);
    }

    /// All replicas become equal, and nothing of the transfer is left. Returns the MiB that were transferred.
    fn finish(mut self) -> u64 {
        self.cluster.run(Duration::from_secs(15));
        assert_eq!(self.cluster.quiesce(&self.spec).len(), 3);
        assert_eq!(self.cluster.status(RECEIVER, SHARED).space.stored(), SIZE);
        assert_eq!(self.cluster.last_table(RECEIVER).unwrap().catching_up, []);
        self.cluster.nodes[RECEIVER].caught_up_bytes >> 20
    }
}

#[test]
fn neither_end_keeps_its_log_and_the_receiver_pages_the_map() {
    let mut scene: Scene = Scene::new(1);
    let cluster: &mut Cluster = &mut scene.cluster;
    let neighbour: Volume = Volume::create(cluster, LOCAL, 8 * MIB, &[0, 1, 2]);
    let (mut large, mut small) = (at_random(1, 8 * MIB, 64), at_random(2, SIZE, 1));
    let (mut log_max, mut map_bytes_max, end): ([u32; 2], u64, u64) = ([0; 2], 0, cluster.now + 30 * SECOND);
    while cluster.status(RECEIVER, SHARED).applied.get() + 8 < cluster.status(0, SHARED).applied.get() {
        assert!(cluster.now < end, "the replica does not catch up under load");
        neighbour.serve(cluster, 1, large.by_ref().take(1));
        scene.volume.serve(cluster, 1, small.by_ref().take(1));
        cluster.run(Duration::from_millis(20));
        let [leader, receiver]: [SpaceStatus; 2] = [0, RECEIVER].map(|node| cluster.space_of(node));
        log_max = [log_max[0].max(leader.log), log_max[1].max(receiver.log)];
        map_bytes_max = map_bytes_max.max(receiver.map_bytes);
    }
    // The neighbour alone has filled more than 40 segments meanwhile.
    assert!(
        log_max[0] <= 3 * WINDOW_SEGMENTS && log_max[1] <= 2 * WINDOW_SEGMENTS,
        "{log_max:?}"
    );
    assert!(map_bytes_max <= 3 * MAP_BYTES, "{map_bytes_max}");
    let received_mib: u64 = scene.finish();
    assert!((64..68).contains(&received_mib), "{received_mib}");
}

/// After the longer pause the leader has dropped its mark, and the volume has moved on.
#[test]
fn a_transfer_goes_on_after_restarts_of_both_ends() {
    let mut scene: Scene = Scene::new(2);
    scene.await_permille(400);
    scene.restart(RECEIVER, Duration::ZERO);
    scene.await_permille(600);
    scene
        .volume
        .serve(&mut scene.cluster, 1, at_random(1, SIZE, 1).take(50));
    scene.restart(RECEIVER, Duration::from_secs(20));
    scene.await_permille(800);
    scene.restart(0, Duration::from_secs(3));
    // Each crash of the receiver loses what came since its last checkpoint.
    let received_mib: u64 = scene.finish();
    assert!((64..64 + 2 * 8).contains(&received_mib), "{received_mib}");
}

#[test]
fn the_last_replica_is_exported_and_salvaged_as_it_was_before_the_transfer() {
    for pause_ms in [0, 3, 10, 1000] {
        let mut scene: Scene = Scene::new(3);
        scene.await_permille(700);
        (0..2).for_each(|node| scene.cluster.crash(node));
        scene.restart(RECEIVER, Duration::ZERO);
        assert!(scene.cluster.space_of(RECEIVER).live_blocks > SIZE);
        assert_eq!(scene.cluster.check_exports(RECEIVER), 1);
        scene.cluster.is_salvaged = true;
        let command: Command = commands::salvage(SHARED, scene.spec.members[RECEIVER], ReplicaId(3));
        scene.cluster.start_command(RECEIVER, command.clone());
        scene.cluster.run(Duration::from_millis(pause_ms));
        scene.restart(RECEIVER, Duration::ZERO);
        scene.cluster.execute(RECEIVER, command);
        assert_eq!(scene.cluster.command(RECEIVER, Command::Digest(SHARED)), Ok(scene.own));
        assert_eq!(scene.cluster.space_of(RECEIVER).live_blocks, SIZE / 2);
    }
}

/// The checkpoint has the complete transfer, and only the log has its installation.
#[test]
fn an_installation_is_replayed_and_exported() {
    let mut scene: Scene = Scene::new(4);
    let applied: LogIndex = scene.cluster.status(0, SHARED).applied;
    scene.await_permille(950);
    let is_logged = |cluster: &Cluster| {
        cluster.nodes[RECEIVER].block_map(SHARED).now().at().is_none()
            && cluster.region(RECEIVER).replicas[&SHARED].history().last_index() == applied.get()
    };
    assert!(scene.cluster.run_until(Duration::from_secs(5), is_logged));
    scene.cluster.kill(RECEIVER);
    assert!(
        scene
            .cluster
            .last_table(RECEIVER)
            .unwrap()
            .catching_up(SHARED)
            .is_some()
    );
    let [whole, found] = [0, RECEIVER]
        .map(|node| cairn_sim::cluster::checksums_of(&scene.cluster.region(node).image(SHARED, None).unwrap()));
    assert!(whole == found && whole.len() as u64 == SIZE);
    scene.cluster.isolate(RECEIVER);
    scene.cluster.recover(RECEIVER);
    assert_eq!(scene.cluster.status(RECEIVER, SHARED).applied, applied);
    scene.cluster.heal();
    assert_eq!(scene.finish(), 64);
}

/// The receiver's disk has space for the new state, and for a quarter of the old one.
#[test]
fn a_replica_that_discards_its_own_state_keeps_what_it_has_received() {
    let mut scene: Scene = Scene::new(5);
    let filled: u64 = scene.cluster.space_of(RECEIVER).capacity_blocks - SIZE - SIZE / 8;
    Volume::create(&mut scene.cluster, LOCAL, filled, &[RECEIVER]).serve(&mut scene.cluster, 4, in_order(filled, 64));
    scene.await_permille(950);
    assert!(scene.cluster.status(RECEIVER, SHARED).is_discarded);
    scene.restart(RECEIVER, Duration::ZERO);
    assert!(scene.cluster.status(RECEIVER, SHARED).is_discarded);
    let received_mib: u64 = scene.finish();
    assert!((64..64 + 8).contains(&received_mib), "{received_mib}");
}

#[test]
fn what_a_mark_keeps_does_not_stop_a_neighbour_from_growing() {
    let mut scene: Scene = Scene::new(6);
    scene.await_permille(10);
    scene.volume.serve(&mut scene.cluster, 4, in_order(SIZE, 64));
    let space: SpaceStatus = scene.cluster.space_of(0);
    assert_eq!(space.live_blocks, 2 * SIZE);
    let filled: u64 = space.capacity_blocks - SIZE - SIZE / 8;
    Volume::create(&mut scene.cluster, LOCAL, filled, &[0]).serve(&mut scene.cluster, 4, in_order(filled, 64));
    scene.finish();
}
