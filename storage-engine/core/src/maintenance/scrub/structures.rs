//! Scrubs the structures that recovery reads. Whatever is corrupt there is replaced from memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::GroupId;

use super::anchors::AnchorScrub;
use super::chunks::ChunkScrub;
use super::headers::HeaderScrub;
use super::pages::PageScrub;
use crate::disk::DiskContext;
use crate::event::{DiskFault, ReadRange};
use crate::group::Group;

#[derive(Clone, Copy)]
enum Part {
    Headers,
    Chunks,
    Anchors,
    Pages,
}

pub(super) struct Structures {
    headers: HeaderScrub,
    chunks: ChunkScrub,
    anchors: AnchorScrub,
    pages: PageScrub,
    /// The part whose read is in flight.
    part: Part,
}

impl Structures {
    pub(super) fn new(context: &DiskContext) -> Self {
        Self {
            headers: HeaderScrub::new(context),
            chunks: ChunkScrub::new(context),
            anchors: AnchorScrub::default(),
            pages: PageScrub::new(context),
            part: Part::Headers,
        }
    }

    /// What to read next. `None` if the scrub [`Self::is_done`], or continues in the next step.
    pub(super) fn next(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) -> Option<ReadRange> {
        let (part, range): (Part, ReadRange) = None
            .or_else(|| Some((Part::Headers, self.headers.next(context)?)))
            .or_else(|| Some((Part::Chunks, self.chunks.next(context)?)))
            .or_else(|| Some((Part::Anchors, self.anchors.next(context)?)))
            .or_else(|| Some((Part::Pages, self.pages.next(context, groups)?)))?;
        self.part = part;
        Some(range)
    }

    pub(super) fn is_done(&self) -> bool {
        self.pages.is_done()
    }

    /// Verifies a completed read. Returns whether it found corruption.
    pub(super) fn read(
        &mut self,
        context: &mut DiskContext,
        groups: &mut BTreeMap<GroupId, Group>,
        result: &Result<Bytes, DiskFault>,
    ) -> bool {
        match self.part {
            Part::Headers => self.headers.read(context, result),
            Part::Chunks => self.chunks.read(context, result),
            Part::Anchors => self.anchors.read(context, result),
            Part::Pages => self.pages.read(context, groups, result),
        }
    }
}
