//! Detecting what a disk contains, from the signatures of file systems, volume managers and partition tables.
//!
//! Offsets and magic numbers come from each format's own on-disk specification.

mod sampling;

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_format::anchor::{ANCHOR_BYTES, ANCHOR_OFFSETS, Anchor};
use cairn_format::superblock::{self, SUPERBLOCK_BYTES, Superblock};
use nix::errno::Errno;
use nix::sys::stat::{major, minor};
use nix::unistd::{Whence, lseek};

use crate::aligned::AlignedBuffer;

/// How much of a disk's start is searched for signatures. Searches for other data read in pieces of this size.
const START_BYTES: usize = 1 << 20;

/// The device and the inode of a device node.
type Node = (u64, u64);

/// The range in which data was last found on each device. Device listings read it again, so a device that formatting
/// has refused is not offered as empty until it is wiped.
static FINDS: Mutex<BTreeMap<Node, Range<u64>>> = Mutex::new(BTreeMap::new());

/// A signature at a fixed place.
struct Signature {
    offset: usize,
    magic: &'static [u8],
    name: &'static str,
}

const fn signature(offset: usize, magic: &'static [u8], name: &'static str) -> Signature {
    Signature { offset, magic, name }
}

/// Signatures near the start of a disk, the more specific first: a partition table may coexist with a boot sector's
/// mark.
const SIGNATURES: [Signature; 18] = [
    signature(0, b"LUKS\xba\xbe", "a LUKS encrypted volume"),
    signature(0, b"XFSB", "an xfs file system"),
    signature(65_600, b"_BHRfS_M", "a btrfs file system"),
    signature(4096 - 10, b"SWAPSPACE2", "swap space"),
    signature(4096 - 10, b"SWAP-SPACE", "swap space"),
    signature(0, &0xa92b_4efc_u32.to_le_bytes(), "a member of an md RAID array"),
    signature(4096, &0xa92b_4efc_u32.to_le_bytes(), "a member of an md RAID array"),
    signature(1024, &0xf2f5_2010_u32.to_le_bytes(), "an f2fs file system"),
    signature(0, b"bluestore block device", "a Ceph BlueStore disk"),
    signature(
        4096 + 24,
        b"\xc6\x85\x73\xf6\x4e\x1a\x45\xca\x82\x65\xf5\x7f\x48\xba\x6d\x81",
        "a bcache device",
    ),
    signature(32_769, b"CD001", "an ISO 9660 image"),
    signature(512, b"EFI PART", "a GPT partition table"),
    signature(4096, b"EFI PART", "a GPT partition table"),
    signature(3, b"NTFS    ", "an NTFS file system"),
    signature(3, b"EXFAT   ", "an exFAT file system"),
    signature(54, b"FAT1", "a FAT file system"),
    signature(82, b"FAT32", "a FAT file system"),
    signature(0, b"QFI\xfb", "a qcow2 image"),
];

/// What the disk holds, or `None` if its start is zeros and its end shows nothing known.
pub(crate) fn recognise(file: &File, size_bytes: u64) -> io::Result<Option<String>> {
    let start = read_at(file, 0, START_BYTES, size_bytes)?;
    let start = start.as_slice();
    let second = read_at(
        file,
        superblock::second_copy_offset(size_bytes),
        SUPERBLOCK_BYTES,
        size_bytes,
    )?;
    if let Some(found) = cairn(start).or_else(|| cairn(second.as_slice())) {
        return Ok(Some(found));
    }
    if is_unfinished(start) {
        return Ok(None);
    }
    let near_start = lvm(start)
        .or_else(|| ext(start))
        .or_else(|| fixed(start))
        .or_else(|| zfs(start))
        .or_else(|| mbr(start));
    if let Some(name) = near_start {
        return Ok(Some(name.to_owned()));
    }
    if let Some(name) = at_end(file, size_bytes)? {
        return Ok(Some(name.to_owned()));
    }
    Ok(unknown(start, 0))
}

/// Searches for data beyond the start of a disk in which [`recognise`] finds nothing, as when only that start was
/// wiped.
pub(crate) fn search(file: &File, size_bytes: u64) -> io::Result<Option<String>> {
    if is_unfinished(read_at(file, 0, START_BYTES, size_bytes)?.as_slice()) {
        return Ok(None);
    }
    if file.metadata()?.is_file() {
        search_file(file, size_bytes)
    } else {
        search_device(file, size_bytes, sampling::few(size_bytes))
    }
}

