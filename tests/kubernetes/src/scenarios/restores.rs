//! The restores of the page on disaster recovery, in the namespace `default` instead of `shop`.

use std::fs;

use anyhow::{Context, Result, ensure};
use cairn_tests::manual::DISASTER_RECOVERY;
use cairn_tests::s3;

use crate::cluster::Cluster;

/// Imports the oldest backup of a volume as the VolumeSnapshot `rescue`, in a manifest of that name.
pub(super) fn import(cluster: &Cluster, target: &str, volume: &str) -> Result<()> {
    DISASTER_RECOVERY.follow("Restore one PVC from a backup", |page| {
        page.replace("shop", "default")?;
        page.replace("vault", target)?;
        ensure!(
            !cluster.run(&page.command("get backups")?)?.is_empty(),
            "no Backup is listed"
        );
        let listed: String = cluster.run(&page.command("backup list")?)?;
        let handle: Option<&str> = listed.split_whitespace().find(|word| word.contains(volume));
        page.replace(
            "TARGET/VOLUME@NAME",
            handle.with_context(|| format!("no backup of {volume}: {listed}"))?,
        )?;
        cluster.apply("rescue", &page.file()?)
    })
}

/// Restores all PVCs with only the manifest of the BackupTarget `vault`, and its recovery key in base64.
pub(super) fn all_claims(cluster: &Cluster, target: &str, recovery_key: &str) -> Result<()> {
    fs::write(cluster.commands().join("target.yaml"), target)?;
    cluster.run(&format!("echo {recovery_key} | base64 -d >vault.key"))?;
    DISASTER_RECOVERY.follow("Restore a lost cluster from backups", |page| {
        page.replace("KEY_ID=...", &format!("KEY_ID={}", s3::KEY_ID))?;
        page.replace("ACCESS_KEY=...", &format!("ACCESS_KEY={}", s3::SECRET))?;
        for words in ["create secret", "apply", "wait"] {
            cluster.run(&page.command(words)?)?;
        }
        page.skip("kubectl create namespace shop", "the PVCs are in the namespace default")?;
        page.replace("shop", "default")?;
        page.run_rest(|line| cluster.run(line)).map(drop)
    })
}
