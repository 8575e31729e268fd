//! Checks both copies of the superblock, and rewrites a corrupt one from memory.
//!
//! Partitioning tools erase exactly the two ends of a device, and nothing reads them again before the next recovery. So
//! they are checked every few minutes, and not only by each pass. A copy is never written blindly: not over a valid
//! superblock of another disk or of a later generation, and not beyond the end of a device that has shrunk. A rewritten
//! copy is read back, and given some seconds if that fails: a cable may be at fault. Each check replaces the verdict of
//! the one before.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_format::superblock::{Superblock, second_copy_offset};

use crate::disk::repair::{REWRITE_PAUSE, REWRITES_MAX};
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{DamageCounts, DiskFault, IoId, Report};
use crate::time::Timestamp;

const EVERY: Duration = Duration::from_secs(300);

/// Scrubs the superblocks. On a disk with several regions, only the first region's core does this.
pub(crate) struct SuperblockScrub {
    superblock: Option<Superblock>,
    due: Timestamp,
    /// The offsets of the copies that this check has yet to read or write. The last one is in progress.
    left: Vec<u64>,
    write: Option<IoId>,
    /// How often the copy that is being checked was rewritten.
    writes: u32,
    /// When a copy that did not read back is written again.
    resumes: Option<Timestamp>,
    /// Whether this check, or the last, has met a copy that cannot be repaired.
    has_failed: bool,
    /// Whether the last scrub pass has met another structure that cannot be repaired.
    has_pass_failed: bool,
    /// Corrupt copies since the last pass began.
    pub(super) damage: DamageCounts,
}

impl SuperblockScrub {
    pub(crate) fn new(superblock: Option<Superblock>, now: Timestamp) -> Self {
        Self {
            superblock,
            due: now.after(EVERY),
            left: Vec::new(),
            write: None,
            writes: 0,
            resumes: None,
            has_failed: false,
            has_pass_failed: false,
            damage: DamageCounts::default(),
        }
    }

    pub(super) const fn is_busy(&self) -> bool {
        !self.left.is_empty()
    }

    /// Takes the superblock for a caller that may replace it; `None` during a check. No check begins until
    /// [`Self::resume`].
    pub(crate) fn suspend(&mut self) -> Option<Superblock> {
        let is_idle: bool = !self.is_busy();
        self.superblock.take_if(|_| is_idle)
    }

    pub(crate) const fn resume(&mut self, superblock: Superblock) {
        self.superblock = Some(superblock);
    }

    pub(crate) fn tick(&mut self, context: &mut DiskContext) {
        if context.now >= self.due {
            self.begin(context);
        }
        if self.resumes.take_if(|at| context.now >= *at).is_some() {
            self.rewrite(context);
        }
    }

    /// Reports whether recovery could open the disk. `has_pass_failed` is a scrub pass's verdict on the other
    /// structures.
    pub(super) fn conclude(&mut self, context: &mut DiskContext, has_pass_failed: Option<bool>) {
        self.has_pass_failed = has_pass_failed.unwrap_or(self.has_pass_failed);
        context.report(Report::Startable(!self.has_failed && !self.has_pass_failed));
    }

    pub(super) fn begin(&mut self, context: &mut DiskContext) {
        self.due = context.now.after(EVERY);
        if let Some(own) = self.superblock.filter(|_| !self.is_busy()) {
            self.left = vec![second_copy_offset(own.device_size), 0];
            self.has_failed = false;
            context.read(0, BLOCK_SIZE, ReadPurpose::Superblock);
        }
    }

    pub(crate) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) {
        let Some((own, &offset)) = self.superblock.zip(self.left.last()) else {
            return;
        };
        let found: Option<Superblock> = result.as_ref().ok().and_then(|bytes| Superblock::decode(bytes).ok());
        let was_rewritten: bool = self.writes > 0;
        if found == Some(own) {
            self.damage.repaired += u64::from(was_rewritten);
            return self.go_on(context);
        }
        self.damage.found += u64::from(!was_rewritten);
        let is_foreign: bool = found.is_some_and(|other| other.disk != own.disk || other.generation > own.generation);
        if self.writes >= REWRITES_MAX || is_foreign || matches!(result, Err(DiskFault::Short { .. })) {
            let why: &str = if was_rewritten {
                "the drive does not keep it"
            } else {
                "the device was reformatted or truncated while in use"
            };
            tracing::error!(disk = %own.disk, offset, why, "a copy of the superblock cannot be repaired: replace the disk before its engine restarts");
            self.damage.unrepairable += 1;
            self.has_failed = true;
            return self.go_on(context);
        }
        if was_rewritten {
            self.resumes = Some(context.now.after(REWRITE_PAUSE));
        } else {
            tracing::warn!(disk = %own.disk, offset, "a copy of the superblock is corrupt: rewriting it");
            self.rewrite(context);
        }
    }

    fn rewrite(&mut self, context: &mut DiskContext) {
        let Some((own, &offset)) = self.superblock.zip(self.left.last()) else {
            return;
        };
        self.writes += 1;
        let io: IoId = context.io.write(offset, vec![own.encode()]);
        self.write = Some(io);
    }

    /// Handles a successful write: if it was a superblock's, reads it back.
    pub(crate) fn written(&mut self, context: &mut DiskContext, io: IoId) {
        if self.write.take_if(|own| *own == io).is_some()
            && let Some(offset) = self.left.last()
        {
            context.read(*offset, BLOCK_SIZE, ReadPurpose::Superblock);
        }
    }

    fn go_on(&mut self, context: &mut DiskContext) {
        self.left.pop();
        self.writes = 0;
        match self.left.last() {
            Some(offset) => context.read(*offset, BLOCK_SIZE, ReadPurpose::Superblock),
            None => self.conclude(context, None),
        }
    }
}
