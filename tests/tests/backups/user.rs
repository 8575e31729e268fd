//! What the user of these tests does.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_history::bulk;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, MIB, Tool, s3};
use serde_json::Value;

/// `cairn backup WORDS`, in the cluster's folder.
pub(crate) fn backup(cluster: &Cluster, words: &str) -> Tool {
    cairn(cluster, &format!("backup {words}"))
}

pub(crate) fn json(cluster: &Cluster, words: &str) -> Result<Value> {
    backup(cluster, words).ok()?.json()
}

/// Makes a volume that is full of noise, and returns that.
pub(crate) fn noisy(cluster: &Cluster, name: &str, bytes: u64) -> Result<Vec<u8>> {
    cluster.create_volume(name, bytes)?;
    let data: Vec<u8> = bulk::noise(bytes, bytes.try_into()?);
    let mut client = Client::connect(&cluster.engines[0].nbd_unix(), name)?;
    (0..)
        .zip(data.chunks(1 << 20))
        .try_for_each(|(number, part)| client.write(number * MIB, part))?;
    client.disconnect().map(|()| data)
}

pub(crate) fn read(cluster: &Cluster, export: &str) -> Result<Vec<u8>> {
    Client::connect(&cluster.engines[0].nbd_unix(), export)?.read_all()
}

/// Restores a backup, compares it, and deletes the new volume.
pub(crate) fn restores(cluster: &Cluster, path: &str, expected: &[u8]) -> Result<()> {
    let new: String = path.replace(['/', '@'], "-");
    json(cluster, &format!("restore {path} {new} --replicas 1"))?;
    ensure!(read(cluster, &new)? == expected, "{path} holds something else");
    cluster.ok(&format!("volume delete {new}")).map(drop)
}

/// As `VOLUME@NAME`.
pub(crate) fn listed(cluster: &Cluster, path: &str) -> Result<Vec<String>> {
    let name = |backup: &Value| Some(format!("{}@{}", backup["volume"].as_str()?, backup["name"].as_str()?));
    json(cluster, &format!("list {path}"))?["backups"]
        .as_array()
        .and_then(|all| all.iter().map(name).collect())
        .context("no list of backups")
}

/// All files below a folder.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .flat_map(|entry| files(&entry.path()));
    below.chain(path.is_file().then(|| path.to_owned())).collect()
}

/// Any command of `cairn`.
pub(crate) fn cairn(cluster: &Cluster, words: &str) -> Tool {
    s3::as_user(cluster.cairn(), cluster.dir())
        .args(["--timeout", "90s", "-o", "json"])
        .args(words.split(' '))
}

pub(crate) fn typed(cluster: &Cluster, words: &str) -> Result<Value> {
    cairn(cluster, words).ok()?.json()
}

/// Adds the directory target `vault`.
pub(crate) fn add_vault(cluster: &Cluster) -> Result<()> {
    fs::create_dir_all(cluster.dir().join("vault"))?;
    json(
        cluster,
        &format!(
            "target add vault dir {0}/vault --recovery-key-file {0}/key --allow-local-sleep",
            cluster.dir().display()
        ),
    )
    .map(drop)
}

/// Adds the directory `vault` of `owner` as a target of `cluster`.
pub(crate) fn share_vault(owner: &Cluster, cluster: &Cluster) -> Result<()> {
    let dir = owner.dir().display();
    let add: String = format!("target add vault dir {dir}/vault --recovery-key-file {dir}/key");
    json(cluster, &add).map(drop)
}

/// The names of a volume's snapshots, oldest first.
pub(crate) fn snapshots(cluster: &Cluster, volume: &str) -> Result<Vec<String>> {
    let listed: Value = typed(cluster, &format!("snapshot list {volume}"))?;
    let all = listed["snapshots"].as_array().context("no list of snapshots")?.iter();
    all.map(|own| own["name"].as_str().map(str::to_owned).context("no name"))
        .collect()
}

/// The command that scrubs the first engine's disk to its end.
pub(crate) fn scrub(cluster: &Cluster) -> Result<Tool> {
    let disk: String = cluster.disk_id(0)?;
    Ok(cairn(cluster, &format!("disk scrub {disk} --rate 1GiB --wait")))
}

/// Writes a block through this engine.
pub(crate) fn write(cluster: &Cluster, engine: usize, volume: &str, block: u64, data: &[u8]) -> Result<()> {
    let mut client: Client = Client::connect(&cluster.engines[engine].nbd_unix(), volume)?;
    client.write(block * 4096, data).and_then(|()| client.disconnect())
}

#[track_caller]
pub(crate) fn await_volume(cluster: &Cluster, name: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    cluster.await_volume(name, crate::sites::TIMEOUT, holds)
}
