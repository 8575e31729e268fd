//! A group's only voter leads no term that its media lacks, and a salvage commits nothing before its entry is durable.

use std::time::Duration;

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::{Command, GroupSpec, Member, MemberChange};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, commands};

use crate::common::{VOLUME, with_device, write_block};
use crate::members::newcomer;

const LEARNER: usize = 1;
const CLIENT: usize = 2;
const LIMIT: Duration = Duration::from_secs(20);

fn change(cluster: &mut Cluster, group: GroupId, change: MemberChange) {
    let is_made = (0..200).any(|_| {
        cluster.run(Duration::from_millis(50));
        let leader = cluster.await_leader(group, LIMIT);
        cluster
            .command(leader, Command::ChangeMembers { group, change })
            .is_ok()
    });
    assert!(is_made, "{change:?} is not made");
}

/// A group with its only voter on the first node, and a learner.
fn with_learner(seed: u64, group: GroupId, blocks: u64) -> (Cluster, GroupSpec, Member) {
    let mut cluster = Cluster::new(Setup::new(seed));
    let (spec, learner) = (cluster.create_group(group, blocks, 1), newcomer(2, LEARNER));
    cluster.make_replica(LEARNER, &spec, learner.replica).unwrap();
    change(&mut cluster, group, MemberChange::AddLearner(learner));
    cluster.run(Duration::from_secs(1));
    (cluster, spec, learner)
}

/// The first node restarts, and its disk stalls before its election timeout ends.
fn restart_and_stall(cluster: &mut Cluster) {
    cluster.restart(0);
    cluster.hang_disk(0, 3600 * SECOND, false);
}

/// The first node loses power, and with it all that it has tried to write.
fn lose_power(cluster: &mut Cluster) {
    cluster.nodes[0].disk.hold_back();
    cluster.crash(0);
    cluster.heal_disk(0);
    cluster.recover(0);
}

#[test]
fn a_move_keeps_what_is_written_after_a_power_loss_in_the_election() {
    for seed in 1..5 {
        let (mut cluster, spec, learner) = with_learner(seed, VOLUME, 64);
        let device = cluster.open(CLIENT, &spec);
        cluster.perform(CLIENT, device, write_block(0, 1));
        restart_and_stall(&mut cluster);
        cluster.submit(CLIENT, device, write_block(0, 2));
        cluster.run(Duration::from_secs(3));
        cluster.isolate(LEARNER);
        lose_power(&mut cluster);
        cluster.perform(CLIENT, device, write_block(0, 3));
        cluster.heal();
        change(&mut cluster, VOLUME, MemberChange::Promote(learner.replica));
        change(&mut cluster, VOLUME, MemberChange::Remove(ReplicaId(1)));
        let read = cluster.read(CLIENT, device, 0, 4096);
        assert!(read == vec![3; 4096], "seed {seed}: the block has {}", read[0]);
    }
}

#[test]
fn no_learner_hears_of_a_term_before_it_is_durable() {
    for (group, blocks) in [(VOLUME, 64), (GroupId::META, 0)] {
        let (mut cluster, ..) = with_learner(7, group, blocks);
        let term = cluster.status(LEARNER, group).term;
        restart_and_stall(&mut cluster);
        cluster.run(Duration::from_secs(3));
        assert!(cluster.status(0, group).term > term, "it has not campaigned");
        assert_eq!(cluster.leader(group), None);
        assert_eq!(cluster.status(LEARNER, group).term, term);
        cluster.heal_disk(0);
        assert_eq!(cluster.await_leader(group, LIMIT), 0);
    }
}

#[test]
fn a_disk_that_is_slower_than_the_election_timeout_gets_its_leader() {
    let (mut cluster, ..) = with_learner(8, VOLUME, 64);
    restart_and_stall(&mut cluster);
    cluster.heal_disk(0);
    cluster.nodes[0].write_latency = Some((2000 * MILLISECOND, 2001 * MILLISECOND));
    assert_eq!(cluster.await_leader(VOLUME, LIMIT), 0);
}

#[test]
fn a_salvage_applies_no_uncommitted_entry_before_it_is_durable() {
    let (mut cluster, spec, device) = with_device(Setup::new(9), 64, 3);
    cluster.perform(0, device, write_block(0, 1));
    (1..3).for_each(|node| cluster.crash(node));
    cluster.submit(0, device, write_block(0, 2));
    cluster.run(Duration::from_secs(3));
    let before = cluster.status(0, VOLUME);
    assert!(before.last > before.applied, "nothing is uncommitted");

    cluster.hang_disk(0, 3600 * SECOND, false);
    cluster.start_command(0, commands::salvage(VOLUME, spec.members[0], ReplicaId(3)));
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.status(0, VOLUME).applied, before.applied);
    cluster.heal_disk(0);
    cluster.await_leader(VOLUME, LIMIT);
    assert!(cluster.status(0, VOLUME).applied > before.last);
}
