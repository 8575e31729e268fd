//! Reads the SMART / Health Information log of an NVMe drive (NVM Express Base Specification 2.0, section 5.16.1.3).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

/// `NVME_IOCTL_ADMIN_CMD` of `linux/nvme_ioctl.h`.
const ADMIN_COMMAND: libc::Ioctl = libc::_IOWR::<AdminCommand>(b'N' as u32, 0x41);
const GET_LOG_PAGE: u8 = 0x02;
const HEALTH_LOG: u32 = 0x02;
/// The namespace id that selects the controller-wide log, which every drive has.
const ALL_NAMESPACES: u32 = u32::MAX;
const LOG_BYTES: u32 = 512;

/// `struct nvme_passthru_cmd` of `linux/nvme_ioctl.h`.
#[repr(C)]
#[derive(Default)]
struct AdminCommand {
    opcode: u8,
    flags: u8,
    reserved: u16,
    namespace: u32,
    dwords_2_and_3: [u32; 2],
    metadata: u64,
    address: u64,
    metadata_bytes: u32,
    data_bytes: u32,
    dwords_10_to_15: [u32; 6],
    /// 0 selects the driver's default. A timeout resets the controller, so it must not be short.
    timeout_ms: u32,
    result: u32,
}

#[repr(C, align(512))]
struct LogPage([u8; LOG_BYTES as usize]);

/// The fields of an NVMe drive's SMART log that Cairn monitors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HealthLog {
    /// The bits of the field Critical Warning.
    pub critical_warning: u8,
    /// The spare capacity that is left.
    pub spare_percent: u8,
    /// The vendor's estimate of the endurance that is used up. It may exceed 100.
    pub wear_percent: u8,
    /// Errors of data integrity that the drive could not recover from, in its whole life.
    pub media_errors: u64,
}

impl HealthLog {
    fn decode(LogPage(log): &LogPage) -> Self {
        let media_errors: u128 = u128::from_le_bytes(std::array::from_fn(|at| log[160 + at]));
        Self {
            critical_warning: log[0],
            spare_percent: log[3],
            wear_percent: log[5],
            media_errors: u64::try_from(media_errors).unwrap_or(u64::MAX),
        }
    }
}

/// The log of the drive that a block device is on; `None` if that is no NVMe drive, or `device` no block device.
///
/// # Errors
/// If the drive does not answer, or the process lacks `CAP_SYS_ADMIN`.
pub fn health_log(device: &Path) -> io::Result<Option<HealthLog>> {
    if !device.metadata()?.file_type().is_block_device() {
        return Ok(None);
    }
    let file = File::open(device)?;
    let mut log = LogPage([0; LOG_BYTES as usize]);
    let mut command = AdminCommand {
        opcode: GET_LOG_PAGE,
        namespace: ALL_NAMESPACES,
        address: (&raw mut log).expose_provenance() as u64,
        data_bytes: LOG_BYTES,
        dwords_10_to_15: [(LOG_BYTES / 4 - 1) << 16 | HEALTH_LOG, 0, 0, 0, 0, 0],
        ..AdminCommand::default()
    };
    const { assert!(size_of::<AdminCommand>() == 72, "the kernel reads so many bytes") };
    // SAFETY: the descriptor is open. The kernel reads and writes `command`, and writes `data_bytes` to `log`, which has as many.
    match unsafe { libc::ioctl(file.as_raw_fd(), ADMIN_COMMAND, &raw mut command) } {
        0 => Ok(Some(HealthLog::decode(&log))),
        status @ 1.. => Err(io::Error::other(format!("the drive answers with status {status:#x}"))),
        _ => match io::Error::last_os_error() {
            error if matches!(error.raw_os_error(), Some(libc::ENOTTY | libc::EINVAL)) => Ok(None),
            error => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_are_where_the_specification_has_them() {
        let mut log = LogPage([0xEE; LOG_BYTES as usize]);
        log.0[..6].copy_from_slice(&[0x05, 0x41, 0x01, 7, 10, 103]);
        log.0[160..176].copy_from_slice(&258_u128.to_le_bytes());
        let expected = HealthLog {
            critical_warning: 0x05,
            spare_percent: 7,
            wear_percent: 103,
            media_errors: 258,
        };
        assert_eq!(HealthLog::decode(&log), expected);
    }
}
