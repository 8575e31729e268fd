//! The fast path for small reads, used when the leader is on this disk, has its lease, and the blocks are data in one run.
//!
//! It is an ordinary lease read, without the overhead of an operation, a part and two messages. It handles no faults: if the disk's
//! result is wrong or late, the read restarts on the normal path, which repairs and fails over.
//!
//! If the leaf is evicted and the pager does not admit it, its page is read first. The read takes effect when that arrives: the lease
//! and the map are checked again then, as for a new request. The blocks of an evicted leaf may also be in a few runs, because the normal
//! path would have to load the leaf for them. All runs are located at one instant, and each is verified by its own checksums.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, ReadPiece, Tag};
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};

use super::qos::Held;
use super::{Device, Gateway};
use crate::disk::lookups::Lookup;
use crate::disk::{DiskContext, ReadPurpose, blocks_match};
use crate::event::{DeviceId, Effect, ReadRange};
use crate::group::Group;
use crate::map::DiskBlock;
use crate::map::locate::{Crcs, Located, PageAt, Run};
use crate::time::Timestamp;

/// The longest read on the fast path. Beyond this, moving the data costs far more than the normal path's overhead.
const BYTES_MAX: u32 = 64 << 10;

pub(super) struct DirectRead {
    device: DeviceId,
    tag: Tag,
    offset: u64,
    length: u32,
    since: Timestamp,
    /// The expected checksums. Empty until the blocks are located, and if they are in several runs.
    crcs: Crcs,
}

/// One contiguous run on the disk of a fragmented fast-path read.
pub(super) struct RunRead {
    crcs: Crcs,
    verified: Option<Bytes>,
}

impl Device {
    /// Whether the device may use the fast path. Only the normal path reads snapshots, and refuses stale connections.
    #[inline]
    fn may_read_directly(&self, group: &Group) -> bool {
        self.info.snapshot.is_none() && !group.attachment.supersedes(self.opened())
    }
}

impl Gateway {
    /// Starts a read on the fast path. Returns `None` if the request has to take the normal path.
    pub(super) fn read_directly(&mut self, context: &mut DiskContext, group: &Group, request: &Held) -> Option<()> {
        let Held {
            device,
            tag,
            op: BlockOp::Read { offset, length },
            since,
        } = *request
        else {
            return None;
        };
        let is_simple: bool =
            length <= BYTES_MAX && length.is_multiple_of(BLOCK_SIZE) && offset.is_multiple_of(BLOCK_BYTES);
        if !is_simple || !self.is_led_here() || !self.devices.get(&device)?.may_read_directly(group) {
            return None;
        }
        let request: u64 = self.request_last + 1;
        let crcs: Crcs = match locate(context, group, offset, length, None)? {
            Located::Data(block, crcs) => {
                read_blocks(context, self.spec.group, request, block, length);
                crcs
            }
            Located::Scattered(runs) => {
                self.read_runs(context, request, runs);
                Crcs::new()
            }
            Located::InPage(leaf, place, slots) => {
                let lookup: Lookup = context.pager.bypass(leaf.page_key(self.spec.group), place, &slots)?;
                let ReadRange { offset, length } = lookup.range();
                context.read_in_turn(offset, length, ReadPurpose::Lookup { lookup, request });
                Crcs::new()
            }
        };
        context.throttle.volume_read(context.now);
        self.request_last = request;
        self.direct.insert(
            request,
            DirectRead {
                device,
                tag,
                offset,
                length,
                since,
                crcs,
            },
        );
        Some(())
    }

    /// Continues a fast-path read whose block map page has been read. Returns whether that located the blocks. If not,
    /// the read restarts on the normal path.
    pub(crate) fn continue_direct_read(
        &mut self,
        context: &mut DiskContext,
        group: &Group,
        request: u64,
        lookup: Lookup,
        bytes: Option<&[u8]>,
    ) -> bool {
        let page: Option<PageAt<'_>> = bytes.and_then(|bytes| context.pager.open_lookup(lookup, bytes));
        let Some(read) = self.direct.get_mut(request) else {
            return false;
        };
        let may_read = |_: &Located| {
            self.devices
                .get(&read.device)
                .is_some_and(|own| own.may_read_directly(group))
        };
        match locate(context, group, read.offset, read.length, page.as_ref()).filter(may_read) {
            Some(Located::Data(block, crcs)) => {
                read.crcs = crcs;
                read_blocks(context, self.spec.group, request, block, read.length);
            }
            Some(Located::Scattered(runs)) => self.read_runs(context, request, runs),
            Some(Located::InPage(..)) | None => {
                self.abandon_direct_read(context, request);
                return false;
            }
        }
        true
    }

