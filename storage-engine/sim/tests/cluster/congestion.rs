//! Links so slow that one frame takes many election timeouts: they delay, and failures are still noticed.

use cairn_api::ids::GroupId;
use cairn_core::event::GroupSpec;
use cairn_sim::capped::{Hardware, KIB, MIB, Pattern, World};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup};

/// 2 Mbit/s.
const BYTES_PER_S: u64 = 250_000;

/// A volume of 6 MiB for a client on each of these nodes, and one that hibernates.
fn capped(seed: u64, clients: &[usize]) -> World {
    let setup: Setup = World::setup(seed);
    let mut world: World = World::new(Hardware::Lan, setup);
    for node in clients.iter().chain(&[0]) {
        world.add_volume(6 * MIB, *node);
    }
    world.pass(0..clients.len(), Pattern::writes(MIB, 4), 6 * MIB);
    world.run(15 * SECOND);
    world.cluster.setup.card_bytes_per_s = Some(BYTES_PER_S);
    world
}

fn sent_bytes(world: &World) -> u64 {
    (0..16).map(|pair| world.cluster.bytes_sent(pair / 4, pair % 4)).sum()
}

/// Runs until `is_done`, and checks that no leader has changed, and that little more than `bytes` was sent.
fn expect_once(world: &mut World, bytes: u64, is_done: impl Fn(&World) -> bool) {
    let (before, elections): (u64, u64) = (sent_bytes(world), world.needless_elections());
    let end: u64 = world.cluster.now + 2 * bytes / BYTES_PER_S * SECOND;
    while !is_done(world) && world.cluster.now < end {
        world.run(SECOND);
    }
    let (sent, elections): (u64, u64) = (sent_bytes(world) - before, world.needless_elections() - elections);
    assert!(
        is_done(world) && elections == 0 && sent < bytes + bytes / 8,
        "{}: {sent} bytes sent for {bytes}, {elections} elections",
        world.describe()
    );
    world.cluster.setup.card_bytes_per_s = None;
    world.compare_replicas();
}

/// Each client moves its volume's size. Together they need so many `copies` of that on the network.
fn transfer(mut world: World, pattern: Pattern, copies: u64) {
    let clients: usize = world.volumes.len() - 1;
    let goal: u64 = world.done_bytes + clients as u64 * 6 * MIB;
    world.start(0..clients, pattern, 6 * MIB);
    expect_once(&mut world, copies * 6 * MIB, |world| world.done_bytes == goal);
}

#[test]
fn writes_of_any_size_are_sent_once_to_each_follower() {
    for (bytes, depth) in [(2 * MIB, 3), (MIB, 1), (64 * KIB, 32), (8 * KIB, 128)] {
        transfer(capped(depth, &[0]), Pattern::writes(bytes, depth), 2);
    }
}

/// Shows that these links are slow enough to matter.
#[test]
fn without_flow_control_the_same_writes_depose_their_leader() {
    let mut world: World = capped(3, &[0]);
    world.cluster.setup.ignores_grants = true;
    world.start(0..1, Pattern::writes(2 * MIB, 3), 6 * MIB);
    world.run_until("another one leads", |world| world.needless_elections() > 0);
}

#[test]
fn a_leader_stays_when_its_followers_answers_pause_for_less_than_a_round_trip() {
    let mut world: World = capped(8, &[0]);
    let goal: u64 = world.done_bytes + 6 * MIB;
    world.start(0..1, Pattern::writes(2 * MIB, 3), 6 * MIB);
    world.run(6 * SECOND);
    (1..3).for_each(|node| world.cluster.clog(node, 0, Some((4 * SECOND, 5 * SECOND))));
    world.run(SECOND);
    (1..3).for_each(|node| world.cluster.clog(node, 0, None));
    expect_once(&mut world, 11 * MIB, |world| world.done_bytes == goal);
}

#[test]
fn a_remote_gateway_sends_each_write_once() {
    for depth in [1, 3] {
        transfer(capped(depth, &[3]), Pattern::writes(2 * MIB, depth), 3);
    }
}

#[test]
fn a_remote_gateway_is_sent_each_read_once() {
    transfer(capped(1, &[3]), Pattern::writes(2 * MIB, 3).reading(), 1);
}

#[test]
fn replies_that_a_one_way_break_has_lost_are_asked_for_again_despite_congestion() {
    let mut world: World = capped(6, &[3, 3]);
    let reads: Pattern = Pattern::writes(MIB, 1).reading();
    // The second volume keeps the gateway's own link congested.
    world.start(1..2, Pattern::writes(MIB, 1), u64::MAX);
    world.run(3 * SECOND);
    world.take_latencies(0);
    world.start(0..1, reads, MIB);
    world.run(6 * SECOND);
    assert!(world.take_latencies(0).is_empty(), "the read is still under way");
    (0..3).for_each(|node| world.cluster.break_link(node, 3));
    world.run(60 * SECOND);
    assert!(!world.take_latencies(0).is_empty(), "{}", world.describe());
}

#[test]
fn leaders_stay_while_links_are_full_in_both_directions() {
    transfer(capped(2, &[0, 1, 2, 3]), Pattern::writes(2 * MIB, 3), 9);
}

#[test]
fn a_rebuild_is_sent_once() {
    let mut world: World = capped(3, &[0]);
    world.add_learners();
    expect_once(&mut world, 6 * MIB, |world| {
        world.cluster.nodes[3].caught_up_bytes >= 6 * MIB
    });
}

#[test]
fn a_read_without_a_lease_ends_beside_a_writer() {
    let mut world: World = capped(4, &[0]);
    world.start(0..1, Pattern::writes(MIB, 4), u64::MAX);
    world.run(3 * SECOND);
    world.start(1..2, Pattern::DATABASE.reading(), 1);
    world.run_until("the read ends", |world| !world.take_latencies(1).is_empty());
    assert_eq!(world.needless_elections(), 0);
}

#[test]
fn a_leader_that_fails_within_a_frame_is_replaced_in_time() {
    let faults: [fn(&mut Cluster, usize); 2] = [Cluster::kill, Cluster::isolate];
    for (fault, limit) in faults.into_iter().zip([1500 * MILLISECOND, 5 * SECOND]) {
        let mut world: World = capped(6, &[3]);
        let group: GroupId = world.volumes[0].spec.group;
        world.start(0..1, Pattern::writes(MIB, 4), u64::MAX);
        world.run(10 * SECOND);
        assert_eq!(world.needless_elections(), 0);
        fault(&mut world.cluster, 0);
        let has_lease = |world: &World, node: usize| {
            world.cluster.nodes[node]
                .running_core()
                .lease(group)
                .unwrap()
                .until
                .is_some()
        };
        let took: u64 = world.run_until("another one leads", |world| has_lease(world, 1) || has_lease(world, 2));
        assert!(took <= limit, "{took} ns");
    }
}

#[test]
fn a_new_volume_elects_one_leader_over_full_links() {
    let mut world: World = capped(6, &[0, 1, 2]);
    let (spec, before): (GroupSpec, u64) = (world.cluster.spec(GroupId(99), 256, 3), world.needless_elections());
    world.start(0..3, Pattern::writes(64 * KIB, 16), u64::MAX);
    world.run(5 * SECOND);
    for (node, member) in spec.members.iter().enumerate() {
        world.cluster.make_replica(node, &spec, member.replica).unwrap();
    }
    world.run(120 * SECOND);
    assert_eq!(world.needless_elections(), before + 1);
}
