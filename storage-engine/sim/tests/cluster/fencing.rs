//! Fencing by attachment epochs: a client that has lost the volume can no longer write, however late its requests arrive.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockReply};
use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_core::event::{AttachmentChange, Command, CommandError, CommandReply, DeviceId, GroupSpec};

use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, commands, node_id, ops, read_bytes};
use cairn_sim::workload::Workload;

use crate::common::{VOLUME, with_device, with_volume, write_block};

fn cluster(seed: u64) -> (Cluster, GroupSpec) {
    with_volume(Setup::new(seed), 256, 3)
}

/// A device on node 0 holds the volume, and has filled its first block with ones.
fn held(seed: u64) -> (Cluster, GroupSpec, DeviceId) {
    let (mut cluster, spec, device) = with_device(Setup::new(seed), 256, 3);
    cluster.perform(0, device, write_block(0, 1));
    (cluster, spec, device)
}

fn first_byte(cluster: &mut Cluster, node: usize, device: DeviceId, offset: u64) -> u8 {
    cluster.read(node, device, offset, 512)[0]
}

fn detach(cluster: &mut Cluster, node: usize, spec: &GroupSpec, force: bool) {
    let reply = cluster.command(node, commands::detach(spec, force));
    assert!(matches!(reply, Ok(CommandReply::Attached(_))), "{reply:?}");
}

#[test]
fn a_live_holder_keeps_others_out_and_a_closed_one_does_not() {
    let (mut cluster, spec, first) = held(300);
    let second = cluster.open(1, &spec);
    let reply = cluster.call(1, second, write_block(0, 2));
    assert!(matches!(reply, Err(BlockError::Busy { .. })), "{reply:?}");
    assert_eq!(first_byte(&mut cluster, 1, second, 0), 1, "reads need no attachment");
    cluster.perform(0, first, write_block(0, 3));
    cluster.close(0, first);
    cluster.run(Duration::from_millis(200));
    let start = cluster.now;
    cluster.perform(1, second, write_block(0, 4));
    assert!(
        cluster.now - start < SECOND,
        "a volume that was given back is free at once"
    );
    assert_eq!(cluster.status(0, VOLUME).holder, node_id(1).into());
}

#[test]
fn a_holder_that_was_forced_off_is_fenced() {
    for seed in 310..316 {
        let (mut cluster, spec, old) = held(seed);
        let before = cluster.status(0, VOLUME).epoch;
        detach(&mut cluster, 1, &spec, true);
        let new = cluster.open(1, &spec);
        cluster.perform(1, new, write_block(0, 2));
        assert!(
            cluster.status(1, VOLUME).epoch.get() >= before.get() + 2,
            "detaching and attaching raise the epoch"
        );
        let reply = cluster.call(0, old, write_block(0, 3));
        assert!(matches!(reply, Err(BlockError::Fenced { .. })), "{reply:?}");
        let reply = cluster.call(0, old, write_block(1, 3));
        assert!(matches!(reply, Err(BlockError::Fenced { .. })), "{reply:?}");
        assert_eq!(first_byte(&mut cluster, 0, old, 0), 2);
        cluster.quiesce(&spec);
    }
}

#[test]
fn forcing_is_needed_while_the_holder_lives() {
    let (mut cluster, spec, device) = held(320);
    let reply = cluster.command(2, commands::detach(&spec, false));
    assert!(reply.is_err(), "{reply:?}");
    cluster.perform(0, device, write_block(0, 2));
    cluster.crash(0);
    cluster.run(Duration::from_secs(8));
    detach(&mut cluster, 2, &spec, false);
    let leader = cluster.leader(VOLUME).unwrap();
    assert_eq!(cluster.status(leader, VOLUME).holder, Holder::NOBODY);
}

