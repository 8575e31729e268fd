//! Salvaging a volume, and refounding the meta group from an old catalogue.

use std::collections::BTreeSet;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId, Term};
use cairn_core::event::MemberKind;
use cairn_core::event::{Base, Difference, Member};
use cairn_core::membership::first_revision;

use crate::duties::{self, Duty};
use crate::samples::{add_volume, disk, node, planned, run, sample};
use crate::tests::fixtures::{advance_move, assert_refused, create_snapshot, move_replica, reloaded, via_log};
use crate::{
    Catalogue, CloneOrigin, Command, MoveStep, Remains, SalvageCommand, SnapshotPhase, VolumeRecord, codec, generation,
    salvage,
};

fn remains(catalogue: &Catalogue, group: GroupId, place: usize, last: u64) -> Remains {
    let volume = &catalogue.volumes[&group];
    let remains = Remains {
        spec: volume.spec(),
        member: volume.members()[place],
        voters: volume.members(),
        learners: Vec::new(),
        revision: LogIndex(0),
        last: (Term(7), LogIndex(last)),
        size_blocks: 2,
        has_base: false,
        is_discarded: false,
        snapshots: Vec::new(),
    };
    codec::decode_remains(&codec::encode_remains(&remains)).unwrap()
}

/// Runs a command as it comes out of the log.
fn commit(catalogue: &mut Catalogue, command: SalvageCommand) -> bool {
    run(catalogue, &via_log(&Command::Salvage(command))).is_ok()
}

fn drops(catalogue: &Catalogue, number: u8) -> bool {
    let duties = duties::of_disk(catalogue, disk(number), &BTreeSet::new());
    duties.iter().any(|(duty, ..)| *duty == Duty::Drop)
}

#[test]
fn the_first_difference_counts_and_only_a_chosen_salvage_ends_it() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    let found: Vec<Remains> = (0..3).map(|place| remains(&catalogue, group, place, 9)).collect();
    let [a, b, c] = [0, 1, 2].map(|place| found[place].member.replica);
    let report = |catalogue: &mut Catalogue, by, set_aside: &[ReplicaId]| {
        let difference = Difference {
            generation: 0,
            set_aside: set_aside.to_vec(),
        };
        let command = Command::SetAside(crate::DifferenceReport {
            group,
            by,
            difference,
            found_unix_s: 7,
        });
        run(catalogue, &via_log(&command)).unwrap();
        catalogue.volumes[&group].difference().map(|own| own.set_aside)
    };
    assert_eq!(report(&mut catalogue, a, &[b]), Some(vec![b]));
    assert_eq!(report(&mut catalogue, b, &[a, c]), Some(vec![b]));
    assert_eq!(report(&mut catalogue, a, &[c]), Some(vec![b, c]));

    let choose = |catalogue: &Catalogue, from| {
        salvage::choose(catalogue, &catalogue.volumes[&group], &found, from).map(|one| one.member)
    };
    assert_refused(choose(&catalogue, None), "--from");
    let survivor = choose(&catalogue, Some(node(2))).unwrap();
    assert!(commit(&mut catalogue, SalvageCommand::Begin { group, survivor }));
    assert_eq!(catalogue.volumes[&group].difference(), None);
    assert!(
        choose(&catalogue, None).is_err(),
        "a repeated salvage would choose another version"
    );
    let complete = SalvageCommand::Complete {
        group,
        revision: first_revision(1).next(),
        snapshots: Vec::new(),
    };
    assert!(commit(&mut catalogue, complete));
    assert_eq!(report(&mut catalogue, a, &[b]), None, "a late report counts");
}

#[test]
fn the_most_recent_replica_is_chosen_unless_there_is_a_quorum() {
    let mut catalogue: Catalogue = sample(5);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3, 4, 5]);
    let found: Vec<Remains> = [(0, 20), (1, 30), (2, 10)]
        .map(|(place, last)| remains(&catalogue, group, place, last))
        .to_vec();
    let volume = &catalogue.volumes[&group];
    let choose = |found, from| salvage::choose(&catalogue, volume, found, from).map(|one| one.member.node);
    assert_refused(choose(&found, None), "has a quorum, on n1, n2, n3");
    let half_rebuilt = [Remains {
        is_discarded: true,
        ..found[0].clone()
    }];
    let refusal = salvage::choose(&catalogue, volume, &half_rebuilt, None);
    assert_refused(refusal.map(|one| one.member), "half rebuilt");
    assert_eq!(choose(&found[..2], None), Ok(node(2)));
    assert_eq!(choose(&found[..2], Some(node(1))), Ok(node(1)));
    assert_refused(choose(&found[..2], Some(node(4))), "on n1, n2");
    assert_refused(choose(&[], None), "disk export");
    let told: String = salvage::consequences(&catalogue, volume, &found[..2], &found[0]).join(" ");
    assert!(told.contains("n2 responds, and has later writes"), "{told}");
}

