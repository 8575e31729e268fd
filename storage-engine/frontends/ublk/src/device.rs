//! The life cycle of a device: create, recover, start, resize and remove.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::control::Control;
use crate::queue::{Queue, Request};
use crate::wire::{DeviceInfo, Parameters, feature, state};

/// How long the kernel may take to notice that the previous server has exited. Before Linux 6.16 it polls every five
/// seconds.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(20);
/// The pause between two attempts to open or recover a device.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the removal of a device waits for its users to close it.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);

/// The parameters of a ublk device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeviceSpec {
    /// A unique value by which another process can find the device again.
    pub tag: u64,
    /// The device's size, a multiple of 4096 bytes.
    pub size_bytes: u64,
    /// The logical sector size: 512 or 4096. The physical one is always 4096.
    pub sector_bytes: u32,
    /// Whether the device refuses writes.
    pub is_read_only: bool,
}

/// A device that this process serves.
#[derive(Debug)]
pub struct Device {
    control: Arc<Mutex<Control>>,
    id: u32,
    /// Whether the device was left by another process. Its requests then wait until the recovery ends.
    is_recovered: bool,
}

/// Checks that the kernel has a usable ublk driver and that this process may use it, and returns its features.
pub fn check() -> io::Result<Features> {
    let features = Control::open()?.features()?;
    if features & feature::USER_COPY == 0 {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel's ublk driver is older than Linux 6.5",
        ));
    }
    Ok(Features {
        can_grow: features & feature::UPDATE_SIZE != 0,
    })
}

/// What the kernel's driver can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features {
    /// Whether a device can be expanded while it is in use, as it can since Linux 6.16.
    pub can_grow: bool,
}

/// The number of the device with this tag, whether or not a process serves it. `None` also if the kernel has no ublk
/// driver. After an error, the device may still exist.
pub fn find(tag: u64) -> io::Result<Option<u32>> {
    let mut control = match Control::open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let names = fs::read_dir("/dev")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut ids = names.filter_map(|name| name.strip_prefix("ublkc")?.parse().ok());
    Ok(ids.find(|id| control.info(*id).is_ok_and(|info| info.server_flags == tag)))
}

/// Removes the device with this tag, if an exited process has left one behind.
pub fn remove(tag: u64) -> io::Result<()> {
    match find(tag)? {
        Some(id) => end(&Arc::new(Mutex::new(Control::open()?)), id),
        None => Ok(()),
    }
}

impl Device {
    /// Creates the device, or recovers the one with this tag that another process has left. A dedicated thread passes
    /// its requests to `handler`. The device can be used after [`Self::start`].
    pub fn open(wanted: DeviceSpec, handler: impl Fn(Request) + Send + 'static) -> io::Result<Self> {
        let mut control = Control::open()?;
        let found = find(wanted.tag)?;
        let id = match found {
            Some(id) => {
                recover(&mut control, id)?;
                id
            }
            None => add(&mut control, wanted)?,
        };
        let device = Self {
            control: Arc::new(Mutex::new(control)),
            id,
            is_recovered: found.is_some(),
        };
        let file = Arc::new(device.channel()?);
        let (ready, is_ready) = mpsc::channel();
        thread::Builder::new().name(format!("ublk {id}")).spawn(move || {
            // The kernel requires that all queue commands come from the thread that submitted the first one.
            let (queue, said) = match Queue::new(file) {
                Ok(queue) => (Some(queue), Ok(())),
                Err(error) => (None, Err(error)),
            };
            // `Device::open` is waiting for this message, so sending cannot fail.
            let _ = ready.send(said);
            if let Some(queue) = queue {
                let served = queue.serve(handler);
                tracing::info!(id, ?served, "the device's requests have ended");
            }
        })?;
        is_ready
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the device's thread has failed")))?;
        Ok(device)
    }

    /// Opens the character device through which the kernel passes requests. It appears a moment after the device is
    /// added.
    fn channel(&self) -> io::Result<File> {
        let path = format!("/dev/ublkc{}", self.id);
        let deadline = Instant::now() + RECOVERY_TIME_MAX;
        loop {
            match OpenOptions::new().read(true).write(true).open(&path) {
                Err(_) if Instant::now() < deadline => sleep(PAUSE),
                opened => return opened,
            }
        }
    }

    /// Makes the block device available, and returns its path. The kernel reads from the device before this returns.
    pub fn start(&mut self) -> io::Result<PathBuf> {
        if self.is_recovered {
            lock(&self.control).end_recovery(self.id)?;
        } else {
            lock(&self.control).start(self.id)?;
        }
        Ok(PathBuf::from(format!("/dev/ublkb{}", self.id)))
    }

    /// Expands the device. Fails with `Unsupported` before Linux 6.16.
    pub fn grow(&mut self, size_bytes: u64) -> io::Result<()> {
        lock(&self.control).update_size(self.id, size_bytes)
    }

    /// Removes the device. Processes that still have it open get I/O errors.
    pub fn end(&mut self) -> io::Result<()> {
        end(&self.control, self.id)
    }
}

fn lock(control: &Mutex<Control>) -> MutexGuard<'_, Control> {
    control.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The kernel removes a device at once, but answers only when its last user has closed it. That may be never, as with a logical volume
/// that the host has activated on it, and such a user must not keep the volume attached.
fn end(control: &Arc<Mutex<Control>>, id: u32) -> io::Result<()> {
    lock(control).stop(id)?;
    let (control, (sender, receiver)) = (Arc::clone(control), mpsc::channel());
    thread::Builder::new().spawn(move || sender.send(lock(&control).delete(id)))?;
    receiver.recv_timeout(CLOSE_TIME_MAX).unwrap_or_else(|_| {
        tracing::warn!(
            id,
            "the volume's device is still open, perhaps by LVM or multipathd: all I/O on it fails"
        );
        Ok(())
    })
}

fn add(control: &mut Control, wanted: DeviceSpec) -> io::Result<u32> {
    let id = control.add(&DeviceInfo::new(wanted.tag))?;
    let parameters = Parameters::new(wanted.size_bytes, wanted.sector_bytes, wanted.is_read_only);
    if let Err(error) = control.set_parameters(id, &parameters) {
        // Best effort: a device without parameters cannot be used, so do not leave it behind.
        let _ = control.delete(id);
        return Err(error);
    }
    Ok(id)
}

/// Begins the recovery of a device, once the kernel has noticed that its previous server has exited.
fn recover(control: &mut Control, id: u32) -> io::Result<()> {
    let deadline = Instant::now() + RECOVERY_TIME_MAX;
    loop {
        let is_waiting = control.info(id)?.state == state::QUIESCED;
        let begun = match is_waiting {
            true => control.start_recovery(id),
            false => Err(io::Error::other("another process still serves the device")),
        };
        match begun {
            Err(_) if Instant::now() < deadline => sleep(PAUSE),
            begun => return begun,
        }
    }
}
