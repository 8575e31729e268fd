//! Verdicts of repairs on blocks of volumes, queued until they are applied to the list of lost blocks.
//!
//! A repair identifies a block by its disk address, and the list by its birth index. Only the map knows both, and its
//! leaf may be evicted.

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_format::peer::RepairSource;

use super::loss::{Loss, TIMEOUT};
use crate::disk::DiskContext;
use crate::time::Timestamp;

/// The limit on queued findings: the blocks of all repairs that can run at once.
const WAITING_MAX: usize = 4096;

/// What a repair has found out about a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// A peer has requested the block, and it is corrupt here too. No peer has been asked for it yet.
    Suspect,
    Lost,
    Intact,
}

/// A repair's verdict on one block of a volume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finding {
    pub(crate) group: GroupId,
    pub(crate) lba: u64,
    /// The block's address on the disk.
    pub(crate) block: u64,
    pub(crate) verdict: Verdict,
}

/// The volume address of a requested block; `None` if it is requested as the payload of an entry.
pub(super) fn address(source: RepairSource, at: u64) -> Option<u64> {
    (source == RepairSource::Volume).then_some(at)
}

impl DiskContext {
    /// Queues a verdict for the list of lost blocks. Ignores the payload of an entry, which has no `lba`.
    pub(super) fn note_finding(&mut self, group: GroupId, lba: Option<u64>, block: u64, verdict: Verdict) {
        let Some(lba) = lba else { return };
        let finding = Finding {
            group,
            lba,
            block,
            verdict,
        };
        let repairs = &mut self.repairs;
        if finding.verdict == Verdict::Intact && !self.lost.has(finding.group) && repairs.findings.is_empty() {
            return;
        }
        if repairs.findings.len() < WAITING_MAX {
            repairs.findings.push_back(finding);
        } else if finding.verdict == Verdict::Lost {
            self.lost.truncate(finding.group);
        }
    }

    /// Records that these blocks were read intact. Any that are listed as lost had a transient read error.
    pub(crate) fn note_intact(&mut self, read: &Loss) {
        for offset in 0..read.crcs.len() as u64 {
            let lba: Option<u64> = address(read.source, read.at + offset);
            if lba.is_some_and(|lba| self.lost.births_at(read.group, lba).next().is_some()) {
                self.repairs.known.healed(read.block + offset);
                self.note_finding(read.group, lba, read.block + offset, Verdict::Intact);
            }
        }
    }

    /// Records that this disk block contains the placeholder of a lost block.
    pub(crate) fn note_placeholder(&mut self, group: GroupId, block: u64) {
        self.repairs.known.damaged(group, block, self.now);
        self.repairs.known.lost(block);
    }

    /// Whether no replica has supplied a corrupt block of the disk.
    pub(crate) fn is_lost(&self, block: u64) -> bool {
        self.repairs.known.is_lost(block)
    }

    /// Whether a block of the disk is lost, and nothing is about to repair it.
    pub(crate) fn stays_lost(&self, block: u64) -> bool {
        self.is_lost(block) && !self.repairs.refers_to(&(block..block + 1))
    }

    /// Whether a disk block has been failing for longer than the timeout for unreachable members.
    pub(crate) fn has_long_failed(&self, block: u64) -> bool {
        let since: Option<Timestamp> = self.repairs.known.since(block);
        since.is_some_and(|since| self.now.since(since) > TIMEOUT)
    }

    /// Repairs a block on the list of lost blocks with externally supplied bytes that match its checksum.
    pub(crate) fn supply(&mut self, group: GroupId, lba: u64, block: u64, crc: u32, data: &Bytes) {
        self.repairs.known.damaged(group, block, self.now);
        self.heal(group, Some(lba), block, crc, data);
    }
}
