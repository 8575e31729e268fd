//! What flow control does beyond the figures of `cairn_sim::capped`: pauses, zones, grants, and followers that are slow or offline.

use std::collections::BTreeSet;

use cairn_api::ids::ReplicaId;
use cairn_core::event::{Command, CommandReply, GroupStatus, MemberChange, RebuildLimit};
use cairn_sim::capped::{Hardware, KIB, MIB, Pattern, World};
use cairn_sim::cluster::{MILLISECOND, SECOND, Setup, commands, node_id};

/// One volume that is written all over.
fn filled(setup: Setup, bytes: u64) -> World {
    let mut world: World = World::new(Hardware::Lan, setup);
    world.add_volume(bytes, 0);
    world.pass(0..1, Pattern::writes(MIB, 4), bytes);
    world
}

fn with_short_log(seed: u64) -> Setup {
    let mut setup: Setup = World::setup(seed);
    setup.limits.log_kept_max = 16;
    setup
}

#[test]
fn a_paused_rebuild_sends_nothing_and_resumes_where_it_was() {
    let mut world: World = filled(World::setup(1), 64 * MIB);
    world.add_learners();
    world.run_until("it begins", |world| world.cluster.nodes[3].caught_up_bytes > 4 * MIB);
    world.cluster.execute(0, Command::LimitRebuilds(RebuildLimit::Paused));
    world.run(SECOND);
    let received: u64 = world.cluster.nodes[3].caught_up_bytes;
    world.run(60 * SECOND);
    assert!(received < 32 * MIB);
    assert_eq!(
        (world.cluster.nodes[3].caught_up_bytes, world.status(0).mark),
        (received, None)
    );
    world
        .cluster
        .execute(0, Command::LimitRebuilds(RebuildLimit::Unlimited));
    world.compare_replicas();
    assert_eq!(world.cluster.nodes[3].caught_up_bytes, 64 * MIB);
}

#[test]
fn no_limit_holds_back_a_replica_that_the_quorum_needs() {
    for limit in [
        RebuildLimit::Paused,
        RebuildLimit::BytesPerSecond((256 * KIB).try_into().unwrap()),
    ] {
        let mut world: World = filled(with_short_log(2), 8 * MIB);
        world.cluster.kill(2);
        world.pass(0..1, Pattern::writes(64 * KIB, 4), 16 * MIB);
        world.cluster.start(2);
        (0..3).for_each(|node| world.cluster.execute(node, Command::LimitRebuilds(limit)));
        world.run(5 * SECOND);
        assert_eq!(world.status(0).behind, [ReplicaId(3)]);
        world.cluster.kill(1);
        world.pass(0..1, Pattern::DATABASE, 1);
        assert!(world.take_latencies(0)[0] < 5 * SECOND, "{limit:?}");
    }
}

#[test]
fn the_log_is_kept_for_an_offline_voter_while_that_is_cheaper_than_a_state() {
    for (missed, transferred) in [(4 * MIB, 0), (16 * MIB, 8 * MIB)] {
        let mut world: World = filled(with_short_log(3), 8 * MIB);
        world.pass(0..1, Pattern::writes(16 * KIB, 4), 16 * MIB);
        world.cluster.kill(2);
        world.pass(0..1, Pattern::writes(16 * KIB, 4), missed);
        world.cluster.start(2);
        world.compare_replicas();
        assert_eq!(world.cluster.nodes[2].caught_up_bytes, transferred);
    }
}

#[test]
fn writers_are_slowed_only_during_a_catch_up_and_the_status_says_so() {
    let mut world: World = filled(World::setup(4), 128 * MIB);
    world.cluster.kill(2);
    world.start(0..1, Pattern::writes(128 * KIB, 16), u64::MAX);
    world.run(2 * SECOND);
    assert!(!world.status(0).is_slowing_writes);
    world.cluster.start(2);
    world.run(2 * SECOND);
    let status: GroupStatus = world.status(0);
    assert!(
        status.is_slowing_writes && status.behind == [ReplicaId(3)],
        "{status:?}"
    );
    assert!(
        (50 * MIB..90 * MIB).contains(&status.backlogs[0].bytes_per_s)
            && (100 * MIB..300 * MIB).contains(&status.backlogs[0].log_bytes),
        "{status:?}"
    );
    world.cluster.pause(2, 60 * SECOND);
    world.run(4 * SECOND);
    assert!(!world.status(0).is_slowing_writes && world.run(SECOND / 2) > 100 * MIB);
    assert!(world.take_latencies(0).pop().unwrap() < 250 * MILLISECOND);
}