#[test]
fn what_an_old_holder_sent_is_refused_however_late_it_arrives() {
    for seed in 330..342 {
        let (mut cluster, spec) = cluster(seed);
        let leader = cluster.leader(VOLUME).unwrap();
        let old_node = (leader + 1) % 3;
        let new_node = (leader + 2) % 3;
        let old = cluster.open(old_node, &spec);
        cluster.nodes[old_node].config.limits.move_leadership = false;
        cluster.perform(old_node, old, write_block(0, 1));
        cluster.run(Duration::from_secs(4));
        let leader = cluster.leader(VOLUME).unwrap();
        let stuck_node = if leader == old_node { new_node } else { leader };
        // The old holder's requests get stuck on their way: its link is clogged, or it is stopped itself.
        if leader == old_node {
            cluster.pause(old_node, 3600 * SECOND);
        } else {
            cluster.block(old_node, stuck_node);
        }
        let late: Vec<_> = (0..4)
            .map(|block| cluster.submit(old_node, old, write_block(block, 9)))
            .collect();
        cluster.run(Duration::from_millis(20));
        detach_through(&mut cluster, new_node, &spec);
        let new = cluster.open(new_node, &spec);
        for block in 0..4 {
            cluster.perform(new_node, new, write_block(block, 2));
        }
        cluster.resume(old_node);
        cluster.heal();
        cluster.run(Duration::from_secs(12));
        for tag in late {
            let reply = cluster.take_reply(old_node, old, tag);
            assert!(
                matches!(reply, Some(Err(BlockError::Fenced { .. }))),
                "seed {seed}: {reply:?}"
            );
        }
        for block in 0..4 {
            assert_eq!(
                first_byte(&mut cluster, new_node, new, block * 4096),
                2,
                "seed {seed}, block {block}"
            );
        }
        cluster.quiesce(&spec);
    }
}

#[test]
fn what_a_client_left_behind_does_not_come_after_what_the_next_one_wrote() {
    for seed in 350..358 {
        let (mut cluster, spec) = cluster(seed);
        let leader = cluster.leader(VOLUME).unwrap();
        let (apart, next) = ((leader + 1) % 3, (leader + 2) % 3);
        for other in [leader, next] {
            cluster.block_between(apart, other);
        }
        // Its gateway has never held the volume, and cannot ask for it.
        let left = cluster.open(apart, &spec);
        cluster.submit(apart, left, write_block(0, 9));
        cluster.run(Duration::from_millis(300));
        cluster.close(apart, left);
        let device = cluster.open(next, &spec);
        cluster.perform(next, device, write_block(0, 2));
        cluster.close(next, device);
        cluster.run(Duration::from_secs(1));
        cluster.heal();
        cluster.run(Duration::from_secs(12));
        let device = cluster.open(next, &spec);
        assert_eq!(first_byte(&mut cluster, next, device, 0), 2, "seed {seed}");
        cluster.quiesce(&spec);
    }
}

/// Detaches by force as soon as some leader takes it.
fn detach_through(cluster: &mut Cluster, node: usize, spec: &GroupSpec) {
    for _ in 0..10 {
        if cluster.command(node, commands::detach(spec, true)).is_ok() {
            return;
        }
        cluster.run(Duration::from_millis(500));
    }
    panic!("no detach within ten attempts");
}

#[test]
fn writes_behind_a_detachment_in_the_log_are_refused_when_applied() {
    // Disks so slow that writes of the old epoch are proposed behind the detachment before the leader has applied it.
    let mut fenced = 0;
    for seed in 343..349 {
        let (mut cluster, spec, old) = held(seed);
        for node in &mut cluster.nodes {
            node.write_latency = Some((30 * MILLISECOND, 31 * MILLISECOND));
        }
        let mut tags: Vec<_> = Vec::new();
        let id = cluster.start_command(1, commands::detach(&spec, true));
        while !cluster.nodes[1].command_replies.contains_key(&id) {
            tags.push(cluster.submit(0, old, write_block(1 + tags.len() as u64, 9)));
            cluster.run(Duration::from_millis(1));
            assert!(tags.len() < 250, "seed {seed}: no reply to the detachment");
        }
        let device = cluster.open(2, &spec);
        let all = ops::read(0, 256 * 4096);
        let first = read_bytes(cluster.call(2, device, all.clone()));
        cluster.run(Duration::from_secs(2));
        let later = read_bytes(cluster.call(2, device, all));
        assert!(first == later, "seed {seed}: a write landed behind the detachment");
        for (block, tag) in (1..).zip(tags) {
            let is_there = later[block * 4096] == 9;
            match cluster.take_reply(0, old, tag) {
                Some(Ok(BlockReply::Done)) => assert!(is_there),
                Some(Err(BlockError::Fenced { .. })) => fenced += 1,
                other => panic!("seed {seed}, block {block}: {other:?}"),
            }
        }
    }
    assert!(fenced > 20, "only {fenced} writes were fenced: the test shows little");
}

