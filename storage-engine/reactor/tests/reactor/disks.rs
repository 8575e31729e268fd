//! Disks outside the ring: formatting, opening, refusing.

use std::os::unix::fs::{FileExt, MetadataExt};

use cairn_api::ids::{ClusterId, NodeId};
use cairn_api::units::ByteSize;
use cairn_reactor::DiskError;
use cairn_reactor::disk::{self, FormatOptions, Owner};

use crate::common::{Bench, DISK_SIZE};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, statfs};

fn owner() -> Owner {
    Owner {
        cluster: ClusterId::random(),
        node: NodeId::random(),
    }
}

#[test]
fn a_formatted_disk_opens_and_remembers_who_claimed_it() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let (mine, theirs) = (owner(), owner());
    let mut disk = disk::open(&path, Some(mine)).unwrap();
    assert!(disk.superblock().is_unclaimed());
    disk.claim(mine).unwrap();
    drop(disk);

    let disk = disk::open(&path, Some(mine)).unwrap();
    assert_eq!(
        (disk.superblock().cluster, disk.superblock().node),
        (mine.cluster, mine.node)
    );
    assert_eq!(
        disk::inspect(&path).unwrap(),
        *disk.superblock(),
        "also while it is in use"
    );
    drop(disk);
    let stranger = disk::open(&path, Some(theirs)).unwrap_err();
    assert!(
        matches!(&stranger, DiskError::OtherCluster { found, .. } if *found == mine.cluster),
        "{stranger}"
    );
    let moved = Owner {
        node: theirs.node,
        ..mine
    };
    assert!(matches!(
        disk::open(&path, Some(moved)).unwrap_err(),
        DiskError::OtherNode { .. }
    ));
    let found = disk::recognise(&path).unwrap().unwrap();
    assert!(found.contains(&mine.cluster.to_string()), "{found}");
}

#[test]
fn a_second_open_is_refused_and_names_the_process() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let first = disk::open(&path, None).unwrap();
    let error = disk::open(&path, None).unwrap_err();
    let text = error.to_string();
    assert!(
        matches!(error, DiskError::InUse { holder: Some(pid), .. } if pid == std::process::id()),
        "{text}"
    );
    assert!(text.contains("in use by another process (pid "), "{text}");
    let forced = FormatOptions {
        force: true,
        segment_size: Some(2 << 20),
        ..FormatOptions::default()
    };
    assert!(matches!(
        disk::format(&path, forced, |_, _| ()).unwrap_err(),
        DiskError::InUse { .. }
    ));
    drop(first);
    disk::open(&path, None).unwrap();
}

#[test]
fn a_disk_is_waited_for_while_the_kernel_ends_what_a_dead_process_began() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    // The lock outlives the process that took it, as it does while writes are under way.
    let script = "exec 9<\"$0\"; flock 9; sleep 2 >/dev/null 2>&1 &";
    let taken = std::process::Command::new("bash")
        .args(["-c", script])
        .arg(&path)
        .status();
    assert!(taken.unwrap().success());
    let begun = std::time::Instant::now();
    disk::open(&path, None).unwrap();
    assert!(
        begun.elapsed() > std::time::Duration::from_secs(1),
        "it was free already"
    );
}

#[test]
fn a_disk_that_holds_something_is_formatted_only_by_force() {
    let bench = Bench::new();
    let path = bench.path("disk");
    std::fs::write(&path, vec![0; DISK_SIZE as usize]).unwrap();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"XFSB", 0).unwrap();
    let options = FormatOptions {
        segment_size: Some(2 << 20),
        ..FormatOptions::default()
    };
    let error = disk::format(&path, options, |_, _| ()).unwrap_err();
    assert!(error.to_string().contains("xfs"), "{error}");
    let mut last = (0, 0);
    disk::format(&path, FormatOptions { force: true, ..options }, |done, total| {
        last = (done, total);
    })
    .unwrap();
    assert_eq!(last, (DISK_SIZE, DISK_SIZE));
    disk::open(&path, None).unwrap();
}

/// Formats with `no_zero`, checks that nothing but zeros is between the ends, and returns how many bytes were written.
fn format_without_zeros(path: &std::path::Path, force: bool) -> u64 {
    let written = || -> u64 {
        let counters: String = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count: Option<&str> = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
        count.unwrap().parse().unwrap()
    };
    let options: FormatOptions = FormatOptions {
        size: Some(ByteSize(DISK_SIZE)),
        segment_size: Some(2 << 20),
        no_zero: true,
        force,
        ..FormatOptions::default()
    };
    let before: u64 = written();
    disk::format(path, options, |_, _| ()).unwrap();
    let after: u64 = written();
    disk::open(path, None).unwrap();
    let content: Vec<u8> = std::fs::read(path).unwrap();
    assert!(
        content[1 << 20..content.len() - (1 << 20)]
            .iter()
            .all(|byte| *byte == 0)
    );
    after - before
}

