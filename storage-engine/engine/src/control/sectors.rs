//! Refuses to export content that was laid out for 4096-byte sectors over iSCSI, which serves 512. A host would not find its partitions,
//! and may offer to initialise the disk.
//!
//! Neither a volume's settings nor its history say what its content was made for, since NBD clients choose their own sector size. So the
//! content decides:
//!
//! - A GPT has its header in the second sector.
//! - FAT, exFAT and NTFS record the size in their boot sector.
//! - An MBR records none, but its first partition has data only where the right size puts it.
//!
//! XFS and ext4 that were made for larger sectors mount on smaller ones, so they pass.
//!
//! A volume that begins with zeros, or is partitioned for 512 bytes, gets 512 as its setting, so that a pod later finds what an initiator
//! has made. Any other content keeps its setting, since it may depend on it in a way that is not recognised here.

use std::io;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_api::notes::SECTOR_SIZE;
use cairn_api::reason::Reason;
use cairn_catalogue::VolumeRecord;
use cairn_client::nbd;
use cairn_core::event::Machine;
use cairn_nbd::wire::{Agreement, Request, command};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tonic::Status;

use super::tunnel::Tunnelled;
use super::update;
use crate::state::Engine;

/// The timeout for reading the volume, which allows for a leader election.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The bytes read at each probed offset. They reach the superblock of Btrfs, which is the furthest in among common
/// filesystems.
const WINDOW_BYTES: u64 = 68 << 10;
/// The sector size of every iSCSI target, in bytes.
const SERVED: u32 = 512;
const FLAG: &str = "--ignore-sector-size (iscsi.ignoreSectorSize in a Volume)";

/// What a volume's first bytes say about its sectors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Layout {
    /// The content needs 4096-byte sectors.
    Large,
    /// It has an MBR, whose first partition begins at this sector.
    Mbr(u64),
    /// The content is for 512-byte sectors, or the volume is blank.
    Small,
    /// The content does not reveal a sector size.
    Other,
}

/// Refuses a new export of content for larger sectors. Returns whether to [`record`] the size once the export has succeeded.
pub(super) async fn admit(listener: &mpsc::Sender<Tunnelled>, volume: &VolumeRecord) -> Result<bool, Status> {
    let is_recorded: bool = SECTOR_SIZE.has(&volume.policy.labels, &SERVED);
    if volume.sharing.iscsi.is_none() {
        return Ok(check(listener, &volume.name).await? == Layout::Small && !is_recorded);
    }
    // The call that created the export may have stopped before it recorded the size, or was served by release 0.1.0.
    Ok(!is_recorded && matches!(check(listener, &volume.name).await, Ok(Layout::Small)))
}

/// Makes a target's sector size the volume's setting.
pub(super) async fn record(engine: &Engine, group: GroupId) -> Result<(), Status> {
    update::label(engine, group, [SECTOR_SIZE.set(&SERVED)].into()).await
}

/// Reads the volume through this engine's NBD listener, without attaching it.
async fn check(listener: &mpsc::Sender<Tunnelled>, volume: &str) -> Result<Layout, Status> {
    match tokio::time::timeout(TIMEOUT, read_layout(listener, volume)).await {
        Ok(Ok(Layout::Large)) => Err(Reason::NeedsForce.refusal(format!(
            "volume '{volume}' has a partition table or filesystem for sectors of 4096 bytes, but iSCSI serves 512: a host would not \
             find it, and may offer to initialise the disk. To export it all the same, add {FLAG}"
        ))),
        Ok(Ok(layout)) => Ok(layout),
        Ok(Err(error)) => Err(Status::failed_precondition(format!(
            "volume '{volume}' cannot be read to check its sector size ({error}): try again, or add {FLAG}"
        ))),
        Err(_) => Err(Status::unavailable(format!(
            "volume '{volume}' does not answer a read: see `cairn volume explain {volume}`"
        ))),
    }
}

/// The refusal for a sleeping volume. Reading would wake it, and a request that is refused must change nothing.
pub(super) fn unknown_while_asleep(volume: &str) -> Status {
    Reason::NeedsForce.refusal(format!(
        "volume '{volume}' sleeps, so its sector size cannot be checked: run `cairn volume wake {volume}` first, or add {FLAG}"
    ))
}

