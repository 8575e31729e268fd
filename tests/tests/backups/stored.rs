//! A repository of each format is kept beside this file, and every later version restores from it and adds to it.

use std::path::Path;

use anyhow::{Result, ensure};
use cairn_tests::Tool;
use cairn_tests::cluster::{alone, with_fresh};

use crate::user::{json, listed, read, restores};

/// From which KiB up to which, and the byte.
type Write = (usize, usize, u8);

/// What was written to a volume of 4 MiB before each backup.
const WRITES: [(&str, &[Write]); 3] = [
    ("monday", &[(0, 1024, 1), (2000, 2100, 2)]),
    ("tuesday", &[(4, 8, 3), (500, 600, 0), (4092, 4096, 4)]),
    ("wednesday", &[(0, 4, 5), (3072, 3328, 1)]),
];

#[test]
fn format_1_restores_and_goes_on() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups/format-1.tar.xz");
        Tool::new("tar")
            .args(["--extract", "--file"])
            .arg(archive)
            .dir(cluster.dir())
            .ok()?;
        json(cluster, "target add old dir repository --recovery-key-file key")?;
        ensure!(listed(cluster, "old")? == WRITES.map(|(name, _)| format!("data@{name}")));
        let mut expected: Vec<u8> = vec![0; 4 << 20];
        for (name, writes) in WRITES {
            writes
                .iter()
                .for_each(|(first, end, byte)| expected[first << 10..end << 10].fill(*byte));
            restores(cluster, &format!("old/data@{name}"), &expected)?;
        }
        json(cluster, "restore old/data copy --replicas 1")?;
        ensure!(
            json(cluster, "create copy --to old")?["backups"][0]["digest"]
                == json(cluster, "verify old/data")?["digest"]
        );
        json(cluster, "delete old/data --force")?;
        cluster.typed("volume delete copy")?;
        json(cluster, "restore old/copy copy")?;
        ensure!(read(cluster, "copy")? == expected);
        Ok(())
    })
}
