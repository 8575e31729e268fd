//! The driver's messages, laid out as in `linux/ublk_cmd.h`: native byte order, and no implicit padding.

/// The queue depth of a device.
pub(crate) const DEPTH: u16 = 128;
/// The longest read or write, in bytes.
const REQUEST_BYTES_MAX: u32 = 1 << 20;
/// The base-2 logarithm of the volume's block size.
const BLOCK_SHIFT: u8 = 12;
const SECTOR_SHIFT: u32 = 9;

/// Commands of the control device: ioctl numbers of direction, size, type `u` and number.
pub(crate) mod command {
    const READ: u32 = 2 << 30;
    const READ_WRITE: u32 = 3 << 30;
    const CONTROL_BYTES: u32 = 32 << 16;
    const IO_BYTES: u32 = 16 << 16;
    const TYPE: u32 = 0x75 << 8;

    pub(crate) const GET_INFO: u32 = READ | CONTROL_BYTES | TYPE | 0x02;
    pub(crate) const ADD: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x04;
    pub(crate) const DELETE: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x05;
    pub(crate) const START: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x06;
    pub(crate) const STOP: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x07;
    pub(crate) const SET_PARAMETERS: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x08;
    pub(crate) const START_RECOVERY: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x10;
    pub(crate) const END_RECOVERY: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x11;
    pub(crate) const GET_FEATURES: u32 = READ | CONTROL_BYTES | TYPE | 0x13;
    pub(crate) const UPDATE_SIZE: u32 = READ_WRITE | CONTROL_BYTES | TYPE | 0x15;
    /// Sent to a device's character device: fetches a request.
    pub(crate) const FETCH: u32 = READ_WRITE | IO_BYTES | TYPE | 0x20;
    /// Completes a request, and fetches the slot's next one.
    pub(crate) const COMMIT_AND_FETCH: u32 = READ_WRITE | IO_BYTES | TYPE | 0x21;
}

/// The feature bits of the driver and of a device (`UBLK_F_*`).
pub(crate) mod feature {
    /// The device outlives its server process, and requests wait for the next one.
    pub(crate) const RECOVERY: u64 = 1 << 3;
    /// Requests that were in flight when the server exited are issued again.
    pub(crate) const REISSUE: u64 = 1 << 4;
    pub(crate) const IOCTL_NUMBERS: u64 = 1 << 6;
    /// The server transfers request data by reading and writing the character device.
    pub(crate) const USER_COPY: u64 = 1 << 7;
    pub(crate) const UPDATE_SIZE: u64 = 1 << 10;
}

/// The states of a device (`UBLK_S_DEV_*`).
pub(crate) mod state {
    /// The server process has exited, and the device waits for recovery.
    pub(crate) const QUIESCED: u16 = 2;
}

/// Operations of requests, and their flags.
pub(crate) mod operation {
    pub(crate) const READ: u32 = 0;
    pub(crate) const WRITE: u32 = 1;
    pub(crate) const FLUSH: u32 = 2;
    pub(crate) const DISCARD: u32 = 3;
    pub(crate) const WRITE_ZEROES: u32 = 5;
    pub(crate) const MASK: u32 = 0xff;
    /// Force unit access: the write must be durable before it completes.
    pub(crate) const FUA: u32 = 1 << 13;
    /// The zeroed range must stay allocated.
    pub(crate) const NO_UNMAP: u32 = 1 << 15;
}

/// `struct ublksrv_ctrl_dev_info`.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeviceInfo {
    queues: u16,
    depth: u16,
    pub(crate) state: u16,
    pad0: u16,
    request_bytes_max: u32,
    pub(crate) id: u32,
    pid: i32,
    pad1: u32,
    flags: u64,
    /// An opaque value that the driver stores for the server. Cairn keeps the device's tag here.
    pub(crate) server_flags: u64,
    owner: [u32; 2],
    reserved: [u64; 2],
}

impl DeviceInfo {
    /// Describes a new device. The id `u32::MAX` lets the kernel choose a free number.
    pub(crate) fn new(tag: u64) -> Self {
        Self {
            queues: 1,
            depth: DEPTH,
            request_bytes_max: REQUEST_BYTES_MAX,
            id: u32::MAX,
            flags: feature::RECOVERY | feature::REISSUE | feature::IOCTL_NUMBERS | feature::USER_COPY,
            server_flags: tag,
            ..Self::default()
        }
    }
}

