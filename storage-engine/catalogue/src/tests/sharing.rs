//! What holds after any changes of a volume's sharing.

use cairn_api::ids::GroupId;
use cairn_api::iscsi::{Credential, Export, Portal};
use proptest::prelude::*;

use crate::samples::{add_volume, run, sample};
use crate::tests::fixtures::via_log;
use crate::{Catalogue, Command, FenceStage, MountFence, Sharer, Sharing, SharingChange, codec};

fn export(initiator: &str, secret: &str, mutual: &str) -> SharingChange {
    let credential = |secret: &str| {
        Some(Credential {
            user: "host".to_owned(),
            secret: secret.to_owned(),
        })
    };
    SharingChange::Export(Some(Box::new(Export {
        id: 0,
        target: "iqn.2026-12.test:disk".to_owned(),
        initiators: vec![initiator.to_owned()],
        chap: credential(secret),
        mutual_chap: credential(mutual),
        portals: vec![Portal {
            port: 2,
            node: "n1".to_owned(),
            address: "[::1]:3260".to_owned(),
        }],
        has_naa6: true,
    })))
}

fn mount(node: &str, generation: u64, stage: FenceStage) -> SharingChange {
    SharingChange::Mount(MountFence {
        node: node.to_owned(),
        generation,
        stage: stage.into(),
    })
}

fn recorded(node: &str, generation: u64, is_writable: bool) -> SharingChange {
    let node = Sharer {
        name: node.to_owned(),
        generation,
    };
    SharingChange::RecordMount { node, is_writable }
}

#[test]
fn a_mount_is_recorded_until_it_is_unmounted_or_fenced() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "files", 4096, &[1, 2, 3]);
    for (change, expected) in [
        (recorded("a", 10, true), "a"),
        (recorded("b", 10, true), "ab"),
        (recorded("b", 9, false), "ab"),
        (recorded("b", 11, false), "a"),
        (mount("a", 1, FenceStage::Begun), "a"),
        (mount("a", 1, FenceStage::Complete), ""),
        (mount("a", 1, FenceStage::Remounted), ""),
        (recorded("a", 20, true), "a"),
        // A late repetition of the old mount's fence.
        (mount("a", 1, FenceStage::Complete), "a"),
    ] {
        run(&mut catalogue, &Command::Share(group, change.clone())).unwrap();
        let mounts: &[Sharer] = &catalogue.volumes[&group].sharing.mounts;
        let nodes: String = mounts.iter().map(|own| own.name.as_str()).collect();
        assert_eq!(nodes, expected, "{change:?}");
    }
}

fn change() -> impl Strategy<Value = SharingChange> {
    (0..18, "[abc]", 1..3_u64, 0..12_u64).prop_map(|(kind, name, generation, term)| {
        let client = Sharer { name, generation };
        match kind {
            0..4 => SharingChange::Attach {
                client,
                instead_of: term % (generation + 1),
            },
            4..7 => SharingChange::TakeOver(client),
            7 => SharingChange::Detach((term > 2).then_some(client)),
            8 => export("eui.01", "twelve bytes", "twelve others"),
            9 => SharingChange::Serve { engine: client, term },
            10 => mount(&client.name, generation, FenceStage::Begun),
            11 => mount(&client.name, generation, FenceStage::Complete),
            12 => mount(&client.name, generation, FenceStage::Remounted),
            13 => SharingChange::MovePortal {
                node: format!("n{generation}"),
                address: client.name,
            },
            14 => SharingChange::Read(client),
            15 => recorded(&client.name, generation, term > 3),
            _ => SharingChange::Export(None),
        }
    })
}

proptest! {
    #[test]
    fn each_writer_has_its_own_term_and_every_change_is_idempotent(changes in proptest::collection::vec(change(), 0..60)) {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "vm", 4096, &[1, 2, 3]);
        for change in changes {
            let (before, command): (Sharing, Command) = (catalogue.volumes[&group].sharing.clone(), Command::Share(group, change.clone()));
            prop_assert_eq!(&via_log(&command), &command);
            let is_done: bool = run(&mut catalogue, &command).is_ok();
            let after: Sharing = codec::decode_volume(&codec::encode_volume(&catalogue.volumes[&group])).unwrap().sharing;
            prop_assert_eq!(run(&mut catalogue, &command).is_ok(), is_done);
            prop_assert_eq!(&catalogue.volumes[&group].sharing, &after);
            prop_assert!(after.readers.is_empty() || (after.writer.is_none() && after.iscsi.is_none()));
            prop_assert!(after.term >= before.term + u64::from(after.writer != before.writer));
            prop_assert!(after.other.is_none() || (after.writer.is_some() && after.iscsi.is_none()));
            for earlier in &before.fences {
                let later: Option<(u64, i32)> = after.fence_of(&earlier.node).map(|own| (own.generation, own.stage));
                prop_assert!(later >= Some((earlier.generation, earlier.stage)));
            }
            if matches!(change, SharingChange::TakeOver(_)) && after.writer != before.writer {
                prop_assert!(before.has_successor && after.has_successor == before.writer_returns && after.writer == before.other);
            }
        }
    }
}

#[test]
fn fences_of_members_outlast_any_number_of_former_nodes_and_the_end_of_an_export() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "files", 4096, &[1, 2, 3]);
    let nodes = ["n1".to_owned()]
        .into_iter()
        .chain((0..200).map(|number| format!("spot-{number}")));
    let fences = nodes.map(|node| mount(&node, 1, FenceStage::Complete));
    for change in fences.chain([export("eui.01", "twelve bytes", "twelve others")]) {
        run(&mut catalogue, &Command::Share(group, change)).unwrap();
    }
    let mut sharing: Sharing = catalogue.volumes[&group].sharing.clone();
    sharing.end();
    assert_eq!(sharing.fences.len(), 64);
    assert_eq!(
        ["n1", "spot-0", "spot-199"].map(|node| sharing.fence_of(node).is_some()),
        [true, false, true]
    );
}

#[test]
fn a_volume_keeps_the_type_of_identifier_that_its_first_export_had() {
    let asking_for = |has_naa6: bool| match export("eui.01", "twelve bytes", "twelve others") {
        SharingChange::Export(Some(own)) => SharingChange::Export(Some(Box::new(Export { has_naa6, ..*own }))),
        other => other,
    };
    for first in [false, true] {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "disk", 4096, &[1, 2, 3]);
        let end: SharingChange = SharingChange::Export(None);
        for change in [asking_for(first), asking_for(!first), end, asking_for(!first)] {
            run(&mut catalogue, &Command::Share(group, change)).unwrap();
            let export: Option<&Export> = catalogue.volumes[&group].sharing.iscsi.as_deref();
            assert!(export.is_none_or(|export| export.has_naa6 == first));
        }
    }
}

#[test]
fn bad_names_and_weak_secrets_are_refused_without_showing_a_secret() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "vm", 4096, &[1, 2, 3]);
    for (change, words) in [
        (export("host-1", "hidden value 1", "hidden value 2"), "begins with iqn."),
        (export("iqn.a,iqn.b", "hidden value 1", "hidden value 2"), "commas"),
        (export("iqn.a", "hidden", "hidden value 2"), "'6 bytes'"),
        (export("iqn.a", "hidden value 1", "hidden value 1"), "a different one"),
    ] {
        let refusal = format!("{change:?}")
            + &run(&mut catalogue, &Command::Share(group, change))
                .unwrap_err()
                .to_string();
        assert!(refusal.contains(words) && !refusal.contains("hidden"), "{refusal}");
    }
}