#[test]
fn a_write_that_was_sent_again_never_lands_a_second_time() {
    // The connection breaks under a write; its bytes may be in the receiver's buffers and come late, when the write was
    // sent again and the block was written once more.
    let mut late = 0;
    for seed in 400..412 {
        let mut setup = Setup::new(seed);
        setup.limits.move_leadership = false;
        let (mut cluster, spec) = with_volume(setup, 256, 3);
        let leader = cluster.leader(VOLUME).unwrap();
        let gateway = (leader + 1) % 3;
        let device = cluster.open(gateway, &spec);
        cluster.perform(gateway, device, write_block(0, 1));
        for round in 0..8_u8 {
            let tag = cluster.submit(gateway, device, write_block(7, 100 + round));
            cluster.run(Duration::from_micros(20));
            cluster.break_link(gateway, leader);
            late += u64::from(cluster.late_parcels() > 0);
            let limit = Duration::from_secs(10);
            let done = cluster.await_reply(gateway, device, tag, limit);
            assert!(done, "seed {seed}, round {round}: no reply");
            cluster.perform(gateway, device, write_block(7, round));
            cluster.run(Duration::from_secs(1));
            assert_eq!(
                first_byte(&mut cluster, gateway, device, 7 * 4096),
                round,
                "seed {seed}: an old copy landed"
            );
        }
        cluster.quiesce(&spec);
    }
    assert!(late > 10, "only {late} writes came late: the test shows little");
}

#[test]
fn an_unaligned_write_reads_its_edges_under_the_attachment() {
    // The second gateway's write of one sector waits for the attachment. Until it has it, the holder writes another
    // sector of the same block: that write must not be undone by edges that were read too early.
    for seed in 350..356 {
        let (mut cluster, spec, holder) = held(seed);
        let waiting = cluster.open(1, &spec);
        let sector = |offset: u64, byte: u8| ops::write(offset, vec![byte; 512]);
        let tag = cluster.submit(1, waiting, sector(512, 7));
        cluster.run(Duration::from_millis(600));
        cluster.perform(0, holder, sector(2048, 5));
        cluster.close(0, holder);
        let done = cluster.await_reply(1, waiting, tag, Duration::from_secs(20));
        assert!(done);
        assert_eq!(cluster.take_reply(1, waiting, tag), Some(Ok(BlockReply::Done)));
        assert_eq!(first_byte(&mut cluster, 1, waiting, 512), 7);
        assert_eq!(
            first_byte(&mut cluster, 1, waiting, 2048),
            5,
            "an acknowledged write was undone"
        );
        assert_eq!(first_byte(&mut cluster, 1, waiting, 1024), 1);
    }
}

#[test]
fn two_gateways_that_fight_over_a_volume_lose_nothing() {
    for seed in 360..363 {
        let (mut cluster, spec) = cluster(seed);
        let mut load = Workload::new(spec.clone(), seed);
        load.open(&mut cluster, 0);
        load.open(&mut cluster, 1);
        for round in 0..8 {
            load.run(&mut cluster, 700 * MILLISECOND);
            let taker = round % 2;
            detach(&mut cluster, taker, &spec, true);
            // Whoever was refused opens the volume again.
            while let Some(place) = load.clients.iter().position(|client| client.refused.is_some()) {
                let node = load.clients[place].node;
                load.close(&mut cluster, place);
                load.open(&mut cluster, node);
            }
        }
        load.drain(&mut cluster, 30 * SECOND);
        assert!(load.history.acknowledged > 100);
        load.verify_all(&mut cluster, 0);
        cluster.quiesce(&spec);
    }
}

fn client(name: &str, generation: u64) -> ClientId {
    ClientId::new(name, generation).unwrap()
}

/// Asks for the volume without force.
fn take(spec: &GroupSpec, who: ClientId) -> Command {
    commands::attach(spec, AttachmentChange::take(who, false))
}

