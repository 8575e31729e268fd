//! Filesystems on volumes: formats new volumes, and checks, mounts and expands filesystems.
//!
//! A volume is new if the engine has no data of it, or if it has the [marks](mkfs_marks) of an unfinished `mkfs`. That `blkid` recognises
//! nothing proves nothing: the volume may hold raw data, or a filesystem whose superblock can be repaired.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tonic::{Code, Status};

use super::mkfs_marks;
use super::options::mount_with;
use crate::btrfs;
use crate::capability::Filesystem;
use crate::crash;
use crate::device::Devices;
use crate::programs::{output, run, said};

/// What is on a device.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    /// No signature. There may be data.
    Unrecognised,
    /// An incomplete filesystem that an interrupted `mkfs` of this driver has left.
    Unfinished,
    /// A filesystem or other signature, as `blkid` names it.
    Known(String),
}

/// The user's options for creating and mounting a volume's filesystem.
#[derive(Clone, Copy, Default)]
pub(crate) struct MountOptions<'a> {
    pub(crate) volume: &'a str,
    /// Extra arguments of `mkfs`, if a filesystem has to be created.
    pub(crate) mkfs: &'a [&'a str],
    /// The mount options.
    pub(crate) flags: &'a [String],
}

/// Mounts the device's filesystem at `path`, and creates one first if the volume is new. Fails with
/// `FAILED_PRECONDITION` if the volume contains something else, or a corrupt filesystem.
pub(crate) async fn mount(
    devices: &Devices,
    device: &Path,
    path: &Path,
    wanted: Filesystem,
    options: MountOptions<'_>,
    is_read_only: bool,
) -> Result<(), Status> {
    let device: &str = &device.to_string_lossy();
    let content: Content = probe(device).await?;
    if content == Content::Unrecognised
        && let Some(offset) = devices.first_data(options.volume).await?
    {
        return Err(Status::failed_precondition(format!(
            "the volume has data (from byte {offset} on), but no filesystem that can be recognised: nothing was changed. \
             If it had one, see \"Repair a filesystem\" in the manual. Raw data needs `volumeMode: Block`"
        )));
    }
    match content {
        Content::Unrecognised | Content::Unfinished if is_read_only => {
            return Err(Status::failed_precondition(
                "the volume is empty, and to be mounted read-only",
            ));
        }
        Content::Unrecognised | Content::Unfinished => {
            on_device(device, mkfs_marks::set).await?;
            crash::point("marked");
            if let Err(problem) = make(device, wanted, options.mkfs).await {
                blank(device).await;
                return Err(problem);
            }
            crash::point("formatted");
            on_device(device, mkfs_marks::remove).await?;
        }
        Content::Known(there) if there == wanted.name() && is_read_only => {}
        Content::Known(there) if there == wanted.name() => {
            on_device(device, mkfs_marks::remove).await?;
            check(device, wanted).await?;
        }
        Content::Known(there) => {
            let name = wanted.name();
            return Err(Status::failed_precondition(format!(
                "the volume holds {there}, and {name} is asked for: nothing was changed"
            )));
        }
    }
    let MountOptions { flags, volume, .. } = options;
    let mut options: Vec<&str> = flags.iter().map(String::as_str).collect();
    if is_read_only {
        options.push("ro");
    }
    if wanted == Filesystem::Ext4 {
        // By default ext4 keeps writing after an error, and spreads the corruption. A later option overrides this one.
        options.insert(0, "errors=remount-ro");
    }
    if wanted == Filesystem::Xfs {
        // A clone has its source's XFS UUID, and may be mounted on the same node.
        options.push("nouuid");
    }
    if wanted == Filesystem::Btrfs {
        let volume: String = volume.into();
        on_device(device, move |path| btrfs::ensure_id(path, &volume, is_read_only)).await?;
        options.extend(btrfs::default_compression(flags));
    }
    let mounted = mount_with(device, path, wanted, &options).await;
    mounted.map_err(|problem| with_flags(problem, flags))
}

