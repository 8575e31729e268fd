//! Acknowledges committed writes before the leader's own disk has them, so that no write waits for the slowest replica.
//!
//! A leader applies an entry only when it is durable on its own disk, because the map must point at data that can be read. But a write
//! that a quorum of followers has is durable already, and the client need not wait.
//!
//! # Why the reply is right
//! Applying a write can have one other outcome than success: it is fenced if the attachment's epoch has changed. So writes are
//! acknowledged early only in an unbroken run behind the last applied entry, all with the present epoch. No entry of such a run
//! changes the epoch.
//!
//! # Why reads see these writes
//! A read of blocks that such a write changes waits until the write is applied ([`EarlyAcks::unapplied_write_to`]). Everything else that
//! must see them (snapshots, clones, a new leader's reads) follows them in the log.
//!
//! The run is bounded. Beyond that, writes wait for the disk again, until a faster one leads ([`super::leader_transfer`]).

use std::collections::VecDeque;
use std::ops::Range;

use cairn_api::ids::Epoch;
use cairn_format::peer::GatewayResult;
use raft::{Raft, StateRole};

use super::proposals::{ClientWrite, Proposals};
use super::storage::GroupLog;
use crate::disk::DiskContext;
use crate::event::GroupSpec;
use crate::mutation::mutated;

/// Limits on a volume's writes that are acknowledged but not applied: their number, and their payload.
const WRITES_MAX: usize = 1024;
const BYTES_MAX: u64 = 8 << 20;
/// With more unapplied writes than this, a read waits for all of them instead of searching for overlaps.
const SEARCHED_MAX: usize = 64;

struct Acknowledged {
    index: u64,
    blocks: Range<u64>,
    bytes: u64,
}

/// The writes that are acknowledged and not applied, in the order of the log.
#[derive(Default)]
pub(super) struct EarlyAcks {
    writes: VecDeque<Acknowledged>,
    bytes: u64,
}

impl EarlyAcks {
    /// Forgets the acknowledged writes up to `index`, which are applied.
    pub(super) fn applied(&mut self, index: u64) {
        while self.writes.front().is_some_and(|write| write.index <= index) {
            self.bytes -= self.writes.pop_front().map_or(0, |write| write.bytes);
        }
    }

    /// Acknowledges the committed writes after `applied` that have the attachment's epoch.
    pub(super) fn acknowledge_committed(
        &mut self,
        context: &mut DiskContext,
        spec: &GroupSpec,
        raft: &Raft<GroupLog>,
        proposals: &mut Proposals,
        applied: u64,
        attached: Epoch,
    ) {
        let committed: u64 = raft.raft_log.committed;
        let last: Option<u64> = self.writes.back().map(|write| write.index);
        for index in last.unwrap_or(0).max(applied) + 1..=committed {
            let has_space: bool = self.writes.len() < WRITES_MAX && self.bytes < BYTES_MAX;
            let proposal = proposals.get(index);
            let own =
                proposal.filter(|proposal| has_space && proposal.term == raft.term && raft.state == StateRole::Leader);
            let Some(ClientWrite { epoch, blocks }) = own.and_then(|proposal| proposal.write.clone()) else {
                return;
            };
            if epoch != attached {
                return;
            }
            let Some(proposal) = proposals.take(index) else {
                return;
            };
            proposal.measure_commit(context, spec);
            context.reply(spec.group, proposal.origin, GatewayResult::Done);
            let bytes: u64 = proposal.bytes;
            self.bytes += bytes;
            self.writes.push_back(Acknowledged { index, blocks, bytes });
        }
    }

    /// The entry that must be applied before these blocks are read, if there is one.
    pub(super) fn unapplied_write_to(&self, context: &DiskContext, blocks: &Range<u64>) -> Option<u64> {
        let writes: &VecDeque<Acknowledged> = &self.writes;
        let overlaps = |write: &&Acknowledged| write.blocks.start < blocks.end && blocks.start < write.blocks.end;
        let last = writes
            .iter()
            .rfind(|write| writes.len() > SEARCHED_MAX || overlaps(write));
        last.filter(|_| !mutated!(context.seeded, ReadsPassAcknowledged))
            .map(|write| write.index)
    }
}