#[test]
fn no_zero_only_reserves_a_new_file() {
    let bench: Bench = Bench::new();
    assert!(format_without_zeros(&bench.path("disk"), false) < 1 << 20);
    let blocks: u64 = bench.path("disk").metadata().unwrap().blocks();
    assert!(blocks * 512 >= DISK_SIZE, "the file has holes");
}

#[test]
fn an_existing_file_is_zeroed_except_where_zeros_were_written() {
    let bench: Bench = Bench::new();
    let create = |name: &str| std::fs::File::create(bench.path(name)).unwrap();
    create("sparse").set_len(DISK_SIZE).unwrap();
    nix::fcntl::posix_fallocate(create("reserved"), 0, DISK_SIZE.cast_signed()).unwrap();
    for name in ["sparse", "reserved"] {
        assert!(format_without_zeros(&bench.path(name), false) >= DISK_SIZE, "{name}");
    }
    let mut content: Vec<u8> = vec![0; DISK_SIZE as usize];
    std::fs::write(bench.path("blank"), &content).unwrap();
    // Only ext4 is known to map every written file with plain extents.
    let is_ext4: bool = statfs(&bench.path("blank")).unwrap().filesystem_type() == EXT4_SUPER_MAGIC;
    assert!(format_without_zeros(&bench.path("blank"), false) < DISK_SIZE || !is_ext4);
    content[DISK_SIZE as usize / 2 + 7] = 1;
    std::fs::write(bench.path("used"), &content).unwrap();
    let refusal = disk::format(&bench.path("used"), FormatOptions::default(), |_, _| ()).unwrap_err();
    assert!(matches!(refusal, DiskError::Occupied { .. }), "{refusal}");
    assert!(format_without_zeros(&bench.path("used"), true) >= DISK_SIZE / 2);
}

#[test]
fn a_truncated_disk_is_named_and_left_alone() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_len(DISK_SIZE / 2).unwrap();
    let error = disk::open(&path, None).unwrap_err();
    assert!(
        matches!(error, DiskError::Truncated { found_bytes, expected_bytes, .. }
            if found_bytes == DISK_SIZE / 2 && expected_bytes == DISK_SIZE),
        "{error}"
    );
}

#[test]
fn one_side_of_a_mirror_is_refused_but_a_disk_may_contain_any_signature() {
    const TAIL: u64 = 256 << 10;
    let md: &[u8] = &0xa92b_4efc_u32.to_le_bytes();
    // By their distance from the end: md 1.0 and 0.90, Intel's and DDF.
    let signatures: [(u64, &[u8]); 7] = [
        (8192, md),
        (65_536, md),
        (1024, b"Intel Raid ISM Cfg Sig. "),
        (8192, b"Intel Raid ISM Cfg Sig. "),
        (4096, b"\xde\x11\xde\x11"),
        (257 * 512, b"\x11\xde\x11\xde"),
        (512, b"\xde\x11\xde\x11"),
    ];
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(md, DISK_SIZE - 65_536).unwrap();
    for (distance, magic) in signatures {
        file.set_len(DISK_SIZE + 512).unwrap();
        disk::open(&path, None).unwrap();
        file.set_len(DISK_SIZE + TAIL).unwrap();
        file.write_all_at(magic, DISK_SIZE + TAIL - distance).unwrap();
        for error in [disk::open(&path, None).unwrap_err(), disk::inspect(&path).unwrap_err()] {
            assert!(matches!(error, DiskError::RaidMember { .. }), "{error}");
        }
    }
}

#[test]
fn one_corrupt_superblock_is_survived_and_two_are_named() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[0xff; 64], 20).unwrap();
    disk::open(&path, None).unwrap();
    file.write_all_at(&[0xff; 64], DISK_SIZE - 4096 + 20).unwrap();
    let error = disk::open(&path, None).unwrap_err();
    assert!(matches!(error, DiskError::CorruptSuperblock { .. }), "{error}");
    assert!(error.to_string().contains("checksum"), "{error}");
}

#[test]
fn a_disk_grows_with_its_file_and_either_superblock_says_so() {
    let bench: Bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    let grown_to = |size_bytes: u64| {
        file.set_len(size_bytes).unwrap();
        let mut disk: disk::Disk = disk::open(&path, None).unwrap();
        disk.grow().unwrap();
        *disk.superblock()
    };
    let before = grown_to(DISK_SIZE + 4096);
    assert_eq!(before.device_size, DISK_SIZE, "a little is left alone");
    let after = grown_to(2 * DISK_SIZE);
    assert!(after.geometry.segment_count >= 2 * before.geometry.segment_count);
    assert_eq!(disk::inspect(&path).unwrap(), after);
    file.set_len(1 << 40).unwrap();
    let refusal: String = disk::open(&path, None).unwrap().grow().unwrap_err().to_string();
    assert!(refusal.contains("format it again"), "{refusal}");
    file.set_len(2 * DISK_SIZE).unwrap();
    file.write_all_at(&[0xff; 512], 0).unwrap();
    assert_eq!(disk::inspect(&path).unwrap(), after);
}

