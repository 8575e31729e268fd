//! Atomic, durable replacement of a file.

use std::fs;
use std::io::Write as _;
use std::path::Path;

/// Replaces a file atomically and durably, by writing a temporary one and renaming it.
pub(crate) fn replace_file(path: &Path, text: &str) -> std::io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let mut handle = fs::File::create(&new)?;
    handle.write_all(text.as_bytes())?;
    handle.sync_all()?;
    fs::rename(&new, path)?;
    fs::File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}