/// Adds the user's mount options and their origin to a mount error, because neither `mount` nor the kernel says that an
/// option was the cause.
fn with_flags(problem: Status, flags: &[String]) -> Status {
    if flags.is_empty() || problem.code() != Code::Internal {
        return problem;
    }
    Status::internal(format!(
        "{}. One of the options {} may be wrong: they are from `mountOptions` of the storage class, and of the PersistentVolume once that is made",
        problem.message().trim_end_matches('.'),
        flags.join(",")
    ))
}

/// Expands a mounted filesystem if its device is larger, as when a volume is larger than the snapshot that it was
/// restored from.
pub(crate) async fn fill(device: &Path, path: &Path, filesystem: &str) -> Result<(), Status> {
    if has_grown(device)? {
        grow(device, path, filesystem).await?;
    }
    Ok(())
}

/// Whether the device is larger than its filesystem. Up to one block group is ignored, since `mkfs.ext4` may leave that
/// unused.
fn has_grown(device: &Path) -> io::Result<bool> {
    const GROUP_BYTES: u64 = 128 << 20;
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    let mut begin = [0; 2048];
    file.rewind()?;
    file.read_exact(&mut begin)?;
    let bytes: Option<u64> = filesystem_bytes(&begin).or_else(|| btrfs_bytes(&file));
    Ok(bytes.is_some_and(|bytes| bytes < size.saturating_sub(GROUP_BYTES.min(size / 16))))
}

/// The size of a btrfs. Its superblock is at 64 KiB, with the magic number at offset 64 and the size at 112.
fn btrfs_bytes(device: &File) -> Option<u64> {
    let mut superblock: [u8; 120] = [0; 120];
    device.read_exact_at(&mut superblock, 64 << 10).ok()?;
    let bytes: u64 = u64::from_le_bytes(*superblock.last_chunk()?);
    superblock[64..].starts_with(b"_BHRfS_M").then_some(bytes)
}

/// The size of an ext4 or XFS according to its superblock, given the device's first bytes.
fn filesystem_bytes(begin: &[u8; 2048]) -> Option<u64> {
    let field = |at: usize| begin.get(at..at + 4)?.try_into().ok();
    let little = |at: usize| field(at).map(u32::from_le_bytes).map(u64::from);
    let big = |at: usize| field(at).map(u32::from_be_bytes).map(u64::from);
    if begin.starts_with(b"XFSB") {
        return Some(big(4)? * (big(8)? << 32 | big(12)?));
    }
    // ext4's superblock begins at 1024: its magic number at 56, the number of blocks at 4 and 336, their size as a power of two at 24.
    let is_ext4 = begin[1080..1082] == [0x53, 0xef];
    is_ext4.then_some(())?;
    let blocks = little(1024 + 4)? | little(1024 + 336)? << 32;
    blocks.checked_mul(1024_u64.checked_shl(u32::try_from(little(1024 + 24)?).ok()?)?)
}

/// Probes the device with `blkid` for filesystems, partition tables and other signatures. An unreadable device is an
/// error, not empty.
async fn probe(device: &str) -> Result<Content, Status> {
    let begin: Vec<u8> = on_device(device, read_ends)
        .await
        .map_err(|error| Status::internal(format!("the device cannot be read: {}", error.message())))?;
    let is_marked: bool = on_device(device, mkfs_marks::are_on).await?;
    if is_marked && is_unfinished(&begin) {
        return Ok(Content::Unfinished);
    }
    let ran = output("blkid", &["--probe", "--output", "export", device]).await?;
    let text = String::from_utf8_lossy(&ran.stdout);
    match ran.status.code() {
        // Nothing was found, and no error either.
        Some(2) if ran.stderr.is_empty() && is_marked => Ok(Content::Unfinished),
        Some(2) if ran.stderr.is_empty() => Ok(Content::Unrecognised),
        Some(0) => Ok(Content::Known(name(&text).to_owned())),
        Some(8) => Err(Status::failed_precondition(format!(
            "{device} holds signatures of several filesystems: `wipefs` shows them"
        ))),
        _ => Err(Status::internal(format!("blkid {device}: {}", said(&ran)))),
    }
}

