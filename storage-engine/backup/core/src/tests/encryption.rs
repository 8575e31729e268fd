//! An encrypted volume meets an unencrypted one of its name in the other cluster.

use super::copies::{Run, promote};
use super::sites::{Content, Disk, Model, content};
use crate::replication::{Journal, Replicator};
use crate::{Error, Result};

fn key(site: &'static str) -> (&'static str, String) {
    (site, "wal".to_owned())
}

/// Replaces one volume of the primary with a new, encrypted one, and sends a round.
fn encrypt(run: &Run, site: &'static str) {
    {
        let mut clusters = run.clusters.lock().unwrap();
        let disk: &mut Disk = clusters.disks.get_mut(&key(site)).unwrap();
        *disk = Disk {
            since: disk.since,
            is_encrypted: true,
            ..Disk::default()
        };
    }
    (0..8).for_each(|_| run.write(site, 30));
    run.at(site, 0, |copy| copy.step(true)).unwrap();
}

fn follow(run: &Run, site: &'static str) -> Result<()> {
    run.at(site, 0, |copy| copy.step(true))
}

fn synced() -> Run {
    let run: Run = Run::new(2);
    run.sync();
    run
}

#[test]
fn an_unencrypted_standby_is_refused_until_it_is_deleted() {
    for (primary, standby) in [("east", "west"), ("west", "east")] {
        let run: Run = synced();
        if primary == "west" {
            run.at("west", 0, |copy| promote(copy, true)).unwrap();
        }
        encrypt(&run, primary);
        let before: [Content; 2] = run.contents(standby);
        assert!(matches!(follow(&run, standby), Err(Error::Locked(_))), "{standby}");
        assert_eq!(run.contents(standby), before);

        run.clusters.lock().unwrap().disks.remove(&key(standby));
        follow(&run, standby).unwrap();
        assert_eq!(run.contents(standby), run.contents(primary));
        assert!(run.clusters.lock().unwrap().disks[&key(standby)].is_encrypted);
    }
}

#[test]
fn a_forced_promotion_gets_the_last_unencrypted_round() {
    let run: Run = synced();
    let before: [Content; 2] = run.contents("west");
    encrypt(&run, "east");
    run.at("west", 0, |copy| promote(copy, true)).unwrap();
    assert_eq!(run.contents("west"), before);
}

#[test]
fn a_standby_that_is_replaced_before_it_is_fenced_gets_nothing() {
    let run: Run = synced();
    encrypt(&run, "east");
    run.clusters.lock().unwrap().disks.remove(&key("west"));
    let site: Model<'_> = Model {
        before_call: &|| {
            let mut clusters = run.clusters.lock().unwrap();
            if let Some(disk) = clusters.disks.get_mut(&key("west")) {
                disk.is_encrypted = false;
            }
        },
        ..run.model("west", 0)
    };
    let copy: Replicator<'_> = Replicator {
        journal: &Journal::new(run.world.repository(0), "shop").unwrap(),
        site: &site,
    };
    assert!(matches!(copy.step(true), Err(Error::Locked(_))));
    assert!(content(&run.clusters.lock().unwrap().disks[&key("west")].head).is_empty());
}
