//! Checks both copies of the superblock, and rewrites a corrupt one from memory.
//!
//! Partitioning tools erase exactly the two ends of a device, and nothing reads them again before the next start. So they are checked
//! every few minutes, and not only by each pass. A copy is never written blindly: not over a valid superblock of another disk or of a
//! later generation, and not beyond the end of a device that has shrunk. A rewritten copy is read back.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_format::superblock::{Superblock, second_copy_offset};

use crate::disk::{ReadPurpose, Shared};
use crate::event::{DamageCounts, DiskFault, Effect, IoId, Report};
use crate::time::Timestamp;

const EVERY: Duration = Duration::from_secs(300);

/// See the module. Of a disk with several regions, the first one's core does this.
pub(crate) struct SuperblockScrub {
    superblock: Option<Superblock>,
    due: Timestamp,
    /// The offsets that this check has yet to read or write. The last is under way.
    left: Vec<u64>,
    write: Option<IoId>,
    /// The copy that is being read was just rewritten.
    is_reading_back: bool,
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
            is_reading_back: false,
            damage: DamageCounts::default(),
        }
    }

    pub(super) const fn is_busy(&self) -> bool {
        !self.left.is_empty()
    }

    pub(crate) fn tick(&mut self, shared: &mut Shared) {
        if shared.now >= self.due {
            self.begin(shared);
        }
    }

    pub(super) fn begin(&mut self, shared: &mut Shared) {
        self.due = shared.now.after(EVERY);
        if let Some(own) = self.superblock.filter(|_| !self.is_busy()) {
            self.left = vec![second_copy_offset(own.device_size), 0];
            shared.read(0, BLOCK_SIZE, ReadPurpose::Superblock);
        }
    }

    pub(crate) fn read(&mut self, shared: &mut Shared, result: &Result<Bytes, DiskFault>) {
        let Some((own, &offset)) = self.superblock.zip(self.left.last()) else {
            return;
        };
        let found: Option<Superblock> = result.as_ref().ok().and_then(|bytes| Superblock::decode(bytes).ok());
        let was_rewritten: bool = std::mem::take(&mut self.is_reading_back);
        if found == Some(own) {
            self.damage.repaired += u64::from(was_rewritten);
            return self.go_on(shared);
        }
        self.damage.found += u64::from(!was_rewritten);
        let is_foreign: bool = found.is_some_and(|other| other.disk != own.disk || other.generation > own.generation);
        if was_rewritten || is_foreign || matches!(result, Err(DiskFault::Short { .. })) {
            let why: &str = if was_rewritten {
                "the drive does not keep it"
            } else {
                "the device was reformatted or truncated while in use"
            };
            tracing::error!(disk = %own.disk, offset, why, "a copy of the superblock cannot be repaired: replace the disk before its engine restarts");
            self.damage.unrepairable += 1;
            shared.report(Report::Startable(false));
            return self.go_on(shared);
        }
        tracing::warn!(disk = %own.disk, offset, "a copy of the superblock is corrupt: rewriting it");
        let (io, buffers): (IoId, Vec<Bytes>) = (shared.io.next(), vec![own.encode()]);
        shared.effects.push(Effect::Write { io, offset, buffers });
        self.write = Some(io);
    }

    /// A write has ended well, which may be of a superblock.
    pub(crate) fn written(&mut self, shared: &mut Shared, io: IoId) {
        if self.write.take_if(|own| *own == io).is_some()
            && let Some(offset) = self.left.last()
        {
            self.is_reading_back = true;
            shared.read(*offset, BLOCK_SIZE, ReadPurpose::Superblock);
        }
    }

    fn go_on(&mut self, shared: &mut Shared) {
        self.left.pop();
        if let Some(offset) = self.left.last() {
            shared.read(*offset, BLOCK_SIZE, ReadPurpose::Superblock);
        }
    }
}
