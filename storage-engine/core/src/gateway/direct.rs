//! The fast path for small reads, used when the leader is on this disk, has its lease, and the blocks are contiguous.
//!
//! It is an ordinary lease read, without the overhead of an operation, a part and two messages. It handles no faults: if the disk's
//! result is wrong or late, the read restarts on the normal path, which repairs and fails over.
//!
//! If the leaf is evicted and the pager does not admit it, its page is read first. The read takes effect when that arrives: the lease
//! and the map are checked again then, as for a new request.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, ReadPiece, Tag};
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};

use super::Gateway;
use super::limit::Held;
use crate::disk::lookups::Lookup;
use crate::disk::{ReadPurpose, Shared, blocks_match};
use crate::event::{DeviceId, Effect, ReadRange};
use crate::group::Group;
use crate::map::DiskBlock;
use crate::map::locate::{Crcs, Located, PageAt};
use crate::time::Timestamp;

/// Beyond this the bytes cost much more than the request does.
const BYTES_MAX: u32 = 64 << 10;

pub(super) struct DirectRead {
    device: DeviceId,
    tag: Tag,
    offset: u64,
    length: u32,
    since: Timestamp,
    /// Empty until the blocks are located.
    crcs: Crcs,
}

impl Gateway {
    /// Begins a request the short way, if that is possible.
    pub(super) fn read_directly(&mut self, shared: &mut Shared, group: &Group, request: &Held) -> Option<()> {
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
        if !is_simple || !self.is_led_here() || self.devices.get(&device)?.info.snapshot.is_some() {
            return None;
        }
        let request: u64 = self.request_last + 1;
        let crcs: Crcs = match locate(shared, group, offset, length, None)? {
            Located::Data(block, crcs) => {
                read_blocks(shared, self.spec.group, request, block, length);
                crcs
            }
            Located::InPage(leaf, place, slots) => {
                let lookup: Lookup = shared.pager.bypass(leaf.page_key(self.spec.group), place, &slots)?;
                let ReadRange { offset, length } = lookup.range();
                shared.read_for_client(offset, length, ReadPurpose::Lookup { lookup, request });
                Crcs::new()
            }
        };
        shared.throttle.volume_read(shared.now);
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

    /// The page for a request has arrived. Returns whether it has located the blocks. If not, the read restarts on the normal path.
    pub(crate) fn continue_direct_read(
        &mut self,
        shared: &mut Shared,
        group: &Group,
        request: u64,
        page: Option<&PageAt<'_>>,
    ) -> bool {
        if let Some(read) = self.direct.get_mut(request)
            && let Some(Located::Data(block, crcs)) = locate(shared, group, read.offset, read.length, page)
        {
            read.crcs = crcs;
            read_blocks(shared, self.spec.group, request, block, read.length);
            return true;
        }
        self.end_direct_read(shared, request, None);
        false
    }

    /// The disk has answered, or is not waited for any longer.
    pub(crate) fn end_direct_read(&mut self, shared: &mut Shared, request: u64, data: Option<Bytes>) {
        let Some(DirectRead {
            device,
            tag,
            offset,
            length,
            since,
            crcs,
        }) = self.direct.remove(request)
        else {
            return;
        };
        if !self.devices.contains_key(&device) {
            return;
        }
        let Some(data) = data.filter(|data| blocks_match(data, &crcs)) else {
            return self.lock(
                shared,
                Held {
                    device,
                    tag,
                    op: BlockOp::Read { offset, length },
                    since,
                },
            );
        };
        shared.answered(self.spec.group, false, length, since);
        let piece = ReadPiece::Data(self.seal.open_blocks(Lba(offset / BLOCK_BYTES), data));
        shared.effects.push(Effect::DeviceReply {
            device,
            tag,
            result: Ok(BlockReply::Read(vec![piece])),
        });
    }

    /// Those that are older go the ordinary way.
    pub(super) fn give_up_direct_reads(&mut self, shared: &mut Shared, age_max: Duration) {
        while let Some(oldest) = self.direct.first()
            && self
                .direct
                .get(oldest)
                .is_some_and(|read| shared.now.since(read.since) > age_max)
        {
            self.end_direct_read(shared, oldest, None);
        }
    }
}

fn locate(shared: &Shared, group: &Group, offset: u64, length: u32, page: Option<&PageAt<'_>>) -> Option<Located> {
    group.locate(shared, Lba(offset / BLOCK_BYTES), (length / BLOCK_SIZE) as usize, page)
}

fn read_blocks(shared: &mut Shared, group: GroupId, request: u64, first: DiskBlock, length: u32) {
    shared.read_for_client(first.0 * BLOCK_BYTES, length, ReadPurpose::Direct { group, request });
}
