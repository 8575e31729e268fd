//! Reads the catalogue wherever a copy is left: in the meta group's log on a disk, or in an engine's data directory.
//!
//! Copies differ in age, and none is preferred. A volume's number is never used again and its encryption never changes, so an old
//! copy is incomplete, but not wrong about either. A name may have been used again: [`super::choice`] refuses it then.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cairn_api::ids::{ClusterId, DiskId, GroupId, LogIndex, ReplicaId};
use cairn_catalogue::compaction::{Reader, Step};
use cairn_catalogue::{Catalogue, VolumeRecord, carry_out, codec, decide, generation};
use cairn_client::{Failure, Kind};
use cairn_export::{Logged, Region};
use tempfile::TempDir;

use super::Request;
use super::disk::OpenDisk;
use super::surroundings::Surroundings;
use crate::meta::store::Store;

/// The catalogue's database in a data directory.
const DATABASE: &str = "catalogue";

/// The copies of one cluster's catalogue.
pub(super) struct Catalogues {
    pub(super) cluster: ClusterId,
    /// A disk that has lost its superblocks. It is assigned to the first cluster whose catalogue lists it.
    unplaced: Option<DiskId>,
    pub(super) all: Vec<Catalogue>,
    /// Why copies that were found cannot be read.
    pub(super) problems: Vec<String>,
}

