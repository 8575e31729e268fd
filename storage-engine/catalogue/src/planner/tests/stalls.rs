//! Admitted work that makes no progress is reported, with what it waits for.

use std::time::Duration;

use cairn_api::ids::GroupId;

use super::witnesses::with_spare;
use super::{GIB, Scene};
use crate::observation::{Observation, ReplicaReport, ReplicaRole};
use crate::samples::add_volume;
use crate::tests::fixtures::{advance_move, move_replica};
use crate::{Command, MaintenanceCommand, MoveStep};

const VOLUME: GroupId = GroupId::FIRST_VOLUME;

impl Scene {
    /// What is reported as stalled after so many seconds, if all moves and clones have got to `progress`.
    fn stalled_after(&mut self, after_s: u64, progress: u64) -> String {
        self.now += Duration::from_secs(after_s);
        let mut seen: Observation = self.seen();
        for report in seen.replicas.values_mut() {
            report.filled_bytes = progress;
        }
        for (_, own) in self.catalogue.moves() {
            let report = ReplicaReport {
                role: ReplicaRole::Learner,
                progress: progress.into(),
                ..ReplicaReport::default()
            };
            seen.replicas.insert(own.joining.replica, report);
        }
        self.planner.plan(&self.catalogue, &seen, self.now);
        Vec::from_iter(self.planner.findings().stalled.values().cloned()).join("\n")
    }

    #[track_caller]
    fn assert_stalls(&mut self, after_s: u64, words: &str) {
        assert_eq!(self.stalled_after(0, 1), "");
        assert_eq!(self.stalled_after(after_s - 1, 1), "");
        let told = self.stalled_after(1, 1);
        assert!(told.contains(words), "{told}");
    }
}

fn moving() -> Scene {
    let mut scene = Scene::new(4, &[&[1, 2, 3]]);
    scene.made();
    let replica = scene.catalogue.volumes[&VOLUME].replicas[2].id;
    scene.run(move_replica(VOLUME, replica, 4));
    scene
}

#[test]
fn a_move_is_reported_from_when_it_stands_still_until_it_advances() {
    let mut scene = moving();
    scene.assert_stalls(60, "the new replica of volume 'v0' on n4 makes no progress");
    assert!(scene.explain(VOLUME).plan.contains("makes no progress"));
    for progress in 2..30 {
        assert_eq!(scene.stalled_after(50, progress), "", "it is only slow");
    }
    assert_ne!(scene.stalled_after(60, 3), "", "starting over is no progress");
    scene.end_moves();
    assert_eq!(scene.stalled_after(1, 3), "");
}

#[test]
fn a_transfer_that_resumes_is_reported_only_if_it_never_gets_further() {
    let mut scene = moving();
    assert_eq!(scene.stalled_after(0, 1000), "");
    for progress in 0..60 {
        assert_eq!(scene.stalled_after(10, progress), "");
    }
    assert_ne!(scene.stalled_after(10, 60), "");
}

#[test]
fn a_limit_on_rebuilds_and_the_comparison_of_a_large_volume_get_their_time() {
    let mut scene = moving();
    scene.run(MaintenanceCommand::SetRebuilds {
        bytes_per_s: Some(1 << 20),
        is_paused: None,
    });
    scene.assert_stalls(601, "makes no progress");

    let mut scene = Scene::new(4, &[]);
    add_volume(&mut scene.catalogue, "large", 8192 * GIB, &[1, 2, 3]);
    scene.made();
    let replica = scene.catalogue.volumes[&VOLUME].replicas[2].id;
    scene.run(move_replica(VOLUME, replica, 4));
    let joining = scene.catalogue.moves().next().unwrap().1.joining.replica;
    for step in [MoveStep::Join, MoveStep::CatchUp, MoveStep::Switch] {
        scene.run(advance_move(VOLUME, joining, step, scene.catalogue.applied));
    }
    scene.assert_stalls(600 + 8192, "makes no progress");
}

#[test]
fn a_move_names_its_source_or_its_missing_node() {
    let mut scene = moving();
    scene.has_lost_blocks = true;
    scene.assert_stalls(20, "volume 'v0' has lost blocks");
    let mut scene = moving();
    scene.silence(&[4]);
    scene.assert_stalls(
        20,
        "does not answer: bring that node back, or run `cairn cluster remove n4`",
    );
}

#[test]
fn a_removal_names_the_replica_that_it_waits_for() {
    let mut scene = with_spare();
    let going = vec![scene.catalogue.volumes[&VOLUME].replicas[2].id];
    scene.run(Command::SetReplicas {
        group: VOLUME,
        coming: Vec::new(),
        going,
    });
    scene.silence(&[2]);
    scene.assert_stalls(20, "on n3 makes no progress, since the replica on n2 does not answer");
}

#[test]
fn a_flattening_is_watched_at_once_and_names_the_disk_or_the_replica_that_it_waits_for() {
    let cloned = || {
        let mut scene = with_spare();
        scene.poll(0);
        scene.clone_of(VOLUME, "clone");
        assert!(scene.planner.is_plan_due(&scene.catalogue, scene.now));
        scene
    };
    let mut scene = cloned();
    scene.written.insert(VOLUME, 15 * GIB / 2);
    scene.assert_stalls(20, "of volume 'clone' makes no progress, since its disk on n1 has only");
    let mut scene = cloned();
    scene.silence(&[2]);
    scene.assert_stalls(20, "n2 does not answer, and the witness's space is left to writes");
    assert_eq!(scene.stalled_after(20, 2), "");
}

#[test]
fn work_without_a_quorum_is_not_reported_twice() {
    let mut scene = moving();
    scene.silence(&[1, 2]);
    for _ in 0..3 {
        assert_eq!(scene.stalled_after(600, 1), "");
    }
}
