//! Lost blocks in backups and restores: asks the engines which blocks are lost, and marks such blocks in the volumes
//! that the worker writes (`docs/internals/repair.md`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::{panic, thread};

use cairn_api::control as api;
use cairn_backup_core::format::{BLOCK_BYTES, Lost};
use cairn_backup_core::{Error, Result};

use crate::cluster::Cluster;

/// The most blocks in one request, which becomes one entry of the volume's log.
const REQUEST_BLOCKS: u8 = 255;
/// The most requests in flight. Each waits for a Raft commit.
const REQUESTS_MAX: usize = 16;

impl Cluster {
    /// The lost blocks that a volume's leader reports. `with_sources` adds those of an unflattened clone's sources.
    pub(crate) fn lost_blocks(&self, name: &str, with_sources: bool) -> Result<Option<api::LostBlocks>> {
        let request = api::GetLostBlocksRequest {
            name: name.to_owned(),
            with_sources,
        };
        let doing = format!("cannot list the lost blocks of volume '{name}'");
        let reply: api::GetLostBlocksReply =
            self.call_once(&doing, async |client| client.get_lost_blocks(request.clone()).await)?;
        Ok(reply.lost)
    }

    /// The lost bytes in each volume's current content. Omits volumes without any, or whose leader is unreachable.
    pub fn lost_bytes<'a>(&self, volumes: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, u64> {
        let lost = |name: &String| Some((name.clone(), self.lost_blocks(name, false).ok()??.volume_bytes));
        volumes.into_iter().filter_map(lost).filter(|own| own.1 > 0).collect()
    }

    /// Fails unless the engines list all `failed` blocks as lost. Reads also fail for other reasons, such as no quorum.
    pub(crate) fn confirm_lost(&self, name: &str, failed: &[u64]) -> Result<()> {
        let listed: api::LostBlocks = self.lost_blocks(name, true)?.unwrap_or_default();
        let is_listed = |offset: &u64| {
            let mut ranges = listed.ranges.iter();
            listed.truncated
                || ranges.any(|own| (own.offset_bytes..own.offset_bytes + own.length_bytes).contains(offset))
        };
        let mut offsets = failed.iter().map(|block| block * BLOCK_BYTES);
        offsets.find(|offset| !is_listed(offset)).map_or(Ok(()), |offset| {
            Err(Error::Unavailable(format!(
                "volume '{name}' answers a read at byte {offset} with an I/O error"
            )))
        })
    }

    /// Makes reads of these blocks fail until they are overwritten. With a token this applies to a standby's blocks,
    /// and without one to those that a restore has not written yet.
    pub(crate) fn mark_lost(&self, volume: &api::Volume, standby_token: Option<u64>, lost: &Lost) -> Result<()> {
        let doing = format!("cannot mark the lost blocks of volume '{}'", volume.name);
        let split = |Range { start, end }| (start..end).step_by(REQUEST_BLOCKS.into()).map(move |first| first..end);
        let parts: Vec<Range<u64>> = lost.ranges().into_iter().flat_map(split).collect();
        let mark = |part: &Range<u64>| {
            let request = api::MarkLostRequest {
                name: volume.name.clone(),
                volume_id: volume.volume_id,
                block: part.start,
                blocks: (part.end - part.start).min(REQUEST_BLOCKS.into()),
                standby_token,
            };
            self.call(&doing, async |client| client.mark_lost(request.clone()).await)
                .map(drop)
        };
        thread::scope(|scope| {
            let shares = parts.chunks(parts.len().div_ceil(REQUESTS_MAX).max(1));
            let threads = Vec::from_iter(shares.map(|share| scope.spawn(|| share.iter().try_for_each(mark))));
            let mut ends = threads.into_iter().map(thread::ScopedJoinHandle::join);
            ends.try_for_each(|end| end.unwrap_or_else(|cause| panic::resume_unwind(cause)))
        })
    }
}
