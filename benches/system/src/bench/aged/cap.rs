//! Caps what processes may ask of a disk, as a cloud provider does, with a control group of either version.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_tests::cgroup::{self, ROOT, is_version_2, write};

/// For reads, and again for writes: the kernel has no limit for their sum.
const IOPS: u64 = 3000;
const BYTES_PER_S: u64 = 125 << 20;

/// The group is removed when this is dropped. Its processes must have ended by then.
pub(super) struct Cap {
    group: PathBuf,
    disk_number: String,
}

impl Cap {
    pub(super) fn new(disk_number: String) -> Result<Self> {
        if is_version_2() {
            write(Path::new(ROOT), "cgroup.subtree_control", "+io")?;
        }
        let group: PathBuf = cgroup::group("blkio", &format!("cairn-bench-{}", std::process::id()));
        fs::create_dir(&group).with_context(|| format!("cannot create {}, which needs root", group.display()))?;
        Ok(Self { group, disk_number })
    }

    /// Caps these processes together during `work`.
    pub(super) fn during<T>(&self, processes: &[u32], work: impl FnOnce() -> Result<T>) -> Result<T> {
        for process in processes {
            write(&self.group, "cgroup.procs", &process.to_string())?;
        }
        self.set(Some((IOPS, BYTES_PER_S)))?;
        let result: Result<T> = work();
        self.set(None).and(result)
    }

    fn set(&self, limits: Option<(u64, u64)>) -> Result<()> {
        let disk: &str = &self.disk_number;
        let none: &str = if is_version_2() { "max" } else { "0" };
        let [iops, bytes]: [String; 2] = limits.map_or_else(
            || [none.to_owned(), none.to_owned()],
            |(iops, bytes)| [iops.to_string(), bytes.to_string()],
        );
        if is_version_2() {
            let line: String = format!("{disk} riops={iops} wiops={iops} rbps={bytes} wbps={bytes}");
            return write(&self.group, "io.max", &line);
        }
        for direction in ["read", "write"] {
            for (unit, limit) in [("iops", &iops), ("bps", &bytes)] {
                let file: String = format!("blkio.throttle.{direction}_{unit}_device");
                write(&self.group, &file, &format!("{disk} {limit}"))?;
            }
        }
        Ok(())
    }
}

impl Drop for Cap {
    fn drop(&mut self) {
        // An empty group that is left over does no harm.
        let _ = fs::remove_dir(&self.group);
    }
}