#[test]
fn a_slow_follower_buffers_only_what_it_has_granted_and_slows_nobody() {
    let mut setup: Setup = World::setup(5);
    setup.limits.receive_bytes_max = 2 << 20;
    let mut world: World = filled(setup, 16 * MIB);
    world.cluster.nodes[2].slowdown = 100;
    world.start(0..1, Pattern::writes(256 * KIB, 32), u64::MAX);
    for _ in 0..4 {
        assert!(world.run(SECOND / 2) > 90 * MIB);
        assert!(world.cluster.nodes[2].running_core().load().unwrap().payload_bytes <= 3 * MIB);
    }
}

#[test]
fn leadership_moves_into_the_clients_zone_unless_that_replica_avoids_leading() {
    let mut world: World = World::new(Hardware::Lan, World::setup(6));
    world.cluster.execute(1, Command::AvoidLeading(true));
    world
        .cluster
        .execute(3, Command::SetZone(BTreeSet::from([node_id(1), node_id(3)])));
    world.add_volume(MIB, 3);
    world.run(10 * SECOND);
    assert_eq!(world.needless_elections(), 0);
    world.cluster.execute(1, Command::AvoidLeading(false));
    world.run(60 * SECOND);
    assert_eq!(
        (
            world.cluster.leader(world.volumes[0].spec.group),
            world.needless_elections()
        ),
        (Some(1), 1)
    );
}

#[test]
fn the_long_frames_of_a_hard_disk_are_collected_and_survive_a_power_failure() {
    let mut setup: Setup = Setup {
        disk_bytes: 320 * MIB,
        segment_bytes: 8 * MIB,
        ..World::setup(7)
    };
    setup.limits.space.window_segments_max = None;
    let mut world: World = World::new(Hardware::HardDisk, setup);
    world.add_volume(128 * MIB, 0);
    world.pass(0..1, Pattern::writes(64 * KIB, 256).at_random(), 400 * MIB);
    world.compare_replicas();
    assert!(world.cluster.space.moved > 0);
    let digest: Command = Command::Digest(world.volumes[0].spec.group);
    let before: CommandReply = world.cluster.command(0, digest.clone()).unwrap();
    world.add_volume(16 * MIB, 0);
    world.start(1..2, Pattern::writes(256 * KIB, 64), u64::MAX);
    world.run(SECOND / 4);
    (0..3).for_each(|node| world.cluster.crash(node));
    (0..3).for_each(|node| world.cluster.start(node));
    for volume in &world.volumes {
        world.cluster.quiesce(&volume.spec);
        world.cluster.load_maps(0);
        world.cluster.check_applied_is_durable(0, volume.spec.group);
    }
    assert_eq!(world.cluster.command(0, digest), Ok(before));
}

/// A scan of scattered blocks gets a tenth of what the same disk takes from a bulk writer.
#[test]
fn a_catch_up_that_waits_for_the_leaders_iops_converges_beside_a_bulk_writer() {
    for node in [2, 3] {
        let mut setup: Setup = with_short_log(8);
        setup.limits.log_lacked_bytes_max = 0;
        let mut world: World = World::new(Hardware::Cloud, setup);
        world.add_volume(128 * MIB, 0);
        world.cluster.kill(node);
        world.pass(0..1, Pattern::writes(4 * KIB, 256).at_random(), 128 * MIB);
        world.cluster.start(node);
        if node == 3 {
            world.add_learners();
        }
        world.start(0..1, Pattern::writes(MIB, 8), u64::MAX);
        world.run(2 * SECOND);
        let (written, sent): (u64, u64) = (world.done_bytes, world.cluster.bytes_sent(0, node));
        world.run(4 * SECOND);
        let (written, sent): (u64, u64) = (world.done_bytes - written, world.cluster.bytes_sent(0, node) - sent);
        assert!(written < sent * 2 / 3, "node {node} was sent {sent} beside {written}");
        world.run_until("it catches up", World::stop_healthy_volumes);
        assert!(world.take_latencies(0).pop().unwrap() < 5 * SECOND);
    }
}