#[test]
fn a_stalled_quorum_is_salvaged_only_from_a_replica_that_has_every_acknowledged_write() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    let mut found = [(0, 30), (1, 10), (2, 30)].map(|(place, last)| remains(&catalogue, group, place, last));
    let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
    volume.replicas[2].kind = MemberKind::Witness;
    found[2].member.kind = MemberKind::Witness;
    for one in &mut found {
        one.voters = volume.members();
    }
    let choose = |found: &[Remains], from, lacks_space: bool| {
        salvage::choose_in_stalled(&catalogue, &volume, found, from, |_| lacks_space).map(|one| one.member.node)
    };
    assert_eq!(choose(&found[..2], None, false), Ok(node(1)));
    assert_refused(choose(&found[..2], Some(node(2)), true), "writes on n1:");
    assert_refused(choose(&found, None, false), "writes on n2, n3:");
    // The witness leads, and feeds the replica that is left.
    assert_refused(choose(&found[1..], None, false), "writes on n3:");
    assert_eq!(choose(&found[1..], None, true), Ok(node(2)));
}

#[test]
fn neither_a_witness_nor_a_new_replica_without_data_is_chosen() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    let mut found: [Remains; 1] = [remains(&catalogue, group, 2, cairn_core::LOG_BASE)];
    let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
    assert!(
        salvage::choose(&catalogue, &volume, &found, None).is_ok(),
        "it was never written"
    );
    found[0].spec.members.pop();
    let refusal: String = salvage::choose(&catalogue, &volume, &found, None)
        .unwrap_err()
        .to_string();
    assert!(refusal.starts_with("no replica of volume 'v'"), "{refusal}");

    found[0].last.1 = LogIndex(20);
    (found[0].member.kind, volume.replicas[2].kind) = (MemberKind::Witness, MemberKind::Witness);
    assert_refused(
        salvage::choose(&catalogue, &volume, &found, None),
        "apart from its witness",
    );
}

#[test]
fn a_replica_that_reads_from_a_backup_is_chosen_only_while_that_is_kept() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    let found: [Remains; 1] = [Remains {
        has_base: true,
        ..remains(&catalogue, group, 0, 20)
    }];
    let base: Base = Base::backup(2);
    let told = |is_released: bool| {
        let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
        volume.origin = Some(CloneOrigin {
            group: base.group,
            snapshot: base.snapshot,
            size_bytes: 8192,
            name: "vault/v@monday".to_owned(),
            backup: "hold".to_owned(),
            is_released,
            ..CloneOrigin::default()
        });
        let chosen: &Remains = salvage::choose(&catalogue, &volume, &found, None)?;
        Ok::<String, salvage::Unsalvageable>(salvage::consequences(&catalogue, &volume, &found, chosen).concat())
    };
    assert!(told(false).unwrap().contains("needs the backup 'vault/v@monday' again"));
    assert_refused(told(true), "restore a backup");
}

#[test]
fn nothing_is_dropped_until_a_survivor_has_gone_on_and_only_the_last_attempt_counts() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    run(&mut catalogue, &create_snapshot(group, "s")).unwrap();
    catalogue
        .snapshots
        .update_all(|snapshot| snapshot.phase = SnapshotPhase::Ready);
    let (spec, members) = (catalogue.volumes[&group].spec(), catalogue.volumes[&group].members());
    let complete = |generation: u8| SalvageCommand::Complete {
        group,
        revision: LogIndex(first_revision(generation).get() + 9),
        snapshots: vec![SnapshotId(77)],
    };
    for survivor in [members[0], members[0], members[1]] {
        assert!(commit(&mut catalogue, SalvageCommand::Begin { group, survivor }));
        assert!((1..=3).all(|number| !drops(&catalogue, number)));
    }
    let order = salvage::order(&catalogue, &catalogue.volumes[&group]).unwrap();
    assert_eq!(
        (order.survivor, order.replica_last, order.generation),
        (members[1], members[2].replica, 2)
    );
    assert!(!commit(&mut catalogue, complete(1)) && commit(&mut catalogue, complete(2)));
    assert_eq!([1, 2, 3].map(|number| drops(&catalogue, number)), [true, false, true]);
    let volume = &catalogue.volumes[&group];
    assert_eq!((volume.spec(), volume.replicas_wanted()), (spec, 3));
    let phases: Vec<SnapshotPhase> = catalogue.snapshots_of(group).map(|snapshot| snapshot.phase).collect();
    assert_eq!(
        phases,
        [SnapshotPhase::Deleting; 2],
        "the one that it lacks, and the one that it has kept"
    );
    let survivor = members[2];
    let begin = SalvageCommand::Begin { group, survivor };
    assert!(!commit(&mut catalogue, begin), "it is fenced for good");
}

