//! Backup targets: a repository's location, and the credentials and key that open it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use cairn_backup_core::collect::{Collected, Collection};
use cairn_backup_core::format::{Id, RepositoryKey, check_name};
use cairn_backup_core::{Error, IdleCheck, Repository, Result, Store};
use cairn_backup_store::{Bucket, BucketStore, Credentials, Directory, Filesystem, Unproven, Watchdog, random};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::rotation::{Rotating, SavedFile};

/// An unfinished backup that has stored nothing for this long is abandoned.
pub const IDLE_MAX: Duration = Duration::from_secs(86_400);

/// The default number of days in which daily maintenance scrubs a whole repository.
pub const SCRUB_DAYS: u8 = 30;

/// The name prefix of the files and Secret entries with removed targets' keys. The names do not end in `.json`, so
/// nothing takes them for targets.
const RETIRED: &str = "retired-";

/// Where a repository is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Location {
    /// A bucket of any provider.
    #[serde(rename = "s3")]
    Bucket(Bucket, Credentials),
    /// A directory, by its absolute path.
    Dir(PathBuf),
}

impl Location {
    pub(crate) fn open(&self, runtime: &Handle, timeout: Duration) -> Result<Arc<dyn Store>> {
        Ok(match self {
            Self::Bucket(bucket, credentials) => Arc::new(BucketStore::open(
                bucket.clone(),
                credentials.clone(),
                timeout,
                runtime.clone(),
            )?),
            Self::Dir(path) => Arc::new(Directory::open(path, timeout)?),
        })
    }

    /// Fails unless the location is an S3 bucket with object lock.
    pub fn require_locks(&self, runtime: &Handle, timeout: Duration) -> Result<()> {
        match self {
            Self::Bucket(bucket, credentials)
                if BucketStore::open(bucket.clone(), credentials.clone(), timeout, runtime.clone())?.can_lock()? =>
            {
                Ok(())
            }
            _ => Err(Error::Invalid(format!(
                "{self} cannot lock backups: that needs an S3 bucket that was made with object lock, and the right to see that it was"
            ))),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(bucket, _) => bucket.fmt(formatter),
            Self::Dir(path) => path.display().fmt(formatter),
        }
    }
}

/// A backup target: a repository's location, and the credentials and key that open it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Target {
    /// The bucket or directory that contains the repository.
    pub location: Location,
    pub(crate) key: RepositoryKey,
    /// Whether the store failed the probe when the target was added.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unproven: bool,
    /// Whether volumes may sleep in this target even if it is a directory that is not known to be on another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_local_sleep: bool,
    /// The file that the target was loaded from.
    #[serde(skip)]
    pub(crate) file: Option<Arc<SavedFile>>,
}

impl Target {
    /// The id of the target's repository.
    pub fn id(&self) -> String {
        self.key.id().to_string()
    }

    /// The name under which the key is kept once the target is removed: it may be the only way to open the backups.
    pub fn retired_name(&self) -> String {
        format!("{RETIRED}{}", self.id())
    }

    /// A copy of the target with only its key and the text of its location, without credentials.
    #[must_use]
    pub fn retired(&self) -> Self {
        Self {
            location: Location::Dir(self.location.to_string().into()),
            ..self.clone()
        }
    }

    /// Opens the target's repository. Each request to an unresponsive store is retried for up to `timeout`.
    pub fn open(&self, runtime: &Handle, timeout: Duration) -> Result<Repository> {
        Repository::open(self.store(runtime, timeout)?, self.key.clone())
    }

    /// Opens the repository for a backup that will be a volume's only data, which must not depend on one disk.
    pub fn open_for_sleep(&self, runtime: &Handle, timeout: Duration) -> Result<Repository> {
        let repository: Repository = self.open(runtime, timeout)?;
        repository.check_writable()?;
        match &self.location {
            Location::Dir(path)
                if !self.allows_local_sleep
                    && Watchdog::new(path, timeout).run(Filesystem::of)? != Filesystem::Remote =>
            {
                Err(Error::Locked(format!(
                    "{} is not on a file server, so the loss of one disk could destroy a volume that sleeps there: use a bucket or NFS, or add the target again with --allow-local-sleep (allowLocalSleep in a BackupTarget)",
                    path.display()
                )))
            }
            Location::Dir(_) | Location::Bucket(..) => Ok(repository),
        }
    }

    /// Opens the store. A bucket that was loaded from a file picks up the credentials that are saved there later, for
    /// the same repository and location.
    pub(crate) fn store(&self, runtime: &Handle, timeout: Duration) -> Result<Arc<dyn Store>> {
        let store: Arc<dyn Store> = self.fixed_store(runtime, timeout)?;
        let (Some(file), Location::Bucket(..)) = (&self.file, &self.location) else {
            return Ok(store);
        };
        let (id, place, runtime): (String, String, Handle) = (self.id(), self.location.to_string(), runtime.clone());
        Ok(Arc::new(Rotating::new(file, store, move |content: &[u8]| {
            serde_json::from_slice::<Self>(content)
                .ok()
                .filter(|saved| saved.id() == id && saved.location.to_string() == place)
                .map(|saved| saved.fixed_store(&runtime, timeout))
                .transpose()
        })))
    }

    fn fixed_store(&self, runtime: &Handle, timeout: Duration) -> Result<Arc<dyn Store>> {
        let store: Arc<dyn Store> = self.location.open(runtime, timeout)?;
        Ok(if self.is_unproven {
            Arc::new(Unproven::new(store))
        } else {
            store
        })
    }
}

