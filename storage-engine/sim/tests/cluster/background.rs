//! Background reads of a snapshot, as for a backup: their impact on clients, which replica serves them, and failover.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, Tag};
use cairn_api::ids::SnapshotId;
use cairn_core::event::{DeviceId, GroupSpec};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, commands, ops, read_bytes};

use crate::common::{VOLUME, with_device};

const MIB: u64 = 1 << 20;
const VOLUME_BYTES: u64 = 16 * MIB;
const SNAPSHOT: SnapshotId = SnapshotId(1);
/// What a backup asks for at once, and how many of those it has in flight.
const PIECE: u64 = 64 << 10;
const PIECES: usize = 64;

/// Keeps requests in flight on a device.
struct User {
    node: usize,
    device: DeviceId,
    depth: usize,
    /// The request with this number.
    request: fn(u64) -> BlockOp,
    count: u64,
    in_flight: Vec<(Tag, u64, u64)>,
    took: Vec<u64>,
}

fn small_offset(number: u64) -> u64 {
    number * 7919 * 4096 % VOLUME_BYTES
}

fn write(number: u64) -> BlockOp {
    ops::write(small_offset(number), vec![0xFF; 4096])
}

fn read(number: u64) -> BlockOp {
    ops::read(small_offset(number), 4096)
}

fn mixed(number: u64) -> BlockOp {
    if number.is_multiple_of(3) {
        write(number)
    } else {
        read(number)
    }
}

fn piece(number: u64) -> BlockOp {
    ops::read(number * PIECE % VOLUME_BYTES, PIECE as u32)
}

impl User {
    const fn new(node: usize, device: DeviceId, depth: usize, request: fn(u64) -> BlockOp) -> Self {
        Self {
            node,
            device,
            depth,
            request,
            count: 0,
            in_flight: Vec::new(),
            took: Vec::new(),
        }
    }

    /// Takes replies, checks the pieces of the snapshot among them, and sends more.
    fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.nodes[self.node].replies.is_empty() {
            self.in_flight.retain(|&(tag, number, since)| {
                let Some(reply) = cluster.take_reply(self.node, self.device, tag) else {
                    return true;
                };
                assert!(reply.is_ok(), "{reply:?}");
                if self.depth == PIECES {
                    let data: Bytes = read_bytes(reply);
                    assert_eq!([data[0], data[PIECE as usize - 1]], [number as u8; 2], "piece {number}");
                }
                self.took.push(cluster.now - since);
                false
            });
        }
        while self.in_flight.len() < self.depth {
            let tag: Tag = cluster.submit(self.node, self.device, (self.request)(self.count));
            self.in_flight.push((tag, self.count, cluster.now));
            self.count += 1;
        }
    }

    /// The latencies since they were last taken, in order.
    fn latencies(&mut self) -> Vec<u64> {
        let mut took: Vec<u64> = std::mem::take(&mut self.took);
        took.sort_unstable();
        took
    }

    fn p99(&mut self) -> u64 {
        let took: Vec<u64> = self.latencies();
        took[took.len() * 99 / 100]
    }

    fn mib_read(&mut self) -> u64 {
        self.latencies().len() as u64 * PIECE / MIB
    }
}

/// A volume that node 0 leads and uses, with a snapshot in which each piece is filled with its number. Node 3 has no replica.
struct Scene {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
}

impl Scene {
    fn new(seed: u64, replicas: usize) -> Self {
        Self::of(Setup::new(seed), replicas)
    }

    fn of(setup: Setup, replicas: usize) -> Self {
        let setup: Setup = setup.with_nodes(4).with_disk_rate(200 * MIB);
        let (mut cluster, spec, device) = with_device(setup, VOLUME_BYTES / 4096, replicas);
        for number in 0..VOLUME_BYTES / PIECE {
            cluster.write(0, device, number * PIECE, vec![number as u8; PIECE as usize]);
        }
        cluster.demand(0, commands::create_snapshot(VOLUME, SNAPSHOT));
        Self { cluster, spec, device }
    }

    fn backup(&mut self, node: usize) -> User {
        let device: DeviceId = self
            .cluster
            .open_in_background(node, &self.spec, self.spec.size_blocks, SNAPSHOT);
        User::new(node, device, PIECES, piece)
    }

    fn run(&mut self, users: &mut [&mut User], nanos: u64) {
        let end: u64 = self.cluster.now + nanos;
        while self.cluster.now < end {
            users.iter_mut().for_each(|user| user.poll(&mut self.cluster));
            self.cluster.step();
        }
    }

    fn disk_reads(&self) -> [u64; 3] {
        [0, 1, 2].map(|node| self.cluster.nodes[node].disk.reads)
    }

    /// The client's 99th percentile beside a reader, in percent of that without it; and the reader's MiB/s.
    fn felt(&mut self, mut client: User, reader: impl FnOnce(&mut Self) -> User) -> (u64, u64) {
        self.run(&mut [&mut client], 4 * SECOND);
        let calm: u64 = client.p99();
        let mut reader: User = reader(self);
        self.run(&mut [&mut client, &mut reader], 8 * SECOND);
        ((client.p99() * 100).div_ceil(calm), reader.mib_read() / 8)
    }
}

fn assert_yields(replicas: usize, backup_node: usize, depth: usize, request: fn(u64) -> BlockOp, mib_per_s_min: u64) {
    let mut scene: Scene = Scene::new(51, replicas);
    let client: User = User::new(0, scene.device, depth, request);
    let (percent, mib_per_s): (u64, u64) = scene.felt(client, |scene| scene.backup(backup_node));
    eprintln!(
        "{replicas} replicas, backup on node {backup_node}, queue depth {depth}: p99 {percent}%, backup {mib_per_s} MiB/s"
    );
    assert!(percent <= 120 && mib_per_s >= mib_per_s_min);
}