/// Searches many more ranges of a device than [`search`]. It takes seconds, and also works with direct I/O.
pub(crate) fn search_thoroughly(device: &File, size_bytes: u64) -> io::Result<Option<String>> {
    if is_unfinished(read_at(device, 0, START_BYTES, size_bytes)?.as_slice()) {
        return Ok(None);
    }
    let is_rotational: bool = is_rotational(device.metadata()?.rdev());
    search_device(device, size_bytes, sampling::many(size_bytes, is_rotational))
}

/// Whether a device is a hard disk; true unless sysfs says otherwise. A partition uses the queue settings of its disk.
fn is_rotational(number: u64) -> bool {
    let device = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    ["queue", "../queue"]
        .iter()
        .find_map(|queue| fs::read_to_string(format!("{device}/{queue}/rotational")).ok())
        .is_none_or(|answer| answer.trim() != "0")
}

/// Searches a whole file for non-zero bytes, skipping its holes.
fn search_file(file: &File, size_bytes: u64) -> io::Result<Option<String>> {
    let mut offset: u64 = 0;
    loop {
        offset = match lseek(file, offset.cast_signed(), Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(None),
            data => data?.cast_unsigned(),
        };
        if let Some(found) = unknown(read_at(file, offset, START_BYTES, size_bytes)?.as_slice(), offset) {
            return Ok(Some(found));
        }
        offset += START_BYTES as u64;
    }
}

fn finds() -> MutexGuard<'static, BTreeMap<Node, Range<u64>>> {
    FINDS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Searches a device for non-zero bytes: first where some were last found, and then in `ranges`.
fn search_device(file: &File, size_bytes: u64, ranges: Vec<Range<u64>>) -> io::Result<Option<String>> {
    let metadata: Metadata = file.metadata()?;
    let node: Node = (metadata.dev(), metadata.ino());
    let last: Option<Range<u64>> = finds().get(&node).cloned();
    for range in last.into_iter().chain(ranges) {
        for offset in range.clone().step_by(START_BYTES) {
            let length: usize = usize::try_from(range.end - offset).map_or(START_BYTES, |rest| rest.min(START_BYTES));
            if let Some(found) = unknown(read_at(file, offset, length, size_bytes)?.as_slice(), offset) {
                finds().insert(node, offset..offset + length as u64);
                return Ok(Some(found));
            }
        }
    }
    finds().remove(&node);
    Ok(None)
}

/// Describes the bytes at `offset`, unless all are zero.
fn unknown(bytes: &[u8], offset: u64) -> Option<String> {
    const ZEROS: [u8; 4096] = [0; 4096];
    // Comparing slices is many times faster than looking at each byte.
    if bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()]) {
        return None;
    }
    let first: u64 = offset + bytes.iter().position(|byte| *byte != 0)? as u64;
    Some(format!(
        "unknown data (the first byte that is not zero is at offset {first})"
    ))
}

/// Reads `length` bytes at `offset`. The part beyond the end of the disk reads as zeros.
fn read_at(file: &File, offset: u64, length: usize, size_bytes: u64) -> io::Result<AlignedBuffer> {
    let mut buffer = AlignedBuffer::zeroed(length);
    let available = usize::try_from(size_bytes.saturating_sub(offset))
        .unwrap_or(length)
        .min(length);
    file.read_exact_at(&mut buffer.as_mut_slice()[..available], offset)?;
    Ok(buffer)
}

fn has(bytes: &[u8], offset: usize, magic: &[u8]) -> bool {
    bytes.get(offset..offset + magic.len()) == Some(magic)
}

fn cairn(bytes: &[u8]) -> Option<String> {
    if !has(bytes, 0, &superblock::MAGIC.to_le_bytes()) {
        return None;
    }
    Some(match Superblock::decode(&bytes[..SUPERBLOCK_BYTES]) {
        Ok(superblock) if superblock.is_unclaimed() => format!("Cairn disk {}, of no cluster yet", superblock.disk),
        Ok(superblock) => format!("Cairn disk {} of cluster {}", superblock.disk, superblock.cluster),
        Err(error) => format!("a Cairn disk with a damaged superblock ({error})"),
    })
}

/// Whether formatting was interrupted before it wrote the superblock: then there are anchors without a checkpoint among zeros.
fn is_unfinished(start: &[u8]) -> bool {
    let mut found = 0;
    for (number, block) in start.chunks(ANCHOR_BYTES).enumerate() {
        if block.iter().all(|byte| *byte == 0) {
            continue;
        }
        let is_place = ANCHOR_OFFSETS.contains(&((number * ANCHOR_BYTES) as u64));
        if !is_place || !Anchor::decode(block).is_ok_and(|anchor| anchor == Anchor::formatted(anchor.disk)) {
            return false;
        }
        found += 1;
    }
    found > 0
}