#[test]
fn a_follower_of_many_busy_volumes_catches_up_although_each_gets_little_of_the_link() {
    let mut world: World = World::new(Hardware::Lan, World::setup(9));
    world.cluster.setup.card_bytes_per_s = Some(6 * MIB);
    (0..16).for_each(|_| _ = world.add_volume(8 * MIB, 0));
    world.cluster.kill(2);
    world.start(0..16, Pattern::writes(64 * KIB, 4), u64::MAX);
    world.run(4 * SECOND);
    world.cluster.start(2);
    // Each takes so long to use up its allowance.
    world.run(12 * SECOND);
    world.run_until("it catches up", World::stop_healthy_volumes);
}

#[test]
fn overwrites_during_an_outage_are_sent_once_unless_a_limit_would_hold_that_back() {
    for limit in [0, MIB] {
        let mut setup: Setup = World::setup(10);
        setup.limits.catch_up_rate = limit;
        let mut world: World = filled(setup, 64 * MIB);
        world.compare_replicas();
        world.cluster.kill(2);
        (0..24).for_each(|_| world.pass(0..1, Pattern::writes(MIB, 4), 4 * MIB));
        let before: u64 = world.cluster.bytes_sent(0, 2);
        world.cluster.start(2);
        world.compare_replicas();
        assert_eq!(world.cluster.bytes_sent(0, 2) - before < 40 * MIB, limit == 0);
    }
}

#[test]
fn the_log_is_not_cut_for_one_member_while_another_needs_it() {
    let mut world: World = filled(World::setup(16), 8 * MIB);
    world.add_learners();
    world.compare_replicas();
    [2, 3].into_iter().for_each(|node| world.cluster.kill(node));
    world.pass(0..1, Pattern::writes(MIB, 4), 96 * MIB);
    world.cluster.start(3);
    world.run(5 * SECOND);
    let status: GroupStatus = world.status(0);
    assert!(
        status
            .matched
            .iter()
            .all(|(_, matched)| matched.get() + 1 >= status.first.get()),
        "{status:?}"
    );
}

#[test]
fn a_returning_voter_does_not_wait_for_the_end_of_a_large_rebuild() {
    let mut setup: Setup = with_short_log(17);
    (
        setup.limits.log_lacked_bytes_max,
        setup.limits.map_bytes_max,
        setup.limits.catch_up_rate,
    ) = (0, 32 << 10, MIB);
    let mut world: World = World::new(Hardware::Lan, setup);
    (0..2).for_each(|_| _ = world.add_volume(32 * MIB, 0));
    world.pass(1..2, Pattern::writes(MIB, 4), 32 * MIB);
    world.compare_replicas();
    world.cluster.kill(2);
    world.pass(0..1, Pattern::writes(MIB, 4), 32 * MIB);
    world.pass(1..2, Pattern::DATABASE, MIB);
    world.cluster.start(2);
    world.run(8 * SECOND);
    assert_eq!([0, 1].map(|number| world.status(number).behind.len()), [1, 0]);
}

#[test]
fn a_limit_covers_the_log_and_spares_writers_only_if_it_is_reached() {
    for (limit, is_reached) in [(16 * MIB, true), (200 * MIB, false)] {
        let mut setup: Setup = World::setup(11);
        setup.limits.catch_up_rate = limit;
        let mut world: World = filled(setup, 48 * MIB);
        world.start(0..1, Pattern::writes(128 * KIB, 16), u64::MAX);
        world.run(SECOND / 2);
        world.add_learners();
        if is_reached {
            for _ in 0..6 {
                assert!(world.run(SECOND) > 40 * MIB);
            }
            assert!((4 * limit..7 * limit).contains(&world.cluster.bytes_sent(0, 3)));
        } else {
            world.run_until("it catches up", World::stop_healthy_volumes);
            assert!(world.cluster.bytes_sent(0, 3) < 3 * 48 * MIB);
        }
    }
}

#[test]
fn a_slower_follower_counts_as_behind_throughout_and_slows_writers_after_a_minute() {
    let mut setup: Setup = World::setup(12);
    setup.limits.link_bytes_max = 2 << 20;
    let mut world: World = World::new(Hardware::Lan, setup);
    world.add_volume(1024 * MIB, 0);
    // With that window, it takes a third of what is written.
    world.cluster.clog(0, 2, Some((400 * MILLISECOND, 401 * MILLISECOND)));
    world.start(0..1, Pattern::writes(16 * KIB, 1), u64::MAX);
    world.run(7 * SECOND);
    for _ in 0..50 {
        assert!(world.run(SECOND) > 4 * MIB);
        let status: GroupStatus = world.status(0);
        assert!(
            status.behind == [ReplicaId(3)] && status.backlogs.len() == 1,
            "{status:?}"
        );
    }
    world.run(12 * SECOND);
    assert!(world.status(0).is_slowing_writes);
}

