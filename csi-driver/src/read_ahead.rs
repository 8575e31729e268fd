//! The read-ahead of volumes' block devices.
//!
//! Each read is a round trip to the volume's leader. With the kernel's default of 128 KiB, a sequential reader mostly waits for those.

use std::fs;
use std::path::{Path, PathBuf};

/// Covers a round trip of 2 ms at 1 GiB/s. More would cost page faults in mapped files, each of which reads this much.
const READ_AHEAD_KIB: &str = "2048";

/// Sets a new device's read-ahead. A volume works without that, so a failure is only logged.
pub(crate) fn set(device: &Path) {
    let file: PathBuf = Path::new("/sys/block")
        .join(device.file_name().unwrap_or_default())
        .join("queue/read_ahead_kb");
    if let Err(error) = fs::write(&file, READ_AHEAD_KIB) {
        tracing::warn!(file = %file.display(), %error, "cannot set the device's read-ahead");
    }
}
