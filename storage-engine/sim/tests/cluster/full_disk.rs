//! A full disk: writes that need space are refused, everything else goes on, nothing acknowledged is lost.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, BlockReply, Tag};
use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, GroupSpec};

use cairn_sim::cluster::{Cluster, Setup, ops};

use crate::common::{VOLUME, with_device, write_block};

/// Bytes of each write.
const LENGTH: u32 = 256 << 10;

fn offset_of(write: u64) -> u64 {
    write * u64::from(LENGTH)
}

fn write_op(write: u64, byte: u8) -> BlockOp {
    ops::write(offset_of(write), vec![byte; LENGTH as usize])
}

/// Writes one after another until the disks are full; gives the writes that were acknowledged.
fn write_until_refused(cluster: &mut Cluster, device: DeviceId) -> Vec<u64> {
    let mut written = Vec::new();
    for write in 0..200 {
        match cluster.call(0, device, write_op(write, (write + 1) as u8)) {
            Ok(BlockReply::Done) => written.push(write),
            refused => {
                assert_eq!(refused, Err(BlockError::NoSpace), "after {} writes", written.len());
                assert!(written.len() > 60, "{} writes of 256 KiB fit 50 MiB", written.len());
                return written;
            }
        }
    }
    panic!("200 writes of 256 KiB fit 50 MiB");
}

fn check(cluster: &mut Cluster, node: usize, device: DeviceId, written: &[u64]) {
    for write in written {
        cluster.assert_filled(node, device, offset_of(*write), LENGTH, (write + 1) as u8);
    }
}

fn fill(seed: u64) {
    let (mut cluster, spec, device) = with_device(Setup::new(seed).with_small_disks(50), 64 << 8, 3);
    let written = write_until_refused(&mut cluster, device);
    check(&mut cluster, 0, device, &written);
    // Trims need no payload; a write is still refused, and a reader elsewhere is served.
    cluster.perform(0, device, ops::trim(40 << 20, 1 << 20));
    let again = ops::write(60 << 20, vec![0xEE; 1 << 20]);
    assert_eq!(cluster.call(0, device, again), Err(BlockError::NoSpace));
    let reader = cluster.open(2, &spec);
    check(&mut cluster, 2, reader, &written);
    cluster.quiesce(&spec);
    cluster.restart_in_turn(0..3);
    cluster.run(Duration::from_secs(4));
    let device = cluster.open(1, &spec);
    check(&mut cluster, 1, device, &written);
    cluster.quiesce(&spec);
}

#[test]
fn a_full_disk_refuses_writes_and_serves_reads() {
    for seed in 500..503 {
        fill(seed);
    }
}

/// A larger disk keeps a larger reserve, which at first it does not have.
#[test]
fn a_full_disk_that_has_grown_takes_writes_also_after_power_failures() {
    for (seed, size_bytes) in [(520, 128 << 20), (521, 400 << 20), (522, 2 << 30)] {
        let (mut cluster, spec, device) = with_device(Setup::new(seed).with_small_disks(50), 64 << 8, 3);
        let mut written: Vec<u64> = write_until_refused(&mut cluster, device);
        for round in 0..8 {
            for node in 0..3 {
                cluster.crash(node);
                cluster.grow_disk(node, size_bytes);
                cluster.start(node);
            }
            // The first rounds end while the new segments are being taken into use.
            cluster.run(Duration::from_millis(1 << round));
        }
        cluster.await_recovery();
        cluster.run(Duration::from_secs(4));
        let device: DeviceId = cluster.open(1, &spec);
        for write in written.len() as u64..250 {
            let reply = cluster.call(1, device, write_op(write, (write + 1) as u8));
            assert_eq!(reply, Ok(BlockReply::Done), "write {write} of seed {seed}");
            written.push(write);
        }
        cluster.restart_in_turn(0..3);
        cluster.run(Duration::from_secs(4));
        let device: DeviceId = cluster.open(2, &spec);
        check(&mut cluster, 2, device, &written);
    }
}