    #[inline(never)]
    fn read_runs(&mut self, context: &mut DiskContext, request: u64, runs: Vec<Run>) {
        let group: GroupId = self.spec.group;
        let reads = runs.into_iter().enumerate().map(|(run, (first, crcs))| {
            let length: u32 = crcs.iter().map(|_| BLOCK_SIZE).sum();
            context.read_in_turn(
                first.0 * BLOCK_BYTES,
                length,
                ReadPurpose::DirectRun { group, request, run },
            );
            RunRead { crcs, verified: None }
        });
        self.scattered.insert(request, reads.collect());
    }

    /// Handles the disk's data for one run of a fragmented fast-path read.
    #[inline(never)]
    pub(crate) fn end_direct_run(&mut self, context: &mut DiskContext, request: u64, run: usize, data: Option<Bytes>) {
        let Some(runs) = self.scattered.get_mut(request) else {
            return;
        };
        match runs.get_mut(run).zip(data) {
            Some((own, data)) if blocks_match(&data, &own.crcs) => own.verified = Some(data),
            _ => return self.abandon_direct_read(context, request),
        }
        if runs.iter().all(|run| run.verified.is_some())
            && let Some((runs, read)) = self.scattered.remove(request).zip(self.direct.remove(request))
            && self.devices.contains_key(&read.device)
        {
            let mut lba = Lba(read.offset / BLOCK_BYTES);
            let pieces = runs.into_iter().filter_map(|run| {
                let first: Lba = lba;
                lba.0 += run.crcs.len() as u64;
                Some(ReadPiece::Data(self.seal.open_blocks(first, run.verified?)))
            });
            self.answer_direct_read(context, &read, pieces.collect());
        }
    }

    /// Handles the disk's data for a contiguous fast-path read.
    pub(crate) fn end_direct_read(&mut self, context: &mut DiskContext, request: u64, data: Option<Bytes>) {
        let Some(read) = self.direct.remove(request) else {
            return;
        };
        match data.filter(|data| blocks_match(data, &read.crcs)) {
            Some(data) if self.devices.contains_key(&read.device) => {
                let piece = ReadPiece::Data(self.seal.open_blocks(Lba(read.offset / BLOCK_BYTES), data));
                self.answer_direct_read(context, &read, vec![piece]);
            }
            _ => self.restart_read(context, &read),
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "on the path of every small read")]
    fn answer_direct_read(&self, context: &mut DiskContext, read: &DirectRead, pieces: Vec<ReadPiece>) {
        context.answered(self.spec.group, false, read.length, read.since);
        context.io.emit(Effect::DeviceReply {
            device: read.device,
            tag: read.tag,
            result: Ok(BlockReply::Read(pieces)),
        });
    }

    /// Moves a fast-path read to the normal path. Its pending disk reads are ignored when they complete.
    fn abandon_direct_read(&mut self, context: &mut DiskContext, request: u64) {
        self.scattered.remove(request);
        if let Some(read) = self.direct.remove(request) {
            self.restart_read(context, &read);
        }
    }

    /// Restarts a fast-path read on the normal path, unless its device is closed.
    #[cold]
    fn restart_read(&mut self, context: &mut DiskContext, read: &DirectRead) {
        let DirectRead {
            device,
            tag,
            offset,
            length,
            since,
            ..
        } = *read;
        if self.devices.contains_key(&device) {
            let op = BlockOp::Read { offset, length };
            self.lock(context, Held { device, tag, op, since });
        }
    }

    /// Moves fast-path reads that are older than `age_max` to the normal path.
    pub(super) fn abandon_late_direct_reads(&mut self, context: &mut DiskContext, age_max: Duration) {
        while let Some(oldest) = self.direct.first()
            && self
                .direct
                .get(oldest)
                .is_some_and(|read| context.now.since(read.since) > age_max)
        {
            self.abandon_direct_read(context, oldest);
        }
    }
}

#[inline]
fn locate(
    context: &DiskContext,
    group: &Group,
    offset: u64,
    length: u32,
    page: Option<&PageAt<'_>>,
) -> Option<Located> {
    group.locate(context, Lba(offset / BLOCK_BYTES), (length / BLOCK_SIZE) as usize, page)
}

fn read_blocks(context: &mut DiskContext, group: GroupId, request: u64, first: DiskBlock, length: u32) {
    context.read_in_turn(first.0 * BLOCK_BYTES, length, ReadPurpose::Direct { group, request });
}
