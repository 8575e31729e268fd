//! Releases beside other workers. One party is paused before each of its calls in turn, while the others go on.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::copies::{Run, promote, volumes};
use super::sites::{Content, Disk, Model};
use crate::Result;
use crate::mutation::{Mutation, SEEDED};
use crate::replication::{Journal, Replicator, Settings, Site, release};

/// Runs `job` in the west, with `meanwhile` before its call number `pause`. Returns whether it got so far.
fn interleave(
    run: &Run,
    pause: usize,
    job: impl Fn(Replicator<'_>) -> Result<()>,
    meanwhile: impl Fn() + Sync,
) -> bool {
    let calls: AtomicUsize = AtomicUsize::new(0);
    let site: Model<'_> = Model {
        before_call: &|| {
            if calls.fetch_add(1, Ordering::Relaxed) == pause {
                meanwhile();
            }
        },
        ..run.model("west", 0)
    };
    drop(job(Replicator {
        journal: &Journal::new(run.world.repository(0), "shop").unwrap(),
        site: &site,
    }));
    calls.load(Ordering::Relaxed) > pause
}

/// The east writes and sends a round, whose content is returned.
fn send(run: &Run) -> [Content; 2] {
    run.write("east", 60);
    run.at("east", 0, |copy| copy.step(true)).unwrap();
    run.contents("east")
}

/// A worker in the west is killed after its first write.
fn follow_halfway(run: &Run) {
    let copied = || run.clusters.lock().unwrap().copied_blocks;
    let before: usize = copied();
    let site: Model<'_> = Model {
        before_call: &|| {
            if copied() > before {
                run.world.state().lives.insert(0, 0);
            }
        },
        ..run.model("west", 0)
    };
    drop(
        Replicator {
            journal: &Journal::new(run.world.repository(0), "shop").unwrap(),
            site: &site,
        }
        .step(true),
    );
    run.world.state().lives.clear();
}

fn released(run: &Run) -> [Content; 2] {
    release(&run.model("west", 0), &volumes()).unwrap();
    run.contents("west")
}

fn synced() -> Run {
    let run: Run = Run::new(2);
    run.sync();
    run
}

#[test]
fn a_paused_standby_worker_does_not_cost_a_primary_its_writes() {
    for pause in 0.. {
        let run: Run = synced();
        send(&run);
        if !interleave(
            &run,
            pause,
            |copy| copy.step(true),
            || {
                run.at("west", 0, |copy| promote(copy, true)).unwrap();
                run.write("west", 20);
            },
        ) {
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
            let run: Run = synced();
            let whole: [Content; 2] = send(&run);
            let job = |copy: Replicator<'_>| {
                if is_promoted {
                    promote(copy, true)
                } else {
                    copy.step(true)
                }
            };
            if !interleave(&run, pause, job, || {
                run.at("east", 0, |copy| promote(copy, true)).unwrap();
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
                let run: Run = synced();
                let whole: [Content; 2] = run.contents("west");
                send(&run);
                interleave(
                    &run,
                    pause,
                    |copy| release(copy.site, &volumes()).map(drop),
                    || follow_halfway(&run),
                )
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
        let run: Run = synced();
        send(&run);
        if !interleave(&run, pause, |copy| copy.step(true), || drop(released(&run))) {
            break;
        }
        assert!(
            run.clusters
                .lock()
                .unwrap()
                .disks
                .values()
                .all(|disk| disk.token.is_none()),
            "paused at call {pause}"
        );
    }
}

#[test]
fn a_released_volume_that_has_left_the_group_does_not_block_a_promotion() {
    let run: Run = synced();
    run.at("east", 0, |copy| {
        copy.configure(&Settings {
            volumes: ["data".to_owned()].into(),
            ..copy.journal.role()?.settings
        })
    })
    .unwrap();
    release(&run.model("west", 0), &["wal".to_owned()].into()).unwrap();
    run.at("west", 0, |copy| promote(copy, true)).unwrap();
    assert!(!run.model("west", 0).is_fenced("data").unwrap());
}

#[test]
fn an_undeleted_former_primary_keeps_its_unsent_writes() {
    let (run, key): (Run, (&str, String)) = (synced(), ("east", "data".to_owned()));
    run.write("east", 9);
    let deleted: Disk = run.clusters.lock().unwrap().disks.remove(&key).unwrap();
    run.at("west", 0, |copy| promote(copy, true)).unwrap();
    run.sync();
    run.clusters.lock().unwrap().disks.insert(key, deleted);
    run.sync();
    assert!(run.contents("east") == run.contents("west"));
    assert_eq!(run.world.state().violations.first(), None);
}

#[test]
fn a_salvaged_standby_gets_its_round_back_without_the_primary() {
    let run: Run = synced();
    for (_, disk) in run
        .clusters
        .lock()
        .unwrap()
        .disks
        .iter_mut()
        .filter(|(key, _)| key.0 == "west")
    {
        (disk.head, disk.snapshots) = Default::default();
    }
    release(&run.model("west", 0), &volumes()).unwrap_err();
    run.at("west", 0, |copy| copy.step(true)).unwrap();
    assert!(released(&run) == run.contents("east"));
}
