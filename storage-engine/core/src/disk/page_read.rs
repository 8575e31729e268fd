//! The read of one page of a block map, and the checks of what it returns.

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::page::{EncodedPage, LeafKey, LeafPage};
use cairn_format::table::PagePlace;

use crate::event::ReadRange;
use crate::map::Leaf;

/// A read of the page of one map leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageRead {
    pub(super) key: LeafKey,
    pub(super) place: PagePlace,
    pub(super) tried: u32,
}

impl PageRead {
    pub(crate) const fn new(key: LeafKey, place: PagePlace) -> Self {
        let tried = 0;
        Self { key, place, tried }
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.key.group
    }

    /// The block-aligned disk range that contains the page.
    pub(crate) fn range(&self) -> ReadRange {
        let length = u32::from(self.place.at) + u32::from(self.place.bytes);
        ReadRange {
            offset: self.place.block * BLOCK_BYTES,
            length: length.next_multiple_of(BLOCK_SIZE),
        }
    }

    /// The page in `bytes`, if it is intact and is the expected one.
    pub(super) fn open<'a>(&self, bytes: &'a [u8]) -> Option<EncodedPage<'a>> {
        let start = usize::from(self.place.at);
        let bytes = bytes.get(start..start + usize::from(self.place.bytes))?;
        LeafPage::checksum_in(bytes).filter(|crc| *crc == self.place.crc)?;
        EncodedPage::open(bytes).ok().filter(|page| page.key == self.key)
    }

    /// Whether `bytes` contain the page intact.
    pub(crate) fn is_in(&self, bytes: &[u8]) -> bool {
        self.open(bytes).is_some()
    }

    pub(super) fn decode(&self, bytes: &Bytes) -> Option<Leaf> {
        Leaf::of_encoded(&self.open(bytes)?)
    }
}
