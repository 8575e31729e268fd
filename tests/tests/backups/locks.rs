//! A locked backup against the bucket's administrator.

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::s3::Server;

use crate::user::{backup, files, json, listed, noisy, restores};

#[test]
fn a_locked_backup_outlives_whoever_has_the_credentials() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let server = Server::new(cluster.dir())?;
        for (bucket, with_locks) in [("plain", false), ("vault", true)] {
            server.create_bucket(bucket, with_locks)?;
            json(
                cluster,
                &format!(
                    "target add {bucket} s3 {} --recovery-key-file key --reuse-key",
                    server.url(bucket)
                ),
            )?;
        }
        let data: Vec<u8> = noisy(cluster, "data", 2 * MIB)?;
        noisy(cluster, "spare", MIB)?;
        backup(cluster, "create data --to plain --lock 1d").exits_with(2, &["object lock"])?;
        json(cluster, "create data spare --to vault --name open")?;
        // They store nothing new, and have to lock what the first one has stored.
        for rest in ["day --lock 1d", "year --lock 365d", "hour --lock 1h"] {
            json(cluster, &format!("create data --to vault --name {rest}"))?;
        }
        json(cluster, "delete vault/data@open --yes")?;
        ensure!(
            json(cluster, "delete vault/spare@open --force")?["freed_bytes"].as_u64() > Some(MIB),
            "versions are not freed"
        );
        backup(cluster, "delete vault/data@year --force").exits_with(6, &["locked until"])?;

        for file in ["packs", "layers", "backups", "cairn.json"]
            .iter()
            .flat_map(|path| files(&server.file("vault").join(path)))
        {
            let key: &str = file.strip_prefix(server.file(""))?.to_str().context("no text")?;
            let version: String = server
                .request("GET", key)
                .args(["--output", "/dev/null", "--write-out", "%header{x-amz-version-id}"])
                .ok()?
                .stdout;
            let answer: String = server
                .request("DELETE", &format!("{key}?versionId={version}"))
                .run()?
                .stdout;
            ensure!(
                answer.contains("object lock") || answer.contains("WORM"),
                "{key} is not protected: {answer}"
            );
            server.request("PUT", key).args(["--data", "ransom"]).ok()?;
            server.request("DELETE", key).ok()?;
        }
        json(
            cluster,
            &format!("target add again s3 {} --recovery-key-file key", server.url("vault")),
        )?;
        json(cluster, "collect again")?;
        ensure!(listed(cluster, "again")? == ["data@day", "data@year", "data@hour"]);
        restores(cluster, "again/data@year", &data)
    })
}
