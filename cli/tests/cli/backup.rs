//! `cairn backup restore`, when the creation of the volume fails.

use std::fs;
use std::process::Command;

use tonic::Code::{FailedPrecondition, Internal, Unavailable};

use crate::engines::member;
use crate::run::cairn;

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/tests/backups/format-1.tar.xz");

#[test]
fn the_backup_stays_held_if_any_attempt_may_have_made_the_volume() {
    for (errors, holds) in [
        (vec![FailedPrecondition], 0),
        (vec![Internal], 1),
        (vec![FailedPrecondition, Unavailable], 1),
    ] {
        let (dir, fake) = (tempfile::tempdir().unwrap(), member());
        assert!(
            Command::new("tar")
                .args(["-xf", STORED])
                .current_dir(&dir)
                .status()
                .unwrap()
                .success()
        );
        let succeeds = |words: &str| {
            cairn()
                .args(format!("--engine {} backup {words}", fake.address).split(' '))
                .env("CAIRN_CONFIG", dir.path().join("config.toml"))
                .current_dir(&dir)
                .output()
                .unwrap()
                .status
                .success()
        };
        fake.state().creation_errors.clone_from(&errors);
        assert!(succeeds("target add old dir repository --recovery-key-file key") && !succeeds("restore old/data new"));
        assert_eq!(
            fs::read_dir(dir.path().join("repository/holds/data")).unwrap().count(),
            holds,
            "{errors:?}"
        );
    }
}
