//! The gateway of a diskless engine: a core on a small file in `data_dir`, through which its clients use volumes on other nodes. No volume
//! is placed on the file, but it may hold a replica of the meta group.
//!
//! The catalogue lists it as a disk of size zero, so no volumes are placed on it.

use std::fs::File;
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;
use cairn_format::superblock::DEVICE_BYTES_MIN;

use super::{DiskError, DiskSet};
use crate::config::DiskDefaults;
use crate::ram::LEAST_BYTES;

const FILE: &str = "gateway.disk";

/// The path of the gateway file.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

/// Adds the gateway file to `disks`, and creates or formats it if necessary. A file that has lost its superblocks is
/// refused, because it may contain a replica of the meta group.
pub fn open(data_dir: &Path, defaults: DiskDefaults, disks: &DiskSet) -> Result<(), DiskError> {
    let path = path(data_dir);
    let refuse = |error: &dyn std::fmt::Display| {
        DiskError(format!(
            "an engine without disks needs a small file of its own, {}: {error}",
            path.display()
        ))
    };
    let backend = disks.backend();
    let is_made = match backend.peek(&path) {
        Ok(label) => label.is_some(),
        // A file that cannot be read now may contain a replica of the meta group, so it is not formatted.
        Err(error) if path.exists() => return Err(refuse(&error)),
        Err(_) => false,
    };
    if !is_made {
        let size = |file: File| match file.metadata()?.len() {
            0 => file.set_len(DEVICE_BYTES_MIN),
            _ => Ok(()),
        };
        let opened: std::io::Result<File> = File::options().create(true).append(true).open(&path);
        opened.and_then(size).map_err(|error| refuse(&error))?;
        backend.format(&path, Some(1)).map_err(|error| refuse(&error))?;
    }
    let mut config = defaults.disk(path.clone(), String::new());
    config.scrub_rate.0 = 0;
    config.map_memory = Some(ByteSize(LEAST_BYTES));
    disks.add(&config).map_err(|error| refuse(&error))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::disks::real::Reactors;

    #[test]
    fn a_file_without_its_superblocks_is_not_formatted() {
        // On a disk: tmpfs has no direct I/O on all kernels.
        let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let file = File::create(path(dir.path())).unwrap();
        file.set_len(DEVICE_BYTES_MIN).unwrap();
        file.write_all_at(b"catalogue", 5 << 20).unwrap();
        let disks = DiskSet::inspect(Arc::new(Reactors::new(false, Duration::ZERO)), &[]);
        let refusal = open(dir.path(), DiskDefaults::default(), &disks).unwrap_err();
        assert!(refusal.0.contains("unknown data"), "{refusal}");
        assert!(std::fs::read(path(dir.path())).unwrap()[5 << 20..].starts_with(b"catalogue"));
    }
}
