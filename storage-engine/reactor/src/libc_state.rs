//! Two calls of the C library that the `cairn` command needs, and that no safe crate wraps.

/// Makes a statically linked program resolve host names only by glibc's built-in `/etc/hosts` and DNS support.
/// Otherwise glibc loads the host's NSS modules, which crash with another version of glibc. Call this before any thread
/// is started.
pub fn use_builtin_resolver() {
    #[cfg(target_env = "gnu")]
    {
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
        }
        // SAFETY: the signature is that of <nss.h>, and both strings end with a zero and live for ever.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}

/// Whether a time service has told the kernel that its clock is right; `None` if the kernel may not be asked.
pub fn is_clock_synchronised() -> Option<bool> {
    // SAFETY: `timex` consists of integers, for which all zeros is a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the call, which changes nothing while `modes` is 0.
    let result: libc::c_int = unsafe { libc::adjtimex(&raw mut state) };
    (result >= 0).then_some(state.status & libc::STA_UNSYNC == 0)
}