/// Hands the volume to the client and opens it at that node, as an engine does for a connection.
fn connect(cluster: &mut Cluster, node: usize, spec: &GroupSpec, who: ClientId) -> Result<DeviceId, CommandError> {
    cluster.command(node, commands::attach(spec, AttachmentChange::resume(who, who)))?;
    Ok(cluster.open_named(node, spec, who))
}

fn is_fenced(reply: &Result<BlockReply, BlockError>) -> bool {
    matches!(reply, Err(BlockError::Fenced { .. } | BlockError::Busy { .. }))
}

#[test]
fn whoever_comes_after_a_forced_detachment_is_not_fenced_with_the_one_before() {
    for (seed, through) in [(500, 0), (501, 1), (502, 2)] {
        let (mut cluster, spec, old) = held(seed);
        detach(&mut cluster, through, &spec, true);
        cluster.run(Duration::from_millis(5));
        let new = cluster.open(0, &spec);
        assert_eq!(
            cluster.call(0, new, write_block(0, 2)),
            Ok(BlockReply::Done),
            "through {through}"
        );
        assert!(is_fenced(&cluster.call(0, old, write_block(0, 3))));
        // It reconnects, as any client does whose connection broke, and must not write beside its successor.
        cluster.close(0, old);
        let again = cluster.open(0, &spec);
        assert!(is_fenced(&cluster.call(0, again, write_block(0, 4))));
        assert_eq!(first_byte(&mut cluster, 0, again, 0), 2);
        cluster.perform(0, new, write_block(0, 5));
        cluster.close(0, new);
        assert_eq!(
            cluster.call(0, again, write_block(0, 6)),
            Ok(BlockReply::Done),
            "nobody is there now"
        );
    }
}

#[test]
fn the_connections_of_one_client_share_what_was_detached() {
    let (mut cluster, spec, _) = held(510);
    detach(&mut cluster, 0, &spec, true);
    let several: Vec<DeviceId> = (0..4).map(|_| cluster.open(0, &spec)).collect();
    for (block, device) in (0..).zip(&several) {
        cluster.perform(0, *device, write_block(block, 2));
    }
}

#[test]
fn a_client_that_names_itself_is_followed_by_its_next_generation_only() {
    for seed in 520..526 {
        let (mut cluster, spec) = cluster(seed);
        let [first, second] = [1, 2].map(|generation| client("node-1", generation));
        cluster.demand(0, take(&spec, first));
        let old = connect(&mut cluster, 0, &spec, first).unwrap();
        cluster.perform(0, old, write_block(0, 1));
        // It reconnects, at another node, while its old connection still stands.
        cluster.demand(1, commands::attach(&spec, AttachmentChange::resume(second, first)));
        let new = connect(&mut cluster, 1, &spec, second).unwrap();
        cluster.perform(1, new, write_block(0, 2));
        assert!(is_fenced(&cluster.call(0, old, write_block(0, 3))));
        for node in 0..3 {
            assert!(
                connect(&mut cluster, node, &spec, first).is_err(),
                "an old generation is let in"
            );
            assert!(cluster.command(node, take(&spec, first)).is_err());
        }
        cluster.perform(1, new, write_block(1, 2));
        assert_eq!(first_byte(&mut cluster, 1, new, 0), 2);
        cluster.quiesce(&spec);
    }
}

#[test]
fn a_named_client_that_was_detached_stays_out_even_when_nobody_has_the_volume() {
    let (mut cluster, spec) = cluster(530);
    let first = client("node-1", 1);
    cluster.demand(0, take(&spec, first));
    let old = connect(&mut cluster, 0, &spec, first).unwrap();
    cluster.perform(0, old, write_block(0, 1));
    let other = client("node-2", 9);
    let refusal = cluster.command(2, take(&spec, other));
    assert!(refusal.is_err(), "a living client loses its volume: {refusal:?}");
    detach(&mut cluster, 2, &spec, true);
    cluster.run(Duration::from_millis(5));
    assert!(is_fenced(&cluster.call(0, old, write_block(0, 2))));
    cluster.close(0, old);
    cluster.run(Duration::from_secs(20));
    assert!(connect(&mut cluster, 0, &spec, first).is_err());
    assert!(connect(&mut cluster, 1, &spec, first).is_err());
    cluster.demand(2, take(&spec, other));
    // Giving back what one does not have changes nothing.
    let give_back = commands::attach(&spec, AttachmentChange::give_back(first));
    assert!(cluster.command(0, give_back).is_err());
    let device = connect(&mut cluster, 2, &spec, other).unwrap();
    cluster.perform(2, device, write_block(0, 3));
    cluster.demand(0, commands::attach(&spec, AttachmentChange::give_back(other)));
    let leader = cluster.leader(VOLUME).unwrap();
    assert!(cluster.status(leader, VOLUME).holder.is_nobody());
}