#[test]
fn a_volume_that_is_only_on_the_disks_has_a_lost_key_unless_it_is_known_to_be_plaintext() {
    let mut old: Catalogue = sample(3);
    let [plain, other] = ["plain", "other"].map(|name| add_volume(&mut old, name, 8192, &[1, 2, 3]));
    let mut lost: Catalogue = old.clone();
    let late: GroupId = add_volume(&mut lost, "late", 8192, &[1, 2, 3]);
    let is_locked = |old: &Catalogue, source: Option<GroupId>, declared: &[GroupId]| {
        let mut found: Remains = remains(&lost, late, 0, 9);
        found.spec.base = source.map(|group| Base {
            group,
            snapshot: SnapshotId(1),
            blocks: 2,
        });
        let declared: BTreeSet<GroupId> = declared.iter().copied().collect();
        let founder: Member = found.member;
        let next: Catalogue = salvage::refound(old, &[found], founder, &declared).unwrap().0;
        let stored: Catalogue = reloaded(&next);
        stored.volumes[&late]
            .encryption
            .as_ref()
            .is_some_and(|key| key.is_lost() && key.is_erased())
    };
    assert!(is_locked(&old, None, &[]), "although no known volume is encrypted");
    assert!(!is_locked(&old, None, &[late]));
    old.volumes
        .update(other, |own| own.encryption = Some(planned(other.get(), 1).key))
        .unwrap();
    assert!(!is_locked(&old, Some(plain), &[]));
    assert!(is_locked(&old, Some(other), &[late]));
}

#[test]
fn the_plan_gives_the_present_size_of_a_volume_that_is_only_on_the_disks() {
    let old: Catalogue = sample(3);
    let mut lost: Catalogue = old.clone();
    let late: GroupId = add_volume(&mut lost, "late", 8192, &[1, 2, 3]);
    let mut found: Remains = remains(&lost, late, 0, 9);
    found.size_blocks = 512;
    let founder: Member = found.member;
    let told: Vec<String> = salvage::refound(&old, &[found], founder, &BTreeSet::new()).unwrap().1;
    assert!(told[0].starts_with(&format!("Volume {late} (2 MiB) ")), "{told:?}");
}

#[test]
fn an_old_catalogue_learns_from_the_disks_and_forgets_nothing_that_it_never_knew() {
    let mut old: Catalogue = sample(5);
    let moved: GroupId = add_volume(&mut old, "moved", 8192, &[1, 2, 3]);
    let mut lost: Catalogue = old.clone();
    let [late, unseen] = ["late", "unseen"].map(|name| add_volume(&mut lost, name, 8192, &[3, 4, 5]));
    let newcomer = Member::data(ReplicaId(900), node(4), disk(4));
    let mut of_moved: Remains = remains(&old, moved, 2, 50);
    let former: Member = std::mem::replace(&mut of_moved.voters[0], newcomer);
    (of_moved.revision, of_moved.size_blocks) = (LogIndex(40), 4);
    of_moved.snapshots.push((SnapshotId(500), LogIndex(45), 4));
    let found: [Remains; 3] = [
        remains(&old, moved, 1, 20),
        of_moved.clone(),
        remains(&lost, late, 0, 9),
    ];
    let (next, told) = salvage::refound(&old, &found, of_moved.member, &BTreeSet::new()).unwrap();
    assert_eq!(reloaded(&next), next);
    let volume = &next.volumes[&moved];
    assert_eq!((volume.members(), volume.size_bytes), (of_moved.voters, 16384));
    assert_eq!(
        (volume.spec(), &volume.member_changes.departing[..]),
        (of_moved.spec, &[former][..])
    );
    assert!(next.snapshot_by_name(moved, "salvaged-500").is_some() && told.len() == 2);
    assert_eq!(next.volumes[&late].spec(), lost.volumes[&late].spec());
    assert!(!next.is_forgotten(unseen));
    let cluster = next.cluster.as_ref().unwrap();
    assert_eq!(
        (
            generation::of(next.applied.get()),
            generation::of_meta_group(&cluster.meta_spec())
        ),
        (generation::next(0, node(3)), generation::next(0, node(3)))
    );
}