/// The type of filesystem or partition table in the output of `blkid`.
fn name(found: &str) -> &str {
    let value = |key: &str| found.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    value("TYPE").or_else(|| value("PTTYPE")).unwrap_or("something unknown")
}

/// Reads both ends of the device, where signatures are, because `blkid` reports an unreadable device as empty. Returns
/// the first bytes.
fn read_ends(device: &Path) -> io::Result<Vec<u8>> {
    const BYTES: usize = 256 << 10;
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    let wanted = usize::try_from(size).unwrap_or(BYTES).min(BYTES);
    let (mut begin, mut end) = (vec![0; wanted], vec![0; wanted]);
    file.rewind()?;
    file.read_exact(&mut begin)?;
    file.seek(SeekFrom::Start(size - wanted as u64))?;
    file.read_exact(&mut end)?;
    Ok(begin)
}

/// Whether a device begins with an XFS whose `mkfs.xfs` was interrupted, which leaves a flag set in the superblock.
/// `mkfs.ext4` and `mkfs.btrfs` write their signature last instead.
fn is_unfinished(begin: &[u8]) -> bool {
    // The offset of `sb_inprogress` in the XFS superblock.
    const MARK: usize = 126;
    begin.starts_with(b"XFSB") && begin.get(MARK).is_some_and(|mark| *mark != 0)
}

/// Runs blocking I/O on the device, on a thread that may block.
async fn on_device<T: Send + 'static>(
    device: &str,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let path: PathBuf = device.into();
    let done = tokio::task::spawn_blocking(move || work(&path)).await;
    let done: io::Result<T> = done.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| Status::internal(format!("{device}: {error}")))
}

async fn make(device: &str, wanted: Filesystem, options: &[&str]) -> Result<(), Status> {
    tracing::info!(device, filesystem = wanted.name(), "making a filesystem");
    run(
        wanted.mkfs(),
        &[&mkfs_args(wanted, options)[..], options, &[device]].concat(),
    )
    .await
    .map(|_| ())
}

/// Discards what a failed `mkfs` has left. Its marks would allow formatting over whatever the volume is used for next.
async fn blank(device: &str) {
    if let Err(problem) = run("blkdiscard", &["--force", device]).await {
        tracing::warn!(
            device,
            problem = problem.message(),
            "an unfinished filesystem stays on the volume"
        );
    }
}

/// The driver's own arguments of `mkfs`, without those that the user's `options` override.
fn mkfs_args(wanted: Filesystem, options: &[&str]) -> Vec<&'static str> {
    // A new volume has nothing to discard, and a single application has no use for blocks reserved for root. A
    // filesystem that is made for sectors of 4096 bytes mounts on a clone with either sector size.
    let is_sized: bool = options
        .iter()
        .any(|option| option.starts_with("-b") || option.starts_with("-s"));
    let sized = |args: &'static [&'static str]| if is_sized { &[][..] } else { args };
    match wanted {
        Filesystem::Ext4 => [&["-q", "-m", "0", "-E", "nodiscard"], sized(&["-b", "4096"])].concat(),
        Filesystem::Btrfs => vec!["-q", "-K", "-s", "4096"],
        Filesystem::Xfs => {
            // Newer `mkfs.xfs` enables this feature by default, but the oldest supported kernel cannot mount it.
            // `mkfs.xfs` refuses an option that is given twice.
            const TOO_NEW: &str = "nrext64";
            let is_chosen = options.iter().any(|option| option.contains(TOO_NEW));
            let older = if is_chosen { &[][..] } else { &["-i", "nrext64=0"] };
            [&["-q", "-K"], older, sized(&["-s", "size=4096"])].concat()
        }
    }
}

