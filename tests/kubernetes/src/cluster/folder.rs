//! The folder that holds everything of a cluster: made, filled, and removed with all that its nodes have left in the kernel.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cairn_tests::Tool;

use super::plan::{Disk, NODES_MAX, Node, group_prefix};
use super::processes::Process;
use super::{CONTROL_PLANE, ClusterSpec, inside};
use super::{devices, groups, loops};

/// Below this folder of a node is what it keeps on its disk, at its paths there.
pub(crate) const KEPT: &str = "kept";
/// What a node keeps on its disk.
pub(crate) const PLACES: [&str; 5] = [
    "var/lib/kubelet",
    "var/lib/containerd",
    "var/lib/cairn",
    "var/lib/cairn-pools",
    "var/log",
];
/// Names of disks have one letter.
const DISKS_MAX: u8 = 26;

/// Keeps others from starting or removing the cluster in this folder at the same time. The kernel lets go of it with this process.
pub(crate) fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir)?;
    if file.try_lock().is_err() {
        bail!(
            "another command is starting or removing the cluster in {}",
            dir.display()
        );
    }
    Ok(file)
}

/// The folder, made if it is absent. What somebody else keeps there is left alone.
pub(crate) fn prepare(dir: &Path) -> Result<PathBuf> {
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        bail!(
            "{} is not empty: name a folder that is empty or does not exist yet",
            dir.display()
        );
    }
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    Ok(dir.canonicalize()?)
}

/// Decides on the nodes and makes their disks.
pub(crate) fn plan_nodes(dir: &Path, spec: &ClusterSpec) -> Result<Vec<Node>> {
    ensure!(
        (1..=NODES_MAX).contains(&spec.nodes),
        "a cluster has 1 to {NODES_MAX} nodes"
    );
    ensure!(spec.disks <= DISKS_MAX, "a node has at most {DISKS_MAX} spare disks");
    // What is in use now is somebody else's.
    fs::write(dir.join("loops.json"), serde_json::to_vec(&loops::in_use()?)?)?;
    (1..=spec.nodes)
        .map(|number| {
            let mut node = Node {
                number,
                disks: Vec::new(),
                moves: 0,
                is_real: spec.has_real_node && number == spec.nodes,
            };
            let files = dir.join(node.name()).join("disks");
            fs::create_dir_all(&files)?;
            let disks: u8 = if node.is_real { 0 } else { spec.disks };
            for letter in (b'a'..).take(usize::from(disks)) {
                let name = format!("sd{}", char::from(letter));
                let device = devices::make_disk(&files.join(&name), spec.disk_bytes)?;
                node.disks.push(Disk { name, device });
            }
            Ok(node)
        })
        .collect()
}

/// Copies containerd's files: databases for real, all else, which is only ever read, as further links to the same files.
pub(crate) fn copy_images(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.extension().is_some_and(|extension| extension == "db") {
            fs::copy(&source, &target)?;
        } else if entry.file_type()?.is_dir() && holds_database(&source)? {
            copy_images(&source, &target)?;
        } else {
            Tool::new("cp").arg("-al").arg(&source).arg(&target).ok()?;
        }
    }
    Ok(())
}

fn holds_database(dir: &Path) -> Result<bool> {
    for entry in fs::read_dir(dir)? {
        if entry?.path().extension().is_some_and(|extension| extension == "db") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the cluster in this folder, however far it came and however it ended, and says whether there was anything of it.
pub(crate) fn remove(dir: &Path) -> Result<bool> {
    let Ok(dir) = dir.canonicalize() else {
        return Ok(false);
    };
    let _busy = lock(&dir)?;
    // The first file that a cluster makes. Without it the folder is somebody else's.
    let Ok(before) = fs::read(dir.join("loops.json")) else {
        ensure!(
            fs::read_dir(&dir)?.next().is_none(),
            "{} holds files, but no cluster: nothing was removed",
            dir.display()
        );
        fs::remove_dir(&dir)?;
        return Ok(false);
    };
    if let Some(control) = Process::with_args(&inside(&dir, CONTROL_PLANE)) {
        control.end()?;
    }
    // A damaged list is that of an `up` which was killed before it had made anything.
    if let Ok(before) = serde_json::from_slice(&before) {
        loops::detach_orphans(&before)?;
    }
    loops::detach_below(&dir)?;
    for entry in fs::read_dir(&dir)? {
        detach_kept(&entry?.path())?;
    }
    groups::remove(&group_prefix(&dir))?;
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(true)
}

/// Detaches the loop devices on files that a dead node has kept. The kernel tells their paths from where they were mounted there, since
/// that mount is in no namespace any more.
pub(crate) fn detach_kept(node: &Path) -> Result<()> {
    let kept = node.join(KEPT);
    PLACES
        .iter()
        .try_for_each(|place| loops::detach_below(&kept.join(place)))
}
