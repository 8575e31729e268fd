//! Lists the kernel's loop devices and their backing files.

use std::fs;
use std::path::{Path, PathBuf};

/// Each loop device in use: its directory below `blocks`, which is `/sys/block`, and the path of its backing file.
pub(crate) fn all(blocks: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let entries = fs::read_dir(blocks).into_iter().flatten();
    entries.filter_map(|entry| {
        let dir = entry.ok()?.path();
        let backing = fs::read_to_string(dir.join("loop/backing_file")).ok()?;
        // The kernel appends " (deleted)" to the backing file of a keeper that was killed.
        let backing = backing.trim().trim_end_matches(" (deleted)").into();
        Some((dir, backing))
    })
}

/// The loop devices whose backing file has this name, in any directory.
pub(crate) fn on(file: &str) -> Vec<PathBuf> {
    let ours = all(Path::new("/sys/block")).filter(|(_, backing)| backing.file_name().is_some_and(|name| name == file));
    ours.filter_map(|(dir, _)| Some(Path::new("/dev").join(dir.file_name()?)))
        .collect()
}
