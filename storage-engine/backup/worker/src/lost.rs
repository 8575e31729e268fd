//! The worker's part in carrying lost blocks: it asks which they are, and marks them in the volumes that it writes (RFC 0017).

use std::ops::Range;

use cairn_api::control as api;
use cairn_backup_core::format::{BLOCK_BYTES, Lost};
use cairn_backup_core::{Error, Result};
use tonic::{Code, Status};

use crate::cluster::Cluster;

/// Of one request, which is one entry of the volume's log.
const REQUEST_BLOCKS: u8 = 255;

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
        for Range { start, end } in lost.ranges() {
            for first in (start..end).step_by(REQUEST_BLOCKS.into()) {
                let request: api::MarkLostRequest = api::MarkLostRequest {
                    name: volume.name.clone(),
                    volume_id: volume.volume_id,
                    block: first,
                    blocks: (end - first).min(REQUEST_BLOCKS.into()),
                    standby_token,
                };
                self.call(&doing, async |client| {
                    client.mark_lost(request.clone()).await.map_err(after_upgrade)
                })?;
            }
        }
        Ok(())
    }
}

fn after_upgrade(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => {
            Status::failed_precondition("an engine of an earlier release cannot: upgrade all engines")
        }
        _ => status,
    }
}