/// Runs `e2fsck`'s safe automatic repairs on an ext4. Other filesystems recover when they are mounted.
async fn check(device: &str, wanted: Filesystem) -> Result<(), Status> {
    if wanted != Filesystem::Ext4 {
        return Ok(());
    }
    let ran = output("e2fsck", &["-p", device]).await?;
    match ran.status.code() {
        // `e2fsck` exits with 0 for a clean filesystem, and with 1 after a repair.
        Some(0 | 1) => Ok(()),
        _ => Err(Status::failed_precondition(format!(
            "the volume's ext4 is corrupt, and needs manual repair (`e2fsck {device}`): {}",
            said(&ran)
        ))),
    }
}

/// Expands a mounted filesystem to the size of its device.
pub(crate) async fn grow(device: &Path, path: &Path, filesystem: &str) -> Result<(), Status> {
    let path = path.to_string_lossy();
    match filesystem {
        "ext4" => run("resize2fs", &[&device.to_string_lossy()]).await.map(|_| ()),
        "btrfs" => run("btrfs", &["filesystem", "resize", "max", &path]).await.map(drop),
        "xfs" => {
            run("xfs_growfs", &[&path]).await?;
            if let Err(error) = write_xfs_superblock(&path).await {
                tracing::warn!(%path, error = error.message(), "cannot flush the superblock: do not expand this volume again within a minute");
            }
            Ok(())
        }
        other => Err(Status::internal(format!("{path} is {other}, which cannot be expanded"))),
    }
}

