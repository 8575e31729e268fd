//! An encrypted volume meets an unencrypted one of its name in the other cluster.

use super::copies::Run;
use super::sites::{Content, Disk, content};
use crate::Error;

fn key(site: &'static str) -> (&'static str, String) {
    (site, "wal".to_owned())
}

/// Replaces one volume of the primary with a new, encrypted one, and sends a round.
fn encrypt(run: &Run, site: &'static str) {
    run.with_disk(site, "wal", |disk| {
        *disk = Disk {
            since: disk.since,
            is_encrypted: true,
            ..Disk::default()
        };
    });
    (0..8).for_each(|_| run.write(site, 30));
    run.step(site).unwrap();
}

#[test]
fn an_unencrypted_standby_is_refused_until_it_is_deleted() {
    for (primary, standby) in [("east", "west"), ("west", "east")] {
        let run = Run::synced(2);
        if primary == "west" {
            run.promote("west", true);
        }
        encrypt(&run, primary);
        let before: [Content; 2] = run.contents(standby);
        assert!(matches!(run.step(standby), Err(Error::Locked(_))), "{standby}");
        assert_eq!(run.contents(standby), before);

        run.clusters().disks.remove(&key(standby));
        run.step(standby).unwrap();
        assert_eq!(run.contents(standby), run.contents(primary));
        assert!(run.clusters().disks[&key(standby)].is_encrypted);
    }
}

#[test]
fn a_forced_promotion_gets_the_last_unencrypted_round() {
    let run = Run::synced(2);
    let before: [Content; 2] = run.contents("west");
    encrypt(&run, "east");
    run.promote("west", true);
    assert_eq!(run.contents("west"), before);
}

#[test]
fn a_standby_that_is_replaced_before_it_is_fenced_gets_nothing() {
    let run = Run::synced(2);
    encrypt(&run, "east");
    run.clusters().disks.remove(&key("west"));
    let replace = || {
        if let Some(disk) = run.clusters().disks.get_mut(&key("west")) {
            disk.is_encrypted = false;
        }
    };
    let followed = run.hooked("west", &replace, |copy| copy.step(true));
    assert!(matches!(followed, Err(Error::Locked(_))));
    assert!(content(&run.clusters().disks[&key("west")].head).is_empty());
}
