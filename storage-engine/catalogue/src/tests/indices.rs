//! Indices say what a walk would, and deltas give what the commands did.

use cairn_api::ids::{DiskId, LogIndex};
use proptest::prelude::*;

use crate::journal::{Journal, difference};
use crate::samples::{commands, disk, run, sample};
use crate::{Catalogue, Change, DiskLoad, Group, carry_out, codec, decide};

fn walked_load(catalogue: &Catalogue, disk: DiskId) -> DiskLoad {
    let mut load = DiskLoad::default();
    for group in catalogue.groups() {
        let Some(volume) = group.volume else { continue };
        load.leaving += group
            .all()
            .filter(|own| own.disk == disk && group.changes.is_leaving(own.replica))
            .count();
        for (place, _) in group.planned().enumerate().filter(|(_, own)| own.disk == disk) {
            load.planned += 1;
            load.firsts += usize::from(place == 0);
            load.promised_bytes += i128::from(volume.size_bytes) * i128::from(!volume.hidden);
            group
                .planned()
                .filter(|other| other.disk != disk)
                .for_each(|other| *load.partners.entry(other.disk).or_default() += 1);
        }
    }
    load
}

fn check_indices(catalogue: &Catalogue) {
    for disk in (1..9).map(disk) {
        assert!(
            catalogue
                .removed_from(disk)
                .eq(catalogue.removed().filter(|(_, own)| own.disk == disk))
        );
        let is_there = |group: &Group<'_>| group.changes.has_on(&group.members, disk);
        assert!(
            catalogue
                .groups_on(disk)
                .eq(catalogue.groups().filter(is_there).map(|group| group.id))
        );
        assert_eq!(
            catalogue.volumes.totals().get(&disk).cloned().unwrap_or_default(),
            walked_load(catalogue, disk)
        );
        assert_eq!(
            catalogue.node_of(disk),
            catalogue
                .nodes
                .values()
                .find(|node| node.disks.iter().any(|own| own.id == disk))
        );
    }
    let changes = catalogue
        .volumes
        .values()
        .map(|own| &own.member_changes)
        .chain(catalogue.cluster.iter().map(|own| &own.member_changes));
    let walked: usize = changes
        .map(|own| own.moves.len() + own.departing.len() + own.removed.len())
        .sum();
    assert_eq!(
        catalogue.moves().count() + catalogue.departing().count() + catalogue.removed().count(),
        walked
    );
    assert_eq!(
        catalogue.bin().len(),
        catalogue
            .volumes
            .keys()
            .flat_map(|group| catalogue.bin_of(*group))
            .count()
    );
    for volume in catalogue
        .volumes
        .values()
        .filter(|volume| !volume.hidden && !volume.deleting)
    {
        assert_eq!(catalogue.volume_by_name(&volume.name), Some(volume));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn indices_agree_with_walks(log in commands()) {
        let mut catalogue: Catalogue = sample(3);
        for command in &log {
            let _ = run(&mut catalogue, command);
            check_indices(&catalogue);
        }
    }

    #[test]
    fn a_delta_brings_any_earlier_revision_up_to_date_and_no_other(log in commands()) {
        let (mut latest, mut journal, mut earlier): (Catalogue, Journal, Vec<Catalogue>) = (sample(3), Journal::default(), Vec::new());
        for command in &log {
            let changes: Vec<Change> = decide(&latest, command).map(|(_, changes)| changes).unwrap_or_default();
            let (before, revision): (LogIndex, LogIndex) = (latest.applied, latest.applied.next());
            earlier.push(latest.clone());
            journal.note(before, revision, &changes);
            carry_out(&mut latest, revision, &changes);
            prop_assert!(journal.between(before, revision).is_some() || changes.len() > 30);
        }
        for base in &earlier {
            for ids in journal.between(base.applied, latest.applied).into_iter().chain([difference(base, &latest)]) {
                let (mut copy, delta): (Catalogue, Vec<u8>) = (base.clone(), codec::encode_delta(&latest, base.applied, &ids));
                codec::apply_delta(&mut copy, &delta).unwrap();
                prop_assert!(codec::apply_delta(&mut copy, &delta).is_err());
                prop_assert_eq!(&copy.accounts.quotas, &latest.accounts.quotas);
                prop_assert_eq!(&Catalogue { accounts: latest.accounts.clone(), ..copy }, &latest);
            }
        }
    }
}

#[test]
fn a_journal_knows_nothing_across_a_gap_or_of_a_plan() {
    let mut journal = Journal::default();
    journal.note(LogIndex(0), LogIndex(5), &[]);
    assert_eq!(journal.between(LogIndex(0), LogIndex(5)), None);
    journal.note(LogIndex(9), LogIndex(10), &[]);
    let knows = |(known, upto): (u64, u64)| journal.between(LogIndex(known), LogIndex(upto)).is_some();
    assert_eq!(
        [(5, 10), (9, 10), (9, 11), (11, 10)].map(knows),
        [false, true, false, false]
    );
}
