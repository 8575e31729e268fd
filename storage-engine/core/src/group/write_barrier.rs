//! Write quiescing for group snapshots: a short barrier that makes the snapshots of several volumes crash-consistent.
//!
//! A *coordinator* asks the leader of each volume to hold its writes, waits until **all** have
//! confirmed, and only then asks each for its snapshot. Each attempt has a unique token. The
//! coordinator never repeats a request: a duplicate could restart an expired hold under the same
//! token, which would break step 1 below.
//!
//! # Guarantee
//! The snapshots preserve the order of dependent writes. If write B begins after write A was acknowledged, or after A's data was read,
//! they never contain B without A. The two may go to the same volume or to different ones.
//!
//! # Proof
//! Let T be any moment after the last leader has confirmed its hold, and before the first snapshot is requested. For each volume, let L
//! be that leader, t its term, and p the log index of the snapshot's entry.
//!
//! 1. *No write that began after T precedes p.* L proposes the entry in term t, and has held writes under the token without
//!    interruption since before T. Every earlier entry in L's log was there when the term began, or was proposed by L before the hold.
//!    So it began before T. If the entry commits, every replica's log equals L's up to p.
//! 2. *Every write committed before T precedes p.* If it was committed in a term up to t, it is in L's log when L proposes. If it was
//!    committed in a higher term, a quorum had voted in that term before T. The entry at p needs a quorum in term t after T, and the
//!    two quorums share a replica, which rejects it. Then p never commits, and there is no snapshot.
//! 3. If a snapshot contains B, then B began before T, by step 1. Only committed writes are acknowledged or read, so A was committed
//!    before B began, and thus before T. By step 2, the snapshot of its volume contains A.
//!
//! # Failures
//! A hold is not logged. It ends with the leader's term, with its process, or after [`BARRIER_TIME_MAX`] on the leader's own clock. That
//! bounds the delay of a write even if the coordinator fails, and the coordinator's clock does not matter. A snapshot request under an
//! ended hold is refused. The coordinator then deletes all snapshots of that attempt, and retries with new ids. A late snapshot of an
//! abandoned attempt is deleted by its id, or finds its id spent ([`super::snapshot`]).
//!
//! The hold ends as soon as the entry is proposed: later writes get later indices, which is all that step 1 needs. Held writes get the
//! reply of a busy leader, and their gateway resends them. Reads and attachments are not held.

use cairn_format::entry::EntryHeader;

use super::Group;
use crate::disk::{DiskContext, Origin};
use crate::event::{BARRIER_TIME_MAX, BarrierRequest, BarrierStep, CommandError, CommandId, CommandReply};
use crate::time::Timestamp;

/// Writes are held back.
pub(super) struct WriteBarrier {
    token: u64,
    term: u64,
    until: Timestamp,
}

impl Group {
    /// Whether writes are held back now.
    pub(super) fn is_held(&self, context: &DiskContext) -> bool {
        let is_in_force = |barrier: &WriteBarrier| barrier.term == self.term() && context.now < barrier.until;
        self.write_barrier.as_ref().is_some_and(is_in_force)
    }

    fn is_held_by(&self, context: &DiskContext, token: u64) -> bool {
        self.is_held(context)
            && self
                .write_barrier
                .as_ref()
                .is_some_and(|barrier| barrier.token == token)
    }

    /// Serves a coordinator's request.
    pub(crate) fn step_barrier(&mut self, context: &mut DiskContext, id: CommandId, request: BarrierRequest) {
        let BarrierRequest { token, step, .. } = request;
        if step == BarrierStep::End {
            if self.is_held_by(context, token) {
                self.write_barrier = None;
            }
            return context.end_command(id, Ok(CommandReply::Done));
        }
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        let reply = match step {
            BarrierStep::Take(snapshot) if self.is_held_by(context, token) => {
                self.write_barrier = None;
                match self.refuse_snapshot(snapshot) {
                    Some(problem) => Err(problem),
                    None if self.map.snapshot(snapshot).is_some() => {
                        Err(format!("snapshot {snapshot} was made before, by another attempt"))
                    }
                    None => {
                        let header = EntryHeader::SnapshotCreate { snapshot };
                        return self.propose(context, origin, &header, bytes::Bytes::new());
                    }
                }
            }
            BarrierStep::Take(_) => Err("the writes are not held any more: begin again".to_owned()),
            _ if self.is_external() => Err("the meta group holds no writes back".to_owned()),
            _ if self.is_held(context) && !self.is_held_by(context, token) => {
                Err("the writes are held for another snapshot: ask again".to_owned())
            }
            _ => {
                self.write_barrier = Some(WriteBarrier {
                    token,
                    term: self.term(),
                    until: context.now.after(BARRIER_TIME_MAX),
                });
                Ok(CommandReply::Done)
            }
        };
        context.end_command(id, reply.map_err(CommandError::Refused));
    }
}
