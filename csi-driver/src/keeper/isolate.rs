//! Lets a keeper outlive the container and pod that started it, and keep working under memory pressure.
//!
//! Stopping a container kills every process in its cgroups, so the keeper moves to the cgroups of the node's PID 1, which exist as long as
//! the node runs. This requires `hostPID`. Its executable and libraries are mapped, and stay readable after the image's files are removed.
//! It has its own mount namespace with only the few directories that it needs; otherwise it would keep other volumes' mounts busy.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::unistd::{pivot_root, setsid};

/// The node's cgroup hierarchy, as its PID 1 sees it.
const GROUPS: &str = "/proc/1/root/sys/fs/cgroup";
/// The directory in the new root at which `pivot_root` puts the old root until it is unmounted.
const OLD: &str = "old";

/// Moves this process out of the container's session and into the cgroups of the node's PID 1. A cgroup that cannot be
/// joined is skipped.
pub(crate) fn leave_container() {
    // This fails harmlessly if the process already leads a session.
    let _ = setsid();
    let groups = |process: &str| fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let is_own = |line: &str| groups("self").lines().any(|own| own == line);
    for line in groups("1").lines().filter(|line| !is_own(line)) {
        if !join(Path::new(GROUPS), line, || is_own(line)) {
            tracing::warn!(group = line, "cannot join this group of the node's first process");
        }
    }
}

/// Moves this process into the cgroup that a line of `/proc/1/cgroup` names below `root`, and returns whether
/// `is_member` confirms it. A successful write proves nothing: where cgroup v1 and v2 are both mounted, the directory
/// above them is an ordinary one.
fn join(root: &Path, line: &str, is_member: impl Fn() -> bool) -> bool {
    let enter = |file: &PathBuf| {
        let mut options = OpenOptions::new();
        // Outside a cgroup filesystem, this must not create an ordinary `cgroup.procs`.
        let opened = options.write(true).create(false).open(file);
        opened.and_then(|mut file| file.write_all(b"0")).is_ok() && is_member()
    };
    group_files(root, line).iter().any(enter)
}

/// The possible paths of `cgroup.procs` for the cgroup that a line of `/proc/1/cgroup` names.
fn group_files(root: &Path, line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':');
    let (Some(_), Some(controllers), Some(path)) = (fields.next(), fields.next(), fields.next()) else {
        return Vec::new();
    };
    let folders = match controllers.strip_prefix("name=").unwrap_or(controllers) {
        "" => vec!["", "unified"],
        // Several controllers in one hierarchy have one folder, or one each.
        several => std::iter::once(several).chain(several.split(',')).collect(),
    };
    let file = |folder: &str| {
        root.join(folder)
            .join(path.trim_start_matches('/'))
            .join("cgroup.procs")
    };
    folders.into_iter().map(file).collect()
}

/// Protects this process from the OOM killer, reclaim and paging, because memory reclaim may wait for it to write.
pub(crate) fn survive_memory_pressure() {
    // Each setting only makes a rare deadlock rarer, so a failure is no reason to refuse the volume.
    let tried = [
        ("oom_score_adj", fs::write("/proc/self/oom_score_adj", "-1000")),
        (
            "PR_SET_IO_FLUSHER",
            rustix::process::configure_io_flusher_behavior(true).map_err(Into::into),
        ),
        ("mlockall", mlockall(MlockAllFlags::MCL_CURRENT).map_err(Into::into)),
    ];
    for (what, result) in tried {
        if let Err(error) = result {
            tracing::warn!(%error, "{what}");
        }
    }
}

/// Enters a private mount namespace, and prepares a new root at `at` with the directories in `kept` at their usual
/// paths. Must be called before there are threads. The old root stays visible until [`Root::enter`].
pub(crate) fn new_root(at: &Path, kept: &[&Path]) -> io::Result<Root> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none: Option<&str> = None;
    // What is unmounted outside is to vanish here, and what is mounted here is not to appear outside.
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    fs::create_dir_all(at)?;
    mount(
        Some("cairn"),
        at,
        Some("tmpfs"),
        MsFlags::empty(),
        Some("size=64k,mode=700"),
    )?;
    fs::create_dir(at.join(OLD))?;
    for folder in kept {
        let place = at.join(folder.strip_prefix("/").unwrap_or(folder));
        fs::create_dir_all(&place)?;
        mount(Some(*folder), &place, none, MsFlags::MS_BIND, none)?;
    }
    Ok(Root(at.to_owned()))
}

/// A prepared root directory that the process has not switched to yet.
#[derive(Debug)]
pub(crate) struct Root(PathBuf);

impl Root {
    /// Creates a directory in the new root, and returns the path that it has until [`Self::enter`].
    pub(crate) fn folder(&self, name: impl AsRef<Path>) -> io::Result<PathBuf> {
        let path = self.0.join(name);
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Switches all threads to the new root, and unmounts the old one.
    pub(crate) fn enter(&self) -> io::Result<()> {
        pivot_root(&self.0, &self.0.join(OLD))?;
        std::env::set_current_dir("/")?;
        umount2(&Path::new("/").join(OLD), MntFlags::MNT_DETACH)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_control_groups_are_found() {
        let files = |line| -> Vec<String> {
            let name = |file: PathBuf| file.display().to_string().replace("/groups/", "");
            group_files(Path::new("/groups"), line).into_iter().map(name).collect()
        };
        assert_eq!(
            files("0::/init.scope"),
            ["init.scope/cgroup.procs", "unified/init.scope/cgroup.procs"]
        );
        assert_eq!(files("7:memory:/")[0], "memory/cgroup.procs");
        assert_eq!(files("1:name=systemd:/a/b")[0], "systemd/a/b/cgroup.procs");
        assert_eq!(files("4:cpu,cpuacct:/")[1], "cpu/cgroup.procs");
        assert!(files("").is_empty());
    }

    #[test]
    fn no_file_is_taken_for_a_group_that_is_none() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("unified/init.scope/cgroup.procs");
        fs::create_dir_all(group.parent().unwrap()).unwrap();
        fs::write(&group, "").unwrap();
        fs::create_dir(root.path().join("init.scope")).unwrap();
        let is_member = || fs::read(&group).unwrap() == b"0";
        assert!(join(root.path(), "0::/init.scope", is_member));
        let other = root.path().join("init.scope/cgroup.procs");
        assert!(!other.exists(), "a file was made");
        // One that somebody has made.
        fs::write(&other, "").unwrap();
        fs::write(&group, "").unwrap();
        assert!(join(root.path(), "0::/init.scope", is_member));
        assert!(!join(root.path(), "3:cpuset:/", is_member));
    }
}
