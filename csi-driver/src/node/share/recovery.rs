//! Ganesha's records of the clients that may reclaim locks. Until all of them have, or for 90 s, no file can be opened.
//!
//! So the records of clients that will not return are removed before Ganesha starts. A mistake is safe, but not free: that client's
//! locks are lost, and its I/O under them fails. A node that refuses the connection is only restarting its plugin, and is waited for.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use cairn_api::control::{FenceStage, MountFence};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::layout::{self, RECOVERY};
use super::peers::{Answer, Peer, Peers, Request};
use crate::names;

const PREFIX: &str = "cairn-";
/// How long a node may take to say whether it mounts the volume. A slower one keeps its recovery record.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A unique NFS client hostname for a new mount. Ganesha counts reclaims, not clients, so a second mount under one name
/// would end the grace period early.
pub(super) fn new_hostname(node: &str) -> String {
    format!("{}-{:x}", node_prefix(node), crate::attach::next_generation(0))
}

/// The part of a client hostname that identifies its node. It is a hash, because a node's name may be too long.
fn node_prefix(node: &str) -> String {
    format!("{PREFIX}{:032x}", names::fnv1a(node.as_bytes()))
}

/// Lists Ganesha's recovery records. Its `fs_ng` backend keeps them in a directory that a link names, and leaves a
/// stale directory at each crash during the grace period. Those are removed.
pub(super) fn records(state: &Path, has_ipv6: bool) -> io::Result<Vec<PathBuf>> {
    let list = |dir: &Path| -> io::Result<Vec<PathBuf>> { fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect() };
    let dir: PathBuf = layout::directory(&layout::directory(state, RECOVERY)?, "v4recov")?;
    let (directories, links): (Vec<PathBuf>, Vec<PathBuf>) = list(&dir)?
        .into_iter()
        .partition(|path| !path.is_symlink() && path.is_dir());
    let (mut current, mut records): (Vec<PathBuf>, Vec<PathBuf>) = Default::default();
    for link in links {
        match link.read_link().map(|target| dir.join(target)) {
            Ok(target) if directories.contains(&target) => current.push(target),
            _ => fs::remove_file(link)?,
        }
    }
    for directory in directories {
        if current.contains(&directory) {
            records.extend(list(&directory)?);
        } else {
            fs::remove_dir_all(directory)?;
        }
    }
    records.into_iter().map(|record| readdress(record, has_ipv6)).collect()
}

/// Renames a recovery record for this kernel. Its name begins with the client's address, which Ganesha spells
/// differently without IPv6.
fn readdress(record: PathBuf, has_ipv6: bool) -> io::Result<PathBuf> {
    const MAPPED: &str = "::ffff:";
    let Some(name) = record
        .file_name()
        .and_then(|name| name.to_str())
        .filter(|name| name.starts_with(MAPPED) != has_ipv6)
    else {
        return Ok(record);
    };
    let renamed: PathBuf = record.with_file_name(
        name.strip_prefix(MAPPED)
            .map_or_else(|| format!("{MAPPED}{name}"), str::to_owned),
    );
    fs::rename(&record, &renamed).map(|()| renamed)
}

/// Those of `records` whose client has unmounted the volume, is fenced, is dead, or is none of the cluster's `nodes`.
pub(super) async fn abandoned(
    peers: &Arc<Peers>,
    nodes: &[Peer],
    fences: &[MountFence],
    volume: &str,
    records: Vec<PathBuf>,
) -> Vec<PathBuf> {
    let mut checks: JoinSet<Option<PathBuf>> = JoinSet::new();
    for record in records {
        let name: String = record.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let client: Option<Peer> = nodes
            .iter()
            .find(|node| name.contains(&node_prefix(&node.name)))
            .cloned();
        let is_fenced: bool = fences
            .iter()
            .any(|fence| fence.stage() != FenceStage::Remounted && name.contains(&node_prefix(&fence.node)));
        let (peers, request): (Arc<Peers>, Request) = (
            Arc::clone(peers),
            Request::IsMounted {
                volume: volume.to_owned(),
            },
        );
        checks.spawn(async move {
            let is_abandoned: bool = match client {
                _ if is_fenced => true,
                // A record without the prefix is kept: with `nfs4_unique_id` set, its name is in hexadecimal, and its
                // node unknown.
                None => name.contains(PREFIX),
                Some(client) => match timeout(TIMEOUT, peers.ask(&client, &request)).await {
                    Ok(Ok((Answer::Mounted(hostname), _))) => hostname.is_none_or(|hostname| !name.contains(&hostname)),
                    Ok(Err(error)) => {
                        !client.is_engine_up
                            && matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable)
                    }
                    _ => false,
                },
            };
            is_abandoned.then_some(record)
        });
    }
    checks.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn leftovers_and_links_that_lead_elsewhere_are_removed() {
        let state = tempfile::tempdir().unwrap();
        let dir: PathBuf = state.path().join("recovery/v4recov");
        for record in ["node0.a/kept", "node0.b/left"] {
            fs::create_dir_all(dir.join(record)).unwrap();
        }
        symlink("node0.a", dir.join("node0")).unwrap();
        symlink("../..", dir.join("node1")).unwrap();
        for (has_ipv6, name) in [(true, "::ffff:kept"), (true, "::ffff:kept"), (false, "kept")] {
            let record: PathBuf = dir.join("node0.a").join(name);
            assert!(records(state.path(), has_ipv6).unwrap() == [record.clone()] && record.is_dir());
        }
        assert_eq!(fs::read_dir(dir).unwrap().count(), 2);
    }
}
