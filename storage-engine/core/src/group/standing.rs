//! Refusal of stale connections. The group replicates its *standing*: when its volume was last deleted or rewritten.
//!
//! An engine finds a volume in a copy of the catalogue, which may have missed a deletion. And a connection outlives the content that
//! its client has cached, if a revert, a copy's round or a salvage replaces that. So a request says when its connection was [`Opened`],
//! and the leader refuses it if the replicated [`Standing`] has a later bound.
//!
//! # Why no refused connection is served
//! - A **read** is checked together with the map that it is answered from, by a leader that has applied all that anybody was told of.
//! - A **write** is checked before it is proposed, by a leader that has applied an entry of its own term. One that is proposed while a
//!   deletion is being recorded began before that was acknowledged, and may count as earlier. One that is proposed before a revert or a
//!   round has another epoch than these, and is fenced if it is applied after them.
//!
//! # Why no other connection is refused
//! The bounds are facts about the past: the volume *was* deleted in that revision, its content *was* replaced under that epoch. They
//! hold however late they are recorded, and nothing has to take them back. A volume that is undeleted is found in a later revision.
//!
//! # Who raises the bounds
//! The control plane records deletions, and a round before its first write. A revert raises its bound in the entry that begins it, so
//! that no connection fits in between; the control plane makes sure that the volume has a standing by then. One that has none keeps the
//! encoding of earlier releases. A salvage needs no record, since the epoch tells its generation. No bound depends on a write, which a
//! witness may never see.

use cairn_api::ids::SnapshotId;
use cairn_format::standing::{Account, Opened, Standing};

use super::attachment::Attachment;
use crate::event::is_superseded;
use crate::map::BlockMap;

impl Attachment {
    /// Whether a connection predates the volume's last deletion, rewrite or salvage, as of the last applied entry.
    #[inline]
    pub(crate) fn supersedes(&self, opened: Option<Opened>) -> bool {
        opened.is_some_and(|opened| is_superseded(opened, self.epoch(), self.standing()))
    }

    /// The volume's epoch, size and standing, for an inquiry. Everything acknowledged must be applied.
    pub(super) fn account_for(&self, map: &BlockMap, snapshot: Option<SnapshotId>) -> Account {
        Account {
            standing: self.standing(),
            epoch: self.epoch(),
            size_blocks: map.size_blocks(),
            is_rewriting: self.holder().may_rewrite(),
            has_snapshot: snapshot.is_some_and(|snapshot| map.snapshot(snapshot).is_some()),
        }
    }

    /// Whether the recorded last deletion and rewrite are already at least as late as `bounds`.
    pub(super) fn has_recorded(&self, bounds: Standing) -> bool {
        self.standing().is_some_and(|own| own.raised_to(bounds) == own)
    }
}
