//! The order in which a leader changes members.

use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId, Term};
use cairn_core::event::{
    Command, DamageCounts, GroupSpec, GroupStatus, HistoryStatus, Member, MemberChange, MemberKind, Role,
};
use cairn_core::map::HeadSpace;
use cairn_core::membership::Membership;

use crate::records::VolumeRecord;
use crate::samples::{disk, node, run, sample};
use crate::steps::{Step, is_known, next};
use crate::{Group, MemberChanges, MoveStep, ReplicaMove};

const LAST: LogIndex = LogIndex(9);

fn members(numbers: &[u8]) -> Vec<Member> {
    let member = |number: &u8| Member::data(ReplicaId(u64::from(*number)), node(*number), disk(*number));
    numbers.iter().map(member).collect()
}

/// A leader of these voters and learners, with whom everybody is level but the silent.
fn leader(voters: &[u8], learners: &[u8], silent: &[u64]) -> GroupStatus {
    let all = Membership::of(&members(&[voters, learners].concat()));
    GroupStatus {
        lost: cairn_core::event::LostBlocks::default(),
        spec: GroupSpec {
            base: None,
            group: GroupId::META,
            size_blocks: 0,
            members: Vec::new(),
        },
        membership: Membership {
            revision: LAST,
            voters: members(voters),
            learners: members(learners),
            ..all
        },
        matched: (2..9)
            .map(|own| (ReplicaId(own), if silent.contains(&own) { LogIndex(0) } else { LAST }))
            .collect(),
        silent: silent.iter().copied().map(ReplicaId).collect(),
        durable_revision: LAST,
        emptied: Vec::new(),
        is_witness_full: false,
        has_read_errors: false,
        mirrored: None,
        witness_index_blocks: 0,
        replica: ReplicaId(1),
        role: Role::Leader,
        leader: None,
        term: Term(1),
        committed: LAST,
        applied: LAST,
        last: LAST,
        first: LogIndex(1),
        epoch: Epoch(0),
        holder: Holder::NOBODY,
        size_blocks: 0,
        base: None,
        filled_blocks: 0,
        space: HeadSpace::default(),
        snapshots: 0,
        history: HistoryStatus::default(),
        damage: DamageCounts::default(),
        mark: None,
        catch_up: None,
        lacking_blocks: 0,
        last_term: Default::default(),
        is_discarded: false,
        is_disk_busy: false,
        behind: Vec::new(),
        backlogs: Vec::new(),
        is_slowing_writes: false,
    }
}

fn moves(list: &[(&[u8], u8)]) -> MemberChanges {
    let one = |(leaving, joining): &(&[u8], u8)| ReplicaMove {
        leaving: members(leaving),
        joining: members(&[*joining])[0],
        step: MoveStep::Join,
        is_optional: false,
    };
    MemberChanges {
        moves: list.iter().map(one).collect(),
        ..MemberChanges::default()
    }
}

fn change(members: &mut Membership, change: MemberChange) -> String {
    let replica: ReplicaId = change.replica();
    let old: Option<Member> = members.member(replica).copied();
    members.voters.retain(|own| own.replica != replica);
    members.learners.retain(|own| own.replica != replica);
    match change {
        MemberChange::AddLearner(new) => {
            members.learners.push(new);
            members.replica_last = replica;
            format!("add {replica}")
        }
        MemberChange::Promote(_) => {
            members.voters.extend(old);
            format!("promote {replica}")
        }
        MemberChange::Remove(_) => format!("remove {replica}"),
        MemberChange::Salvage(_) | MemberChange::Demote(_) => unreachable!("no step of a move is {change:?}"),
    }
}

