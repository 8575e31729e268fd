//! Demand paging of a replica's block map: installs the leaves that were read from the disk ([`crate::disk::pager`]).

use bytes::Bytes;

use super::Group;
use crate::disk::page_read::PageRead;
use crate::disk::pager::Arrival;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{DiskFault, ReadRange};

impl Group {
    /// See [`crate::disk::pager::Pager::load_all`].
    pub(crate) fn load_all(&mut self, context: &mut DiskContext, read: &mut dyn FnMut(u64, u32) -> Bytes) {
        context.pager.load_all(self.spec.group, &mut self.map, read);
        self.account(context);
    }

    /// The page of a leaf has come from the disk. Says what is wrong with the disk if the page is lost.
    pub(crate) fn page_read(
        &mut self,
        context: &mut DiskContext,
        page: PageRead,
        result: Result<Bytes, DiskFault>,
    ) -> Result<(), String> {
        match context.pager.arrived(self.map_mut(), page, result) {
            Arrival::Done => self.account(context),
            Arrival::Again(page) => {
                let ReadRange { offset, length } = page.range();
                context.read(offset, length, ReadPurpose::Page(page));
            }
            Arrival::Lost(what, _) => return Err(what),
        }
        Ok(())
    }
}
