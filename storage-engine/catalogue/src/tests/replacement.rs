//! Replacing disks, as commands of the catalogue: what is planned, refused, done twice, and what the end of it leaves.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId};

use crate::catalogue::Catalogue;
use crate::change::Outcome;
use crate::command::Command;
use crate::decide::decide;
use crate::member_changes::{MoveStep, ReplicaMove};
use crate::records::{DiskRecord, NodeRecord};
use crate::samples::{add_volume, disk, node, record, run, sample};
use crate::tests::fixtures::{
    advance_move, create_volume, delete_volume, refusal, replace_disk, replica_dropped, with_two_disks,
};

fn advance(group: GroupId, joining: ReplicaId, step: MoveStep) -> Command {
    advance_move(group, joining, step, LogIndex(40))
}

/// What every catalogue must satisfy, whatever was done to it.
pub(crate) fn check_counts(catalogue: &Catalogue) {
    for replacement in catalogue.replacements.values() {
        if replacement.is_spread() {
            let left = catalogue.groups_on(replacement.old).count();
            assert!(
                left <= replacement.left as usize,
                "{left} groups have come to {replacement:?}"
            );
            continue;
        }
        let leaves =
            |replica_move: &ReplicaMove| replica_move.leaving.iter().any(|member| member.disk == replacement.old);
        let left = catalogue
            .moves()
            .filter(|(_, replica_move)| leaves(replica_move))
            .count();
        assert_eq!(left, replacement.left as usize, "{replacement:?}");
        let stays = catalogue.replicas_on(replacement.old);
        let stays = stays.filter(|(volume, replica)| !volume.deleting && !volume.member_changes.is_leaving(replica.id));
        assert_eq!(stays.count(), 0, "something stays on a disk that is given up");
    }
    let mut numbers = BTreeSet::new();
    let joining = catalogue.moves().map(|(_, replica_move)| replica_move.joining.replica);
    let replicas = catalogue.volumes.values().flat_map(|volume| &volume.replicas);
    let members = catalogue.cluster.iter().flat_map(|cluster| &cluster.members);
    let all = joining.chain(replicas.map(|replica| replica.id));
    for number in all.chain(members.map(|member| member.replica)) {
        assert!(numbers.insert(number), "replica number {number} is given twice");
        let next = catalogue.cluster.as_ref().map(|cluster| cluster.next_replica);
        assert!(next.is_some_and(|next| number < next));
    }
}

/// Takes everything that is under way to its end.
fn settle_all(catalogue: &mut Catalogue) {
    let moves: Vec<(GroupId, ReplicaId)> = catalogue
        .moves()
        .map(|(group, replica_move)| (group, replica_move.joining.replica))
        .collect();
    for (group, joining) in moves {
        for step in [MoveStep::Join, MoveStep::CatchUp, MoveStep::Switch, MoveStep::Settled] {
            for _ in 0..2 {
                assert_eq!(run(catalogue, &advance(group, joining, step)), Ok(Outcome::Done));
                check_counts(catalogue);
            }
        }
    }
}

#[test]
fn every_group_on_the_disk_gets_a_new_replica_and_the_last_one_removes_the_disk() {
    let mut catalogue = sample(4);
    let one = add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    let two = add_volume(&mut catalogue, "two", 4096, &[4]);
    let before = catalogue.volumes[&one].spec();
    assert_eq!(run(&mut catalogue, &replace_disk(3, 4)), Ok(Outcome::Done));
    check_counts(&catalogue);
    let planned: Vec<(GroupId, u64, u64)> = catalogue
        .moves()
        .map(|(group, replica_move)| {
            (
                group,
                replica_move.leaving[0].replica.get(),
                replica_move.joining.replica.get(),
            )
        })
        .collect();
    // The meta group's member on the disk is 3, the volume's 6; the numbers that come were never used.
    assert_eq!(planned, [(GroupId::META, 3, 8), (one, 6, 9)]);
    assert!(catalogue.volumes[&two].member_changes.moves.is_empty());
    assert!(catalogue.is_lost_or_replaced(disk(3)) && !catalogue.is_removed(disk(3)));
    settle_all(&mut catalogue);
    assert!(catalogue.is_removed(disk(3)));
    let volume = &catalogue.volumes[&one];
    let replicas: Vec<(u64, DiskId)> = volume
        .replicas
        .iter()
        .map(|replica| (replica.id.get(), replica.disk))
        .collect();
    assert_eq!(replicas, [(4, disk(1)), (5, disk(2)), (9, disk(4))]);
    assert!(volume.replicas[2].created, "it was made before it could take its place");
    // New replicas are made as the group's log begins; gateways ask those of now.
    assert_eq!(volume.spec(), before);
    assert_eq!(volume.present_spec().members, volume.members());
    assert_eq!(volume.member_changes.revision, LogIndex(40));
    let cluster = catalogue.cluster.as_ref().unwrap();
    let meta: Vec<u64> = cluster.members.iter().map(|member| member.replica.get()).collect();
    assert_eq!(meta, [1, 2, 8]);
    assert_eq!(cluster.meta_spec().members.last().unwrap().disk, disk(3));
    // Its node had no other disk. If its engine lives, it registers again automatically.
    assert!(!catalogue.nodes.contains_key(&node(3)));
    run(&mut catalogue, &Command::RegisterNode(record(3))).unwrap();
    assert_eq!(catalogue.nodes[&node(3)].disks[0].id, disk(3));
    let removed: Vec<u64> = catalogue.removed().map(|(_, member)| member.replica.get()).collect();
    assert_eq!(removed, [3, 6]);
    for (group, replica) in [(GroupId::META, 3), (one, 6)] {
        run(&mut catalogue, &replica_dropped(group, ReplicaId(replica))).unwrap();
    }
    assert_eq!(catalogue.removed().count(), 0);
}