#[test]
fn a_named_client_may_come_back_to_its_volume_after_its_connection_or_engine_died() {
    for seed in 540..546 {
        let (mut cluster, spec) = cluster(seed);
        let who = |generation: u64| client("node-1", generation);
        cluster.demand(0, take(&spec, who(1)));
        let device = connect(&mut cluster, 0, &spec, who(1)).unwrap();
        cluster.perform(0, device, write_block(0, 1));
        cluster.close(0, device);
        cluster.run(Duration::from_secs(2));
        let resumed = cluster.command(0, commands::attach(&spec, AttachmentChange::resume(who(2), who(1))));
        assert!(resumed.is_ok(), "seed {seed}");
        let device = connect(&mut cluster, 0, &spec, who(2)).unwrap();
        let under_way: Vec<_> = (0..8)
            .map(|block| cluster.submit(0, device, write_block(block, 7)))
            .collect();
        cluster.run(Duration::from_micros(300));
        cluster.crash(0);
        cluster.run(Duration::from_secs(3));
        let resumed = cluster.command(1, commands::attach(&spec, AttachmentChange::resume(who(3), who(2))));
        assert!(resumed.is_ok(), "seed {seed}");
        let device = connect(&mut cluster, 1, &spec, who(3)).unwrap();
        for block in 0..under_way.len() as u64 {
            cluster.perform(1, device, write_block(block, 8));
        }
        cluster.start(0);
        cluster.run(Duration::from_secs(3));
        for block in 0..under_way.len() as u64 {
            assert_eq!(first_byte(&mut cluster, 1, device, block * 4096), 8, "seed {seed}");
        }
        cluster.quiesce(&spec);
    }
}

#[test]
fn an_unnamed_client_does_not_write_beside_a_named_one() {
    let (mut cluster, spec) = cluster(550);
    let who = client("node-1", 1);
    cluster.demand(0, take(&spec, who));
    let named = connect(&mut cluster, 0, &spec, who).unwrap();
    let unnamed = cluster.open(0, &spec);
    assert!(is_fenced(&cluster.call(0, unnamed, write_block(0, 1))));
    cluster.perform(0, named, write_block(0, 2));
    assert_eq!(first_byte(&mut cluster, 0, unnamed, 0), 2);
    cluster.close(0, named);
    cluster.demand(0, commands::attach(&spec, AttachmentChange::give_back(who)));
    cluster.perform(0, unnamed, write_block(0, 3));
}

#[test]
fn a_named_client_that_is_not_connected_loses_its_volume_to_no_unnamed_write() {
    let (mut cluster, spec) = cluster(560);
    let who = client("node-1", 1);
    cluster.demand(0, take(&spec, who));
    cluster.run(Duration::from_secs(20));
    for node in [0, 1] {
        let unnamed = cluster.open(node, &spec);
        assert!(is_fenced(&cluster.call(node, unnamed, write_block(0, 1))));
        cluster.close(node, unnamed);
    }
    let named = connect(&mut cluster, 0, &spec, who).unwrap();
    cluster.perform(0, named, write_block(0, 2));
    cluster.close(0, named);

    // A failover needs no force.
    cluster.run(Duration::from_secs(20));
    cluster.demand(1, take(&spec, client("node-2", 1)));
    cluster.run(Duration::from_secs(20));
    cluster.demand(2, commands::attach(&spec, AttachmentChange::detach(false)));
    let unnamed = cluster.open(2, &spec);
    cluster.perform(2, unnamed, write_block(0, 3));
}