#[test]
fn failovers_on_a_full_disk_go_on_for_long() {
    // Elections, attachments and trims write records without payload: a reserve must last for them.
    let (mut cluster, spec, device) = with_device(Setup::new(510).with_small_disks(50), 64 << 8, 3);
    for i in 0..200_u64 {
        if cluster.call(0, device, write_op(i, 1)) == Err(BlockError::NoSpace) {
            break;
        }
    }
    for round in 0..20 {
        let leader = cluster.await_leader(VOLUME, Duration::from_secs(20));
        cluster.crash(leader);
        cluster.run(Duration::from_millis(500));
        cluster.recover(leader);
        cluster.run(Duration::from_secs(3));
        let node = round % 3;
        let device = cluster.open(node, &spec);
        let bytes = cluster.read(node, device, 0, 4096);
        assert!(bytes.iter().all(|byte| *byte == 1), "round {round}");
        cluster.close(node, device);
    }
}

/// Bytes of the volume beside the one that fills the disks.
const DATABASE: u64 = 4 << 20;

/// A filesystem on a full disk must be able to write its journal, or not even a file can be deleted.
#[test]
fn blocks_that_exist_are_overwritten_and_trimmed_on_a_full_disk() {
    for seed in 520..523 {
        let mut cluster = Cluster::new(Setup::new(seed).with_small_disks(64));
        let database = cluster.create_group(GroupId(3), DATABASE >> 12, 3);
        let journal = cluster.open(1, &database);
        let places = DATABASE / u64::from(LENGTH);
        for place in 0..places {
            cluster.perform(1, journal, write_op(place, 1));
        }
        let logs = cluster.create_group(VOLUME, 64 << 8, 3);
        let device = cluster.open(0, &logs);
        let written = write_until_refused(&mut cluster, device);
        // Many times what would still fit.
        for round in 0..400_u64 {
            let byte = u8::try_from(round % 251).unwrap();
            let reply = cluster.call(1, journal, write_op(round % places, byte));
            assert_eq!(reply, Ok(BlockReply::Done), "seed {seed} round {round}");
        }
        cluster.perform(0, device, ops::trim(0, offset_of(written.len() as u64 / 2)));
        assert!(
            !write_until_refused(&mut cluster, device).is_empty(),
            "what was trimmed is room again"
        );
        cluster.quiesce(&logs);
        cluster.quiesce(&database);
    }
}

/// Sixty-four writes at a time pass what the leader has heard of the others' disks: nobody may promise what is not there, or the volume
/// would wait for ever for a majority that cannot take what was proposed.
#[test]
fn many_writers_that_fill_the_disks_are_all_answered() {
    for seed in 530..536 {
        let mut cluster = Cluster::new(Setup::new(seed).with_small_disks(64));
        let volumes: Vec<_> = (0..3_u64)
            .map(|number| {
                let spec = cluster.create_group(GroupId(2 + number), 64 << 8, 3);
                let node = usize::try_from(number).unwrap();
                let device = cluster.open(node, &spec);
                (node, device, spec)
            })
            .collect();
        let mut waiting = Vec::new();
        for write in 0..200 {
            for (node, device, _) in &volumes {
                waiting.push((*node, *device, cluster.submit(*node, *device, write_op(write, 7))));
            }
        }
        let mut refused = 0;
        let is_answered = cluster.run_until(Duration::from_secs(60), |_| false);
        assert!(!is_answered);
        for (node, device, tag) in waiting {
            let reply = cluster.take_reply(node, device, tag);
            assert!(
                matches!(reply, Some(Ok(BlockReply::Done) | Err(BlockError::NoSpace))),
                "seed {seed}: {reply:?}, {}",
                cluster.describe_space()
            );
            refused += usize::from(reply == Some(Err(BlockError::NoSpace)));
        }
        assert!(refused > 0, "600 writes of 256 KiB fit 64 MiB");
        let (node, device, _) = &volumes[0];
        let again = cluster.call(*node, *device, write_block(0, 8));
        assert_eq!(again, Ok(BlockReply::Done), "a block that exists");
        for (_, _, spec) in &volumes {
            cluster.quiesce(spec);
        }
    }
}

