//! Records the disks that were added at run time in `data_dir/disks.toml`, and reopens them after a restart.
//!
//! A disk is identified by the id in its superblock. Its path is only a hint, because the kernel may name devices differently after a
//! reboot.

use std::fs::File;
use std::io::{Error, ErrorKind, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use cairn_api::ids::DiskId;
use cairn_client::sysfs::{self, Places};
use serde::{Deserialize, Serialize};

use super::directory::Mount;
use super::{DiskBackend, DiskSet, DiskView};
use crate::config::{DISKS_MAX, DiskDefaults};
use crate::files;

const FILE: &str = "disks.toml";
/// The version of `disks.toml`; a file of a later version is refused.
const VERSION: u32 = 1;

/// A disk that was added at run time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Added {
    /// The id in the disk's superblock.
    pub id: DiskId,
    /// The path at which the disk was last seen.
    pub path: PathBuf,
    /// The pool that the disk belongs to.
    pub pool: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DisksFile {
    version: u32,
    #[serde(default)]
    disk: Vec<Added>,
}

/// Reads the list of added disks, oldest first.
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

/// Records an added disk durably. If it is known already, its path and pool are updated.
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
        // Determined before the search, because a filesystem may be mounted during it.
        let absent_on: Option<Mount> = searched_on(backend.as_ref(), &added.path).filter(|_| !added.path.exists());
        let place: Result<PathBuf, Missing> = find(backend.as_ref(), &added);
        let config = defaults.disk(place.clone().unwrap_or(added.path), added.pool);
        let problem: Option<String> = match place {
            Ok(_) => disks.add(&config).err().map(|error| error.to_string()),
            Err(missing) => Some(missing.to_string()),
        };
        if let Some(problem) = problem {
            disks.miss(added.id, &config, problem, absent_on);
        }
    }
    Ok(())
}

/// The mount that a disk's path is on; `None` for a device that is absent. This detects copies: a disk that appears on
/// the mount where it was missing was copied there, and so was one that appears on a device that held something else.
pub(crate) fn searched_on(backend: &dyn DiskBackend, path: &Path) -> Option<Mount> {
    let has_content = || {
        File::open(path)
            .and_then(|mut file| file.seek(SeekFrom::End(0)))
            .is_ok_and(|bytes| bytes > 0)
    };
    Mount::of(path).filter(|_| !path.starts_with(backend.places().dev) || has_content())
}

/// Identifies a device that was seen. The kernel reuses names, but never a sequence number (which exists since Linux
/// 5.15).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SeenDevice {
    path: PathBuf,
    sequence: String,
}

/// The devices that may be a disk. Those with a holder, such as the paths of a multipath device, only mirror its
/// content.
fn devices(backend: &dyn DiskBackend) -> Vec<SeenDevice> {
    let places: Places = backend.places();
    sysfs::list(&places)
        .unwrap_or_default()
        .iter()
        .filter(|device| sysfs::names(&device.folder.join("holders")).is_empty())
        .map(|device| SeenDevice {
            path: places.node(&device.name),
            // A partition has the sequence number of its disk.
            sequence: ["diskseq", "../diskseq"]
                .map(|file| sysfs::text(&device.folder.join(file)))
                .concat(),
        })
        .filter(|device| device.path.exists())
        .collect()
}

/// Whether the device at this path has a holder, such as a multipath device, which may appear after the disk was first
/// seen.
pub(crate) fn is_covered(backend: &dyn DiskBackend, path: &Path) -> bool {
    let places: Places = backend.places();
    path.canonicalize().is_ok_and(|node| {
        sysfs::list(&places)
            .unwrap_or_default()
            .iter()
            .any(|device| places.node(&device.name) == node && !sysfs::names(&device.folder.join("holders")).is_empty())
    })
}

/// Points a missing disk at a new device that has its id. A device that was seen without the id before is a copy, and
/// is ignored.
pub(crate) fn follow_device(disks: &DiskSet, id: DiskId, slot: &DiskView) {
    let backend = disks.backend();
    if !slot.config.path.starts_with(backend.places().dev) {
        return;
    }
    let added = Added {
        id,
        path: slot.config.path.clone(),
        pool: slot.config.pool.clone(),
    };
    let is_new = |device: &SeenDevice| device.path != added.path && !slot.searched.contains(device);
    let (mut present, mut has_appeared): (Vec<SeenDevice>, bool) = (devices(backend.as_ref()), false);
    // A device that could not be read is searched again.
    present.retain(|device| {
        !is_new(device)
            || backend
                .peek(&device.path)
                .inspect(|label| has_appeared |= label.as_ref().is_some_and(|label| label.disk == id))
                .is_ok()
    });
    let found: Option<PathBuf> = has_appeared
        .then(|| find(backend.as_ref(), &added).ok())
        .flatten()
        .filter(|path| present.iter().any(|device| device.path == *path && is_new(device)));
    disks.update_missing(id, |slot| {
        slot.searched.clone_from(&present);
        if let Some(path) = &found {
            (slot.config.path, slot.absent_on) = (path.clone(), None);
        }
    });
}