fn fixed(start: &[u8]) -> Option<&'static str> {
    SIGNATURES
        .iter()
        .find(|signature| has(start, signature.offset, signature.magic))
        .map(|signature| signature.name)
}

/// An LVM2 label is in one of the first four sectors.
fn lvm(start: &[u8]) -> Option<&'static str> {
    let labelled = |sector: usize| has(start, sector * 512, b"LABELONE") && has(start, sector * 512 + 24, b"LVM2 001");
    (0..4).any(labelled).then_some("an LVM2 physical volume")
}

/// The three generations of ext differ in their feature bits: a journal makes ext3, extents or later features ext4.
fn ext(start: &[u8]) -> Option<&'static str> {
    const SUPERBLOCK: usize = 1024;
    if !has(start, SUPERBLOCK + 56, &[0x53, 0xef]) {
        return None;
    }
    let word = |offset: usize| {
        let bytes = start
            .get(SUPERBLOCK + offset..SUPERBLOCK + offset + 4)
            .and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u32::from_le_bytes)
    };
    let (compatible, incompatible, read_only) = (word(92), word(96), word(100));
    Some(if incompatible & !0x1f != 0 || read_only & !0x7 != 0 {
        "an ext4 file system"
    } else if compatible & 0x4 != 0 {
        "an ext3 file system"
    } else {
        "an ext2 file system"
    })
}

/// A ZFS label is 256 KiB long, its second half a ring of uberblocks of at least 1 KiB, of either byte order.
fn zfs(start: &[u8]) -> Option<&'static str> {
    let magic = 0x00ba_b10c_u64;
    let is_uberblock = |at: usize| has(start, at, &magic.to_le_bytes()) || has(start, at, &magic.to_be_bytes());
    let mut places = (128 << 10..256 << 10)
        .step_by(1024)
        .chain((384 << 10..512 << 10).step_by(1024));
    places.any(is_uberblock).then_some("a member of a ZFS pool")
}

/// A boot record counts as a partition table if one of its four entries is in use.
fn mbr(start: &[u8]) -> Option<&'static str> {
    let in_use = |entry: usize| start.get(446 + entry * 16 + 4).is_some_and(|kind| *kind != 0);
    (has(start, 510, &[0x55, 0xaa]) && (0..4).any(in_use)).then_some("an MBR partition table")
}

/// Signatures that live at the end: the backup GPT, and the metadata of RAID members.
fn at_end(file: &File, size_bytes: u64) -> io::Result<Option<&'static str>> {
    let last: AlignedBuffer = read_at(file, (size_bytes / 512).saturating_sub(1) * 512, 512, size_bytes)?;
    if has(last.as_slice(), 0, b"EFI PART") {
        return Ok(Some("a backup GPT partition table"));
    }
    raid_member(file, 0, size_bytes)
}

