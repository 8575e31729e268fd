//! Long-uncommitted entries on a disk that other volumes write to: they are retained, and the disk's log is still truncated.

use std::time::Duration;

use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, GroupSpec, LostBlocks};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, ops, read_bytes};

/// The volume whose replica cannot get on, and the one beside it.
const BEHIND: GroupId = GroupId(2);
const BESIDE: GroupId = GroupId(3);
/// Bytes of a write, and of the volume beside it.
const LENGTH: u64 = 256 << 10;
const BESIDE_BYTES: u64 = 4 << 20;

fn write_of(place: u64, byte: u8) -> BlockOp {
    ops::write(place * LENGTH, vec![byte; LENGTH as usize])
}

/// Overwrites a volume round by round; gives the longest time that a write took.
fn overwrite(cluster: &mut Cluster, (node, device): (usize, DeviceId), bytes: u64, writes: u64) -> u64 {
    let mut longest = 0;
    for write in 0..writes {
        let asked = cluster.now;
        let reply = cluster.call(node, device, write_of(write % (bytes / LENGTH), write as u8));
        assert_eq!(
            reply,
            Ok(BlockReply::Done),
            "write {write}: {}",
            cluster.describe_space()
        );
        longest = longest.max(cluster.now - asked);
    }
    longest
}

/// A follower returns with a last entry of which it never learned that it is committed, and the state that it is given is slow to come.
#[test]
fn a_follower_that_is_given_a_state_does_not_stop_the_volume_beside_it() {
    let behind_bytes = 24 << 20;
    for seed in 560..570 {
        let mut setup = Setup::new(seed).with_small_disks(128);
        setup.limits.log_kept_max = 40;
        setup.limits.catch_up_rate = 2 << 20;
        let mut cluster = Cluster::new(setup);
        let specs = [(BEHIND, behind_bytes), (BESIDE, BESIDE_BYTES)]
            .map(|(group, bytes)| cluster.create_group(group, bytes >> 12, 3));
        let [behind, beside] = [0, 1].map(|volume: usize| (0, cluster.open(0, &specs[volume])));
        overwrite(&mut cluster, behind, behind_bytes, behind_bytes / LENGTH);
        let away = (1..3).find(|node| cluster.leader(BEHIND) != Some(*node)).unwrap();
        cluster.crash(away);
        overwrite(&mut cluster, behind, behind_bytes, behind_bytes / LENGTH);
        cluster.start(away);
        let longest = overwrite(&mut cluster, beside, BESIDE_BYTES, 600);
        assert!(longest < 2 * SECOND, "seed {seed}: a write took {longest} ns");
        for spec in &specs {
            assert_eq!(cluster.quiesce(spec).len(), 3, "seed {seed}");
        }
    }
}

/// Two of three nodes are gone when the third has entries that nobody else has: nothing says when they will be back.
fn lose_majority(cluster: &mut Cluster, spec: &GroupSpec, writes: u64) -> u64 {
    let device = cluster.open(0, spec);
    cluster.perform(0, device, write_of(0, 1));
    while cluster.leader(spec.group) != Some(0) {
        cluster.transfer_leader(spec, 0);
        cluster.run(Duration::from_millis(200));
    }
    cluster.run(Duration::from_secs(1));
    let committed = cluster.status(0, spec.group).committed;
    cluster.crash(1);
    cluster.crash(2);
    for write in 0..writes {
        cluster.submit(0, device, write_of(write, 2));
    }
    cluster.run(Duration::from_secs(3));
    let state = cluster.status(0, spec.group);
    assert!(state.committed == committed && state.last.get() >= committed.get() + writes);
    state.last.get()
}

/// The node that is left loses power at any moment, also while the entries are rewritten: it never has less than it had.
#[test]
fn a_volume_without_a_majority_does_not_stop_the_volume_beside_it() {
    for seed in 570..573 {
        let mut cluster = Cluster::new(Setup::new(seed).with_small_disks(64).with_nodes(5));
        let behind = cluster.create_group_on(BEHIND, BESIDE_BYTES >> 12, &[0, 1, 2]);
        let beside = cluster.create_group_on(BESIDE, BESIDE_BYTES >> 12, &[0, 3, 4]);
        let last = lose_majority(&mut cluster, &behind, 8);
        let user = (3, cluster.open(3, &beside));
        overwrite(&mut cluster, user, BESIDE_BYTES, 600);
        for round in 0..40 {
            overwrite(&mut cluster, user, BESIDE_BYTES, 30);
            let moment = cluster.rng.below(20 * MILLISECOND);
            cluster.submit(3, user.1, write_of(round % 16, 3));
            cluster.run(Duration::from_nanos(moment));
            cluster.restart(0);
            let found = cluster.status(0, BEHIND).last.get();
            assert!(
                found >= last,
                "seed {seed} round {round}: the log ends at {found}, not at {last}"
            );
        }
        // With one of the two back the entries are committed, for nobody without them can lead.
        cluster.start(1);
        cluster.await_leader(BEHIND, Duration::from_secs(20));
        cluster.run(Duration::from_secs(1));
        let found = cluster.status(0, BEHIND).committed.get();
        assert!(found >= last, "seed {seed}: committed to {found}, and {last} was there");
        cluster.recover(2);
        for spec in [&behind, &beside] {
            assert_eq!(cluster.quiesce(spec).len(), 3, "seed {seed}");
        }
    }
}