impl Catalogues {
    pub(super) fn gather(
        request: &Request,
        disk: &OpenDisk,
        regions: &[Region<'_>],
        surroundings: &Surroundings,
    ) -> Result<Self, Failure> {
        let mut found = Self {
            cluster: disk.superblock().cluster,
            unplaced: disk.is_derived.then_some(disk.superblock().disk),
            all: Vec::new(),
            problems: Vec::new(),
        };
        found.add(regions.iter().filter_map(of_log));
        for path in &request.catalogue {
            let copies: Vec<Catalogue> = if path.is_dir() {
                of_data_dir(path)?
            } else {
                of_disk(path)?
            };
            if !found.add(copies) {
                let (path, cluster) = (path.display(), found.cluster);
                return Err(Failure::new(
                    Kind::NotFound,
                    format!(
                        "{path} has no catalogue of cluster {cluster}, which disk {} is of",
                        disk.path.display()
                    ),
                    "give --catalogue the data_dir of any engine of that cluster, or a disk with a member of its meta group",
                ));
            }
        }
        for data_dir in surroundings.data_dirs.iter().filter(|dir| dir.join(DATABASE).is_dir()) {
            match of_data_dir(data_dir) {
                Ok(copies) => drop(found.add(copies)),
                Err(failure) => found.problems.push(failure.what),
            }
        }
        // Other disks are the last resort, because reading their logs is slow.
        for path in &surroundings.disks {
            if found.all.is_empty() && path.canonicalize().ok() != disk.path.canonicalize().ok() {
                found.add(of_disk(path).unwrap_or_default());
            }
        }
        Ok(found)
    }

    /// Keeps the copies that belong to this cluster, and returns whether there were any.
    fn add(&mut self, copies: impl IntoIterator<Item = Catalogue>) -> bool {
        let copies: Vec<Catalogue> = copies.into_iter().collect();
        let has_disk = |copy: &&Catalogue| self.unplaced.is_some_and(|disk| copy.node_of(disk).is_some());
        if let Some(own) = copies.iter().find(has_disk).and_then(|copy| copy.cluster.as_ref()) {
            (self.cluster, self.unplaced) = (own.id, None);
        }
        let (before, cluster): (usize, ClusterId) = (self.all.len(), self.cluster);
        let is_own = |copy: &Catalogue| copy.cluster.as_ref().is_some_and(|own| own.id == cluster);
        self.all.extend(copies.into_iter().filter(is_own));
        self.all.len() > before
    }

    /// A volume's record in each copy that has one.
    pub(super) fn records(&self, group: GroupId) -> impl Iterator<Item = &VolumeRecord> {
        self.all.iter().filter_map(move |copy| copy.volumes.get(&group))
    }

    /// Whether a volume is encrypted, if any copy knows. A copy in which a salvage has lost the key does not count.
    pub(super) fn is_encrypted(&self, group: GroupId) -> Option<bool> {
        let known = self
            .records(group)
            .filter(|record| record.encryption.as_ref().is_none_or(|key| !key.is_lost()));
        known.map(|record| record.encryption.is_some()).max()
    }
}

fn of_disk(path: &Path) -> Result<Vec<Catalogue>, Failure> {
    let disk: OpenDisk = OpenDisk::open(path)?;
    Ok(disk.regions()?.iter().filter_map(of_log).collect())
}

/// Replays the meta group's log. After a command that does not decode, nothing is applied until the next snapshot.
fn of_log(region: &Region<'_>) -> Option<Catalogue> {
    let member: ReplicaId = region.replicas.get(&GroupId::META)?.id;
    let first: LogIndex = generation::first_revision(generation::of(member.get()));
    let revision = |index: LogIndex| LogIndex(first.get() + index.get());
    // A log that does not begin with the cluster's bootstrap begins with a snapshot, as after a compaction.
    [LogIndex(0), LogIndex(1)].into_iter().find_map(|missed: LogIndex| {
        let (mut catalogue, mut reader): (Catalogue, Reader) = Default::default();
        reader.skip(revision(missed));
        region.meta_log(&mut |logged: Logged| match logged {
            Logged::Skipped(upto) => reader.skip(revision(upto)),
            Logged::Command(index, data) => {
                let index: LogIndex = revision(index);
                if apply(&mut catalogue, reader.take(index, &data), index, &data).is_none() {
                    reader = Reader::default();
                    reader.skip(index);
                }
            }
        });
        catalogue.cluster.is_some().then_some(catalogue)
    })
}

/// Applies one step of the log. Returns `None` if something does not decode.
fn apply(catalogue: &mut Catalogue, step: Step, index: LogIndex, data: &[u8]) -> Option<()> {
    match step {
        Step::Wait | Step::Pass => {}
        Step::Apply => {
            let (_, command) = codec::decode_command(data).ok()?;
            let changes = decide(catalogue, &command)
                .map(|(_, changes)| changes)
                .unwrap_or_default();
            carry_out(catalogue, index, &changes);
        }
        Step::Restore { state, commands } => {
            *catalogue = codec::decode_catalogue(&state).ok()?;
            for (index, data) in commands {
                apply(catalogue, Step::Apply, index, &data)?;
            }
        }
    }
    Some(())
}

/// Opening a database writes to it, so a temporary copy is opened.
fn of_data_dir(data_dir: &Path) -> Result<Vec<Catalogue>, Failure> {
    let database: PathBuf = Some(data_dir.join(DATABASE))
        .filter(|inner| inner.is_dir())
        .unwrap_or(data_dir.to_owned());
    if !database.join("db").is_file() {
        return Ok(Vec::new());
    }
    let cannot = |error: &dyn std::fmt::Display| {
        let what = format!("the catalogue in {} cannot be read: {error}", data_dir.display());
        Failure::failed(
            what,
            "it is copied to a temporary directory first: set TMPDIR to one with space",
        )
    };
    let scratch: TempDir = TempDir::new()
        .or_else(|_| TempDir::new_in("/dev/shm"))
        .map_err(|error| cannot(&error))?;
    let copy: PathBuf = scratch.path().join(DATABASE);
    copy_tree(&database, &copy).map_err(|error| cannot(&error))?;
    // A second copy, since sled may keep its lock for a moment after it is closed.
    let second: PathBuf = scratch.path().join("former");
    copy_tree(&database, &second).map_err(|error| cannot(&error))?;
    let former = std::panic::catch_unwind(|| Store::former(&second).unwrap_or_default());
    let store: Store = Store::open_or_renew(&copy).map_err(|error| cannot(&error))?;
    Ok(store
        .copy()
        .as_deref()
        .into_iter()
        .chain([store.catalogue()])
        .cloned()
        .chain(former.unwrap_or_default())
        .collect())
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry: fs::DirEntry = entry?;
        let target: PathBuf = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            // Not `fs::copy`, which would keep the mode of a file that is read-only.
            io::copy(&mut fs::File::open(entry.path())?, &mut fs::File::create(target)?)?;
        }
    }
    Ok(())
}