/// What arrives in one turn is more than the reserve holds. Each part must be judged by the room that those before it have left: a log that
/// takes the last segment is never collected.
#[test]
fn long_writes_at_once_leave_the_reserve_alone() {
    for (seed, replicas, volumes, mebibytes) in [
        (550, 1, 1, 14),
        (551, 1, 1, 32),
        (552, 1, 8, 4),
        (553, 3, 1, 32),
        (554, 3, 8, 4),
    ] {
        let mut cluster = Cluster::new(Setup::new(seed).with_small_disks(96));
        let open = |number: u64| {
            let spec = cluster.create_group(GroupId(2 + number), 256 << 8, replicas);
            (cluster.open(0, &spec), spec)
        };
        let (devices, specs): (Vec<DeviceId>, Vec<GroupSpec>) = (0..volumes).map(open).unzip();
        let data = Bytes::from(vec![7; mebibytes << 20]);
        let is_full_after = |round: u64| {
            let write = |device: &DeviceId| {
                let (offset, data) = (round * data.len() as u64, data.clone());
                (*device, cluster.submit(0, *device, BlockOp::Write { offset, data }))
            };
            let waiting: Vec<(DeviceId, Tag)> = devices.iter().map(write).collect();
            // Less than writes wait for collection before they are refused: none may be answered for that reason.
            cluster.run_until(Duration::from_secs(50), |cluster| {
                waiting.iter().all(|asked| cluster.nodes[0].replies.contains_key(asked))
            });
            waiting.into_iter().fold(false, |is_full, (device, tag)| {
                match cluster.take_reply(0, device, tag) {
                    Some(Ok(BlockReply::Done)) => is_full,
                    Some(Err(BlockError::NoSpace)) => true,
                    other => panic!("seed {seed}, round {round}: {other:?}, {}", cluster.describe_space()),
                }
            })
        };
        assert!((0..8).any(is_full_after), "seed {seed}: more than the disk's size fits");
        let again = cluster.call(0, devices[0], write_block(0, 7));
        assert_eq!(again, Ok(BlockReply::Done), "seed {seed}: a block that exists");
        for spec in &specs {
            cluster.quiesce(spec);
        }
    }
}

/// A replica that was away holds what nobody needs, and its disk lacks space for the new state beside it.
#[test]
fn a_replica_catches_up_though_both_states_do_not_fit() {
    for seed in 540..544 {
        let mut setup = Setup::new(seed).with_small_disks(128);
        setup.limits.log_kept_max = 40;
        let blocks = 60 << 8;
        let (mut cluster, spec, device) = with_device(setup, blocks, 3);
        let writes = blocks / u64::from(LENGTH >> 12);
        let rewrite = |cluster: &mut Cluster, byte: u8| {
            for write in 0..writes {
                cluster.perform(0, device, write_op(write, byte));
            }
        };
        rewrite(&mut cluster, 1);
        cluster.quiesce(&spec);
        let away = (1..3).find(|node| cluster.leader(VOLUME) != Some(*node)).unwrap();
        cluster.crash(away);
        for byte in 2..5 {
            rewrite(&mut cluster, byte);
        }
        cluster.recover(away);
        let level = cluster.quiesce(&spec);
        assert_eq!(level.len(), 3, "seed {seed}: {}", cluster.describe_space());
        // It counts like any other: with one of the others gone the volume goes on, and shows the last of what was written.
        let other = (1..3).find(|node| *node != away).unwrap();
        cluster.crash(other);
        rewrite(&mut cluster, 9);
        let reader = cluster.open(away, &spec);
        let bytes = cluster.read(away, reader, offset_of(writes - 1), LENGTH);
        assert!(bytes.iter().all(|byte| *byte == 9), "seed {seed}");
    }
}