#[test]
fn a_limited_rebuild_keeps_its_rate_over_a_long_round_trip() {
    let mut world: World = filled(World::setup(13), 96 * MIB);
    world.cluster.setup.link_latency = (40 * MILLISECOND, 41 * MILLISECOND);
    world.cluster.execute(
        3,
        Command::LimitRebuilds(RebuildLimit::BytesPerSecond((8 * MIB).try_into().unwrap())),
    );
    world.add_learners();
    world.run(2 * SECOND);
    let before: u64 = world.cluster.bytes_sent(0, 3);
    world.run(4 * SECOND);
    let rate: u64 = (world.cluster.bytes_sent(0, 3) - before) / 4;
    assert!((7 * MIB..9 * MIB).contains(&rate), "{rate}");
}

#[test]
fn the_log_of_a_database_is_read_back_in_few_reads() {
    let mut setup: Setup = World::setup(14);
    setup.limits.headers_kept_max = 64;
    let mut world: World = World::new(Hardware::Cloud, setup);
    world.add_volume(64 * MIB, 0);
    world.cluster.kill(2);
    world.pass(0..1, Pattern::DATABASE, 16 * MIB);
    let before: u64 = world.cluster.nodes[0].disk.reads;
    world.cluster.start(2);
    world.run_until("it catches up", World::stop_healthy_volumes);
    let reads: u64 = world.cluster.nodes[0].disk.reads - before;
    assert!((16..16 * 16).contains(&reads), "{reads}");
    assert_eq!(world.needless_elections(), 0);
}

#[test]
fn a_client_on_a_node_that_catches_up_does_not_read_behind_its_appends() {
    let mut world: World = World::new(Hardware::Lan, World::setup(15));
    world.add_volume(96 * MIB, 0);
    world.cluster.kill(2);
    world.pass(0..1, Pattern::writes(256 * KIB, 16), 96 * MIB);
    world.cluster.start(2);
    world.run_until("the catch-up begins", |world| world.cluster.bytes_sent(0, 2) > 8 * MIB);
    (world.volumes[0].node, world.volumes[0].device) = (2, world.cluster.open(2, &world.volumes[0].spec));
    world.pass(0..1, Pattern::DATABASE.reading(), 40 * KIB);
    assert!(world.take_latencies(0)[2] < 20 * MILLISECOND);
    assert_eq!(world.status(0).behind, [ReplicaId(3)]);
}

#[test]
fn a_fast_writer_is_slowed_below_an_eighth_if_that_is_its_share_of_the_link() {
    let mut world: World = World::new(Hardware::Lan, World::setup(18));
    world.cluster.setup.card_bytes_per_s = Some(16 * MIB);
    (0..8).for_each(|_| _ = world.add_volume(16 * MIB, 0));
    world.cluster.kill(2);
    world.start(0..1, Pattern::writes(64 * KIB, 4), u64::MAX);
    world.run(SECOND * 3 / 2);
    world.cluster.start(2);
    world.run_until("it is slowed", |world| world.status(0).is_slowing_writes);
    world.start(1..8, Pattern::writes(64 * KIB, 4), u64::MAX);
    world.run(20 * SECOND);
    world.run_until("it catches up", |world| world.status(0).behind.is_empty());
}

#[test]
fn a_rebuild_on_a_full_link_comes_close_enough_to_be_promoted() {
    for pattern in [
        Pattern::writes(64 * KIB, 32),
        Pattern::writes(8 * KIB, 256),
        Pattern::writes(MIB, 16),
    ] {
        let mut world: World = filled(World::setup(19), 128 * MIB);
        world.cluster.kill(2);
        world.start(0..1, pattern, u64::MAX);
        world.add_learners();
        let promote: Command =
            commands::change_members(world.volumes[0].spec.group, MemberChange::Promote(ReplicaId(4)));
        // As often as an engine asks.
        while let Err(refusal) = world.cluster.command(0, promote.clone()) {
            assert!(world.cluster.bytes_sent(0, 3) < 320 * MIB, "{pattern:?}: {refusal:?}");
            world.run(200 * MILLISECOND);
        }
    }
}