#[test]
fn what_is_no_cairn_disk_is_named() {
    let bench = Bench::new();
    let path = bench.path("disk");
    std::fs::write(&path, vec![0; DISK_SIZE as usize]).unwrap();
    let error = disk::open(&path, None).unwrap_err();
    assert!(error.to_string().contains("only zeros"), "{error}");
    let directory = disk::inspect(bench.directory.path()).unwrap_err();
    assert!(matches!(directory, DiskError::NotADisk { .. }), "{directory}");
    assert!(matches!(
        disk::open(&bench.path("absent"), None).unwrap_err(),
        DiskError::Open { .. }
    ));
}

#[test]
fn sizes_that_cannot_be_are_refused_and_leave_nothing_behind() {
    let bench = Bench::new();
    let path = bench.path("disk");
    for (size, word) in [(DISK_SIZE + 1, "multiple of 4096"), (8192, "too small")] {
        let options = FormatOptions {
            size: Some(ByteSize(size)),
            ..FormatOptions::default()
        };
        let error = disk::format(&path, options, |_, _| ()).unwrap_err();
        assert!(error.to_string().contains(word), "{error}");
        assert!(!path.exists());
    }
    let path = bench.format("made", DISK_SIZE);
    let shorter = FormatOptions {
        no_zero: false,
        regions: None,
        size: Some(ByteSize(DISK_SIZE / 2)),
        force: true,
        segment_size: Some(2 << 20),
    };
    assert!(
        disk::format(&path, shorter, |_, _| ())
            .unwrap_err()
            .to_string()
            .contains("not made shorter")
    );
}

/// A loop device over a file, detached again when dropped; `None` where the machine gives none to this user.
struct LoopDevice(String);

impl LoopDevice {
    fn over(file: &std::path::Path) -> Option<Self> {
        let output = std::process::Command::new("losetup")
            .args(["--find", "--show"])
            .arg(file)
            .output()
            .ok()?;
        let path = String::from_utf8(output.stdout).unwrap().trim().to_owned();
        output.status.success().then_some(Self(path))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = std::process::Command::new("losetup")
            .args(["--detach", &self.0])
            .status();
    }
}

#[test]
fn a_loop_device_names_the_device_below_it() {
    use std::path::Path;

    use cairn_reactor::loops::device_below;

    assert!(device_below(Path::new("/dev/null")).is_err());
    let bench = Bench::new();
    let file = bench.path("backing");
    std::fs::write(&file, vec![0; 1 << 20]).unwrap();
    let lower = LoopDevice::over(&file);
    let upper = lower.as_ref().and_then(|lower| LoopDevice::over(Path::new(&lower.0)));
    let (Some(lower), Some(upper)) = (lower, upper) else {
        return cairn_skip::skip("it needs a loop device");
    };
    assert_eq!(device_below(Path::new(&lower.0)).unwrap(), None);
    let number = lower.0.trim_start_matches("/dev/loop");
    assert_eq!(device_below(Path::new(&upper.0)).unwrap(), Some(format!("7:{number}")));
}

#[test]
fn a_device_is_formatted_at_its_ends_only_and_opened_exclusively() {
    use std::os::unix::fs::OpenOptionsExt;

    let bench = Bench::new();
    let file = bench.path("backing");
    std::fs::write(&file, vec![0; DISK_SIZE as usize]).unwrap();
    let Some(device) = LoopDevice::over(&file) else {
        return cairn_skip::skip("it needs a loop device");
    };
    let path = std::path::Path::new(&device.0);
    let options = FormatOptions {
        segment_size: Some(2 << 20),
        ..FormatOptions::default()
    };
    let sized = FormatOptions {
        size: Some(ByteSize(DISK_SIZE)),
        ..options
    };
    let error = disk::format(path, sized, |_, _| ()).unwrap_err();
    assert!(
        error.to_string().contains("a size can only be given for a file"),
        "{error}"
    );
    // What the kernel has taken for a mount or an array it holds open exclusively.
    let taken = std::fs::File::options()
        .read(true)
        .custom_flags(libc::O_EXCL)
        .open(path)
        .unwrap();
    assert!(matches!(
        disk::format(path, options, |_, _| ()).unwrap_err(),
        DiskError::InUse { .. }
    ));
    drop(taken);
    let mut total = 0;
    disk::format(path, options, |_, all| total = all).unwrap();
    assert_eq!(total, 2 << 20, "a MiB at either end");

    let disk = disk::open(path, None).unwrap();
    assert_eq!(disk.size_bytes(), DISK_SIZE);
    assert!(matches!(disk::open(path, None).unwrap_err(), DiskError::InUse { .. }));
    drop(disk);
    disk::open(path, None).unwrap();
}