/// Why a disk that was added at run time cannot be found.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum Missing {
    #[error("disk {0} was added to this engine and is not there any more")]
    Gone(DiskId),
    #[error(
        "disk {0} is not at its path, and {1} all have its id: assemble their array or multipath device. If they are \
         copies, add the one that is current with `cairn disk add`"
    )]
    Ambiguous(DiskId, String),
}

/// Finds a disk at its recorded path, or else on the only device that has its id.
fn find(backend: &dyn DiskBackend, added: &Added) -> Result<PathBuf, Missing> {
    let is_it = |path: &Path| {
        let label = backend.peek(path).ok().flatten();
        label.is_some_and(|label| label.disk == added.id)
    };
    let is_in_place: bool = is_it(&added.path);
    if is_in_place && !is_covered(backend, &added.path) {
        return Ok(added.path.clone());
    }
    let mut found: Vec<PathBuf> = Vec::from_iter(devices(backend).into_iter().map(|device| device.path));
    found.retain(|path| is_it(path));
    match found.len() {
        // The device has a holder. Opening it will fail with an error that names its user.
        0 if is_in_place => Ok(added.path.clone()),
        0 => Err(Missing::Gone(added.id)),
        1 => Ok(found.remove(0)),
        _ => Err(Missing::Ambiguous(
            added.id,
            Vec::from_iter(found.iter().map(|path| path.display().to_string())).join(" and "),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::DiskConfig;
    use crate::fakes::World;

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

    #[test]
    fn a_missing_disk_is_followed_to_a_name_that_another_device_has_just_freed() {
        let directory: tempfile::TempDir = tempfile::tempdir().unwrap();
        let root: PathBuf = directory.path().canonicalize().unwrap();
        let (world, away, node): (World, PathBuf, PathBuf) = (World::default(), root.join("a"), root.join("dev/sdc"));
        World::format(&world, &away);
        let (id, folder): (DiskId, PathBuf) = (world.label(&away).disk, root.join("sys/block/sdc"));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::create_dir(root.join("dev")).unwrap();
        for (file, text) in [("size", "2048"), ("dev", "8:32"), ("diskseq", "7")] {
            std::fs::write(folder.join(file), text).unwrap();
        }
        std::fs::write(&node, "").unwrap();
        let disks: DiskSet = DiskSet::inspect(std::sync::Arc::new(world.clone()), &[]);
        let config: DiskConfig = DiskDefaults::default().disk(root.join("dev/sdb"), String::new());
        disks.miss(id, &config, String::new(), None);
        let is_followed = || {
            follow_device(&disks, id, &disks.views()[0]);
            disks.views()[0].config.path == node
        };
        assert!(!is_followed());
        world.show_at(&away, &node);
        assert!(!is_followed(), "a copy onto a device that was there");
        std::fs::write(folder.join("diskseq"), "8").unwrap();
        assert!(is_followed());
    }

    #[test]
    fn a_disk_is_found_on_the_multipath_device_that_has_covered_its_path() {
        let directory: tempfile::TempDir = tempfile::tempdir().unwrap();
        let root: PathBuf = directory.path().canonicalize().unwrap();
        let backend = World::default();
        // The fake has its sysfs beside its first disk.
        World::format(&backend, &root.join("a"));
        std::fs::create_dir(root.join("dev")).unwrap();
        let [path, map]: [PathBuf; 2] = ["sdb", "dm-0"].map(|name| {
            let folder: PathBuf = root.join("sys/block").join(name);
            std::fs::create_dir_all(folder.join("holders")).unwrap();
            std::fs::write(folder.join("size"), "2048\n").unwrap();
            std::fs::write(folder.join("dev"), "8:16\n").unwrap();
            std::fs::write(root.join("dev").join(name), "").unwrap();
            root.join("dev").join(name)
        });
        World::format(&backend, &path);
        let added = Added {
            id: backend.label(&path).disk,
            path: path.clone(),
            pool: String::new(),
        };
        assert_eq!(find(&backend, &added), Ok(path.clone()));
        std::fs::write(root.join("sys/block/sdb/holders/dm-0"), "").unwrap();
        assert_eq!(find(&backend, &added), Ok(path.clone()), "no other device has it");
        backend.show_at(&path, &map);
        assert_eq!(find(&backend, &added), Ok(map));
    }
}
