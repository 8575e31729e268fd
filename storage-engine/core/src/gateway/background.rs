//! Background reads of a snapshot, such as a backup's: sent in small parts to a follower, which serves them as its throttle allows.
//!
//! A follower serves no client's reads, and a write needs only a quorum, so clients feel it least there. The local replica is
//! preferred, and the leader is the last choice. A replica that refuses, or delivers nothing, is passed over for a while.
//!
//! These parts share nothing with a client's but their completion. They are never `sent` or `unsent` for [`super::route`], so a slow
//! or dead source causes no failover, which would delay the writes of the same gateway.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_api::ids::{DiskId, ReplicaId};
use cairn_api::units::Lba;
use cairn_format::peer::{BACKGROUND_REQUEST, GatewayOp, GatewayResult};

use super::plan::RequestPiece;
use super::{Client, Gateway, Part, PartKind, SentRequest};
use crate::disk::DiskContext;
use crate::event::Member;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Background reads are split into parts of this many blocks, since a client's request may queue behind one.
const PART_BLOCKS: u32 = 16;
/// Parts in flight: 2 MiB, which keep an idle disk busy.
const WINDOW: usize = 32;
/// How long a replica that refused a read is avoided. It may just not have applied the snapshot yet.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// How long a replica that did not deliver a read in time is avoided.
const TIMED_OUT_PAUSE: Duration = Duration::from_secs(10);
/// The pause before resending a read that a replica did not serve.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How often the timeout of a background read doubles, so that slow disks are eventually read too.
const DOUBLINGS_MAX: u32 = 4;

/// Why a replica is avoided as a source of reads. If all are avoided, the first variant is preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Failure {
    Silent,
    Refused,
}

/// A gateway's queued and in-flight background reads.
#[derive(Debug, Default)]
pub(super) struct Background {
    unsent: VecDeque<u64>,
    /// The parts in flight, by request number and thus by age.
    sent: BTreeMap<u64, (u64, SentRequest)>,
    /// The replicas that are avoided as sources: why, and until when.
    avoided: BTreeMap<ReplicaId, (Failure, Timestamp)>,
    not_before: Timestamp,
    /// Since when all replies have been `Retry`.
    retrying_since: Option<Timestamp>,
    doublings: u32,
}

impl Background {
    pub(super) fn push(&mut self, part: u64) {
        self.unsent.push_back(part);
    }

    pub(super) fn is_active(&self) -> bool {
        !self.unsent.is_empty() || !self.sent.is_empty()
    }

    /// Requeues the parts in flight to `disk`, which will not answer them.
    pub(super) fn recall(&mut self, disk: DiskId) {
        self.sent.retain(|_, (part, sent)| {
            if sent.disk == disk {
                self.unsent.push_front(*part);
            }
            sent.disk != disk
        });
    }
}

/// Splits a background read into parts of at most [`PART_BLOCKS`].
pub(super) fn cut(part: &PartKind) -> Vec<PartKind> {
    let PartKind::Blocks(RequestPiece::Read { lba, blocks, snapshot }) = *part else {
        return vec![part.clone()];
    };
    let from = |skipped: u32| RequestPiece::Read {
        lba: Lba(lba.0 + u64::from(skipped)),
        blocks: (blocks - skipped).min(PART_BLOCKS),
        snapshot,
    };
    (0..blocks)
        .step_by(PART_BLOCKS as usize)
        .map(from)
        .map(PartKind::Blocks)
        .collect()
}

impl Gateway {
    /// Sends queued background reads as far as the window allows.
    pub(super) fn send_background(&mut self, context: &mut DiskContext) {
        while let Some(&part) = self.background.unsent.front() {
            let Some(op) = self.wanted_read(part) else {
                self.background.unsent.pop_front();
                self.end_part(context, part, GatewayResult::Failed(BlockError::ShuttingDown));
                continue;
            };
            if self.background.sent.len() >= WINDOW || context.now < self.background.not_before {
                return;
            }
            let source: Option<Member> = self.source(context);
            let Some(sent) = source.and_then(|to| self.send_to(context, to, None, op, BACKGROUND_REQUEST)) else {
                return;
            };
            self.background.unsent.pop_front();
            self.background.sent.insert(sent.request, (part, sent));
        }
    }

    /// The read request for a part; `None` if its client has disconnected.
    fn wanted_read(&self, part: u64) -> Option<GatewayOp> {
        let part: &Part = self.parts.get(part)?;
        match (self.operations.get(part.operation)?.client, &part.piece) {
            (Client::Device(device, _), &PartKind::Blocks(RequestPiece::Read { lba, blocks, snapshot })) => {
                (self.devices.contains_key(&device)).then_some(GatewayOp::Read { lba, blocks, snapshot })
            }
            _ => None,
        }
    }

    /// The best replica for background reads. One that is being avoided is chosen only if there is no other.
    fn source(&self, context: &DiskContext) -> Option<Member> {
        let is_local = |member: &Member| member.disk == context.config.disk;
        let avoided = |member: &Member| self.background.avoided.get(&member.replica).copied();
        let has_data = |member: &Member| !member.is_witness() || mutated!(context.seeded, WitnessServesReads);
        let voters = self.voters.iter().copied().filter(has_data);
        voters
            .filter(|member| is_local(member) || context.links.is_up(member.disk))
            .min_by_key(|member| (avoided(member), self.is_leader(member.replica), !is_local(member)))
    }

    /// Handles a replica's reply to a background read.
    pub(super) fn background_reply(&mut self, context: &mut DiskContext, request: u64, result: GatewayResult) {
        let state: &mut Background = &mut self.background;
        let Some((part, sent)) = state.sent.remove(&request) else {
            return;
        };
        match result {
            GatewayResult::Read(_) | GatewayResult::Failed(_) => {
                (state.retrying_since, state.doublings) = (None, 0);
                return self.end_part(context, part, result);
            }
            GatewayResult::NotLeader { .. } => {
                state
                    .avoided
                    .insert(sent.to, (Failure::Refused, context.now.after(REFUSED_PAUSE)));
            }
            _ => {
                let since: Timestamp = *state.retrying_since.get_or_insert(context.now);
                if context.now.since(since) > context.config.timing.request_timeout {
                    state.retrying_since = None;
                    state
                        .avoided
                        .insert(sent.to, (Failure::Silent, context.now.after(TIMED_OUT_PAUSE)));
                }
            }
        }
        state.unsent.push_front(part);
        state.not_before = context.now.after(RETRY_PAUSE);
    }

    /// Avoids a replica whose background read has timed out, and requeues what was sent to it.
    pub(super) fn check_background(&mut self, context: &DiskContext) {
        let state: &mut Background = &mut self.background;
        if state.sent.is_empty() && state.avoided.is_empty() {
            return;
        }
        state.avoided.retain(|_, (_, until)| *until > context.now);
        let timeout: Duration = context.config.timing.request_timeout * (1 << state.doublings);
        if let Some(&(_, oldest)) = state.sent.values().next()
            && self.probe.waited(context, oldest.disk, oldest.at) > timeout
        {
            state.doublings = (state.doublings + 1).min(DOUBLINGS_MAX);
            state
                .avoided
                .insert(oldest.to, (Failure::Silent, context.now.after(TIMED_OUT_PAUSE)));
            state.recall(oldest.disk);
        }
    }
}
