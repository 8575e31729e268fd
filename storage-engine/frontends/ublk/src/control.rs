//! The driver's control device, `/dev/ublk-control`. Each command is submitted through io_uring and awaited.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;

use io_uring::squeue::Entry128;
use io_uring::{IoUring, cqueue, opcode, types};

use crate::wire::{self, DeviceInfo, Parameters, command};

/// An open handle of the ublk control device.
pub(crate) struct Control {
    file: File,
    ring: IoUring<Entry128, cqueue::Entry>,
}

impl fmt::Debug for Control {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Control")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

impl Control {
    pub(crate) fn open() -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open("/dev/ublk-control")?;
        let ring = IoUring::builder().build(4)?;
        Ok(Self { file, ring })
    }

    /// Runs a command to its end. The kernel reads or writes `buffer`.
    fn run<T>(&mut self, command: u32, id: u32, buffer: Option<&mut T>, data: u64) -> io::Result<()> {
        let length = u16::try_from(size_of::<T>()).map_err(io::Error::other)?;
        let place = buffer.map_or((0, 0), |buffer| (std::ptr::from_mut(buffer) as u64, length));
        let entry = opcode::UringCmd80::new(types::Fd(self.file.as_raw_fd()), command)
            .cmd(wire::control(id, place, data))
            .build();
        // SAFETY: the file and the buffer are borrowed until the command has ended, which is waited for below.
        unsafe { self.ring.submission().push(&entry) }.map_err(io::Error::other)?;
        let result = loop {
            match self.ring.submit_and_wait(1) {
                // Retry after a signal: the kernel may still use the buffer, so the command must be awaited.
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            if let Some(completed) = self.ring.completion().next() {
                break completed.result();
            }
        };
        match result {
            0.. => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }

    fn plain(&mut self, command: u32, id: u32, data: u64) -> io::Result<()> {
        self.run::<u64>(command, id, None, data)
    }

    /// The features that the kernel's driver supports, as bits of [`wire::feature`].
    pub(crate) fn features(&mut self) -> io::Result<u64> {
        let mut features = 0_u64;
        self.run(command::GET_FEATURES, u32::MAX, Some(&mut features), 0)?;
        Ok(features)
    }

    pub(crate) fn info(&mut self, id: u32) -> io::Result<DeviceInfo> {
        let mut info = DeviceInfo::default();
        self.run(command::GET_INFO, id, Some(&mut info), 0)?;
        Ok(info)
    }

    /// Creates a ublk device, and returns its number.
    pub(crate) fn add(&mut self, wanted: &DeviceInfo) -> io::Result<u32> {
        let mut info = *wanted;
        self.run(command::ADD, wanted.id, Some(&mut info), 0)?;
        Ok(info.id)
    }

    pub(crate) fn set_parameters(&mut self, id: u32, parameters: &Parameters) -> io::Result<()> {
        self.run(command::SET_PARAMETERS, id, Some(&mut parameters.clone()), 0)
    }

    /// Exposes the block device. The kernel first waits until the queue has submitted its fetch commands.
    pub(crate) fn start(&mut self, id: u32) -> io::Result<()> {
        self.plain(command::START, id, std::process::id().into())
    }

    pub(crate) fn stop(&mut self, id: u32) -> io::Result<()> {
        self.plain(command::STOP, id, 0)
    }

    /// Deletes a device. The kernel answers only when no process has its character device open.
    pub(crate) fn delete(&mut self, id: u32) -> io::Result<()> {
        self.plain(command::DELETE, id, 0)
    }

    pub(crate) fn start_recovery(&mut self, id: u32) -> io::Result<()> {
        self.plain(command::START_RECOVERY, id, 0)
    }

    /// Resumes a recovered device. The kernel first waits until the queue has submitted its fetch commands.
    pub(crate) fn end_recovery(&mut self, id: u32) -> io::Result<()> {
        self.plain(command::END_RECOVERY, id, std::process::id().into())
    }

    pub(crate) fn update_size(&mut self, id: u32, size_bytes: u64) -> io::Result<()> {
        self.plain(command::UPDATE_SIZE, id, size_bytes >> 9)
    }
}
