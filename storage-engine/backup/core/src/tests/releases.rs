//! Releases beside other workers. One party is paused before each of its calls in turn, while the others go on.

use super::copies::{Run, promote, volumes};
use super::sites::{Content, Disk};
use crate::mutation::{Mutation, SEEDED};
use crate::replication::{Replicator, Settings, Site, release};

/// The east writes and sends a round, whose content is returned.
fn send(run: &Run) -> [Content; 2] {
    run.write("east", 60);
    run.step("east").unwrap();
    run.contents("east")
}

/// A worker in the west is killed after its first write.
fn follow_halfway(run: &Run) {
    let copied = || run.clusters().copied_blocks;
    let before: usize = copied();
    let kill = || {
        if copied() > before {
            run.world.state().lives.insert(0, 0);
        }
    };
    drop(run.hooked("west", &kill, |copy| copy.step(true)));
    run.world.state().lives.clear();
}

fn released(run: &Run) -> [Content; 2] {
    release(&run.model("west", 0), &volumes()).unwrap();
    run.contents("west")
}

#[test]
fn a_paused_standby_worker_does_not_cost_a_primary_its_writes() {
    for pause in 0.. {
        let run = Run::synced(2);
        send(&run);
        let take_over = || {
            run.promote("west", true);
            run.write("west", 20);
        };
        if !run.interleave("west", pause, |copy| copy.step(true), take_over) {
            break;
        }
        let written: [Content; 2] = run.contents("west");
        // As when the lease ends.
        volumes()
            .iter()
            .for_each(|volume| drop(run.model("west", 0).fence(volume, true)));
        assert!(released(&run) == written, "paused at call {pause}");
    }
}

#[test]
fn a_paused_worker_does_not_make_half_a_round_pass_for_a_whole_one() {
    for is_promoted in [false, true] {
        for pause in 0.. {
            let run = Run::synced(2);
            let whole: [Content; 2] = send(&run);
            let job = |copy: Replicator<'_>| {
                if is_promoted {
                    promote(copy, true)
                } else {
                    copy.step(true)
                }
            };
            if !run.interleave("west", pause, job, || {
                run.promote("east", true);
                run.sync();
                send(&run);
                follow_halfway(&run);
            }) {
                break;
            }
            assert!(
                [whole, run.contents("east")].contains(&released(&run)),
                "paused at call {pause}"
            );
        }
    }
}

#[test]
fn a_worker_does_not_write_into_a_release() {
    let holds = |mutation: Option<Mutation>| {
        SEEDED.set(mutation);
        (0..)
            .map_while(|pause| {
                let run = Run::synced(2);
                let whole: [Content; 2] = run.contents("west");
                send(&run);
                let job = |copy: Replicator<'_>| release(copy.site, &volumes()).map(drop);
                run.interleave("west", pause, job, || follow_halfway(&run))
                    .then(|| released(&run) == whole)
            })
            .all(|is_whole| is_whole)
    };
    assert!(holds(None));
    assert!(
        !holds(Some(Mutation::DismissedLast)),
        "the seeded mistake is not caught"
    );
}

#[test]
fn a_paused_worker_leaves_released_volumes_open() {
    for pause in 0.. {
        let run = Run::synced(2);
        send(&run);
        if !run.interleave("west", pause, |copy| copy.step(true), || drop(released(&run))) {
            break;
        }
        assert!(
            run.clusters().disks.values().all(|disk| disk.token.is_none()),
            "paused at call {pause}"
        );
    }
}

#[test]
fn a_released_volume_that_has_left_the_group_does_not_block_a_promotion() {
    let run = Run::synced(2);
    run.at("east", 0, |copy| {
        copy.configure(&Settings {
            volumes: ["data".to_owned()].into(),
            ..copy.journal.role()?.settings
        })
    })
    .unwrap();
    release(&run.model("west", 0), &["wal".to_owned()].into()).unwrap();
    run.promote("west", true);
    assert!(!run.model("west", 0).is_fenced("data").unwrap());
}

#[test]
fn an_undeleted_former_primary_keeps_its_unsent_writes() {
    let (run, key): (Run, (&str, String)) = (Run::synced(2), ("east", "data".to_owned()));
    run.write("east", 9);
    let deleted: Disk = run.clusters().disks.remove(&key).unwrap();
    run.promote("west", true);
    run.sync();
    run.clusters().disks.insert(key, deleted);
    run.sync();
    assert!(run.contents("east") == run.contents("west"));
    assert_eq!(run.violation(), None);
}

#[test]
fn a_salvaged_standby_gets_its_round_back_without_the_primary() {
    let run = Run::synced(2);
    for (_, disk) in run.clusters().disks.iter_mut().filter(|(key, _)| key.0 == "west") {
        (disk.head, disk.snapshots) = Default::default();
    }
    release(&run.model("west", 0), &volumes()).unwrap_err();
    run.step("west").unwrap();
    assert!(released(&run) == run.contents("east"));
}
