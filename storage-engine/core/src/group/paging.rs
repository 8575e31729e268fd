//! Demand paging of a replica's block map: installs the leaves that were read from the disk ([`crate::disk::pager`]).

use bytes::Bytes;

use super::Group;
use crate::disk::pager::{Arrival, PageRead};
use crate::disk::{ReadPurpose, Shared};
use crate::event::{DiskFault, ReadRange};

impl Group {
    /// See [`crate::disk::pager::Pager::load_all`].
    pub(crate) fn load_all(&mut self, shared: &mut Shared, read: &mut dyn FnMut(u64, u32) -> Bytes) {
        shared.pager.load_all(self.spec.group, &mut self.map, read);
        self.account(shared);
    }

    /// The page of a leaf has come from the disk. Says what is wrong with the disk if the page is lost.
    pub(crate) fn page_read(
        &mut self,
        shared: &mut Shared,
        page: PageRead,
        result: Result<Bytes, DiskFault>,
    ) -> Result<(), String> {
        match shared.pager.arrived(self.map_mut(), page, result) {
            Arrival::Done => self.account(shared),
            Arrival::Again(page) => {
                let ReadRange { offset, length } = page.range();
                shared.read(offset, length, ReadPurpose::Page(page));
            }
            Arrival::Lost(what, _) => return Err(what),
        }
        Ok(())
    }
}
