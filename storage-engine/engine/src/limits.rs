//! The process's limit on locked memory.

use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// Keeps keys and plaintext out of swap. It may lower a limit of the whole process for a moment, so it must be called before any disk is
/// started. Returns a warning if that fails and the machine has swap.
#[must_use]
pub fn keep_out_of_swap() -> Option<String> {
    let error: nix::Error = lock_without_limit().err()?;
    // The first line is a heading. A kernel without swap has no such file.
    let has_swap: bool = std::fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1);
    has_swap.then(|| {
        format!(
            "this process cannot lock its memory ({error}), so keys and plaintext of encrypted volumes may be written to swap: set \
             LimitMEMLOCK=infinity for the service, grant CAP_IPC_LOCK, or encrypt or disable swap"
        )
    })
}

/// Locks every page from its first use on, but only if no limit applies: under one, later allocations would fail.
fn lock_without_limit() -> nix::Result<()> {
    let on_fault: MlockAllFlags = MlockAllFlags::from_bits_retain(nix::libc::MCL_ONFAULT);
    let flags: MlockAllFlags = MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault;
    if setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).is_ok() {
        return mlockall(flags);
    }
    // With a limit of zero the kernel grants the call only to a process that is exempt from the limit. The process's own list of
    // capabilities cannot tell: CAP_IPC_LOCK within a user namespace exempts from nothing.
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    setrlimit(Resource::RLIMIT_MEMLOCK, 0, hard)?;
    let locked: nix::Result<()> = mlockall(flags);
    setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
    locked
}
