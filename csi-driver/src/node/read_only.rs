//! Read-only raw block volumes: a read-only loop device on top of the volume's device, because a read-only mount of a device node does not
//! prevent writes to the device.

use std::fs;
use std::path::{Path, PathBuf};

use tonic::Status;

use crate::errors::failed;
use crate::mounts;
use crate::{loops, programs};

/// Returns a read-only device for `device`: the device itself if it is read-only, or else an existing or new loop
/// device on it.
pub(super) async fn over(device: &Path) -> Result<PathBuf, Status> {
    let blocks = Path::new("/sys/block");
    if device.file_name().is_some_and(|name| is_read_only(&blocks.join(name))) {
        return Ok(device.to_owned());
    }
    if let Some(found) = find(blocks, device) {
        return Ok(found);
    }
    let path = device.to_string_lossy();
    let limit: PathBuf = blocks
        .join(device.file_name().unwrap_or_default())
        .join("queue/logical_block_size");
    let sector_bytes: String = fs::read_to_string(&limit).map_err(failed(&limit))?;
    let sectors: String = format!("--sector-size={}", sector_bytes.trim());
    let options = ["--find", "--show", "--read-only", "--direct-io=on", &sectors];
    crate::device_nodes::prepare_loop().await;
    let made = programs::run("losetup", &[&options[..], &[&*path]].concat()).await?;
    crate::read_ahead::set(Path::new(made.trim()));
    Ok(PathBuf::from(made.trim()))
}

/// Resizes the read-only loop device on `device`, if there is one.
pub(super) async fn grow(device: &Path) -> Result<(), Status> {
    if let Some(found) = find(Path::new("/sys/block"), device) {
        programs::run("losetup", &["--set-capacity", &found.to_string_lossy()]).await?;
    }
    Ok(())
}

/// Whether there is a read-only device on top of `device`.
pub(super) fn is_over(device: &Path) -> bool {
    find(Path::new("/sys/block"), device).is_some()
}

/// Detaches the read-only loop device on `device`, unless it is still published to a pod.
pub(super) async fn end(device: &Path) -> Result<(), Status> {
    let Some(found) = find(Path::new("/sys/block"), device) else {
        return Ok(());
    };
    let numbers = mounts::device_numbers(&found).map_err(failed(&found))?;
    if mounts::of_device(numbers, &found).map_err(failed(&found))?.is_empty() {
        programs::run("losetup", &["--detach", &found.to_string_lossy()]).await?;
    }
    Ok(())
}

fn is_read_only(dir: &Path) -> bool {
    fs::read_to_string(dir.join("ro")).is_ok_and(|text| text.trim() == "1")
}

fn find(blocks: &Path, device: &Path) -> Option<PathBuf> {
    let mut loops = loops::all(blocks);
    let (dir, _) = loops.find(|(dir, backing)| is_read_only(dir) && backing == device)?;
    Some(Path::new("/dev").join(dir.file_name()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_only_device_on_top_of_the_volume_s_counts() {
        let root = tempfile::tempdir().unwrap();
        for (name, backing, ro) in [
            ("loop1", "/dev/nbd3", "0"),
            ("loop2", "/dev/nbd4", "1"),
            ("loop3", "/dev/nbd3", "1"),
        ] {
            let dir = root.path().join(name);
            fs::create_dir_all(dir.join("loop")).unwrap();
            fs::write(dir.join("loop/backing_file"), format!("{backing}\n")).unwrap();
            fs::write(dir.join("ro"), format!("{ro}\n")).unwrap();
        }
        let found = |device: &str| find(root.path(), Path::new(device));
        assert_eq!(found("/dev/nbd3"), Some(PathBuf::from("/dev/loop3")));
        assert_eq!(found("/dev/nbd5"), None);
    }
}