#[test]
fn a_backup_yields_to_a_writer() {
    assert_yields(3, 0, 1, write, 25);
}

#[test]
fn a_backup_yields_to_a_busy_database() {
    assert_yields(3, 3, 8, mixed, 30);
}

#[test]
fn a_backup_runs_at_full_speed_beside_a_reader_of_the_leader() {
    assert_yields(3, 0, 1, read, 180);
}

#[test]
fn a_backup_of_a_single_replica_yields_to_a_writer() {
    assert_yields(1, 0, 1, write, 12);
}

#[test]
fn a_backup_of_a_single_replica_yields_to_a_reader() {
    assert_yields(1, 3, 1, read, 3);
}

/// The control of the tests above.
#[test]
fn the_same_reads_at_normal_priority_are_felt() {
    let mut scene: Scene = Scene::new(51, 3);
    let client: User = User::new(0, scene.device, 1, read);
    let (percent, _): (u64, u64) = scene.felt(client, |scene| {
        let device: DeviceId = scene
            .cluster
            .open_as(0, &scene.spec, scene.spec.size_blocks, Some(SNAPSHOT));
        User::new(0, device, PIECES, piece)
    });
    eprintln!("at normal priority: p99 {percent}%");
    assert!(percent > 300);
}

#[test]
fn a_follower_serves_a_backup_wherever_its_gateway_is() {
    for node in 0..4 {
        let mut scene: Scene = Scene::new(52, 3);
        let mut backup: User = scene.backup(node);
        scene.run(&mut [&mut backup], 1500 * MILLISECOND);
        let (before, _): ([u64; 3], u64) = (scene.disk_reads(), backup.mib_read());
        scene.run(&mut [&mut backup], SECOND / 2);
        let after: [u64; 3] = scene.disk_reads();
        let source: usize = if node == 2 { 2 } else { 1 };
        // The others only scrub.
        let is_read = |node: &usize| after[*node] - before[*node] > 100;
        assert_eq!((0..3).filter(is_read).collect::<Vec<usize>>(), [source]);
        assert!(backup.mib_read() >= 90, "an idle disk is not throttled");
    }
}

#[test]
fn a_follower_that_reads_is_not_taken_for_a_faster_disk_where_flushes_are_slow() {
    let mut setup: Setup = Setup::new(56);
    setup.write_latency = (8 * MILLISECOND, 10 * MILLISECOND);
    let mut scene: Scene = Scene::of(setup, 3);
    let (mut client, mut backup): (User, User) = (User::new(0, scene.device, 1, write), scene.backup(0));
    let term = scene.cluster.status(0, VOLUME).term;
    scene.run(&mut [&mut client, &mut backup], 6 * SECOND);
    assert_eq!(scene.cluster.status(0, VOLUME).term, term);
    assert!(backup.mib_read() > 60);
}

#[test]
fn a_source_that_fails_is_left_without_delaying_the_writer_of_the_same_gateway() {
    let faults: [fn(&mut Cluster); 4] = [
        |cluster| cluster.crash(1),
        |cluster| cluster.hang_disk(1, 100 * SECOND, true),
        |cluster| cluster.pause(1, 100 * SECOND),
        |cluster| cluster.block(1, 0),
    ];
    for fault in faults {
        let mut scene: Scene = Scene::new(53, 3);
        let (mut client, mut backup): (User, User) = (User::new(0, scene.device, 1, write), scene.backup(0));
        scene.run(&mut [&mut client, &mut backup], SECOND);
        let epoch = scene.cluster.status(0, VOLUME).epoch;
        fault(&mut scene.cluster);
        let failed_at: u64 = scene.cluster.now;
        scene.run(&mut [&mut client, &mut backup], 6 * SECOND);
        assert!(backup.in_flight.iter().all(|(_, _, since)| *since > failed_at));
        assert!(client.latencies().last() < Some(&(20 * MILLISECOND)));
        assert_eq!(scene.cluster.status(0, VOLUME).epoch, epoch, "no write was in doubt");
    }
}

/// Followers that were just started do not know yet that their snapshots are complete.
#[test]
fn a_leader_that_was_silent_is_asked_again_at_once_if_the_followers_refuse() {
    let mut scene: Scene = Scene::new(55, 3);
    for node in [1, 2] {
        scene.cluster.run(Duration::from_secs(1));
        scene.cluster.restart(node);
    }
    let mut backup: User = scene.backup(3);
    scene.run(&mut [&mut backup], SECOND);
    assert!(scene.disk_reads()[0] > 1000, "{:?}", scene.disk_reads());
    scene.cluster.block(0, 3);
    scene.run(&mut [&mut backup], 2200 * MILLISECOND);
    scene.cluster.heal();
    backup.mib_read();
    // Parts that were sent again before the link healed take their doubled timeout. A silent replica's pause is longer.
    scene.run(&mut [&mut backup], 6 * SECOND);
    assert!(backup.mib_read() > 0);
}

#[test]
fn a_deleted_snapshot_is_an_error_and_a_closed_device_leaves_nothing_behind() {
    let mut scene: Scene = Scene::new(54, 3);
    let mut backup: User = scene.backup(3);
    backup.poll(&mut scene.cluster);
    scene.cluster.close(3, backup.device);
    scene.cluster.demand(0, commands::delete_snapshot(VOLUME, SNAPSHOT));
    scene.cluster.run(Duration::from_secs(1));
    assert!(!scene.cluster.nodes[3].running_core().holds_volumes());
    let device: DeviceId = scene.backup(3).device;
    let refusal: String = scene.cluster.call(3, device, piece(0)).unwrap_err().to_string();
    assert!(refusal.contains("there is no snapshot"), "{refusal}");
}
