//! Tells how fast the machine's own disk is at the moment.
//!
//! Aged systems are measured one after the other, and a virtual disk may be severalfold slower for minutes after heavy use. So each system
//! waits until the raw disk is back to speed, and that speed is reported with its figures.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_support::progress;

use crate::bench::load::Load;
use crate::bench::own::Raw;
use crate::bench::peers::Peer as _;
use crate::bench::write_file;

const FILE_BYTES: u64 = 256 << 20;
/// The disk is back to speed at this share of its best.
const RECOVERED_SHARE: f64 = 0.6;
const PAUSE: Duration = Duration::from_secs(10);
/// After this wait, the system is measured even if the disk is still slow.
const WAIT_MAX: Duration = Duration::from_secs(120);

pub(super) struct Probe {
    raw: Raw,
    best_iops: Cell<f64>,
}

impl Probe {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let file: PathBuf = dir.join("probe");
        write_file(&file, FILE_BYTES)?;
        let probe: Self = Self {
            raw: Raw(file),
            best_iops: Cell::new(0.0),
        };
        probe.iops()?;
        Ok(probe)
    }

    /// The raw disk's IOPS of durable 4 KiB writes at queue depth 32, for a second.
    pub(super) fn iops(&self) -> Result<f64> {
        let load: Load = Load {
            seconds: 1,
            ..Load::overwrite(FILE_BYTES, 1000, 32)
        };
        let iops: f64 = self.raw.run(&load)?.iops;
        self.best_iops.set(self.best_iops.get().max(iops));
        Ok(iops)
    }

    /// [`Self::iops`], once the disk is back to speed.
    pub(super) fn recovered_iops(&self) -> Result<f64> {
        let start: Instant = Instant::now();
        progress::during("waiting until the raw disk is back to speed", |_| {
            loop {
                let iops: f64 = self.iops()?;
                if iops >= RECOVERED_SHARE * self.best_iops.get() || start.elapsed() > WAIT_MAX {
                    return Ok(iops);
                }
                sleep(PAUSE);
            }
        })
    }
}