#[test]
fn asking_again_is_the_same_replacement_and_another_one_is_refused() {
    let mut catalogue = sample(5);
    add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    run(&mut catalogue, &replace_disk(3, 4)).unwrap();
    assert_eq!(decide(&catalogue, &replace_disk(3, 4)), Ok((Outcome::Done, Vec::new())));
    let other = refusal(&catalogue, &replace_disk(3, 5));
    assert!(
        other.contains("being replaced by") && other.contains(&disk(4).to_string()),
        "{other}"
    );
    settle_all(&mut catalogue);
    assert_eq!(decide(&catalogue, &replace_disk(3, 4)), Ok((Outcome::Done, Vec::new())));
    assert!(refusal(&catalogue, &replace_disk(3, 5)).contains("was replaced by"));
}

#[test]
fn what_makes_no_sense_is_refused_by_name() {
    let mut catalogue = sample(5);
    add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);

    run(&mut catalogue, &Command::RegisterNode(with_two_disks(2))).unwrap();
    for (command, part) in [
        (replace_disk(3, 3), "cannot replace itself"),
        (replace_disk(77, 4), "the cluster has no disk"),
        (replace_disk(3, 77), "is not in the cluster"),
        (replace_disk(3, 2), "node 'n2' holds replica 2 of the meta group"),
        (replace_disk(3, 12), "node 'n2' holds replica 2 of the meta group"),
    ] {
        let message = refusal(&catalogue, &command);
        assert!(message.contains(part), "'{part}' not in: {message}");
    }
    run(&mut catalogue, &replace_disk(3, 4)).unwrap();
    assert!(refusal(&catalogue, &replace_disk(5, 3)).contains("is itself replaced by"));
    let place = create_volume("two", 4096, &[3], None);
    assert!(refusal(&catalogue, &place).contains("takes no new replicas"));
    assert!(refusal(&Catalogue::default(), &replace_disk(3, 4)).contains("not initialized"));
}

/// Nodes 4 and 5 are outside the meta group, so that only the volume decides.
#[test]
fn replicas_share_a_node_only_if_no_other_node_has_a_disk() {
    let mut catalogue = sample(5);
    add_volume(&mut catalogue, "one", 4096, &[1, 4, 5]);

    run(&mut catalogue, &Command::RegisterNode(with_two_disks(4))).unwrap();
    run(&mut catalogue, &Command::RegisterNode(with_two_disks(5))).unwrap();
    assert!(
        refusal(&catalogue, &replace_disk(5, 4))
            .contains("holds replica 5 of volume 'one' already: choose another disk")
    );
    let shared = refusal(&catalogue, &replace_disk(5, 14));
    assert!(
        shared.contains("node 'n4'") && shared.contains("(n2, n3, n5)"),
        "{shared}"
    );
    // On the node that it leaves there is no question.
    assert!(decide(&catalogue, &replace_disk(5, 15)).is_ok());
    // With the other nodes' disks lost there is no choice left.
    let mut small = sample(3);
    for number in [4, 5] {
        let mut other = with_two_disks(number);
        other.disks.truncate(if number == 5 { 1 } else { 2 });
        run(&mut small, &Command::RegisterNode(other)).unwrap();
    }
    add_volume(&mut small, "one", 4096, &[1, 4, 5]);
    let declared_lost = small.nodes.keys().copied().filter(|id| [node(2), node(3)].contains(id));
    for id in declared_lost.collect::<Vec<_>>() {
        small.nodes.update(id, |node| node.disks.clear()).unwrap();
    }
    assert!(decide(&small, &replace_disk(5, 14)).is_ok());
}

