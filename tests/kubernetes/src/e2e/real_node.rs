//! The suite for ReadWriteMany filesystems, on the one node that has an NFS client. Whole migrations run there, too.
//!
//! That node has no disk in the pool, so the file servers run on the others, and its emulated CPUs are left to the pods.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Result;
use cairn_release::image::Profile;
use cairn_support::progress;

use super::specs::{Outcome, State};
use crate::cluster::Cluster;
use crate::scenarios::migration_modes::{self, Mode};
use crate::scenarios::real_node::{NODE, NODES};
use crate::scenarios::{Hardware, begin, directories, installation, plugin, shared_filesystem};

/// They are remembered like specs.
pub(super) const MIGRATIONS: [(&str, Mode); 3] = [
    ("Migration of a raw PVC [Serial]", Mode::Raw),
    ("Migration of a ReadWriteOncePod PVC [Serial]", Mode::ReadWriteOncePod),
    ("Migration of a ReadWriteMany PVC [Serial]", Mode::ReadWriteMany),
];
const PATTERNS: [&str; 5] = [
    "Dynamic PV (default fs)",
    "Dynamic PV (ext4)",
    "Dynamic PV (xfs)",
    "Dynamic PV (filesystem volmode)",
    "Dynamic Snapshot",
];
/// Two suites choose the access mode ReadWriteOncePod, and two specs expect the pod's mount to be of the volume's filesystem type.
const UNRELATED: [&str; 4] = [
    "] read-write-once-pod ",
    "] seLinuxMount ",
    "(ext4)] volumes should store data",
    "(xfs)] [Slow] volumes should store data",
];
/// The suite does not wait for nodes with this taint, and puts no pod there.
const TAINT: &str = "node-role.kubernetes.io/control-plane:NoSchedule";

/// Whether a spec provisions filesystems of the class's type and access mode.
pub(super) fn is_about_shares(name: &str) -> bool {
    PATTERNS
        .iter()
        .any(|pattern| name.contains(&format!("[Testpattern: {pattern}")))
        && !UNRELATED.iter().any(|words| name.contains(words))
}

pub(super) fn start(dir: &Path, mut images: Vec<PathBuf>, values: &[&str]) -> Result<Cluster> {
    images.push(shared_filesystem::image(Profile::Release)?);
    let cluster: Cluster = begin(dir, NODES, Hardware::RealNode, images)?;
    plugin::install_built(&cluster)?;
    directories::make_filesystems(&cluster)?;
    let others: Vec<String> = Vec::from_iter((1..NODES).map(|number| format!("node{number}")));
    cluster.typed(&format!("taint node {NODE} {TAINT}"))?;
    progress::during("helm install, until the pool is ready", |_| {
        installation::install_on(&cluster, &others, &[values, &[shared_filesystem::ENABLED]].concat())?;
        installation::await_plugins(&cluster)
    })?;
    cluster.typed(&format!("taint node {NODE} {TAINT}-"))?;
    cluster.typed(&format!("taint node {} {TAINT}", others.join(" ")))?;
    Ok(cluster)
}

/// `None` if the name is not that of a migration.
pub(super) fn migrate(cluster: &Cluster, name: &str) -> Option<Outcome> {
    let (_, mode) = MIGRATIONS.into_iter().find(|(own, _)| *own == name)?;
    let start: Instant = Instant::now();
    let (state, reason): (State, String) = match migration_modes::prove(cluster, NODE, &[mode]) {
        Ok(()) => (State::Passed, String::new()),
        Err(error) => (State::Failed, format!("{error:#}")),
    };
    Some(Outcome {
        name: name.to_owned(),
        state,
        reason,
        seconds: start.elapsed().as_secs_f64(),
    })
}
