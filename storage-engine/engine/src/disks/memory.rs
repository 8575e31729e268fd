//! Records the disks that were added at run time in `data_dir/disks.toml`, and reopens them after a restart.
//!
//! A disk is identified by the id in its superblock. Its path is only a hint, because the kernel may name devices differently after a
//! reboot.

use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use cairn_api::ids::DiskId;
use cairn_client::sysfs;
use serde::{Deserialize, Serialize};

use super::directory::Mount;
use super::{DiskBackend, DiskSet};
use crate::config::{DISKS_MAX, DiskDefaults};
use crate::files;

const FILE: &str = "disks.toml";
/// The version of `disks.toml`; a file of a later version is refused.
const VERSION: u32 = 1;

/// A disk that was added.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Added {
    /// Its id.
    pub id: DiskId,
    /// Where it was last.
    pub path: PathBuf,
    /// Volumes of this pool are placed on it.
    pub pool: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DisksFile {
    version: u32,
    #[serde(default)]
    disk: Vec<Added>,
}

/// The disks that were added, in the order in which they were.
pub fn load(data_dir: &Path) -> std::io::Result<Vec<Added>> {
    let text = match std::fs::read_to_string(data_dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };
    let file: DisksFile = toml::from_str(&text).map_err(|error| Error::new(ErrorKind::InvalidData, error))?;
    if file.version != VERSION {
        let reason = format!("it has version {}, this engine reads {VERSION}", file.version);
        return Err(Error::new(ErrorKind::InvalidData, reason));
    }
    Ok(file.disk)
}

/// Remembers a disk, durably. One that is known already takes the new path and pool.
pub fn remember(data_dir: &Path, added: Added) -> std::io::Result<()> {
    let mut disk = load(data_dir)?;
    if disk.contains(&added) {
        return Ok(());
    }
    disk.retain(|known| known.id != added.id);
    if disk.len() >= DISKS_MAX {
        return Err(Error::other(format!("an engine has at most {DISKS_MAX} disks")));
    }
    disk.push(added);
    store(data_dir, disk)
}

/// Forgets a disk, durably, if it was remembered.
pub fn forget(data_dir: &Path, id: DiskId) -> std::io::Result<()> {
    let (forgotten, kept): (Vec<Added>, Vec<Added>) = load(data_dir)?.into_iter().partition(|known| known.id == id);
    if forgotten.is_empty() {
        Ok(())
    } else {
        store(data_dir, kept)
    }
}

fn store(data_dir: &Path, disk: Vec<Added>) -> std::io::Result<()> {
    let text = toml::to_string(&DisksFile { version: VERSION, disk }).map_err(Error::other)?;
    files::replace_file(&data_dir.join(FILE), &text)
}

/// Opens the disks that were added, wherever they are now. One that is not there does not stop the others.
pub fn open(data_dir: &Path, defaults: DiskDefaults, disks: &DiskSet) -> std::io::Result<()> {
    let backend = disks.backend();
    for added in load(data_dir)? {
        if disks.views().iter().any(|view| view.id() == Some(added.id)) {
            continue;
        }
        // First, since a filesystem may be mounted during the search.
        let absent_on: Option<Mount> = Mount::of(&added.path).filter(|_| !added.path.is_file());
        let place = find(backend.as_ref(), &added);
        let config = defaults.disk(place.clone().unwrap_or(added.path), added.pool);
        let problem = match place {
            Some(_) => disks.add(&config).err().map(|error| error.to_string()),
            None => Some(format!(
                "disk {} was added to this engine and is not there any more",
                added.id
            )),
        };
        if let Some(problem) = problem {
            disks.miss(added.id, config, problem, absent_on);
        }
    }
    Ok(())
}

/// Where the disk is: where it was, or behind whichever device has its id.
fn find(backend: &dyn DiskBackend, added: &Added) -> Option<PathBuf> {
    let is_it = |path: &Path| {
        let label = backend.peek(path).ok().flatten();
        label.is_some_and(|label| label.disk == added.id)
    };
    if is_it(&added.path) {
        return Some(added.path.clone());
    }
    sysfs::nodes(&backend.places()).into_iter().find(|path| is_it(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_added_is_remembered_once_and_damage_is_told() {
        let directory = tempfile::tempdir().unwrap();
        let added = |number: u8, path: &str| Added {
            id: DiskId::from_bytes([number; 16]),
            path: path.into(),
            pool: "fast".to_owned(),
        };
        assert!(load(directory.path()).unwrap().is_empty());
        for one in [added(1, "/a"), added(2, "/b"), added(1, "/a"), added(1, "/c")] {
            remember(directory.path(), one).unwrap();
        }
        assert_eq!(load(directory.path()).unwrap(), [added(2, "/b"), added(1, "/c")]);
        std::fs::write(directory.path().join(FILE), "version = 2\n").unwrap();
        assert!(load(directory.path()).unwrap_err().to_string().contains("version 2"));
        assert!(
            remember(directory.path(), added(3, "/d")).is_err(),
            "nothing is forgotten silently"
        );
    }
}
