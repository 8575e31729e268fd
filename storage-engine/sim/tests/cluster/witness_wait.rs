//! A volume that may not go on alone acknowledges no write with one copy, however its second data replica has gone.

use std::time::Duration;

use cairn_api::block::{BlockReply, Tag};
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::{Command, DeviceId, GroupSpec, MemberChange, MemberKind};
use cairn_sim::cluster::{Cluster, Setup, ops};

use crate::common::{VOLUME, leave_room};
use crate::members::newcomer;

const WITNESS: usize = 2;
const SPARE: usize = 3;
const CHUNK_BYTES: u64 = 1 << 18;

fn change(cluster: &mut Cluster, change: MemberChange) {
    let is_made = (0..600).any(|_| {
        cluster.run(Duration::from_millis(50));
        let command = Command::ChangeMembers { group: VOLUME, change };
        cluster.command(0, command).is_ok()
    });
    assert!(is_made, "{change:?} is not made");
}

/// A volume whose second data replica is lost and has stopped voting, and the write that waits for its full witness.
fn with_full_witness(departure: MemberChange) -> (Cluster, GroupSpec, DeviceId, Tag) {
    let mut cluster = Cluster::new(Setup::new(1).with_nodes(4).with_small_disks(128));
    leave_room(&mut cluster, GroupId(3), WITNESS, 2048);
    let mut spec = cluster.spec(VOLUME, 8192, 3);
    spec.members[WITNESS].kind = MemberKind::Witness;
    cluster.create(&spec);
    let device = cluster.open(0, &spec);
    cluster.crash(1);
    change(&mut cluster, departure);
    let waiting = (0..128).find_map(|chunk| {
        let write = ops::write(chunk * CHUNK_BYTES, vec![7; CHUNK_BYTES as usize]);
        let tag = cluster.submit(0, device, write);
        (!cluster.await_reply(0, device, tag, Duration::from_secs(20))).then_some(tag)
    });
    let tag = waiting.expect("32 MiB were acknowledged beside a witness with room for 4");
    let status = cluster.status(0, VOLUME);
    assert!(status.is_witness_full && status.membership.has_voting_witness());
    (cluster, spec, device, tag)
}

fn assert_completes(cluster: &mut Cluster, device: DeviceId, tag: Tag) {
    cluster.await_reply(0, device, tag, Duration::from_secs(60));
    assert_eq!(cluster.take_reply(0, device, tag), Some(Ok(BlockReply::Done)));
}

#[test]
fn writes_wait_until_a_removed_replica_is_rebuilt() {
    let (mut cluster, spec, device, tag) = with_full_witness(MemberChange::Remove(ReplicaId(2)));
    let new = newcomer(4, SPARE);
    cluster.make_replica(SPARE, &spec, new.replica).unwrap();
    change(&mut cluster, MemberChange::AddLearner(new));
    change(&mut cluster, MemberChange::Promote(new.replica));
    assert_completes(&mut cluster, device, tag);
    assert!(cluster.status(0, VOLUME).membership.has_voting_witness());
}

#[test]
fn writes_wait_until_a_demoted_replica_has_caught_up() {
    let (mut cluster, _, device, tag) = with_full_witness(MemberChange::Demote(ReplicaId(2)));
    cluster.start(1);
    assert_completes(&mut cluster, device, tag);
    assert!(!cluster.has_had_one_voter(VOLUME));
}

#[test]
fn writes_go_on_once_the_volume_may_go_on_alone() {
    let (mut cluster, _, device, tag) = with_full_witness(MemberChange::Remove(ReplicaId(2)));
    cluster.start_command(0, Command::SetAloneVolumes([VOLUME].into()));
    assert_completes(&mut cluster, device, tag);
    assert_eq!(cluster.status(0, VOLUME).membership.voters.len(), 1);
}
