//! Runs the trial's clients, `clients.sh`, and reads their logs.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use cairn_support::KillOnDrop;
use cairn_support::apt::postgres_root;
use cairn_tests::{Node, wait};

use crate::bench::profile::caps::MIB;
use crate::bench::profile::pattern::{self, BLOCK_BYTES};

/// The size of each copied file.
pub(super) const COPY_BYTES: u64 = 96 * MIB;
/// The source has a block more for each copy. The trial's time limits allow fewer than this.
const COPIES_MAX: usize = 4096;
const SCRIPT_LIMIT: Duration = Duration::from_secs(120);

/// When an operation began and ended.
pub(super) type Span = Range<SystemTime>;

/// A file that the script reads or writes.
pub(super) fn file(node: &Node, name: &str) -> PathBuf {
    node.kubelet_dir().join("out").join(name)
}

/// Writes the file that is copied.
pub(super) fn write_source(path: &Path) -> Result<()> {
    let mut data: Vec<u8> = Vec::new();
    for block in 0..usize::try_from(COPY_BYTES)? / BLOCK_BYTES + COPIES_MAX {
        pattern::append(&pattern::stamp(block, 1), &mut data);
    }
    fs::create_dir_all(path.parent().context("the source has no directory")?)?;
    Ok(fs::write(path, data)?)
}

/// A run of the script. All its processes are killed when it is dropped.
pub(super) struct Script {
    child: KillOnDrop,
    log: PathBuf,
}

impl Script {
    pub(super) fn start(node: &Node, mode: &str) -> Result<Self> {
        let child: Child = node
            .run("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--mount-proc",
                "--pid",
                "--kill-child",
            ])
            .args(["bash", "-c", include_str!("clients.sh"), "clients"])
            .arg(node.kubelet_dir())
            .arg(postgres_root()?)
            .args([&COPY_BYTES.to_string(), mode])
            .start()?;
        Ok(Self {
            child: KillOnDrop(child),
            log: file(node, "log"),
        })
    }

    /// Waits for its end, and fails if any client or check did.
    pub(super) fn finish(mut self) -> Result<()> {
        let exit: ExitStatus = wait::until("the clients end", SCRIPT_LIMIT, || {
            self.child.0.try_wait()?.context("they still run")
        })?;
        ensure!(exit.success(), "a client or a check failed: see {}", self.log.display());
        Ok(())
    }
}

/// Reads a log in pgbench's format. A failed transaction has a word for its latency, and is an error.
pub(super) fn spans(log: &Path) -> Result<Vec<Span>> {
    let parse = |line: &str| -> Result<Span> {
        let fields: Vec<u64> = line.split(' ').map_while(|field| field.parse().ok()).collect();
        let [_, _, latency_us, _, seconds, micros] = fields[..] else {
            bail!("{} has the line '{line}'", log.display());
        };
        let end: SystemTime = UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_micros(micros);
        Ok(end - Duration::from_micros(latency_us)..end)
    };
    fs::read_to_string(log)?.lines().map(parse).collect()
}
