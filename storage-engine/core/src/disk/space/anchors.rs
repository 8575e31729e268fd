//! Rewrites the anchors when a disk is opened, so that a delayed write from before a crash cannot change which checkpoint counts.
//!
//! A write that was in flight when a node died may reach the media after recovery has read them, from a controller's cache or from the
//! host of a restarted guest. Writes to one location keep their order, but writes to different locations do not. A late anchor would
//! name a checkpoint that recovery did not see, whose chunks the index has since overwritten. The next restart would choose that
//! checkpoint and find it corrupt.
//!
//! So before any other write, the anchor that recovery chose is made durable in both locations. If it is missing from the location of
//! its own generation, where no write can be in flight, that one is written first. Whichever write is torn, the other location has the
//! anchor.

use std::collections::VecDeque;

use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};

use crate::disk::DiskContext;
use crate::event::IoId;
use crate::mutation::mutated;

pub(crate) struct Anchors {
    chosen: Anchor,
    /// The offsets of the anchor locations that are still to be written, in order.
    due: VecDeque<u64>,
    io: Option<IoId>,
}

impl Anchors {
    /// Plans the writes of the anchor that recovery chose. `is_in_place` says whether it was found in the location of
    /// its own generation.
    pub(crate) fn found(chosen: Anchor, is_in_place: bool) -> Self {
        let own = chosen.offset();
        let others = ANCHOR_OFFSETS.into_iter().filter(|offset| *offset != own);
        let lost = (!is_in_place).then_some(own);
        Self {
            chosen,
            due: lost.into_iter().chain(others).collect(),
            io: None,
        }
    }

    /// Starts the next anchor write. Returns `true` once all are durable.
    pub(crate) fn secure(&mut self, context: &mut DiskContext) -> bool {
        if mutated!(context.seeded, AnchorLandsLate) {
            return true;
        }
        if self.io.is_none()
            && let Some(offset) = self.due.pop_front()
        {
            self.io = Some(context.io.write(offset, vec![self.chosen.encode()]));
        }
        self.io.is_none()
    }

    /// Handles a successful write. Returns whether it was an anchor's.
    pub(crate) fn written(&mut self, io: IoId) -> bool {
        self.io.take_if(|under| *under == io).is_some()
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::DiskId;

    use super::*;

    #[test]
    fn the_place_that_holds_the_only_one_is_written_last() {
        let chosen = Anchor::formatted(DiskId::from_bytes([7; 16]));
        let [own, other] = ANCHOR_OFFSETS;
        assert_eq!(chosen.offset(), own);
        assert_eq!(Anchors::found(chosen, true).due, [other]);
        assert_eq!(Anchors::found(chosen, false).due, [own, other]);
    }
}
