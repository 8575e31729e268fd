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

use crate::event::BARRIER_TIME_MAX;
use crate::time::Timestamp;

/// One attempt of a group snapshot's coordinator to quiesce writes, valid in one term of the leader.
struct Hold {
    token: u64,
    term: u64,
    until: Timestamp,
}

/// Quiesces a volume's writes for a group snapshot.
#[derive(Default)]
pub(super) struct WriteBarrier {
    hold: Option<Hold>,
}

impl WriteBarrier {
    /// The token of the attempt for which writes are quiesced now, if any.
    pub(super) fn token(&self, term: u64, now: Timestamp) -> Option<u64> {
        self.hold
            .as_ref()
            .filter(|hold| hold.term == term && now < hold.until)
            .map(|hold| hold.token)
    }

    /// Quiesces writes, or extends that. Returns `false` if they are quiesced under another token.
    pub(super) fn hold(&mut self, token: u64, term: u64, now: Timestamp) -> bool {
        let is_free: bool = self.token(term, now).is_none_or(|own| own == token);
        if is_free {
            self.hold = Some(Hold {
                token,
                term,
                until: now.after(BARRIER_TIME_MAX),
            });
        }
        is_free
    }

    /// Resumes the writes that were quiesced under this token. Returns whether they still were.
    pub(super) fn release(&mut self, token: u64, term: u64, now: Timestamp) -> bool {
        self.token(term, now) == Some(token) && self.hold.take().is_some()
    }
}
