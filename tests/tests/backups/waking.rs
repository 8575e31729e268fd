//! Which targets a volume is woken from.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{MIB, Running, wait};

use crate::sites::TIMEOUT;
use crate::user::{add_vault, cairn, files, noisy, read, typed};

#[test]
fn a_volume_stays_asleep_without_its_target_and_wakes_from_one_for_all_clusters() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "v", MIB)?;
        add_vault(cluster)?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault"))?;
        let [targets, away]: [PathBuf; 2] = ["backup-targets", "away"].map(|name| cluster.dir().join(name));
        let own: Option<PathBuf> = files(&targets).into_iter().find(|file| file.ends_with("vault.json"));
        fs::rename(own.context("no target")?, &away)?;
        cairn(cluster, "volume wake v").exits_with(3, &["vault"])?;
        ensure!(cluster.volume("v")?["asleep"] == true);

        // Where a target goes that is added while no cluster answers.
        fs::rename(away, targets.join("vault.json"))?;
        let _worker = Running(cairn(cluster, "backup serve").start()?);
        ensure!(wait::until("it wakes", TIMEOUT, || read(cluster, "v"))? == data);
        Ok(())
    })
}
