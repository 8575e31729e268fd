//! Loads a kernel module of the node, with the node's own `modprobe`.

use std::process::{Command, Output};
use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, chroot};

/// Loads `module` with the helper that the kernel itself would run, and so honours the node's blacklist. Systems that
/// forbid loading modules configure no helper.
pub(crate) fn load(module: &'static str) -> Result<()> {
    let helper: String = fs::read_to_string("/proc/sys/kernel/modprobe")?;
    ensure!(!helper.trim().is_empty(), "the kernel has no module helper");
    // Only this thread, and its child, get the node's root.
    let on_node = move || -> Result<Output> {
        unshare(CloneFlags::CLONE_FS)?;
        chroot("/proc/1/root")?;
        chdir("/")?;
        Ok(Command::new(helper.trim()).args(["-b", module]).output()?)
    };
    let ran: Output = thread::spawn(on_node)
        .join()
        .map_err(|_| anyhow!("its thread has failed"))??;
    ensure!(ran.status.success(), "{}", crate::programs::said(&ran));
    Ok(())
}
