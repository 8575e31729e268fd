//! Expands a running disk after its device has grown.
//!
//! The core writes the superblocks itself, because it also scrubs them: that check is suspended meanwhile, or it could write an old copy
//! over a new one. The steps, each durable before the next:
//! 1. Read the block at the new end. If that fails, the device is not that large, and nothing has changed.
//! 2. Write the second copy there. Recovery still finds the first copy, with the old size.
//! 3. Write the first copy. If it is torn, recovery finds the second at the device's end.
//! 4. Add the new segments as used ones without live blocks, as recovery does. The next checkpoint frees them.
//!
//! So nothing is written to a new segment until both copies name it, and a durable checkpoint lists it as free. The first new segment
//! contains the old second copy, which nothing reads or writes after step 3.

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_format::superblock::{Geometry, Superblock, second_copy_offset};

use super::scrub::superblocks::SuperblockScrub;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{CommandId, CommandReply, DiskFault, IoId};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Probe,
    SecondCopy(IoId),
    FirstCopy(IoId),
}

struct Attempt {
    command: CommandId,
    before: Superblock,
    grown: Superblock,
    step: Step,
}

/// The expansion of the disk that is in progress, if any.
#[derive(Default)]
pub(crate) struct Growth(Option<Attempt>);

impl Growth {
    pub(crate) fn begin(
        &mut self,
        context: &mut DiskContext,
        scrub: &mut SuperblockScrub,
        command: CommandId,
        device_bytes: u64,
    ) {
        let Some(before) = scrub.suspend() else {
            return context.refuse(command, "its superblocks are being checked or written");
        };
        let Some(grown) = before.grown(device_bytes) else {
            scrub.resume(before);
            return match before.device_size == device_bytes {
                true => context.end_command(command, Ok(CommandReply::Done)),
                false => context.refuse(command, format!("it cannot have {device_bytes} bytes")),
            };
        };
        context.read(second_copy_offset(device_bytes), BLOCK_SIZE, ReadPurpose::DeviceEnd);
        self.0 = Some(Attempt {
            command,
            before,
            grown,
            step: Step::Probe,
        });
    }

    pub(crate) fn read(
        &mut self,
        context: &mut DiskContext,
        scrub: &mut SuperblockScrub,
        result: &Result<Bytes, DiskFault>,
    ) {
        let Some(mut attempt) = self.0.take() else { return };
        if let Err(fault) = result {
            scrub.resume(attempt.before);
            return context.refuse(attempt.command, format!("its new end cannot be read: {fault}"));
        }
        attempt.step = Step::SecondCopy(attempt.write(context, second_copy_offset(attempt.grown.device_size)));
        self.0 = Some(attempt);
    }

    /// Handles a successful write. Returns whether it was one of the expansion's superblocks.
    pub(crate) fn written(&mut self, context: &mut DiskContext, scrub: &mut SuperblockScrub, io: IoId) -> bool {
        if let Some(attempt) = self.0.as_mut().filter(|own| own.step == Step::SecondCopy(io)) {
            attempt.step = Step::FirstCopy(attempt.write(context, 0));
            return true;
        }
        let Some(attempt) = self.0.take_if(|own| own.step == Step::FirstCopy(io)) else {
            return false;
        };
        scrub.resume(attempt.grown);
        take_segments(context, attempt.grown.geometry);
        context.end_command(attempt.command, Ok(CommandReply::Done));
        true
    }
}

impl Attempt {
    fn write(&self, context: &mut DiskContext, offset: u64) -> IoId {
        context.io.write(offset, vec![self.grown.encode()])
    }
}

fn take_segments(context: &mut DiskContext, geometry: Geometry) {
    context.config.geometry = geometry;
    context.log.grow(geometry);
    context.segments.grow(geometry);
    context.renew_limits();
    context.checkpointed.request();
}
