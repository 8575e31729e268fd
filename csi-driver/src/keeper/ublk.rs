//! A block device of the kernel's ublk driver, whose requests are forwarded to the engine over NBD.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use cairn_nbd::wire::{command, command_flag};
use cairn_ublk::{DeviceSpec, Operation, Request};

use super::link::{EngineRequest, Link, lock};
use super::plan::Plan;
use super::{Device, Keeper};
use crate::names;

/// A ublk device and the NBD client that carries its requests.
pub(super) struct UblkDevice {
    link: Arc<Link>,
    device: Mutex<cairn_ublk::Device>,
}

/// The tag by which the plan's device is found among the kernel's ublk devices.
fn tag(plan: &Plan) -> u64 {
    let hash = names::fnv1a(plan.file_name().as_bytes());
    u64::try_from(hash >> 64).unwrap_or_default()
}

/// Whether the kernel has the plan's ublk device, with or without a keeper.
pub(crate) fn is_there(plan: &Plan) -> io::Result<bool> {
    cairn_ublk::find(tag(plan)).map(|found| found.is_some())
}

/// Removes the ublk device that a dead keeper has left.
pub(crate) fn remove_orphan(plan: &Plan) -> Result<()> {
    cairn_ublk::remove(tag(plan)).context("the kernel's ublk driver")
}

impl UblkDevice {
    /// Makes the device, or takes over what an earlier keeper has left. Its requests wait until there is a connection.
    pub(super) fn open(plan: &Plan) -> Result<Self> {
        let link = Arc::new(Link::default());
        let wanted = DeviceSpec {
            tag: tag(plan),
            size_bytes: plan.attachment.size_bytes,
            sector_bytes: plan.sector_size.bytes(),
            is_read_only: plan.attachment.is_reader(),
        };
        let own = Arc::clone(&link);
        let device = cairn_ublk::Device::open(wanted, move |request| ask(&own, request));
        Ok(Self {
            link,
            device: Mutex::new(device.context("the kernel's ublk driver")?),
        })
    }
}

fn ask(link: &Link, request: Request) {
    let (command, mut flags) = match request.operation {
        Operation::Read => (command::READ, 0),
        Operation::Write => (command::WRITE, 0),
        Operation::Flush => (command::FLUSH, 0),
        Operation::Trim => (command::TRIM, 0),
        Operation::Zero { may_trim: true } => (command::WRITE_ZEROES, 0),
        Operation::Zero { may_trim: false } => (command::WRITE_ZEROES, command_flag::NO_HOLE),
    };
    if request.is_durable {
        flags |= command_flag::FUA;
    }
    let is_flush = request.operation == Operation::Flush;
    let asked = EngineRequest {
        command,
        flags,
        // NBD requires a flush's offset and length to be zero.
        offset: if is_flush { 0 } else { request.offset },
        length: if is_flush { 0 } else { request.length },
    };
    let reply = request.reply;
    let done = move |answer: Result<Vec<u8>, i32>| reply.done(answer.as_deref().map_err(|errno| *errno));
    link.ask(asked, &request.payload, Box::new(done));
}

impl Device for UblkDevice {
    fn run(&self, keeper: &Keeper) {
        self.link.serve(keeper);
    }

    /// Starts the device. This needs the connection, because the kernel scans it for partitions first.
    fn make(&self, keeper: &Keeper) -> Result<()> {
        let path: PathBuf = lock(&self.device).start().context("the kernel's ublk driver")?;
        keeper.set_device(&path.to_string_lossy());
        Ok(())
    }

    fn grow(&self, bytes: u64) -> Result<()> {
        let grown = lock(&self.device).grow(bytes);
        grown.context(
            "the kernel's ublk driver cannot expand a device before Linux 6.16: restart the pod to get the new size",
        )
    }

    fn end(&self) -> Result<()> {
        self.link.refuse();
        lock(&self.device).end().context("the kernel's ublk driver")
    }
}
