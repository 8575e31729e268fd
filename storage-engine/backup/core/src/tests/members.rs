//! Volumes that leave a copy, or come back into it, while a request is interrupted or a cluster is promoted.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::copies::{Run, after_each_killed_download, settings};
use super::sites::{Disk, Model, content, roles};
use crate::replication::{DIVERGED_PREFIX, Journal, Phase, Replicator, Role, Settings};
use crate::{Error, Result};

type Request = fn(Replicator<'_>) -> Result<()>;

/// Each takes the volume `wal` out of a copy with leases.
const REMOVALS: [Request; 2] = [
    |copy| copy.delete(false).map(drop),
    |copy| {
        copy.configure(&Settings {
            volumes: ["data".to_owned()].into(),
            ..settings(30)
        })
    },
];

fn wal(run: &Run, site: &'static str) -> Disk {
    run.clusters().disks[&(site, "wal".to_owned())].clone()
}

/// Kills each removal at each of its requests in turn.
fn after_each_kill(check: impl Fn(&Run, Request, &str)) {
    for (number, removal) in REMOVALS.into_iter().enumerate() {
        for life in 1.. {
            let run = Run::leased(8, 30);
            run.sync();
            let removed = run.killed_at(life, |run| run.at("east", 0, removal));
            while run.world.state().land_late_request() {}
            check(&run, removal, &format!("removal {number}, killed at request {life}"));
            if removed.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn a_volume_keeps_its_lease_for_as_long_as_the_role_promises_it() {
    after_each_kill(|run, _, case| {
        if roles(&run.world).pop().is_some_and(|role| role.phase != Phase::Deleted) {
            run.promote("west", true);
        }
        assert_eq!(run.violation(), None, "{case}");
    });
}

#[test]
fn a_repeated_removal_frees_its_volumes_also_after_their_leases_have_expired() {
    for pause_s in [0, 3600] {
        after_each_kill(|run, removal, case| {
            run.clusters().pass(pause_s);
            run.at("east", 0, removal).unwrap();
            let left: Disk = wal(run, "east");
            assert!(left.is_dismissed && left.snapshots.is_empty(), "{case}");
            assert_eq!((left.token, left.lease_end_s), (None, None), "{case}");
        });
    }
}

#[test]
fn a_worker_finishes_a_removal_however_often_it_is_killed() {
    after_each_kill(|run, _, case| {
        let is_removed: bool = roles(&run.world).len() > 1;
        run.clusters().pass(3600);
        for life in 1..30 {
            run.world.state().lives.insert(0, life);
            drop(run.at("east", 0, |copy| copy.step(false)));
        }
        run.world.state().lives.clear();
        let left: Disk = wal(run, "east");
        assert_eq!((left.is_dismissed, left.token), (is_removed, None), "{case}");
    });
}

#[test]
fn a_name_in_use_is_a_conflict_unless_the_same_copy_is_to_be_kept() {
    let run = Run::leased(8, 30);
    let repeated: Result<()> = run.at("east", 0, |copy| copy.create(&settings(30)));
    let changed: Result<()> = run.at("east", 0, |copy| copy.create_or_keep(&settings(60)));
    assert!(matches!(
        (repeated, changed),
        (Err(Error::Conflict(_)), Err(Error::Conflict(_)))
    ));
    run.at("east", 0, |copy| copy.create_or_keep(&settings(30))).unwrap();
    assert!(!wal(&run, "east").is_dismissed);
}

#[test]
fn a_creation_that_another_worker_has_overtaken_dismisses_no_member() {
    let run = Run::leased(8, 30);
    let (other, has_paused): (Settings, AtomicBool) = (settings(60), AtomicBool::new(false));
    let at = |site: &Model<'_>, job: &dyn Fn(Replicator<'_>) -> Result<()>| {
        let journal: &Journal = &Journal::new(run.world.repository(0), "other").unwrap();
        job(Replicator { journal, site })
    };
    let paused = Model {
        before_call: &|| {
            if !has_paused.swap(true, Relaxed) {
                let sent = |copy: Replicator<'_>| copy.create(&other).and_then(|()| copy.step(true));
                at(&run.model("east", 0), &sent).unwrap();
                let taken = |copy: Replicator<'_>| copy.promote(copy.prepare_promotion(true)?.unwrap());
                at(&run.model("west", 0), &taken).unwrap();
            }
        },
        ..run.model("east", 0)
    };
    let overtaken: Result<()> = at(&paused, &|copy| copy.create(&settings(90)));
    assert!(matches!(overtaken, Err(Error::Conflict(_))) && !wal(&run, "east").is_dismissed);
}

#[test]
fn a_standby_that_has_missed_the_promotion_stays_fenced_wherever_its_download_was_killed() {
    after_each_killed_download(|run, _, life| {
        while run.world.state().land_late_request() {}
        let key: (&str, String) = ("west", "wal".to_owned());
        let binned: Disk = run.clusters().disks.remove(&key).unwrap();
        run.promote("west", true);
        run.clusters().disks.insert(key, binned);

        let requests: [Request; 2] = [|copy| copy.step(true), |copy| copy.demote(true)];
        for request in requests {
            assert!(matches!(run.at("west", 0, request), Err(Error::Locked(_))), "{life}");
        }
        let role: Role = roles(&run.world).pop().unwrap();
        assert!(wal(run, "west").token.is_some() && role.phase == Phase::Primary);
    });
}

fn has_diverged(run: &Run, site: &'static str) -> bool {
    wal(run, site)
        .snapshots
        .keys()
        .any(|name| name.starts_with(DIVERGED_PREFIX))
}

/// Both clusters have a round, without the lost blocks that a seed may bring.
fn synced_without_losses() -> Run {
    let run = Run::new(2);
    for disk in run.clusters().disks.values_mut() {
        disk.head.write(0..230, 7);
        disk.seen = content(&disk.head);
    }
    run.sync();
    run
}

fn delete_snapshots_of_wal(run: &Run) {
    run.with_disk("east", "wal", |disk| disk.snapshots.clear());
}

#[test]
fn a_standby_keeps_no_snapshot_of_what_another_lineage_begins_with() {
    let run: Run = synced_without_losses();
    delete_snapshots_of_wal(&run);
    run.sync();
    assert!(run.contents("east") == run.contents("west") && !has_diverged(&run, "west"));
}

#[test]
fn a_former_primary_without_the_snapshot_of_its_round_keeps_one_only_for_later_writes() {
    for writes in [0, 5] {
        let run: Run = synced_without_losses();
        (0..writes).for_each(|_| run.write("east", 30));
        delete_snapshots_of_wal(&run);
        run.promote("west", true);
        for site in ["west", "east"] {
            run.step(site).unwrap();
        }
        assert_eq!(has_diverged(&run, "east"), writes > 0);
        assert_eq!(run.violation(), None);
    }
}