pub(crate) fn idle_check(idle_max: Duration) -> Result<IdleCheck> {
    Ok(IdleCheck {
        id: Id(random()?),
        limit_s: idle_max.as_secs().max(u64::from(!idle_max.is_zero())),
    })
}

/// Deletes what no backup needs, and abandons unfinished backups that were idle for `idle_max`. Only an administrator
/// may set `forgets_missing`.
pub fn collect(repository: &Repository, idle_max: Duration, forgets_missing: bool) -> Result<Collected> {
    repository.check_writable()?;
    repository.collect(Collection {
        idle_check: idle_check(idle_max)?,
        forgets_missing,
    })
}

/// A folder with a file `NAME.json` for each target.
#[derive(Clone, Debug)]
pub struct Targets(pub PathBuf);

impl Targets {
    fn path(&self, name: &str) -> Result<PathBuf> {
        check_name("target", name).map(|()| self.0.join(format!("{name}.json")))
    }

    /// The names of all saved targets.
    pub fn names(&self) -> BTreeSet<String> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        files
            .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
            .collect()
    }

    /// Loads a target from its file.
    pub fn load(&self, name: &str) -> Result<Target> {
        let path: PathBuf = self.path(name)?;
        let content: Vec<u8> = fs::read(&path).map_err(|error| self.explain(name, &error))?;
        let mut target: Target = serde_json::from_slice(&content).map_err(|error| self.explain(name, &error.into()))?;
        target.file = Some(Arc::new(SavedFile { path, content }));
        Ok(target)
    }

    /// Saves a target in a file that only its owner can read.
    pub fn save(&self, name: &str, target: &Target) -> Result<()> {
        self.write(&self.path(name)?, name, target)
    }

    /// Keeps the key of a target that is about to be removed, and returns its file.
    pub fn retire(&self, name: &str, target: &Target) -> Result<PathBuf> {
        let path: PathBuf = self.0.join(target.retired_name());
        self.write(&path, name, &target.retired()).map(|()| path)
    }

    /// The removed targets whose keys [`Self::retire`] has kept.
    pub fn retired(&self) -> Vec<Target> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        files
            .filter(|file| file.file_name().to_string_lossy().starts_with(RETIRED))
            .filter_map(|file| serde_json::from_slice(&fs::read(file.path()).ok()?).ok())
            .collect()
    }

    fn write(&self, path: &Path, name: &str, target: &Target) -> Result<()> {
        let saved = fs::create_dir_all(&self.0)
            .and_then(|()| cairn_tls::pem::write_private(path, &serde_json::to_string_pretty(target)?));
        saved.map_err(|error| {
            Error::Failed(format!(
                "target '{name}' cannot be kept in {}: {error}",
                self.0.display()
            ))
        })
    }

    /// Deletes a target's file. Its repository stays.
    pub fn remove(&self, name: &str) -> Result<()> {
        fs::remove_file(self.path(name)?).map_err(|error| self.explain(name, &error))
    }

    fn explain(&self, name: &str, error: &std::io::Error) -> Error {
        let known: Vec<String> = self.names().into_iter().collect();
        match error.kind() {
            ErrorKind::NotFound if known.is_empty() => Error::NotFound(format!(
                "there is no backup target '{name}' for this cluster: add it first"
            )),
            ErrorKind::NotFound => Error::NotFound(format!(
                "there is no backup target '{name}': there are {}",
                known.join(", ")
            )),
            _ => Error::Failed(format!(
                "cannot use {name}.json in {}: {error}; add the target again",
                self.0.display()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc::{self, Receiver};

    use cairn_backup_core::store::Span;
    use cairn_backup_store::Provider;

    use super::*;

    /// The URL of a bucket that answers everything alike, and the head of each request to it.
    fn bucket() -> (String, Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/b", listener.local_addr().unwrap());
        let (sender, heads) = mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(std::io::Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(std::io::Result::ok);
                drop(sender.send(lines.take_while(|line| !line.is_empty()).collect::<String>()));
                let head: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 26\r\n\r\n";
                drop(write!(stream, "{head}<VersioningConfiguration/>"));
            }
        });
        (url, heads)
    }

    #[test]
    fn an_open_store_takes_a_rotated_key_but_no_other_place() {
        let (folder, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
        let (targets, (url, heads)) = (Targets(folder.path().to_owned()), bucket());
        let save = |prefix: &str, key: &str| {
            let location = Location::Bucket(
                Bucket::parse(Provider::S3, &format!("{url}/{prefix}"), "r", None).unwrap(),
                Credentials::find(Provider::S3, |_| Some(key.to_owned())).unwrap(),
            );
            let target = serde_json::json!({"location": location, "key": "1".repeat(64)});
            targets.save("vault", &serde_json::from_value(target).unwrap()).unwrap();
        };
        save("x", "first");
        let target: Target = targets.load("vault").unwrap();
        let store: Arc<dyn Store> = target.store(runtime.handle(), Duration::from_secs(60)).unwrap();
        let signs_with = |key: &str| {
            drop(store.read("object", Span::Whole).wait());
            let head: String = heads.try_iter().last().unwrap();
            assert!(head.contains(&format!("Credential={key}/")), "{head}");
        };
        signs_with("first");
        save("x", "second");
        signs_with("second");
        save("y", "third");
        signs_with("second");
        targets.remove("vault").unwrap();
        signs_with("second");
    }
}