/// RAID metadata at the end of a device, from the offset `from` on. Such a member of a mirror begins with the array's content.
pub(crate) fn raid_member(file: &File, from: u64, size_bytes: u64) -> io::Result<Option<&'static str>> {
    const MD: &[u8] = &0xa92b_4efc_u32.to_le_bytes();
    const INTEL: (&[u8], &str) = (b"Intel Raid ISM Cfg Sig. ", "a member of an Intel RAID array");
    const DDF: [&[u8]; 2] = [b"\xde\x11\xde\x11", b"\x11\xde\x11\xde"];
    let sectors: u64 = size_bytes / 512;
    // The superblock positions of md metadata versions 1.0 and 0.90.
    let md = [
        sectors.checked_sub(16).map(|sector| sector & !7),
        (sectors & !127).checked_sub(128),
    ]
    .map(|sector| (sector, MD, "a member of an md RAID array"));
    // Intel and DDF metadata is placed in logical sectors, of 512 or 4096 bytes. Some controllers leave 256 sectors
    // behind DDF's anchor.
    let intel = [2, 16].map(|back| (sectors.checked_sub(back), INTEL.0, INTEL.1));
    let ddf =
        [1, 8, 257].map(|back| DDF.map(|magic| (sectors.checked_sub(back), magic, "a member of a DDF RAID array")));
    let candidates = md.into_iter().chain(intel).chain(ddf.into_iter().flatten());
    for (sector, magic, name) in candidates {
        let Some(sector) = sector.filter(|sector| sector * 512 >= from) else {
            continue;
        };
        if has(read_at(file, sector * 512, 512, size_bytes)?.as_slice(), 0, magic) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Marks<'a> = &'a [(u64, &'a [u8])];

    fn image(marks: Marks<'_>) -> Option<String> {
        let file = tempfile::tempfile().unwrap();
        file.set_len(8 << 20).unwrap();
        for (offset, bytes) in marks {
            file.write_all_at(bytes, *offset).unwrap();
        }
        recognise(&file, 8 << 20).unwrap()
    }

    #[test]
    fn zeros_are_nothing_and_anything_else_is_something() {
        assert_eq!(image(&[]), None);
        assert!(image(&[(1_000_000, b"x")]).unwrap().contains("offset 1000000"));
    }

    #[test]
    fn signatures_are_told_apart() {
        let cases: [(Marks<'_>, &str); 12] = [
            (&[(0, b"XFSB")], "xfs"),
            (&[(1080, &[0x53, 0xef])], "ext2"),
            (&[(1080, &[0x53, 0xef]), (1024 + 92, &[4])], "ext3"),
            (&[(1080, &[0x53, 0xef]), (1024 + 96, &[0x40])], "ext4"),
            (&[(65_600, b"_BHRfS_M")], "btrfs"),
            (&[(512, b"LABELONE"), (536, b"LVM2 001")], "LVM2"),
            (&[(0, b"LUKS\xba\xbe")], "LUKS"),
            (&[(510, &[0x55, 0xaa]), (450, &[0x83])], "MBR"),
            (&[(510, &[0x55, 0xaa]), (450, &[0xee]), (512, b"EFI PART")], "GPT"),
            (&[(4086, b"SWAPSPACE2")], "swap"),
            (&[((8 << 20) - 8192, &[0xfc, 0x4e, 0x2b, 0xa9])], "RAID"),
            (&[((128 << 10) + 4096, &0x00ba_b10c_u64.to_le_bytes())], "ZFS"),
        ];
        for (marks, expected) in cases {
            let found = image(marks).unwrap_or_default();
            assert!(found.contains(expected), "{found} should name {expected}");
        }
    }

    #[test]
    fn what_an_interrupted_format_leaves_is_nothing() {
        let anchor = Anchor::formatted(cairn_api::ids::DiskId::from_bytes([7; 16])).encode();
        let [first, second] = ANCHOR_OFFSETS;
        assert_eq!(image(&[(first, &anchor)]), None);
        assert_eq!(image(&[(first, &anchor), (second, &anchor)]), None);
        assert!(image(&[(first, &anchor), (first + 4096, b"x")]).is_some());
        // Torn in the middle of what it says.
        assert!(image(&[(first, &anchor[..30])]).is_some());
    }

    #[test]
    fn data_behind_an_overwritten_start_is_found() {
        const SIZE: u64 = 1 << 30;
        for (offset, is_sampled) in [
            (1 << 20, true),
            (128 << 20, true),
            (SIZE / 4 * 3, true),
            (77_777_777, false),
        ] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(SIZE).unwrap();
            file.write_all_at(&vec![0; 3 << 20], 0).unwrap();
            assert_eq!(search(&file, SIZE).unwrap(), None);
            file.write_all_at(b"x", offset).unwrap();
            assert_eq!(recognise(&file, SIZE).unwrap(), None);
            assert!(
                search(&file, SIZE)
                    .unwrap()
                    .unwrap()
                    .contains(&format!("offset {offset})"))
            );
            let sampled = search_device(&file, SIZE, sampling::few(SIZE)).unwrap();
            assert_eq!(sampled.is_some(), is_sampled, "{offset}");
        }
    }

    #[test]
    fn what_formatting_finds_is_listed_until_it_is_wiped() {
        const SIZE: u64 = 100 << 20;
        const OFFSET: u64 = 81_111_111;
        let file = tempfile::tempfile().unwrap();
        file.set_len(SIZE).unwrap();
        let listed = || search_device(&file, SIZE, sampling::few(SIZE)).unwrap();
        assert_eq!(listed(), None);
        file.write_all_at(b"x", OFFSET).unwrap();
        assert_eq!(listed(), None);
        let found = search_thoroughly(&file, SIZE).unwrap();
        assert!(found.as_ref().unwrap().contains("offset 81111111"));
        assert_eq!(listed(), found);
        file.write_all_at(&[0], OFFSET).unwrap();
        assert_eq!(listed(), None);
    }
}
