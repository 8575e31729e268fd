//! Rebuild throttling on disks with limited bandwidth: the impact on clients, and the duration of a rebuild.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::{Command, DeviceId, GroupSpec, GroupStatus, MemberChange, RebuildLimit};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, commands};

use crate::members::newcomer;

const MIB: u64 = 1 << 20;
const VOLUME_MIB: u64 = 48;

fn setup() -> Setup {
    Setup::new(41).with_disk_rate(200 * MIB)
}

/// A volume with one replica, written all over.
fn volume(cluster: &mut Cluster, group: u64, node: usize) -> (GroupSpec, DeviceId) {
    let spec = cluster.create_group_on(GroupId(group), VOLUME_MIB * 256, &[node]);
    let device: DeviceId = cluster.open(node, &spec);
    let data: Bytes = vec![1; MIB as usize / 4].into();
    for place in 0..4 * VOLUME_MIB {
        cluster.write(node, device, place * MIB / 4, data.clone());
    }
    (spec, device)
}

/// Writes all over a volume, one request at a time.
struct Client {
    node: usize,
    device: DeviceId,
    data: Bytes,
    count: u64,
    took: Vec<u64>,
}

impl Client {
    fn new(node: usize, device: DeviceId, bytes: usize) -> Self {
        Self {
            node,
            device,
            data: vec![2; bytes].into(),
            count: 0,
            took: Vec::new(),
        }
    }

    fn run(&mut self, cluster: &mut Cluster, nanos: u64) {
        let end: u64 = cluster.now + nanos;
        while cluster.now < end {
            self.count += 1;
            let (since, offset): (u64, u64) = (
                cluster.now,
                self.count * 7919 * self.data.len() as u64 % (VOLUME_MIB * MIB),
            );
            cluster.write(self.node, self.device, offset, self.data.clone());
            self.took.push(cluster.now - since);
        }
    }

    /// Of what has ended since this was last asked.
    fn p99(&mut self) -> u64 {
        let mut took: Vec<u64> = std::mem::take(&mut self.took);
        took.sort_unstable();
        took[took.len() * 99 / 100]
    }
}

/// A volume on node 0 gets a learner on each of these nodes. Gives the milliseconds until they have caught up, which they do within 30 s.
fn rebuild(cluster: &mut Cluster, spec: &GroupSpec, nodes: &[usize], mut meanwhile: impl FnMut(&mut Cluster)) -> u64 {
    let since: u64 = cluster.now;
    for (replica, node) in (2..).zip(nodes) {
        cluster.add_replica(*node, spec, ReplicaId(replica));
        let change = MemberChange::AddLearner(newcomer(replica, *node));
        cluster.execute(0, commands::change_members(spec.group, change));
    }
    loop {
        meanwhile(cluster);
        let status: GroupStatus = cluster.status(0, spec.group);
        if status
            .matched
            .iter()
            .all(|(_, matched)| matched.get() + 8 >= status.last.get())
        {
            return (cluster.now - since) / MILLISECOND;
        }
        assert!(
            cluster.now - since < 30 * SECOND,
            "the rebuild does not end: {status:?}"
        );
    }
}

/// A client of another volume on `node` hardly feels the rebuild. Gives the bytes that came as a state.
fn assert_hardly_felt(setup: Setup, node: usize) -> u64 {
    let mut cluster: Cluster = Cluster::new(setup);
    let (spec, _) = volume(&mut cluster, 2, 0);
    let mut client: Client = Client::new(node, volume(&mut cluster, 3, node).1, 4096);
    client.run(&mut cluster, 6 * SECOND);
    let calm: u64 = client.p99();
    let millis: u64 = rebuild(&mut cluster, &spec, &[1, 2], |cluster| client.run(cluster, SECOND / 20));
    let felt: u64 = client.p99();
    eprintln!("a client on node {node}: p99 {calm} ns, and {felt} ns during a rebuild of {millis} ms");
    assert!(felt <= 2 * calm);
    cluster.nodes[1].caught_up_bytes
}

/// Checkpoints leave the whole log.
fn with_long_log() -> Setup {
    let mut setup: Setup = setup();
    setup.limits.space.window_segments_max = Some(200);
    setup
}

#[test]
fn a_disk_that_serves_states_yields_to_its_clients() {
    assert_eq!(assert_hardly_felt(setup(), 0), VOLUME_MIB * MIB);
}

#[test]
fn a_disk_that_receives_yields_to_its_clients_even_if_the_leader_has_the_whole_log() {
    assert_eq!(assert_hardly_felt(with_long_log(), 1), VOLUME_MIB * MIB);
}

#[test]
fn a_disk_that_sends_its_log_yields_to_its_clients() {
    let mut setup: Setup = with_long_log();
    setup.limits.log_kept_max = 0;
    assert_eq!(assert_hardly_felt(setup, 0), 0);
}

#[test]
fn idle_disks_rebuild_at_the_rate_that_is_set() {
    let mut cluster: Cluster = Cluster::new(Setup::new(42));
    let limit: RebuildLimit = RebuildLimit::BytesPerSecond((128 * MIB).try_into().unwrap());
    cluster.execute(1, Command::LimitRebuilds(limit));
    let (spec, _) = volume(&mut cluster, 2, 0);
    cluster.run(Duration::from_secs(2));
    let millis: u64 = rebuild(&mut cluster, &spec, &[1], |cluster| {
        cluster.run(Duration::from_millis(10));
    });
    eprintln!("idle: {millis} ms");
    // The last window is not waited for.
    assert!((355..800).contains(&millis), "48 MiB at 128 MiB/s in {millis} ms");
}

#[test]
fn a_rebuild_outruns_a_writer_that_is_faster_than_the_lowest_rate() {
    let mut cluster: Cluster = Cluster::new(setup());
    let (spec, device) = volume(&mut cluster, 2, 0);
    let mut client: Client = Client::new(0, device, 32 << 10);
    client.run(&mut cluster, SECOND);
    let before: u64 = client.count;
    let millis: u64 = rebuild(&mut cluster, &spec, &[1], |cluster| client.run(cluster, SECOND / 20));
    let mib_per_s: u64 = (client.count - before) / 32 * 1000 / millis;
    let alone: u64 = before / 32;
    eprintln!("beside {mib_per_s} MiB/s of writes, {alone} without the rebuild: {millis} ms");
    assert!(mib_per_s > 24 && millis < 4000);
}
