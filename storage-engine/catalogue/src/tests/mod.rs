//! Properties of the catalogue: numbers are never used twice, what makes no sense is refused, and everything survives its encoding.

mod bin;
mod clones;
mod differences;
mod encryption;
pub(crate) mod fixtures;
mod group_snapshots;
mod indices;
pub(crate) mod replacement;
mod requests;
mod salvage;
mod sharing;
mod snapshots;
mod steps;
mod tenancy;
mod update;

use cairn_api::ids::{ClusterId, GroupId, ReplicaId};
use proptest::prelude::*;

use crate::catalogue::Catalogue;
use crate::change::{Outcome, Refusal};
use crate::codec;
use crate::command::Command;
use crate::decide::decide;
use crate::records::NodeRecord;
use crate::samples::{add_volume, commands, found, node, record, run, sample};
use crate::tests::fixtures::{assert_refused, create_volume, delete_volume, reloaded, replica_dropped};
use crate::tests::replacement::check_counts;

#[test]
fn numbers_start_after_the_meta_members_and_are_never_reused() {
    let mut catalogue = sample(3);
    let first = add_volume(&mut catalogue, "one", 4096, &[1, 2, 3]);
    assert_eq!(first, GroupId(2));
    let replicas: Vec<u64> = catalogue.volumes[&first]
        .replicas
        .iter()
        .map(|replica| replica.id.get())
        .collect();
    assert_eq!(replicas, [4, 5, 6]);
    run(&mut catalogue, &delete_volume(first)).unwrap();
    for replica in replicas {
        let report = replica_dropped(first, ReplicaId(replica));
        run(&mut catalogue, &report).unwrap();
        run(&mut catalogue, &report).unwrap();
    }
    assert!(catalogue.volumes.is_empty());
    let second = add_volume(&mut catalogue, "one", 4096, &[1]);
    assert_eq!(
        (second, catalogue.volumes[&second].replicas[0].id),
        (GroupId(3), ReplicaId(7))
    );
}

#[test]
fn creating_again_is_the_same_volume_and_a_difference_is_named() {
    let mut catalogue = sample(3);
    let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    assert_eq!(add_volume(&mut catalogue, "v", 8192, &[3, 2, 1]), group);
    let other = create_volume("v", 4096, &[1], None);
    let message = decide(&catalogue, &other).unwrap_err().to_string();
    assert!(
        message.contains("size is 8 KiB, not 4 KiB") && message.contains("3 replicas, not 1"),
        "{message}"
    );
}

#[test]
fn hopeless_requests_are_refused_by_name() {
    let catalogue = sample(3);
    let create = |name: &str, size_bytes, places: &[u8]| create_volume(name, size_bytes, places, None);
    for (command, part) in [
        (create("Upper", 4096, &[1]), "name is 'Upper'"),
        (create("", 4096, &[1]), "name is ''"),
        (create("v", 4095, &[1]), "size_bytes is '4095'"),
        (create("v", 0, &[1]), "size_bytes is '0'"),
        (create("v", 4096, &[1, 2]), "replicas is '2'"),
        (create("v", 4096, &[1, 1, 2]), "never share a node"),
        (create("v", 4096, &[77]), "not in the catalogue"),
        (delete_volume(GroupId(9)), "no volume 9"),
        (
            Command::RegisterNode(NodeRecord {
                name: "n1".to_owned(),
                ..record(8)
            }),
            "node name 'n1' belongs to",
        ),
        (
            Command::RegisterNode(NodeRecord {
                disks: record(1).disks,
                ..record(8)
            }),
            "belongs to node 'n1'",
        ),
    ] {
        assert_refused(decide(&catalogue, &command), part);
    }
    assert!(matches!(
        decide(&Catalogue::default(), &create("v", 4096, &[1])),
        Err(Refusal::Precondition(_))
    ));
}

#[test]
fn a_second_cluster_is_refused_and_the_same_one_is_done_already() {
    let mut catalogue = sample(3);
    assert_eq!(run(&mut catalogue, &found(3)), Ok(Outcome::Done));
    let Command::FoundCluster {
        name, nodes, members, ..
    } = found(3)
    else {
        unreachable!()
    };
    let other = Command::FoundCluster {
        id: ClusterId::from_bytes([8; 16]),
        name,
        nodes,
        members,
    };
    assert!(matches!(run(&mut catalogue, &other), Err(Refusal::Exists(_))));
}

#[test]
fn a_disk_that_a_node_does_not_report_stays_its_own() {
    let mut catalogue = sample(3);
    let moved = NodeRecord {
        data_address: "127.0.0.1:1".to_owned(),
        disks: Vec::new(),
        ..record(2)
    };
    run(&mut catalogue, &Command::RegisterNode(moved)).unwrap();
    let known = &catalogue.nodes[&node(2)];
    assert_eq!((known.data_address.as_str(), known.disks.len()), ("127.0.0.1:1", 1));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn every_command_and_catalogue_survives_its_encoding(log in commands()) {
        let mut catalogue = sample(3);
        for (request, command) in log.iter().enumerate() {
            let data = codec::encode_command(request as u64, command);
            prop_assert_eq!(codec::decode_command(&data).unwrap(), (request as u64, command.clone()));
            let _ = run(&mut catalogue, command);
            check_counts(&catalogue);
        }
        prop_assert_eq!(reloaded(&catalogue), catalogue);
    }

    #[test]
    fn bytes_that_are_no_command_are_refused_without_a_panic(data in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = codec::decode_command(&data);
        let _ = codec::decode_catalogue(&data);
    }
}
