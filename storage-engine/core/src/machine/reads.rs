//! Dispatches each completed disk read to the part of the core that issued it.

use cairn_api::ids::GroupId;

use super::Running;
use crate::disk::lookups::Lookup;
use crate::disk::pager::Arrival;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{DiskFault, IoId, ReadRange};

impl Running {
    pub(super) fn read(&mut self, io: IoId, result: Result<bytes::Bytes, DiskFault>) {
        self.context.latency.ended(false, io, self.context.now);
        self.context.read_ended_on_disk(io);
        let Some(purpose) = self.context.io.end_read(io) else {
            return;
        };
        let context = &mut self.context;
        if let ReadPurpose::Direct { group, request } = purpose
            && let Some(gateway) = self.gateways.get_mut(&group)
        {
            return gateway.end_direct_read(context, request, result.ok());
        }
        if let ReadPurpose::DirectRun { group, request, run } = purpose
            && let Some(gateway) = self.gateways.get_mut(&group)
        {
            return gateway.end_direct_run(context, request, run, result.ok());
        }
        if let ReadPurpose::Scrub { serial, .. } = purpose {
            return self.scrub_read(serial, &result);
        }
        if let ReadPurpose::Collect(read) = purpose {
            return self.collector.read(context, &mut self.groups, read, result);
        }
        if let ReadPurpose::WriteBack { write } = purpose {
            return context.read_back(write, &result, || super::is_replicated(&self.groups));
        }
        if let ReadPurpose::DiscardedPages { serial } = purpose {
            return context.discarded_read(serial, result);
        }
        if let ReadPurpose::DeviceEnd = purpose {
            return self.growth.read(context, &mut self.scrub.superblocks, &result);
        }
        let Some(number) = purpose.group() else {
            return self.scrub.superblocks.read(context, &result);
        };
        let Some(group) = self.groups.get_mut(&number) else {
            return;
        };
        if let ReadPurpose::Lookup { lookup, request } = purpose
            && let Some(gateway) = self.gateways.get_mut(&number)
            && gateway.continue_direct_read(context, group, request, lookup, result.as_deref().ok())
        {
            context.pager.note_page_read();
            return;
        }
        self.group_read(number, purpose, result);
    }

    fn group_read(&mut self, number: GroupId, purpose: ReadPurpose, result: Result<bytes::Bytes, DiskFault>) {
        let context: &mut DiskContext = &mut self.context;
        let Some(group) = self.groups.get_mut(&number) else {
            return;
        };
        self.dirty.insert(number);
        match purpose {
            ReadPurpose::Direct { .. }
            | ReadPurpose::DirectRun { .. }
            | ReadPurpose::Scrub { .. }
            | ReadPurpose::Superblock
            | ReadPurpose::DeviceEnd
            | ReadPurpose::WriteBack { .. }
            | ReadPurpose::Collect(_)
            | ReadPurpose::DiscardedPages { .. } => {}
            // After a failed lookup, the normal path needs the whole leaf, which a partial page cannot supply.
            ReadPurpose::Lookup { lookup, .. } if lookup.part.is_some() => {}
            ReadPurpose::Page(page)
            | ReadPurpose::Lookup {
                lookup: Lookup { page, .. },
                ..
            } => match context.pager.arrived(group.map_mut(), page, result) {
                Arrival::Done => group.account(context),
                Arrival::Again(page) => {
                    let ReadRange { offset, length } = page.range();
                    context.read(offset, length, ReadPurpose::Page(page));
                }
                Arrival::Lost(what, _) => self.stop_lost_replica(number, &what),
            },
            ReadPurpose::BlockRead { read, places, .. } => {
                for (piece, loss) in group.block_read(context, read, places, &result) {
                    self.find_lost(&loss, number, read, piece);
                }
            }
            ReadPurpose::Fetch { fetch, frame, .. } => group.fetch_read(context, fetch, frame, result),
            ReadPurpose::JointFetch { fetch, frames, .. } => group.joint_fetch_read(context, fetch, &frames, &result),
            ReadPurpose::Outbox {
                to, serial, entries, ..
            } => group.outbox_read(context, to, serial, &entries, &result),
            ReadPurpose::CatchUp { serial, rows, .. } => group.catch_up_read(context, serial, &rows, &result),
            ReadPurpose::External { index, .. } => group.external_read(context, index, result),
            ReadPurpose::Uncommitted { serial, index, .. } => group.uncommitted_read(context, serial, index, result),
            ReadPurpose::RepairProbe { job, place, .. } => context.probed(job, place, result),
            ReadPurpose::RepairServe { answer, places, .. } => context.served(answer, places, &result),
            ReadPurpose::RepairSearch { search, frame, .. } => context.searched(search, frame, result),
        }
    }
}