#[test]
fn a_new_disk_that_fails_half_way_is_replaced_in_its_turn() {
    let mut catalogue = sample(5);
    let group = add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    run(&mut catalogue, &replace_disk(3, 4)).unwrap();
    let first = catalogue.volumes[&group].member_changes.moves[0].joining.replica;
    run(&mut catalogue, &advance(group, first, MoveStep::CatchUp)).unwrap();
    run(&mut catalogue, &replace_disk(4, 5)).unwrap();
    check_counts(&catalogue);
    let replica_move = catalogue.volumes[&group].member_changes.moves[0].clone();
    let leaving: Vec<DiskId> = replica_move.leaving.iter().map(|member| member.disk).collect();
    assert_eq!(
        (leaving, replica_move.joining.disk, replica_move.step),
        (vec![disk(3), disk(4)], disk(5), MoveStep::Make)
    );
    // What the first new replica's engine still reports is of the past.
    assert!(refusal(&catalogue, &advance(group, first, MoveStep::Settled)).contains("replaces no replica"));
    settle_all(&mut catalogue);
    assert!(catalogue.is_removed(disk(3)) && catalogue.is_removed(disk(4)));
    let disks: Vec<DiskId> = catalogue.volumes[&group]
        .replicas
        .iter()
        .map(|replica| replica.disk)
        .collect();
    assert_eq!(disks, [disk(1), disk(2), disk(5)]);
}

#[test]
fn steps_only_go_forward() {
    let mut catalogue = sample(4);
    let group = add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    run(&mut catalogue, &replace_disk(3, 4)).unwrap();
    let joining = catalogue.volumes[&group].member_changes.moves[0].joining.replica;
    run(&mut catalogue, &advance(group, joining, MoveStep::Switch)).unwrap();
    let late = decide(&catalogue, &advance(group, joining, MoveStep::Join));
    assert_eq!(late, Ok((Outcome::Done, Vec::new())));
    assert_eq!(catalogue.volumes[&group].member_changes.moves[0].step, MoveStep::Switch);
}

/// Nobody waits for a disk that is being replaced, and new replicas are dropped like everyone.
#[test]
fn a_volume_is_deleted_in_the_middle_of_a_replacement() {
    for is_deleted_first in [false, true] {
        let mut catalogue = sample(4);
        let group = add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
        let delete = delete_volume(group);
        if is_deleted_first {
            run(&mut catalogue, &delete).unwrap();
        }
        run(&mut catalogue, &replace_disk(3, 4)).unwrap();
        check_counts(&catalogue);
        run(&mut catalogue, &delete).unwrap();
        check_counts(&catalogue);
        let mut present = vec![4, 5];
        present.extend(catalogue.removed().map(|(_, member)| member.replica.get()));
        assert_eq!(present.len(), if is_deleted_first { 2 } else { 3 });
        for replica in present {
            assert!(catalogue.volumes.contains_key(&group));
            run(&mut catalogue, &replica_dropped(group, ReplicaId(replica))).unwrap();
            check_counts(&catalogue);
        }
        assert!(!catalogue.volumes.contains_key(&group));
        settle_all(&mut catalogue);
        assert!(catalogue.is_removed(disk(3)));
    }
}

#[test]
fn a_node_comes_back_with_an_empty_disk_and_the_old_one_is_forgotten() {
    let mut catalogue = sample(4);
    add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    let fresh = DiskRecord {
        id: disk(13),
        ..record(3).disks[0].clone()
    };
    let back = NodeRecord {
        disks: vec![fresh],
        ..record(3)
    };
    run(&mut catalogue, &Command::RegisterNode(back.clone())).unwrap();
    // Before it is replaced, the old disk may only be away.
    assert_eq!(catalogue.nodes[&node(3)].disks.len(), 2);
    run(&mut catalogue, &replace_disk(3, 13)).unwrap();
    settle_all(&mut catalogue);
    run(&mut catalogue, &Command::RegisterNode(back.clone())).unwrap();
    assert_eq!(catalogue.nodes[&node(3)], back);
}
