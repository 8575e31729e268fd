//! Zones, and volumes that follow their users.

use cairn_api::ids::GroupId;

use super::{GIB, Scene};
use crate::planner::admission;
use crate::samples::{disk, node};
use crate::tests::fixtures::FIRST;
use crate::{TenancyCommand, Terms};

#[test]
fn no_move_or_rebuild_leaves_the_zones() {
    let mut scene = Scene::new(7, &[&[1, 2, 5]]);
    scene.zones("ababcde");
    scene.settle();
    let zones = |zones: &str| {
        TenancyCommand::SetTerms(
            FIRST,
            Terms::default(),
            Terms {
                zones: zones.chars().map(String::from).collect(),
                ..Terms::default()
            },
        )
    };
    assert!(admission::zone_change(&scene.catalogue, &scene.seen(), FIRST, &zones("a").into()).is_err());
    scene.run(zones("ab"));
    scene.poll(4000);
    scene.settle();
    assert!(scene.nodes_of(FIRST).iter().all(|own| *own <= 4));
    assert!(admission::requested_move(&scene.catalogue, &scene.seen(), FIRST, node(1), Some(node(6))).is_err());
    assert!(admission::replacement(&scene.catalogue, &scene.seen(), disk(1), disk(6)).is_err());
    scene.lose(&[1]);
    scene.settle();
    assert_eq!(scene.nodes_of(FIRST), [2, 3, 4]);
    scene.lose(&[4]);
    scene.settle();
    scene.assert_waiting("in its zones (a, b)");
}

#[test]
fn data_follows_a_wandering_user_keeps_its_spread_and_comes_to_rest() {
    let mut scene = Scene::new(6, &[&[1, 2, 3][..]; 6]);
    scene.stored_bytes = GIB;
    scene.zones("abcabc");
    scene.settle();
    let all: Vec<GroupId> = scene.catalogue.volumes.keys().copied().collect();
    all.iter().for_each(|group| {
        scene.run(TenancyCommand::SetTerms(
            *group,
            Terms::default(),
            Terms {
                follows: true,
                ..Terms::default()
            },
        ));
    });
    for user in [4, 2, 6, 1, 5, 3] {
        scene.user = Some(node(user));
        scene.poll(1);
        scene.poll(590);
        assert_eq!(
            scene
                .catalogue
                .moves()
                .filter(|(_, own)| own.joining.node == node(user))
                .count(),
            0,
            "too early"
        );
        for _ in 0..4 {
            scene.poll(2000);
            scene.settle();
        }
        assert!(scene.planner.findings().is_at_rest);
        for nodes in all.iter().map(|group| scene.nodes_of(*group)) {
            assert!(
                nodes.contains(&user) && (0..3).all(|zone| nodes.iter().any(|own| own % 3 == zone)),
                "{nodes:?}"
            );
        }
    }
}
