//! Nodes and disks that leave, and what is said of replicas that stay behind.

use std::time::Duration;

use cairn_api::ids::DiskId;

use super::Scene;
use crate::codec::{decode_command, encode_command};
use crate::observation::Observation;
use crate::planner::admission;
use crate::samples::{disk, node, record, run};
use crate::tests::fixtures::{assert_refused, reloaded, via_log};
use crate::{Catalogue, Command, DiskRecord, Fate, Group, NodeRecord, PlacementCommand, Replacement};

#[test]
fn only_a_retired_node_is_kept_from_registering_again() {
    for fate in [Fate::Lost, Fate::Removed, Fate::Retired] {
        let mut scene = Scene::new(3, &[]);
        scene.run(Command::RegisterNode(record(4)));
        for (holder, retires) in [("cli", true), ("upgrade", false)] {
            scene.request_drain(4, holder, retires);
        }
        scene.run(PlacementCommand::SetFate { node: node(4), fate });
        assert_eq!(scene.catalogue.former_nodes().count(), 0);
        scene.run(Command::GiveUpDisk(disk(4)));
        assert_eq!(scene.catalogue.node_name(node(4)), record(4).name);
        assert_eq!(scene.catalogue.former_nodes().next().unwrap().retired_by, ["cli"]);
        assert_eq!(reloaded(&scene.catalogue), scene.catalogue);
        let verdict = run(&mut scene.catalogue, &Command::RegisterNode(record(4)));
        assert_eq!(verdict.is_err(), fate == Fate::Retired, "{fate:?}");
    }
}

#[test]
fn a_node_that_registers_without_a_disk_in_service_and_dies_is_forgotten() {
    let mut scene = Scene::new(3, &[]);
    scene.run(Command::RegisterNode(record(4)));
    scene.run(Command::GiveUpDisk(disk(4)));
    scene.run(Command::RegisterNode(record(4)));
    assert!(scene.catalogue.nodes.contains_key(&node(4)));
    scene.silence(&[4]);
    scene.poll(1);
    assert!(!scene.catalogue.nodes.contains_key(&node(4)));
    assert_eq!(scene.catalogue.former_nodes().next().unwrap().fate, Fate::Lost);
}

#[test]
fn a_node_whose_disks_were_removed_is_forgotten_only_if_it_retires() {
    for retires in [false, true] {
        let mut scene = Scene::new(3, &[]);
        // A retirement does not need it.
        scene.planner.settings.lost_after = (!retires).then_some(Duration::from_secs(1));
        scene.run(Command::RegisterNode(record(4)));
        scene.run(PlacementCommand::EmptyDisk(disk(4)));
        scene.run(PlacementCommand::RemoveDisk(disk(4)));
        scene.request_drain(4, "cli", retires);
        scene.silence(&[4]);
        scene.poll(0);
        scene.poll(29);
        assert!(scene.catalogue.nodes.contains_key(&node(4)), "it may be restarting");
        scene.poll(1);
        assert_eq!(scene.catalogue.nodes.contains_key(&node(4)), !retires);
        assert_eq!(scene.catalogue.is_retired(node(4)), retires);
    }
}

#[test]
fn a_leaving_disk_is_emptied_before_it_is_taken_out_and_never_kept_again() {
    let mut scene = Scene::new(4, &[&[1, 2, 3], &[3]]);
    scene.made();
    admission::disk_removal(&scene.catalogue, &scene.seen(), &[disk(3)]).unwrap();
    scene.run(PlacementCommand::EmptyDisk(disk(3)));
    assert_eq!(reloaded(&scene.catalogue), scene.catalogue);
    run(&mut scene.catalogue, &PlacementCommand::RemoveDisk(disk(3)).into()).unwrap_err();
    for _ in 0..4 {
        scene.poll(5);
        scene.settle();
    }
    assert!(scene.catalogue.is_out_for_good(disk(3)) && !scene.catalogue.is_leaving(disk(3)));
    assert_eq!(scene.catalogue.groups_on(disk(3)).count(), 0);
    assert_refused(
        admission::disk_removal(&scene.catalogue, &scene.seen(), &[disk(2)]),
        "its disk is being removed",
    );
}

