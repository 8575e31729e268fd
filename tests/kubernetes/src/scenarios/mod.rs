//! What is done to Cairn on a cluster, one scenario a file, and the cluster that the scenarios run on.

pub(crate) mod accidents;
pub(crate) mod alerts;
pub(crate) mod backups;
mod branch;
mod changed_blocks;
pub(crate) mod claims;
pub(crate) mod cloudnative_pg;
pub(crate) mod copies;
pub(crate) mod defaults;
pub(crate) mod directories;
pub(crate) mod drains;
pub(crate) mod examples;
pub(crate) mod faults;
pub(crate) mod getting_started;
mod hooks;
pub(crate) mod installation;
pub(crate) mod keys;
pub(crate) mod lost_blocks;
pub(crate) mod manifests;
pub(crate) mod migration;
pub(crate) mod migration_modes;
mod mirrors;
pub(crate) mod mistakes;
pub(crate) mod newcomer;
pub(crate) mod node_pool;
pub(crate) mod nodes;
pub(crate) mod outage;
pub(crate) mod plugin;
pub(crate) mod pool_upgrades;
mod printed;
pub(crate) mod real_node;
pub(crate) mod recorders;
mod reinstallation;
pub(crate) mod removal;
mod replication_network;
pub(crate) mod report;
pub(crate) mod requests;
mod restores;
pub(crate) mod salvage;
pub(crate) mod scale;
pub(crate) mod shared;
pub(crate) mod shared_filesystem;
pub(crate) mod shutdown;
pub(crate) mod snapshots;
pub(crate) mod stall;
mod standby;
pub(crate) mod teams;
mod tenancy;
pub(crate) mod typing;
pub(crate) mod undo;
pub(crate) mod upkeep;
pub(crate) mod velero;
pub(crate) mod volumes;
pub(crate) mod watch;

use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_release::image::{self, Profile};
use cairn_support::{progress, target_dir};

use crate::cluster::{Cluster, ClusterSpec, folder};

/// Spare disks of each node, and the size of each.
const DISKS: u8 = 1;
const DISK_BYTES: u64 = 4 << 30;
/// One more than a volume has replicas: where there is a place for another one, it has to be found.
pub(crate) const NODES: u8 = 4;

/// What the nodes of a scenario are like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hardware {
    SpareDisks,
    NoSpareDisks,
    /// The last node is a virtual machine, and the others have no spare disk.
    RealNode,
}

/// The image that was named, or one of what is built here.
pub(crate) fn image_of(profile: Profile, named: Option<&Path>) -> Result<PathBuf> {
    if let Some(archive) = named {
        return Ok(archive.to_owned());
    }
    let archive = target_dir().join("cairn-image-test.tar");
    image::build(profile, &archive)?;
    Ok(archive)
}

/// Starts a cluster whose nodes have these images.
pub(crate) fn begin(dir: &Path, nodes: u8, hardware: Hardware, images: Vec<PathBuf>) -> Result<Cluster> {
    crate::cluster::up(&ClusterSpec {
        dir: dir.to_owned(),
        nodes,
        has_real_node: hardware == Hardware::RealNode,
        disks: if hardware == Hardware::SpareDisks { DISKS } else { 0 },
        disk_bytes: DISK_BYTES,
        images,
    })
}

/// Shows what is wrong with it, if something is, and removes it unless it is to be kept.
pub(crate) fn end(cluster: &Cluster, dir: &Path, keep: bool, has_failed: bool) -> Result<()> {
    if has_failed {
        installation::tell_what_is_wrong(cluster);
    }
    if keep {
        println!(
            "the cluster stays; kubectl and helm for it are in {}",
            cluster.commands().display()
        );
    } else {
        progress::during("the cluster removed", |_| folder::remove(dir))?;
    }
    Ok(())
}
