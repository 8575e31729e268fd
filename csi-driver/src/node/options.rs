//! Mounts with options, and verifies that the kernel applied them.
//!
//! `mount` drops SELinux context options if it detects no SELinux, as in a container without the node's `/etc/selinux`. The kubelet assumes
//! that the label was applied and skips relabelling, so the pod cannot read its volume. The driver therefore passes context options
//! directly to the system call. After either kind of mount it checks the options in the mount table.

use std::fs;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use tonic::Status;

use crate::capability::Filesystem;
use crate::errors::failed;
use crate::mounts::{self, Mount};
use crate::programs::run;

/// The mount options that set an SELinux label for a whole filesystem.
const LABELS: [&str; 4] = ["context", "fscontext", "defcontext", "rootcontext"];
/// Mount options that only `mount` and other programs understand, and that the kernel must not get.
const USERSPACE_OPTIONS: [&str; 7] = ["defaults", "auto", "noauto", "nofail", "_netdev", "user", "nouser"];
/// The filesystem-independent mount options, and their flags for mount(2).
const FLAGS: [(&str, MsFlags); 20] = [
    ("ro", MsFlags::MS_RDONLY),
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
    ("sync", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", MsFlags::MS_DIRSYNC),
    ("relatime", MsFlags::MS_RELATIME),
    ("strictatime", MsFlags::MS_STRICTATIME),
    ("lazytime", MsFlags::MS_LAZYTIME),
    ("silent", MsFlags::MS_SILENT),
    ("rw", MsFlags::empty()),
    ("suid", MsFlags::empty()),
    ("dev", MsFlags::empty()),
    ("exec", MsFlags::empty()),
    ("async", MsFlags::empty()),
    ("atime", MsFlags::empty()),
    ("diratime", MsFlags::empty()),
    ("nolazytime", MsFlags::empty()),
];
/// How many of the leading entries of [`FLAGS`] appear in the mount table under the same name.
const SHOWN: usize = 8;

/// Mounts a device's filesystem with `options`. A failed mount gives `INTERNAL`. If the kernel has dropped an option,
/// the mount is undone, with `FAILED_PRECONDITION`.
pub(super) async fn mount_with(
    device: &str,
    path: &Path,
    filesystem: Filesystem,
    options: &[&str],
) -> Result<(), Status> {
    let joined = options.join(",");
    let options = split(&joined);
    let has_labels: bool = has_selinux();
    let place = path.to_string_lossy();
    if has_labels && options.iter().any(|option| is_label(option)) {
        let (device, path, joined) = (device.to_owned(), path.to_owned(), joined.clone());
        let mounted = tokio::task::spawn_blocking(move || {
            let (flags, data) = for_kernel(&split(&joined));
            mount(Some(&*device), &path, Some(filesystem.name()), flags, Some(&*data))
        });
        let mounted = mounted.await.map_err(|error| Status::internal(error.to_string()))?;
        mounted.map_err(|error| {
            Status::internal(format!(
                "{place}: {error}: is one of its mount options wrong? {}",
                options.join(",")
            ))
        })?;
    } else {
        let mut args = vec!["-t", filesystem.name()];
        if !joined.is_empty() {
            args.extend(["-o", &joined]);
        }
        args.extend([device, &*place]);
        run("mount", &args).await?;
    }
    let mounted = mounts::at(path).map_err(failed(path))?;
    let mounted = mounted.ok_or_else(|| Status::internal(format!("{place}: nothing is mounted there")))?;
    match options.iter().find(|option| is_missing(option, &mounted, has_labels)) {
        None => Ok(()),
        Some(missing) => {
            mounts::unmount(path).map_err(failed(path))?;
            Err(Status::failed_precondition(format!(
                "the kernel has mounted the volume without the option {missing}, and it was unmounted again"
            )))
        }
    }
}

/// Splits a comma-separated list of mount options. A comma within quotation marks is part of a value.
pub(super) fn split(options: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let is_end = move |letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    options.split(is_end).filter(|option| !option.is_empty()).collect()
}

pub(super) fn has_selinux() -> bool {
    fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("selinuxfs"))
}

/// Whether a mount option applies to every type of filesystem.
pub(super) fn is_generic(option: &str) -> bool {
    is_label(option) || FLAGS.iter().any(|(name, _)| *name == option)
}

pub(super) fn is_label(option: &str) -> bool {
    let key = option.split_once('=').map(|(key, _)| key);
    key.is_some_and(|key| LABELS.contains(&key))
}

/// Converts mount options to the arguments of mount(2): generic ones to flags, and the filesystem's to a string.
pub(super) fn for_kernel(options: &[&str]) -> (MsFlags, String) {
    let (mut flags, mut others) = (MsFlags::empty(), Vec::new());
    for option in options {
        if let Some((_, flag)) = FLAGS.iter().find(|(name, _)| name == option) {
            flags |= *flag;
        } else if !USERSPACE_OPTIONS.contains(option) && !option.starts_with("x-") && !option.starts_with("X-") {
            others.push(*option);
        }
    }
    (flags, others.join(","))
}

/// Whether the mount table lacks an option that it would show if the kernel had applied it.
fn is_missing(option: &str, mounted: &Mount, has_labels: bool) -> bool {
    let mut shown = mounted.options.iter().chain(&mounted.filesystem_options);
    if is_label(option) {
        // Only the key is compared, as the kernel may reformat the label. Without SELinux no label can be missing.
        let key = option.split_once('=').map_or(option, |(key, _)| key);
        return has_labels && !shown.any(|shown| shown.split_once('=').is_some_and(|(shown, _)| shown == key));
    }
    let is_shown_as_it_is = FLAGS.iter().take(SHOWN).any(|(name, _)| *name == option);
    is_shown_as_it_is && !shown.any(|shown| shown == option)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: &str = "context=\"system_u:object_r:container_file_t:s0:c1,c2\"";

    #[test]
    fn the_kernel_gets_flags_and_the_filesystem_the_rest() {
        let text = format!("noatime,{LABEL},discard,_netdev,x-systemd.automount,ro,");
        let options = split(&text);
        assert_eq!(options.len(), 6);
        let (flags, data) = for_kernel(&options);
        assert_eq!(flags, MsFlags::MS_NOATIME | MsFlags::MS_RDONLY);
        assert_eq!(data, format!("{LABEL},discard"));
    }

    #[test]
    fn an_option_that_was_left_out_is_noticed() {
        let mounted = |of_mount: &str, of_filesystem: &str| {
            let line = format!("40 22 7:3 / /mnt/a {of_mount} - ext4 /dev/nbd3 {of_filesystem}\n");
            mounts::parse(&line).remove(0)
        };
        let with = mounted(
            "rw,noatime",
            "rw,context=\"system_u:object_r:container_file_t:s0:c1,c2\"",
        );
        let without = mounted("rw,relatime", "rw,seclabel");
        for option in [LABEL, "noatime"] {
            assert!(!is_missing(option, &with, true), "{option}");
            assert!(is_missing(option, &without, true), "{option}");
        }
        // Of what has another name there, or none, nothing can be said.
        for option in ["discard", "strictatime", "defaults", "nouuid"] {
            assert!(!is_missing(option, &without, true), "{option}");
        }
        assert!(!is_missing(LABEL, &without, false), "there is no SELinux");
    }
}
