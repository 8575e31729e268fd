//! A stopped Ceph cluster of one OSD, which is kept between runs, and from which clusters of any number of replicas are copied.
//!
//! Ageing three OSDs through a client would take most of an hour. The replicas of a pool get the same writes, so one is aged, and its
//! devices are copied byte for byte. Ceph's own recovery would not do, because it writes each object in one piece. A copy gets another
//! identity, and Ceph then finds all placement groups complete on it.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::{progress, target_dir};
use cairn_tests::Tool;

use super::{Ceph, DATA_FILE, ROCKSDB_FILE, START_LIMIT, ceph, osd_dir, osd_uuid};
use crate::bench::peers::{Hosts, Shape};

/// Space for the default write-ahead logs, four of 256 MiB, and for the metadata of some million extents.
const ROCKSDB_BYTES: u64 = 2 << 30;
/// These save CPU time while the image is made. None of them changes where data is placed.
const FAST_SETTINGS: &str = "[osd.0]\n\
    osd_op_num_shards = 1\n\
    osd_op_num_threads_per_shard = 1\n\
    osd_enable_op_tracker = false\n\
    debug_osd = 0/0\n\
    debug_bluestore = 0/0\n\
    debug_bluefs = 0/0\n\
    debug_bdev = 0/0\n\
    debug_ms = 0/0\n";
/// Where the OSD's superblock has its number: behind the encoding's header and the cluster's UUID.
const NUMBER_OFFSET: usize = 6 + 16;

/// A directory with `mon` and `osd.0`.
pub(in crate::bench) struct OsdImage(PathBuf);

impl OsdImage {
    /// The image that `recipe` describes. If this machine lacks it, a new cluster gets `prepare` and becomes it.
    pub(in crate::bench) fn kept(
        recipe: &str,
        shape: Shape,
        prepare: impl FnOnce(&Ceph) -> Result<()>,
    ) -> Result<Self> {
        let version: String = Tool::new("ceph-osd").arg("--version").ok()?.stdout;
        let version: &str = version.split(' ').nth(2).context("ceph-osd names no version")?;
        let mut hasher: DefaultHasher = DefaultHasher::new();
        (recipe, format!("{shape:?}"), ROCKSDB_BYTES, FAST_SETTINGS).hash(&mut hasher);
        let dir: PathBuf = target_dir().join(format!("peers/ceph-{version}-{:016x}", hasher.finish()));
        if dir.exists() {
            println!("taking Ceph's aged OSD from {}", dir.display());
            return Ok(Self(dir));
        }
        // The path is short, since the cluster's sockets are in it.
        let partial: PathBuf = dir.with_file_name("partial");
        if partial.exists() {
            fs::remove_dir_all(&partial)?;
        }
        let one: Shape = Shape { replicas: 1, ..shape };
        let cluster: Ceph = Ceph::create(Hosts::Loopback, &partial, one, Some(ROCKSDB_BYTES), FAST_SETTINGS)?;
        prepare(&cluster)?;
        // Or each copy would replay RocksDB's log.
        ceph(&cluster.conf, &["tell", "osd.0", "compact"])?;
        drop(cluster);
        fs::rename(&partial, &dir)?;
        Ok(Self(dir))
    }

    /// Starts a cluster in `dir` whose OSDs are copies of this one. `osd_settings` are further lines of its configuration.
    pub(in crate::bench) fn start(&self, dir: &Path, replicas: usize, osd_settings: &str) -> Result<Ceph> {
        progress::during("copying Ceph's aged OSD, and starting the copies", |_| {
            fs::create_dir_all(dir)?;
            Tool::new("cp").arg("-r").arg(self.0.join("mon")).arg(dir).ok()?;
            let mut cluster: Ceph = Ceph::start_monitor(Hosts::Loopback, dir, osd_settings, &["--inject-monmap"])?;
            // Otherwise the old map would pass for a running cluster.
            ceph(&cluster.conf, &["osd", "down", "0"])?;
            // The image may be weeks old, so that scrubs are due.
            for flag in ["noscrub", "nodeep-scrub"] {
                ceph(&cluster.conf, &["osd", "set", flag])?;
            }
            (0..replicas).try_for_each(|number| self.copy_osd(&osd_dir(dir, number)))?;
            // The monitor of Ceph 16 aborts if new OSDs join while all others are down.
            cluster.start_osds(1)?;
            for number in 1..replicas {
                rename_osd(&osd_dir(dir, number), number)?;
                ceph(&cluster.conf, &["osd", "new", &osd_uuid(number), &number.to_string()])?;
            }
            cluster.start_osds(replicas)?;
            for node in 0..replicas {
                let bytes: u64 = cluster.counter(node, ["osd", "recovery_bytes"])?;
                ensure!(
                    bytes == 0,
                    "OSD {node} has recovered {bytes} bytes, which undoes ageing"
                );
            }
            Ok(cluster)
        })
    }

    fn copy_osd(&self, to: &Path) -> Result<()> {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(osd_dir(&self.0, 0))? {
            let from: PathBuf = entry?.path();
            let copy: PathBuf = to.join(from.file_name().context("a file without a name")?);
            if from.ends_with(DATA_FILE) || from.ends_with(ROCKSDB_FILE) {
                // Unlike a plain copy, this neither shares blocks with the image nor fills the page cache.
                Tool::new("dd")
                    .args([format!("if={}", from.display()), format!("of={}", copy.display())])
                    .args(["bs=16M", "iflag=direct", "oflag=direct", "conv=fsync"])
                    .timeout(START_LIMIT)
                    .ok()?;
            } else {
                fs::copy(&from, &copy)?;
            }
        }
        Ok(())
    }
}

/// Makes a copy of the first OSD the one with this number.
fn rename_osd(dir: &Path, number: usize) -> Result<()> {
    let store = || {
        let tool: Tool = Tool::new("ceph-objectstore-tool").timeout(START_LIMIT);
        tool.args(["--no-mon-config", "--data-path"]).arg(dir)
    };
    let objects: String = store().args(["--op", "meta-list"]).ok()?.stdout;
    let object: &str = objects
        .lines()
        .find(|line| line.contains("\"osd_superblock\""))
        .context("the OSD has no superblock")?;
    let file: PathBuf = dir.join("superblock");
    store().args([object, "get-bytes"]).arg(&file).ok()?;
    fs::write(&file, renamed(fs::read(&file)?, number)?)?;
    store().args([object, "set-bytes"]).arg(&file).ok()?;
    Tool::new("ceph-bluestore-tool")
        .args(["set-label-key", "-k", "whoami", "-v", &number.to_string(), "--dev"])
        .arg(dir.join(DATA_FILE))
        .ok()?;
    Ok(fs::write(dir.join("whoami"), format!("{number}\n"))?)
}

/// The first OSD's superblock, with another's number and UUID.
fn renamed(mut superblock: Vec<u8>, number: usize) -> Result<Vec<u8>> {
    let uuid = |number: usize| u128::from_str_radix(&osd_uuid(number).replace('-', ""), 16).map(u128::to_be_bytes);
    let (old, new): ([u8; 16], [u8; 16]) = (uuid(0)?, uuid(number)?);
    let at: usize = superblock
        .windows(old.len())
        .position(|bytes| bytes == old)
        .filter(|at| *at > NUMBER_OFFSET)
        .context("this version of Ceph has an OSD superblock of another form")?;
    superblock[at..][..new.len()].copy_from_slice(&new);
    superblock[NUMBER_OFFSET] = u8::try_from(number)?;
    Ok(superblock)
}