#[test]
fn the_commands_of_departures_survive_the_log() {
    for command in [
        PlacementCommand::SetFate {
            node: node(1),
            fate: Fate::Retired,
        },
        PlacementCommand::EmptyDisk(disk(1)),
        PlacementCommand::CancelEmptying(disk(1)),
        PlacementCommand::RemoveDisk(disk(1)),
    ] {
        let command: Command = command.into();
        assert_eq!(decode_command(&encode_command(1, &command)).unwrap(), (1, command));
    }
}

#[test]
fn an_outage_names_the_volumes_that_need_the_silent_nodes() {
    let mut scene = Scene::new(5, &[&[1, 2, 4], &[1, 4, 5]]);
    scene.silence(&[4, 5]);
    scene.poll(1);
    let outage: String = scene.planner.findings().outage.clone().unwrap();
    assert!(
        outage.ends_with("without them: v1") && !outage.contains("cluster remove"),
        "{outage}"
    );
}

#[test]
fn a_replica_that_gets_nowhere_is_explained_with_the_time() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    let mut seen: Observation = scene.seen();
    let group: Group<'_> = scene.catalogue.groups().last().unwrap();
    let behind = group.members[2].replica;
    seen.replicas
        .values_mut()
        .for_each(|report| report.lagging = vec![behind]);
    for (at_s, progress, expected) in [
        (0, 7, "nothing has to move"),
        (60, 9, "catching up for at least 60 s"),
        (150, 8, "no progress for at least 90 s"),
    ] {
        seen.replicas.get_mut(&behind).unwrap().progress = progress;
        scene
            .planner
            .note_progress(&scene.catalogue, &seen, Duration::from_secs(at_s));
        let plan: String = scene.planner.explain(&scene.catalogue, &seen, &group).plan;
        assert!(plan.contains(expected), "{plan}");
    }
}

#[test]
fn a_cancelled_replacement_leaves_all_regions_as_they_were() {
    for is_lost in [false, true] {
        let mut scene = Scene::new(4, &[&[1, 2, 3]]);
        let (mut own, empty): (NodeRecord, DiskId) = (record(3), disk(3).region(1));
        own.disks.push(DiskRecord {
            id: empty,
            ..own.disks[0].clone()
        });
        scene.run(Command::RegisterNode(own));
        if is_lost {
            scene.run(Command::GiveUpDisk(disk(3)));
        }
        for old in [disk(3), empty] {
            scene.run(Command::ReplaceDisk { old, new: disk(4) });
        }
        assert!(scene.catalogue.is_out_for_good(empty));
        let stored: Catalogue = reloaded(&scene.catalogue);
        let cancel: Command = PlacementCommand::cancel_replacement(&stored, disk(3)).into();
        scene.run(via_log(&cancel));
        assert_eq!(scene.catalogue.moves().count(), 0);
        for region in [disk(3), empty] {
            let is_spread: Option<bool> = scene.catalogue.replacements.get(&region).map(Replacement::is_spread);
            assert_eq!(is_spread, is_lost.then_some(true));
        }
    }
}

#[test]
fn with_one_new_node_one_retiring_node_becomes_empty_and_the_awaited_one_first() {
    for (awaited, emptied) in [(None, 1), (Some(2), 2), (Some(3), 3)] {
        let mut scene = Scene::new(4, &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
        scene.made();
        (1..=3).for_each(|number| scene.request_drain(number, "retire", true));
        if let Some(number) = awaited {
            scene.request_drain(number, cairn_api::labels::EVICTING_HOLDER, true);
        }
        scene.settle();
        assert_eq!(scene.catalogue.groups_on(disk(emptied)).count(), 0, "{awaited:?}");
        // Three volumes and the meta group.
        let left = (1..=3).filter(|number| *number != emptied);
        let expected: Vec<_> = left.map(|number| (node(number), 4)).collect();
        assert_eq!(Vec::from_iter(scene.planner.findings().unplaced.clone()), expected);
    }
}

#[test]
fn a_replica_is_unplaced_only_while_a_node_would_help() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    scene.made();
    scene.request_drain(3, "retire", true);
    scene.silence(&[1, 2]);
    scene.poll(1);
    assert!(!scene.waiting().is_empty() && scene.planner.findings().unplaced.is_empty());
    scene.silence(&[]);
    scene.poll(1);
    assert_eq!(scene.planner.findings().unplaced[&node(3)], 2);
    scene.run(Command::RegisterNode(record(4)));
    scene.poll(1);
    assert!(scene.planner.findings().unplaced.is_empty());
}
