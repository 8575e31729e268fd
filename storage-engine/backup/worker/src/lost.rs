//! The worker's part in carrying lost blocks: it asks which they are, and marks them in the volumes that it writes
//! (`docs/internals/repair.md`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::{panic, thread};

use cairn_api::control as api;
use cairn_backup_core::format::{BLOCK_BYTES, Lost};
use cairn_backup_core::{Error, Result};

use crate::cluster::Cluster;

/// Of one request, which is one entry of the volume's log.
const REQUEST_BLOCKS: u8 = 255;
/// Requests under way at once. Each waits for a commit.
const REQUESTS_MAX: usize = 16;

impl Cluster {
    /// What a volume's leader lists. `with_sources` adds what the sources of a clone that is not flattened list.
    pub(crate) fn lost_blocks(&self, name: &str, with_sources: bool) -> Result<Option<api::LostBlocks>> {
        let request: api::GetLostBlocksRequest = api::GetLostBlocksRequest {
            name: name.to_owned(),
            with_sources,
        };
        let doing: String = format!("cannot list the lost blocks of volume '{name}'");
        let reply: api::GetLostBlocksReply =
            self.call_once(&doing, async |client| client.get_lost_blocks(request.clone()).await)?;
        Ok(reply.lost)
    }

    /// What those volumes have lost of their present content. One whose leader does not answer at once is left out.
    pub fn lost_bytes<'a>(&self, volumes: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, u64> {
        let lost = |name: &String| Some((name.clone(), self.lost_blocks(name, false).ok()??.volume_bytes));
        volumes.into_iter().filter_map(lost).filter(|own| own.1 > 0).collect()
    }

    /// A read fails for other reasons too, such as a missing quorum. Only the engines know that a block is lost.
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

    /// Makes blocks fail until they are overwritten: with a token those of a standby, and without those that a restore has not written yet.
    pub(crate) fn mark_lost(&self, volume: &api::Volume, standby_token: Option<u64>, lost: &Lost) -> Result<()> {
        let doing: String = format!("cannot mark the lost blocks of volume '{}'", volume.name);
        let split = |Range { start, end }| (start..end).step_by(REQUEST_BLOCKS.into()).map(move |first| first..end);
        let parts: Vec<Range<u64>> = lost.ranges().into_iter().flat_map(split).collect();
        let mark = |part: &Range<u64>| {
            let request: api::MarkLostRequest = api::MarkLostRequest {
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