/// XFS keeps its new size only in its log at first. If it grows again meanwhile, Linux may be unable to replay that log after a crash
/// or in a snapshot, because it refers to blocks beyond the size in the superblock.
///
/// Setting the label writes the superblock at once. So would a freeze, but a driver that is killed would never thaw it.
async fn write_xfs_superblock(path: &str) -> Result<(), Status> {
    on_device(path, |path| cairn_fsfreeze::rewrite_label(&File::open(path)?)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(bytes: u64) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(bytes).unwrap();
        file
    }

    /// Runs a program with the path as its last argument, and returns its output.
    fn run_on(path: impl AsRef<Path>, program: &str, args: &[&str]) -> String {
        let ran = std::process::Command::new(program)
            .args(args)
            .arg(path.as_ref())
            .output();
        let ran = ran.unwrap();
        assert!(ran.status.success(), "{program}: {ran:?}");
        String::from_utf8_lossy(&ran.stdout).into_owned()
    }

    async fn probe_file(prepare: impl FnOnce(&str)) -> Result<Content, Status> {
        let file = file_of(16 << 20);
        let path = file.path().display().to_string();
        prepare(&path);
        probe(&path).await
    }

    #[test]
    fn a_filesystem_says_how_large_it_is() {
        for program in ["mkfs.ext4", "mkfs.xfs", "mkfs.btrfs"] {
            let file = file_of(400 << 20);
            run_on(file.path(), program, &[]);
            assert!(!has_grown(file.path()).unwrap(), "{program}");
            file.as_file().set_len(800 << 20).unwrap();
            assert!(has_grown(file.path()).unwrap(), "{program}");
        }
    }

    #[tokio::test]
    async fn signatures_are_recognised() {
        assert_eq!(probe_file(|_| ()).await.unwrap(), Content::Unrecognised);
        let ext4 = probe_file(|path| drop(run_on(path, "mkfs.ext4", &["-q"]))).await;
        assert_eq!(ext4.unwrap(), Content::Known("ext4".to_owned()));
        // A partition table: two bytes at the end of the first sector, and an entry.
        let table = probe_file(|path| {
            let mut sector = vec![0; 512];
            sector[446..462].copy_from_slice(&[0, 0, 2, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 64, 0, 0]);
            sector[510..].copy_from_slice(&[0x55, 0xaa]);
            sector.resize(16 << 20, 0);
            std::fs::write(path, sector).unwrap();
        });
        assert_eq!(table.await.unwrap(), Content::Known("dos".to_owned()));
        let refusal = probe("/nowhere").await.unwrap_err();
        assert!(refusal.message().contains("cannot be read"));
    }

    #[tokio::test]
    async fn only_a_marked_filesystem_counts_as_unfinished() {
        // What each `mkfs` writes last: a signature, or the end of XFS's flag.
        for (wanted, sizes_mib, at, unfinished) in [
            (Filesystem::Ext4, &[1, 2, 8, 32, 400, 20_000][..], 1080, 0),
            (Filesystem::Xfs, &[300, 20_000], 126, 1),
            (Filesystem::Btrfs, &[128, 20_000], (64 << 10) + 64, 0),
        ] {
            for size_mib in sizes_mib {
                let file = file_of(size_mib << 20);
                let path = file.path().to_str().unwrap();
                let interrupt = || file.as_file().write_all_at(&[unfinished], at).unwrap();
                for _attempt in 0..2 {
                    mkfs_marks::set(file.path()).unwrap();
                    make(path, wanted, &[]).await.unwrap();
                    assert_eq!(probe(path).await.unwrap(), Content::Known(wanted.name().to_owned()));
                    interrupt();
                    let found = probe(path).await.unwrap();
                    assert_eq!(found, Content::Unfinished, "{wanted:?}, {size_mib} MiB");
                }
                // The same damage to a filesystem that was in use.
                mkfs_marks::remove(file.path()).unwrap();
                assert_ne!(probe(path).await.unwrap(), Content::Unfinished);
            }
        }
    }

    /// Whatever the programs have as their defaults that were installed with this.
    #[test]
    fn the_oldest_kernel_mounts_a_new_filesystem() {
        let file = file_of(400 << 20);
        let ran = |program: &str, args: &[&str]| run_on(file.path(), program, args);
        // What Linux 5.15 knows, and beside the features what tells of places and sizes.
        const XFS: &str = "crc finobt sparse rmapbt reflink bigtime inobtcount attr projid32bit ftype ascii-ci lazy-count version isize agcount \
            agsize sectsz bsize blocks imaxpct sunit swidth extsz rtextents";
        let made = ran("mkfs.xfs", &[&mkfs_args(Filesystem::Xfs, &[])[..], &["-N"]].concat());
        let features = made.split([' ', ',', '\n']).filter_map(|word| word.split_once('='));
        let features: Vec<(&str, &str)> = features.filter(|(name, _)| !name.is_empty()).collect();
        assert!(features.contains(&("crc", "1")), "{made}");
        for (name, value) in features {
            let is_known = XFS.split_whitespace().any(|known| known == name) || name == "meta-data";
            assert!(is_known || value == "0", "Linux 5.15 may not know {name}={value}");
        }
        const EXT4: &str = "has_journal ext_attr resize_inode dir_index filetype extent 64bit flex_bg sparse_super large_file huge_file dir_nlink \
            extra_isize metadata_csum metadata_csum_seed orphan_file";
        ran("mkfs.ext4", &mkfs_args(Filesystem::Ext4, &[]));
        let made = ran("dumpe2fs", &["-h"]);
        let features = made.lines().find_map(|line| line.strip_prefix("Filesystem features:"));
        for name in features.unwrap().split_whitespace() {
            let is_known = EXT4.split_whitespace().any(|known| known == name);
            assert!(is_known, "Linux 5.15 may not know {name}");
        }
    }

    #[test]
    fn a_class_may_choose_what_older_kernels_do_not_know() {
        let chosen = mkfs_args(Filesystem::Xfs, &["-i", "size=1024,nrext64=1"]);
        assert_eq!(chosen, ["-q", "-K", "-s", "size=4096"]);
        assert!(!mkfs_args(Filesystem::Ext4, &["-b", "2048"]).contains(&"4096"));
    }
}