/// The only copy of an uncommitted block rots. Its entry is rewritten with a placeholder, and commits with the rest of its blocks.
#[test]
fn a_corrupt_uncommitted_block_costs_only_that_block() {
    let mut cluster: Cluster = Cluster::new(Setup::new(574).with_small_disks(64).with_nodes(5));
    let behind = cluster.create_group_on(BEHIND, BESIDE_BYTES >> 12, &[0, 1, 2]);
    let beside = cluster.create_group_on(BESIDE, BESIDE_BYTES >> 12, &[0, 3, 4]);
    // They fit into the reserve: the disk fills while the other members are waited for.
    lose_majority(&mut cluster, &behind, 4);
    // Its client would send the writes again.
    cluster.restart(0);
    let is_uncommitted = |at: &u64| {
        cluster.nodes[0]
            .disk
            .read(*at, 4096)
            .is_ok_and(|own| own[..] == [2; 4096])
    };
    let place: u64 = (0..64 << 20).step_by(4096).find(is_uncommitted).unwrap();
    cluster.nodes[0].disk.flip(place);
    let user: (usize, DeviceId) = (3, cluster.open(3, &beside));
    for _ in 0..12 {
        overwrite(&mut cluster, user, BESIDE_BYTES, 50);
        cluster.run(Duration::from_secs(5));
    }
    assert_eq!(cluster.quiesce(&beside).len(), 3, "the disk's log is not truncated");
    cluster.start(1);
    cluster.await_leader(BEHIND, Duration::from_secs(20));
    // Together, the other two would drop the entries.
    cluster.run(Duration::from_secs(30));
    cluster.recover(2);
    let device: DeviceId = cluster.open(0, &behind);
    let mut fails = |block: &u64| {
        let (offset, length): (u64, u32) = (block * 4096, 4096);
        let reply = cluster.call(0, device, BlockOp::Read { offset, length });
        reply.is_err() || read_bytes(reply)[..] != [2; 4096]
    };
    let failed: Vec<u64> = (0..4 * LENGTH / 4096).filter(&mut fails).collect();
    let nodes: Vec<usize> = cluster.quiesce(&behind);
    // A list shows what its last checkpoint has.
    cluster.run(Duration::from_secs(3));
    for node in nodes {
        let lost: LostBlocks = cluster.status(node, BEHIND).lost;
        assert_eq!(
            Vec::from_iter(lost.ranges.iter().map(|range| range.lba.0)),
            failed,
            "node {node}"
        );
        assert_eq!(lost.blocks(), 1);
    }
}

/// The followers are away for a moment, so the leader keeps its term and has the write only on its disk.
#[test]
fn a_write_is_not_acknowledged_without_the_block_that_its_leader_has_lost() {
    for (returning, limit_s) in [(&[1, 2][..], 10), (&[1], 60)] {
        let mut cluster = Cluster::new(Setup::new(575).with_small_disks(64));
        let spec = cluster.create_group(BEHIND, BESIDE_BYTES >> 12, 3);
        let device = cluster.open(0, &spec);
        cluster.perform(0, device, write_of(0, 1));
        cluster.run(Duration::from_secs(2));
        assert_eq!(cluster.leader(BEHIND), Some(0));
        (1..3).for_each(|node| cluster.kill(node));
        cluster.run(Duration::from_millis(50));
        let tag = cluster.submit(0, device, write_of(0, 2));
        cluster.run(Duration::from_millis(50));
        let disk = &mut cluster.nodes[0].disk;
        let is_new = |at: &u64| disk.read(*at, 4096).is_ok_and(|own| own[..] == [2; 4096]);
        let place = (0..64 << 20).step_by(4096).find(is_new).unwrap();
        disk.flip(place);
        returning.iter().for_each(|node| cluster.start(*node));

        let reply = (0..limit_s * 100).find_map(|_| {
            cluster.run(Duration::from_millis(10));
            cluster.take_reply(0, device, tag)
        });
        assert_eq!(reply, Some(Ok(BlockReply::Done)), "{returning:?}");
        assert!(cluster.status(0, BEHIND).damage.found > 0, "the disk was not read");
        let (offset, length) = (0, LENGTH as u32);
        let read = cluster.call(0, device, BlockOp::Read { offset, length });
        assert!(read_bytes(read).iter().all(|byte| *byte == 2), "{returning:?}");
    }
}