#[test]
fn two_salvages_that_know_nothing_of_each_other_share_no_number_and_forget_nothing() {
    let old: Catalogue = sample(3);
    let [one, other] = [1, 3].map(|number: u8| {
        let founder = Member::data(ReplicaId(0), node(number), disk(number));
        let mut next: Catalogue = salvage::refound(&old, &[], founder, &BTreeSet::new()).unwrap().0;
        let made: GroupId = add_volume(&mut next, "new", 8192, &[number]);
        (next, made)
    });
    for ((own, made), (rival, _)) in [(&one, &other), (&other, &one)] {
        assert!(own.descends_from(0) && !rival.descends_from(generation::of(own.applied.get())));
        assert!(!rival.volumes.contains_key(made) && !rival.is_forgotten(*made));
    }
}

fn member(replica: u64, number: u8) -> Member {
    Member::data(ReplicaId(replica), node(number), disk(number))
}

#[test]
fn a_late_report_to_the_lost_meta_group_drops_no_voter() {
    let mut old: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut old, "v", 8192, &[1]);
    let replica: ReplicaId = old.volumes[&group].replicas[0].id;
    run(&mut old, &move_replica(group, replica, 2)).unwrap();
    let joining: ReplicaId = old.moves().next().unwrap().1.joining.replica;
    let mut next: Catalogue = salvage::refound(&old, &[], member(0, 3), &BTreeSet::new()).unwrap().0;
    assert_eq!((next.moves().count(), next.departing().count()), (0, 1));
    assert_eq!(
        duties::to_make(&next, group, replica),
        None,
        "it may have been made once"
    );
    let report = |step: MoveStep| advance_move(group, joining, step, LogIndex(9));
    run(&mut next, &report(MoveStep::Settled)).unwrap_err();
    assert!(!drops(&next, 2), "the report says that it votes");
    run(&mut next, &report(MoveStep::Withdrawn)).unwrap();
    assert!(drops(&next, 2));
}

#[test]
fn a_replica_that_returns_corrects_the_record_unless_its_history_is_fenced() {
    let mut old: Catalogue = sample(5);
    let group: GroupId = add_volume(&mut old, "v", 8192, &[1, 2, 3]);
    let (members, stranger): (Vec<Member>, Member) = (old.volumes[&group].members(), member(900, 4));
    let returned = |revision: LogIndex| {
        let alone = Remains {
            member: stranger,
            voters: vec![stranger],
            revision,
            ..remains(&old, group, 0, 50)
        };
        SalvageCommand::Correct(Box::new(alone))
    };
    let mut unsalvaged: Catalogue = old.clone();
    assert!(commit(&mut unsalvaged, returned(LogIndex(40))) && unsalvaged.volumes == old.volumes);
    let mut next: Catalogue = salvage::refound(&old, &[], member(0, 5), &BTreeSet::new()).unwrap().0;
    let mut moved: Catalogue = next.clone();
    assert!(commit(&mut moved, returned(LogIndex(40))));
    let volume = &moved.volumes[&group];
    assert_eq!(
        (volume.members(), &volume.member_changes.departing),
        (vec![stranger], &members)
    );
    assert!(volume.replicas_wanted() == 3 && (1..=5).all(|number| !drops(&moved, number)));
    // Both meta groups have salvaged the volume, and the lost one has written more since.
    let revision = |index: u64| LogIndex(first_revision(1).get() + index);
    let survivor = members[0];
    assert!(commit(&mut next, SalvageCommand::Begin { group, survivor }));
    assert!(commit(
        &mut next,
        SalvageCommand::Complete {
            group,
            revision: revision(9),
            snapshots: Vec::new()
        }
    ));
    assert!(commit(&mut next, returned(revision(40))));
    assert_eq!(next.volumes[&group].members(), [members[0]]);
    assert!(drops(&next, 4) && !drops(&next, 1));
    assert_eq!(reloaded(&next), next);
}
