//! Creates device nodes where `/dev` is a static copy, as in a node that is a container. Elsewhere the kernel has made them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};

/// Whether new devices appear in `/dev` on their own.
pub(crate) fn are_automatic() -> bool {
    let mount = crate::mounts::at(Path::new("/dev"));
    mount.is_ok_and(|mount| mount.is_some_and(|mount| mount.filesystem == "devtmpfs"))
}

/// Creates the node of the block device at `path` below `/dev`, if it is missing. A failure is only logged.
pub(crate) fn provide(path: &Path) {
    if let Err(error) = create(Path::new("/sys/class/block"), path) {
        tracing::warn!(path = %path.display(), %error, "cannot create a device node");
    }
}

/// Creates the node of the loop device that `losetup --find` will take next.
pub(crate) fn provide_free_loop() {
    let found: io::Result<std::process::Output> = Command::new("losetup").arg("--find").output();
    let said: String = found
        .map(|ran| String::from_utf8_lossy(&ran.stdout).into_owned())
        .unwrap_or_default();
    // Newer versions add "(lost)" to a device without a node.
    if let Some(path) = said.split_whitespace().next() {
        provide(Path::new(path));
    }
}

/// Runs [`provide_free_loop`] if `/dev` is static. If another process takes that device first, the kubelet's next
/// attempt gets another.
pub(crate) async fn prepare_loop() {
    drop(tokio::task::spawn_blocking(|| (!are_automatic()).then(provide_free_loop)).await);
}

fn create(blocks: &Path, path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let source: PathBuf = blocks.join(path.file_name().unwrap_or_default()).join("dev");
    let text: String = fs::read_to_string(source)?;
    let numbers = text.trim().split_once(':');
    let numbers: Option<(u64, u64)> = numbers.and_then(|(major, minor)| major.parse().ok().zip(minor.parse().ok()));
    let (major, minor) = numbers.ok_or_else(|| io::Error::other(format!("its number is '{text}'")))?;
    match mknod(
        path,
        SFlag::S_IFBLK,
        Mode::S_IRUSR | Mode::S_IWUSR,
        makedev(major, minor),
    ) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