/// `struct ublk_params`, with only its basic and discard parameters.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Parameters {
    length: u32,
    types: u32,
    attributes: u32,
    /// Base-2 logarithms of the logical and physical block size, and of the optimal and minimum I/O size.
    shifts: [u8; 4],
    sectors_max: u32,
    chunk_sectors: u32,
    sectors: u64,
    boundary: u64,
    discard_alignment: u32,
    discard_granularity: u32,
    discard_sectors_max: u32,
    zeroes_sectors_max: u32,
    discard_segments_max: u16,
    reserved: u16,
    pad: u32,
}

impl Parameters {
    pub(crate) fn new(size_bytes: u64, sector_bytes: u32, is_read_only: bool) -> Self {
        const BASIC_AND_DISCARD: u32 = 3;
        const READ_ONLY: u32 = 1;
        const VOLATILE_CACHE: u32 = 1 << 2;
        const FUA: u32 = 1 << 3;
        /// The longest discard or write-zeroes request that the engine accepts.
        const TRIM_BYTES_MAX: u32 = 1 << 30;
        let length = u32::try_from(size_of::<Self>()).unwrap_or(0);
        let logical: u8 = u8::try_from(sector_bytes.trailing_zeros()).unwrap_or(BLOCK_SHIFT);
        Self {
            length,
            types: BASIC_AND_DISCARD,
            attributes: VOLATILE_CACHE | FUA | if is_read_only { READ_ONLY } else { 0 },
            shifts: [logical, BLOCK_SHIFT, BLOCK_SHIFT, BLOCK_SHIFT],
            sectors_max: REQUEST_BYTES_MAX >> SECTOR_SHIFT,
            sectors: size_bytes >> SECTOR_SHIFT,
            discard_granularity: 1 << BLOCK_SHIFT,
            discard_sectors_max: TRIM_BYTES_MAX >> SECTOR_SHIFT,
            zeroes_sectors_max: TRIM_BYTES_MAX >> SECTOR_SHIFT,
            discard_segments_max: 1,
            ..Self::default()
        }
    }
}

/// `struct ublksrv_io_desc`: a request.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
pub(crate) struct Descriptor {
    pub(crate) operation: u32,
    pub(crate) sectors: u32,
    pub(crate) first_sector: u64,
    address: u64,
}

/// Encodes `struct ublksrv_ctrl_cmd` for the command area of a submission queue entry.
pub(crate) fn control(id: u32, buffer: (u64, u16), data: u64) -> [u8; 80] {
    const NO_QUEUE: u16 = u16::MAX;
    let mut bytes = [0; 80];
    bytes[..4].copy_from_slice(&id.to_ne_bytes());
    bytes[4..6].copy_from_slice(&NO_QUEUE.to_ne_bytes());
    bytes[6..8].copy_from_slice(&buffer.1.to_ne_bytes());
    bytes[8..16].copy_from_slice(&buffer.0.to_ne_bytes());
    bytes[16..24].copy_from_slice(&data.to_ne_bytes());
    bytes
}

/// Encodes `struct ublksrv_io_cmd` for queue 0, the only one.
pub(crate) fn io(tag: u16, result: i32) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[2..4].copy_from_slice(&tag.to_ne_bytes());
    bytes[4..8].copy_from_slice(&result.to_ne_bytes());
    bytes
}

/// The offset in the character device at which a request's data is read or written.
pub(crate) const fn data_offset(tag: u16) -> u64 {
    const BUFFERS: u64 = 0x8000_0000;
    const TAG_SHIFT: u32 = 25;
    BUFFERS + ((tag as u64) << TAG_SHIFT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_logical_sector_is_smaller_than_a_block() {
        assert_eq!(Parameters::new(1 << 20, 512, false).shifts, [9, 12, 12, 12]);
        assert_eq!(Parameters::new(1 << 20, 4096, false).shifts, [12; 4]);
    }

    #[test]
    fn messages_have_the_kernel_s_layout() {
        assert_eq!((size_of::<DeviceInfo>(), size_of::<Descriptor>()), (64, 24));
        // Up to the limits of discarding, which end at 60, and what the alignment adds.
        assert_eq!(size_of::<Parameters>(), 64);
        // As a C compiler has them.
        assert_eq!((command::ADD, command::GET_INFO), (0xc020_7504, 0x8020_7502));
        assert_eq!(command::COMMIT_AND_FETCH, 0xc010_7521);
        assert_eq!(io(5, -1), [0, 0, 5, 0, 255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(control(7, (9, 64), 1)[..10], [7, 0, 0, 0, 255, 255, 64, 0, 9, 0]);
    }
}
