//! Swapping a voter: a promotion and a removal in one command.

use std::time::Duration;

use cairn_api::ids::ReplicaId;
use cairn_core::event::{Command, CommandError, CommandReply, GroupStatus};
use cairn_sim::cluster::{MILLISECOND, Setup};

use super::{Scene, VOLUME, newcomer};

/// Replica 1 on node 0 leads, and replica 4 is a learner that has caught up.
fn with_learner(seed: u64, voters: usize) -> Scene {
    let mut scene: Scene = Scene::with(Setup::new(seed).with_nodes(5), voters);
    scene.add_learner(newcomer(4, 3));
    assert_eq!(scene.cluster.leader(VOLUME), Some(0));
    scene
}

fn swap(remove: u64) -> Command {
    Command::SwapMember {
        group: VOLUME,
        promote: ReplicaId(4),
        remove: ReplicaId(remove),
    }
}

fn ask(scene: &mut Scene, remove: u64) -> Result<CommandReply, CommandError> {
    scene.cluster.run(Duration::from_millis(300));
    let leader: usize = scene.cluster.await_leader(VOLUME, Duration::from_secs(10));
    scene.cluster.command(leader, swap(remove))
}

#[test]
fn the_removal_is_under_way_whenever_there_is_a_voter_more() {
    let mut scene: Scene = with_learner(960, 3);
    scene.cluster.run(Duration::from_secs(1));
    let id = scene.cluster.start_command(0, swap(2));
    let mut seen: u32 = 0;
    while !scene.cluster.nodes[0].command_replies.contains_key(&id) {
        let status: GroupStatus = scene.cluster.status(0, VOLUME);
        if status.membership.voters.len() == 4 {
            assert_eq!(status.last.get(), status.membership.revision.get() + 1);
            seen += 1;
        }
    }
    assert!(seen > 0);
    assert_eq!(scene.cluster.nodes[0].command_replies[&id], Ok(CommandReply::Done));
    assert_eq!(scene.voters(), [1, 3, 4]);
    assert_eq!(ask(&mut scene, 2), Ok(CommandReply::Done), "made already is done");
}

#[test]
fn a_leader_that_leaves_hands_over_first_if_there_is_anybody() {
    for (voters, between, after) in [(3, vec![1, 2, 3], vec![2, 3, 4]), (1, vec![1, 4], vec![4])] {
        let mut scene: Scene = with_learner(961, voters);
        assert!(matches!(ask(&mut scene, 1), Err(CommandError::Refused(_))));
        assert_eq!(scene.voters(), between);
        assert!((0..3).any(|_| ask(&mut scene, 1).is_ok()));
        assert_eq!(scene.voters(), after);
    }
}

#[test]
fn nobody_is_promoted_for_a_removal_that_makes_no_sense() {
    let mut scene: Scene = with_learner(962, 3);
    for remove in [4, 9] {
        assert!(matches!(ask(&mut scene, remove), Err(CommandError::Refused(_))));
        assert_eq!(scene.voters(), [1, 2, 3]);
    }
}

#[test]
fn the_next_leader_ends_a_swap_that_was_interrupted() {
    for moment in 1..6 {
        let mut scene: Scene = with_learner(963, 3);
        scene.cluster.start_command(0, swap(2));
        scene.load.run(&mut scene.cluster, moment * MILLISECOND / 2);
        scene.cluster.crash(0);
        assert!((0..5).any(|_| ask(&mut scene, 2).is_ok()), "moment {moment}");
        assert_eq!(scene.voters(), [1, 3, 4]);
    }
}