async fn read_layout(listener: &mpsc::Sender<Tunnelled>, volume: &str) -> io::Result<Layout> {
    let (mut stream, socket) = UnixStream::pair()?;
    let connection = Tunnelled {
        socket,
        machine: Machine::Own,
    };
    if listener.send(connection).await.is_err() {
        return Err(io::Error::other("this engine is about to stop"));
    }
    let size_bytes: u64 = nbd::enter_with(&mut stream, &format!("{volume},access=read"), Agreement::default()).await?;
    let head: Vec<u8> = read(&mut stream, 0, size_bytes.min(WINDOW_BYTES)).await?;
    Ok(match layout(&head) {
        Layout::Mbr(first) => {
            let at_large: bool = has_data(&mut stream, first * 4096, size_bytes).await?;
            let at_small: bool = has_data(&mut stream, first * 512, size_bytes).await?;
            match (at_large, at_small) {
                (true, false) => Layout::Large,
                (false, true) => Layout::Small,
                _ => Layout::Other,
            }
        }
        known => known,
    })
}

async fn has_data(stream: &mut UnixStream, offset: u64, size_bytes: u64) -> io::Result<bool> {
    if offset >= size_bytes {
        return Ok(false);
    }
    let window: Vec<u8> = read(stream, offset, WINDOW_BYTES.min(size_bytes - offset)).await?;
    Ok(window.iter().any(|byte| *byte != 0))
}

async fn read(stream: &mut UnixStream, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let request = Request {
        flags: 0,
        command: command::READ,
        cookie: 0,
        offset,
        length,
    };
    nbd::send(stream, &request).await?;
    let error: u32 = nbd::receive(stream).await?.error;
    if error != 0 {
        return Err(io::Error::other(format!("NBD error {error} at byte {offset}")));
    }
    let mut data: Vec<u8> = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    stream.read_exact(&mut data).await?;
    Ok(data)
}

fn layout(head: &[u8]) -> Layout {
    let has = |offset: usize, bytes: &[u8]| head.get(offset..offset + bytes.len()) == Some(bytes);
    if has(512, b"EFI PART") || head.iter().all(|byte| *byte == 0) {
        return Layout::Small;
    }
    if has(4096, b"EFI PART") {
        return Layout::Large;
    }
    if !has(510, &[0x55, 0xaa]) {
        return Layout::Other;
    }
    // A boot sector begins with a jump. exFAT records the size's logarithm.
    let is_boot_sector: bool = has(0, &[0xeb]) || has(0, &[0xe9]);
    if (is_boot_sector && has(11, &4096_u16.to_le_bytes())) || (has(3, b"EXFAT   ") && has(108, &[12])) {
        return Layout::Large;
    }
    let (entries, _): (&[[u8; 16]], &[u8]) = head[446..510].as_chunks();
    let used = entries
        .iter()
        .filter(|entry| matches!(entry[0], 0 | 0x80) && entry[4] != 0);
    let starts = used.map(|entry| u32::from_le_bytes([entry[8], entry[9], entry[10], entry[11]]));
    starts.min().map_or(Layout::Other, |first| Layout::Mbr(first.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(parts: &[(usize, &[u8])]) -> Layout {
        let mut head: Vec<u8> = vec![0; 8192];
        for (offset, bytes) in parts {
            head[*offset..][..bytes.len()].copy_from_slice(bytes);
        }
        layout(&head)
    }

    #[test]
    fn only_content_that_needs_large_sectors_counts() {
        let signature: (usize, &[u8]) = (510, &[0x55, 0xaa]);
        assert_eq!(of(&[]), Layout::Small);
        assert_eq!(of(&[(0, b"XFSB"), (102, &[16, 0])]), Layout::Other);
        assert_eq!(of(&[(4096, b"EFI PART")]), Layout::Large);
        assert_eq!(of(&[(512, b"EFI PART"), (4096, b"EFI PART")]), Layout::Small);
        assert_eq!(of(&[signature, (0, &[0xeb]), (11, &[0, 16])]), Layout::Large);
        assert_eq!(of(&[signature, (0, &[0xeb]), (11, &[0, 2])]), Layout::Other);
        assert_eq!(of(&[signature, (3, b"EXFAT   "), (108, &[12])]), Layout::Large);
        assert_eq!(of(&[signature, (450, &[0x83]), (454, &[0, 1])]), Layout::Mbr(256));
    }
}