/// The steps until there is none, with everything that is asked for done at once. Disks 3 and 4 are declared lost.
fn course(mut status: GroupStatus, mut changes: MemberChanges) -> String {
    let mut course: Vec<String> = Vec::new();
    let mut view = sample(5);
    for lost in [3, 4] {
        run(&mut view, &crate::Command::GiveUpDisk(disk(lost))).unwrap();
    }
    while let Some(step) = next(
        &view,
        &Group {
            id: GroupId::META,
            members: members(&[1, 2, 3]),
            changes: &changes,
            volume: None,
        },
        &status,
    ) {
        course.push(match step {
            Step::Report(replica, step) => {
                assert!(changes.advance(replica, step));
                step.name().to_owned()
            }
            Step::Settle(replica, MoveStep::Joined) => {
                assert!(changes.complete(replica, LAST).is_some());
                "settle".to_owned()
            }
            Step::Settle(replica, MoveStep::Settled) => {
                assert!(changes.depart(replica, LAST));
                "settle".to_owned()
            }
            Step::Settle(replica, _) => {
                assert!(changes.withdraw(&members(&[1, 2, 3]), replica, LAST));
                "withdrawn".to_owned()
            }
            Step::Change(command) => match *command {
                Command::ChangeMembers { change: one, .. } => change(&mut status.membership, one),
                Command::SwapMember { promote, remove, .. } => {
                    let both = [MemberChange::Promote(promote), MemberChange::Remove(remove)];
                    both.map(|one| change(&mut status.membership, one)).join(" and ")
                }
                other => panic!("{other:?}"),
            },
        });
        assert!(course.len() < 12, "{course:?}");
    }
    course.join(", ")
}

#[test]
fn one_that_lives_goes_last_and_one_that_is_lost_goes_first() {
    let alive = course(leader(&[1, 2, 3], &[], &[]), moves(&[(&[3], 4)]));
    assert_eq!(alive, "add 4, switch, promote 4 and remove 3, settle");
    let dead = course(leader(&[1, 2, 3], &[], &[3]), moves(&[(&[3], 4)]));
    assert_eq!(dead, "add 4, switch, remove 3, promote 4, settle");
    let silent = course(leader(&[1, 2, 3], &[], &[2]), moves(&[(&[2], 5)]));
    assert_eq!(silent, "add 5, switch, promote 5 and remove 2, settle");
    let only = course(leader(&[1], &[], &[]), moves(&[(&[1], 4)]));
    assert_eq!(only, "add 4, switch, promote 4, remove 1, settle");
}

#[test]
fn a_newcomer_that_failed_half_way_goes_with_the_one_it_was_to_replace() {
    let learner = course(leader(&[1, 2, 3], &[4], &[3, 4]), moves(&[(&[3, 4], 5)]));
    assert_eq!(learner, "remove 4, add 5, switch, remove 3, promote 5, settle");
    let voter = course(leader(&[1, 2, 4], &[], &[4]), moves(&[(&[3, 4], 5)]));
    assert_eq!(voter, "add 5, switch, remove 4, promote 5, settle");
}

#[test]
fn newcomers_come_in_the_order_of_their_numbers_and_vote_when_all_have_caught_up() {
    let waiting = course(leader(&[1], &[], &[5]), moves(&[(&[], 5), (&[], 4)]));
    assert_eq!(waiting, "add 4, add 5, catch-up, catch-up");
}

#[test]
fn nothing_is_asked_for_too_early_or_too_late() {
    let mut unmade: MemberChanges = moves(&[(&[3], 4)]);
    unmade.moves[0].step = MoveStep::Make;
    assert_eq!(course(leader(&[1, 2, 3], &[], &[]), unmade), "");
    assert_eq!(
        course(leader(&[1, 2, 3], &[4], &[3, 4]), moves(&[(&[3], 4)])),
        "catch-up"
    );
    // An old copy of the catalogue: the newcomer was replaced itself meanwhile.
    assert_eq!(course(leader(&[1, 2, 5], &[], &[]), moves(&[(&[3], 4)])), "");
}

#[test]
fn a_newcomer_that_is_called_off_uses_its_number_up() {
    let mut changes: MemberChanges = moves(&[(&[3], 4)]);
    changes.cancel(ReplicaId(4));
    assert_eq!(course(leader(&[1, 2, 3], &[], &[]), changes), "add 4, remove 4, settle");
}

