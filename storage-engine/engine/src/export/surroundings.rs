//! Finds the configurations and data directories that may belong to a disk.
//!
//! Guessing too much is harmless: a catalogue counts only if it is of the disk's cluster, and a wrapped key opens only with the right
//! master key.

use std::path::{Path, PathBuf};

use cairn_api::ids::ClusterId;
use cairn_client::{Failure, Kind};

use super::Request;
use super::disk::OpenDisk;
use crate::config::FileConfig;
use crate::keys::EncryptionConfig;
use crate::{disks, identity};

/// The paths that the Debian package and the operator use.
const USUAL_CONFIG: &str = "/etc/cairn/engine.toml";
const USUAL_DATA_DIR: &str = "/var/lib/cairn";

/// Larger files are not taken for a configuration.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Surroundings {
    /// The data directories of engines in the disk's cluster.
    pub(super) data_dirs: Vec<PathBuf>,
    /// The paths of those engines' disks.
    pub(super) disks: Vec<PathBuf>,
    pub(super) key_services: Vec<EncryptionConfig>,
}

impl Surroundings {
    pub(super) fn find(request: &Request, opened: &OpenDisk) -> Result<Self, Failure> {
        let disk: PathBuf = request.path.canonicalize().unwrap_or_else(|_| request.path.clone());
        let home: &Path = disk.parent().unwrap_or(Path::new("/"));
        let is_of_cluster = |data_dir: &Path| {
            let own: Option<ClusterId> = identity::load(data_dir).ok().flatten().and_then(|own| own.cluster);
            own.is_some_and(|own| opened.is_derived || own == opened.superblock().cluster)
        };
        let mut found = Self::default();
        if let Some(path) = &request.config {
            found.add(&read(path)?, path)?;
        } else {
            for path in beside(home).into_iter().chain([PathBuf::from(USUAL_CONFIG)]) {
                let Ok(config) = read(&path) else { continue };
                let is_listed = |listed: &Path| listed.canonicalize().is_ok_and(|listed| listed == disk);
                if config.disk.iter().any(|own| is_listed(&own.path))
                    || config.data_dir.as_deref().is_some_and(is_of_cluster)
                {
                    // The user did not name this file, so its errors are ignored.
                    let _ = found.add(&config, &path);
                }
            }
        }
        let guessed: [PathBuf; 3] = [home.join("data"), home.to_owned(), PathBuf::from(USUAL_DATA_DIR)];
        for data_dir in guessed {
            if is_of_cluster(&data_dir) && !found.data_dirs.contains(&data_dir) {
                found.data_dirs.push(data_dir);
            }
        }
        let added = found
            .data_dirs
            .iter()
            .flat_map(|data_dir| disks::added::load(data_dir).unwrap_or_default());
        found.disks.extend(added.map(|added| added.path));
        Ok(found)
    }

    fn add(&mut self, config: &FileConfig, path: &Path) -> Result<(), Failure> {
        self.data_dirs.extend(config.data_dir.clone());
        self.disks.extend(config.disk.iter().map(|disk| disk.path.clone()));
        self.key_services
            .extend(config.key_services().map_err(|error| refusal(path, &error))?);
        Ok(())
    }
}

/// The TOML files in a directory that are not world-writable, and belong to this user or the directory's owner. Others
/// are not trusted, because a configuration says where a Vault token is sent.
fn beside(directory: &Path) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt as _;
    let owner: Option<u32> = directory.metadata().ok().map(|metadata| metadata.uid());
    let user: Option<u32> = Path::new("/proc/self").metadata().ok().map(|metadata| metadata.uid());
    let is_config = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "toml")
            && path.metadata().is_ok_and(|own| {
                let is_trusted: bool = [owner, user].contains(&Some(own.uid())) && own.mode() & 0o002 == 0;
                own.is_file() && own.len() <= CONFIG_BYTES_MAX && is_trusted
            })
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_config).collect();
    paths.sort();
    paths
}

fn read(path: &Path) -> Result<FileConfig, Failure> {
    let text: String = std::fs::read_to_string(path).map_err(|error| refusal(path, &error))?;
    toml::from_str(&text).map_err(|error| refusal(path, &error))
}

fn refusal(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    let what = format!("the configuration {} cannot be used: {error}", path.display());
    Failure::new(
        Kind::Usage,
        what,
        "correct it, or give --catalogue and --master-keys instead",
    )
}
