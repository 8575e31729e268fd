//! Loop devices outlive the node that made them, since the kernel has one set for all. This module
//! finds those of the cluster.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cairn_tests::Tool;
use cairn_tests::command::system;
use serde::Deserialize;

use super::processes;

/// A loop device in use, as `losetup --json` describes it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Loop {
    /// Its path.
    name: String,
    /// The file below it. Of a file in another namespace this is the path there.
    #[serde(rename = "back-file")]
    file: Option<String>,
    /// The device that the file's filesystem is on, `major:minor`.
    #[serde(rename = "back-maj:min")]
    filesystem: Option<String>,
    #[serde(rename = "back-ino")]
    inode: Option<u64>,
}

/// The paths of the loop devices in use.
pub(crate) fn in_use() -> Result<BTreeSet<String>> {
    Ok(list()?.into_iter().map(|device| device.name).collect())
}

/// Detaches what dead nodes have left behind: devices that came since `before` and whose file nobody can reach any more, because
/// no process has its filesystem mounted.
pub(crate) fn detach_orphans(before: &BTreeSet<String>) -> Result<()> {
    // Living nodes mount and attach meanwhile. Only a device that was there throughout can be judged by the mounts that were seen.
    let earlier: Vec<Loop> = list()?;
    let mounted = mounted();
    let lasting = list()?.into_iter().filter(|device| earlier.contains(device));
    let mut orphans = lasting.filter(|device| {
        // Of a file whose filesystem has died with its server, the kernel knows the path only.
        let number = device.filesystem.as_ref();
        let reachable = number.is_some_and(|number| mounted.contains(number.trim()));
        !before.contains(&device.name) && !reachable && !device.is_seen_from_here()
    });
    orphans.try_for_each(|device| detach(&device))
}

/// Detaches all whose file is below `dir`, by its path here, or by its path from `dir`.
pub(crate) fn detach_below(dir: &Path) -> Result<()> {
    let mut below = list()?.into_iter().filter(|device| device.is_below(dir));
    below.try_for_each(|device| detach(&device))
}

impl Loop {
    /// Whether its path leads to the same file here: some filesystems show another device number than they are mounted with.
    fn is_seen_from_here(&self) -> bool {
        self.is_seen_from(Path::new("/"))
    }

    fn is_seen_from(&self, root: &Path) -> bool {
        let Some(file) = &self.file else { return false };
        let metadata = fs::metadata(root.join(file.trim_start_matches('/')));
        metadata.is_ok_and(|metadata| Some(metadata.ino()) == self.inode)
    }

    fn is_below(&self, dir: &Path) -> bool {
        self.file.as_ref().is_some_and(|file| Path::new(file).starts_with(dir)) || self.is_seen_from(dir)
    }
}

fn detach(device: &Loop) -> Result<()> {
    let ran = Tool::new(system("losetup")).args(["--detach", &device.name]).run()?;
    // Its user may have let go of it in the meantime.
    ensure!(
        ran.code == Some(0) || !in_use()?.contains(&device.name),
        "cannot detach {}: {}",
        device.name,
        ran.text()
    );
    Ok(())
}

fn list() -> Result<Vec<Loop>> {
    let columns = "NAME,BACK-FILE,BACK-MAJ:MIN,BACK-INO";
    let ran = Tool::new(system("losetup"))
        .args(["--list", "--json", "--output", columns])
        .ok()?;
    parse(&ran.stdout)
}

/// `losetup` prints nothing at all when there is none.
fn parse(text: &str) -> Result<Vec<Loop>> {
    #[derive(Deserialize)]
    struct Listing {
        loopdevices: Vec<Loop>,
    }
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let listing: Listing = serde_json::from_str(text).context("losetup prints something else than expected")?;
    Ok(listing.loopdevices)
}

/// The device numbers of all filesystems that some process has mounted.
fn mounted() -> BTreeSet<String> {
    let tables = processes::all().filter_map(|process| process.mounts().ok());
    tables.flat_map(|table| numbers(&table)).collect()
}

fn numbers(table: &str) -> Vec<String> {
    table
        .lines()
        .filter_map(|line| line.split(' ').nth(2).map(str::to_owned))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_losetup_prints() {
        assert!(parse("").unwrap().is_empty());
        let text = r#"{"loopdevices": [
            {"name":"/dev/loop8", "back-file":"/x/node1/sda", "back-maj:min":"254:0", "back-ino":78},
            {"name":"/dev/loop9", "back-file":null, "back-maj:min":null, "back-ino":null}]}"#;
        let found = parse(text).unwrap();
        assert_eq!((found[0].name.as_str(), found[0].inode), ("/dev/loop8", Some(78)));
        assert!(!found[0].is_seen_from_here());
    }

    #[test]
    fn a_file_is_found_by_either_path() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("volume"), "").unwrap();
        let inode = fs::metadata(dir.path().join("volume")).unwrap().ino();
        let device = |file: &str, inode| Loop {
            name: "/dev/loop8".to_owned(),
            file: Some(file.to_owned()),
            filesystem: None,
            inode: Some(inode),
        };
        assert!(device("/volume", inode).is_below(dir.path()));
        assert!(!device("/volume", inode + 1).is_below(dir.path()));
        assert!(device(&format!("{}/gone", dir.path().display()), 1).is_below(dir.path()));
    }

    #[test]
    fn reads_a_table_of_mounts() {
        let table = "28 1 254:0 / / rw - ext4 /dev/vda rw\n29 28 0:26 / /mnt ro - tmpfs none ro\n";
        assert_eq!(numbers(table), ["254:0", "0:26"]);
    }
}