#[test]
fn members_are_known_when_more_than_half_have_them_on_their_disks() {
    let members: Membership = leader(&[1, 2, 3, 4], &[], &[]).membership;
    let known_up_to = |last: u64| {
        is_known(&members, |voter| {
            Some(if voter.replica.get() <= last { LAST } else { LogIndex(8) })
        })
    };
    assert_eq!([2, 3].map(known_up_to), [false, true]);
}

#[test]
fn a_move_is_withdrawn_only_while_the_voters_are_as_they_were() {
    let withdraw = |status: GroupStatus, leaving: &[u8]| {
        let mut changes: MemberChanges = moves(&[(leaving, 5)]);
        changes.moves[0].step = MoveStep::Withdraw;
        course(status, changes)
    };
    assert_eq!(withdraw(leader(&[1, 2, 3], &[5], &[5]), &[2]), "remove 5, withdrawn");
    assert_eq!(
        withdraw(leader(&[1, 2, 3], &[4], &[4, 5]), &[2, 4]),
        "remove 4, add 5, remove 5, withdrawn"
    );
    assert_eq!(withdraw(leader(&[1, 2, 3, 5], &[], &[]), &[2]), "remove 2, settle");
    assert_eq!(withdraw(leader(&[1, 2], &[5], &[]), &[3]), "promote 5, settle");
}

#[test]
fn a_silent_member_departs_before_one_that_answers() {
    let changes = MemberChanges {
        departing: members(&[2, 3]),
        ..MemberChanges::default()
    };
    assert_eq!(
        course(leader(&[1, 2, 3], &[], &[3]), changes),
        "remove 3, settle, remove 2, settle"
    );
}

/// A leader whose second voter is its witness.
fn beside_witness(silent: &[u64]) -> GroupStatus {
    let mut status = leader(&[1, 2, 3], &[], silent);
    status.membership.voters[1].kind = MemberKind::Witness;
    status
}

/// The next change while that witness yields its node.
fn change_while_yielding(catalogue: &crate::Catalogue, status: &GroupStatus) -> Option<MemberChange> {
    let members = beside_witness(&[]).membership.voters;
    let mut volume = VolumeRecord::default();
    volume.policy.replicas = Some(2);
    let changes = MemberChanges {
        departing: vec![members[1]],
        ..MemberChanges::default()
    };
    let group = Group {
        id: status.spec.group,
        members,
        changes: &changes,
        volume: Some(&volume),
    };
    let Step::Change(command) = next(catalogue, &group, status)? else {
        panic!("it is no change of members");
    };
    let Command::ChangeMembers { change, .. } = *command else {
        panic!("it is a swap");
    };
    Some(change)
}

#[test]
fn a_replica_that_is_lost_while_the_witness_yields_its_node_is_demoted_only_once_it_is_removed() {
    let mut catalogue = sample(3);
    run(&mut catalogue, &crate::Command::GiveUpDisk(disk(3))).unwrap();
    let mut status = beside_witness(&[3]);
    status.committed = LogIndex(1000);
    assert_eq!(change_while_yielding(&catalogue, &status), None);
    let removal = crate::PlacementCommand::SetFate {
        node: node(3),
        fate: crate::Fate::Removed,
    };
    run(&mut catalogue, &removal.into()).unwrap();
    for change in [MemberChange::Demote(ReplicaId(3)), MemberChange::Remove(ReplicaId(2))] {
        assert_eq!(change_while_yielding(&catalogue, &status), Some(change));
        assert!(status.membership.apply(LAST, &change));
    }
}

#[test]
fn a_witness_leaves_only_when_a_replica_that_is_back_has_its_writes() {
    let (catalogue, mut status) = (sample(3), beside_witness(&[]));
    let removal = MemberChange::Remove(ReplicaId(2));
    assert_eq!(change_while_yielding(&catalogue, &status), Some(removal));
    status.committed = LogIndex(1000);
    assert_eq!(change_while_yielding(&catalogue, &status), None);
}
