//! The checks of one machine. In a pod with `hostPID`, the host's files are read below `/proc/1/root`.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;
use cairn_client::sysfs::{self, KernelDevice, Places};
use cairn_format::superblock::DEVICE_BYTES_MIN;

use super::version;
use crate::views::Check;

const HOST: &str = "/proc/1/root";

/// Reads a file's text by its path; empty if it cannot be read. Tests substitute their own.
type Files<'a> = &'a dyn Fn(&str) -> String;

fn read(path: &str) -> String {
    fs::read_to_string(path)
        .or_else(|_| fs::read_to_string(format!("{HOST}{path}")))
        .unwrap_or_default()
        .trim()
        .to_owned()
}

pub(super) fn checks(kubelet_dir: Option<&Path>) -> Vec<Check> {
    let io_uring: Check = match cairn_reactor::probe() {
        Ok(()) => Check::new("io_uring", "usable"),
        Err(error) => Check::new("io_uring", "not usable").fail(&error.to_string()),
    };
    let is_synchronised: Option<bool> = cairn_reactor::libc_state::is_clock_synchronised();
    let clock: Check = Check::new(
        "clock",
        is_synchronised.map_or("unknown", |is| if is { "synchronised" } else { "not synchronised" }),
    )
    .warn_if(
        is_synchronised != Some(true),
        "run chrony or systemd-timesyncd: certificates and backups need the right time",
    );
    let mut checks: Vec<Check> = vec![
        kernel(&read),
        io_uring,
        drivers(&read),
        processors(&read),
        memory(&read),
        disks(&host_places()),
        clock,
        selinux(&read),
    ];
    checks.extend(kubelet_dir.map(kubelet));
    checks
}

fn kernel(read: Files<'_>) -> Check {
    let release: String = read("/proc/sys/kernel/osrelease");
    // Only a warning: enterprise kernels backport features to old versions, and the other checks probe those.
    Check::new("kernel", &release).warn_if(
        version(&release) < (5, 15),
        "Cairn was not tested on it: install Linux 5.15 or later, unless its vendor has backported io_uring",
    )
}

fn drivers(read: Files<'_>) -> Check {
    let loaded: String = format!("{} {}", read("/proc/devices"), read("/proc/misc"));
    let modules: String = read(&format!(
        "/lib/modules/{}/modules.dep",
        read("/proc/sys/kernel/osrelease")
    ));
    let is_loaded = |name: &str| loaded.split_whitespace().any(|word| word == name);
    let has = |name: &str| is_loaded(name) || modules.contains(&format!("/{name}.ko"));
    let has_nfs: bool = has("nfsv4") || read("/proc/filesystems").contains("nfs4");
    let nfs: &str = if has_nfs {
        ""
    } else {
        "; no nfsv4 for shared filesystems"
    };
    let found = |text: &str| Check::new("modules", format!("{text}{nfs}"));
    if is_loaded("nbd") {
        found("nbd is loaded")
    } else if has("nbd") {
        found("nbd is not loaded; the CSI driver tries to load it")
            .warn_if(true, "modprobe nbd && echo nbd > /etc/modules-load.d/cairn.conf")
    } else if is_loaded("ublk-control") {
        // The CSI driver selects ublk automatically only if the kernel can expand ublk devices.
        found("ublk is loaded, nbd is missing").warn_if(
            version(&read("/proc/sys/kernel/osrelease")) < (6, 16),
            "before Linux 6.16, ublk cannot expand volumes, so FUSE is used unless csi.device is ublk: install a kernel with the module nbd",
        )
    } else if has("fuse") && has("loop") {
        found("no nbd or ublk; FUSE is slower").warn_if(true, "install a kernel with the module nbd, and load it")
    } else {
        found("no nbd, ublk or FUSE").fail("install a kernel with the module nbd, and load it")
    }
}

fn processors(read: Files<'_>) -> Check {
    let info: String = read("/proc/cpuinfo");
    let has = |flag: &str| info.split_whitespace().any(|word| word == flag);
    let count: usize = info.lines().filter(|line| line.starts_with("processor")).count();
    let is_fast: bool = has("aes") && (has("sse4_2") || has("crc32"));
    Check::new(
        "processors",
        format!(
            "{count}, {} AES and CRC instructions",
            if is_fast { "with" } else { "without" }
        ),
    )
    .warn_if(
        !is_fast,
        "checksums or encryption will be slow; give a virtual machine the CPU type of its host",
    )
    .warn_if(count < 2, "add a CPU: a busy disk uses one")
}

fn memory(read: Files<'_>) -> Check {
    let kib: u64 = read("/proc/meminfo")
        .split_whitespace()
        .skip_while(|word| *word != "MemAvailable:")
        .nth(1)
        .and_then(|kib| kib.parse().ok())
        .unwrap_or(0);
    Check::new("memory", format!("{} available", ByteSize(kib << 10)))
        .warn_if(kib < 1 << 20, "keep 1 GiB free for each disk")
}

fn selinux(read: Files<'_>) -> Check {
    let is_enforcing: bool = read("/sys/fs/selinux/enforce") == "1";
    Check::new("selinux", if is_enforcing { "enforcing" } else { "not enforcing" }).warn_if(
        is_enforcing,
        "Cairn was not tested with it: try a PVC, and look for denials with `ausearch -m avc`",
    )
}

/// Whether a device is blank and unused. An engine checks more thoroughly before it claims one.
fn is_empty(node: &Path) -> std::io::Result<bool> {
    fs::File::open(node)?;
    Ok(matches!(cairn_reactor::disk::recognise(node), Ok(None))
        && OpenOptions::new()
            .read(true)
            .custom_flags(nix::libc::O_EXCL)
            .open(node)
            .is_ok())
}

/// The paths of the host's devices, which are the ones that an engine gets. Only root can read them.
fn host_places() -> Places {
    let (sys, own): (PathBuf, Places) = (Path::new(HOST).join("sys"), Places::default());
    if sys.join("block").is_dir() {
        Places { sys, ..own }
    } else {
        own
    }
}

fn disks(places: &Places) -> Check {
    let (mut empty, mut by_name, mut is_denied): (Vec<String>, Vec<String>, bool) = Default::default();
    let mut devices: Vec<KernelDevice> = sysfs::list(places).unwrap_or_default();
    devices.retain(|device| device.size_bytes >= DEVICE_BYTES_MIN && device.partitions.is_empty() && !device.read_only);
    for device in devices {
        let title: String = format!("{} ({})", device.name, ByteSize(device.size_bytes));
        match (is_empty(&places.node(&device.name)), device.why_only_by_name()) {
            (Ok(true), None) => empty.push(title),
            (Ok(true), Some(why)) => by_name.push(format!("{title} {why}")),
            (Ok(false), _) => {}
            (Err(error), _) => is_denied |= error.kind() == ErrorKind::PermissionDenied,
        }
    }
    let mut found: String = if empty.is_empty() {
        "no empty one found".to_owned()
    } else {
        format!("empty: {}", empty.join(", "))
    };
    if !by_name.is_empty() {
        found += &format!("; claimed only by name: {}", by_name.join(", "));
    }
    Check::new("disks", found)
        .warn_if(
            is_denied,
            "devices could not be read: run this as root, and in a container as a privileged one",
        )
        .warn_if(
            empty.is_empty(),
            "attach an empty disk, unless the node is only to use volumes of others",
        )
}

fn kubelet(dir: &Path) -> Check {
    let on_host = PathBuf::from(format!("{HOST}{}", dir.display()));
    // An absolute symlink would resolve in this process's root instead of the host's, so it is resolved here.
    let dir: PathBuf = fs::read_link(&on_host)
        .ok()
        .filter(|target| target.is_absolute())
        .unwrap_or_else(|| dir.to_owned());
    Check::new("kubelet", dir.display().to_string())
        .fail_if(
            !Path::new(&format!("{HOST}{}/pods", dir.display())).is_dir(),
            "no kubelet uses that directory: give its --root-dir as --kubelet-dir here, and as kubeletDir to the chart",
        )
        .fail_if(
            !is_shared(&read("/proc/1/mountinfo"), &dir),
            "mounts below it do not propagate: mount --make-rshared /",
        )
        .warn_if(
            on_host.is_symlink(),
            "the given directory is a link: the chart's kubeletDir must be exactly the kubelet's --root-dir",
        )
}

fn is_shared(mountinfo: &str, dir: &Path) -> bool {
    let mounts = mountinfo
        .lines()
        .filter_map(|line| Some((sysfs::unescape(line.split(' ').nth(4)?), line)));
    mounts
        .filter(|(point, _)| dir.starts_with(point))
        .max_by_key(|(point, _)| point.as_os_str().len())
        .is_some_and(|(_, line)| line.contains(" shared:"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::Verdict::{self, Failed, Ok, Warning};

    type Case = (fn(Files<'_>) -> Check, &'static str, &'static str, Verdict);

    #[test]
    fn what_is_in_the_way_has_a_remedy() {
        let cases: [Case; 12] = [
            (kernel, "osrelease", "5.14.0-503.11.1.el9_5.x86_64", Warning),
            (kernel, "osrelease", "6.1.0", Ok),
            (drivers, "devices", " 43 nbd", Ok),
            (drivers, "modules.dep", "kernel/drivers/block/nbd.ko.xz:", Warning),
            (drivers, "modules.dep", "a/fuse.ko:\nb/loop.ko:", Warning),
            (drivers, "misc", "229 fuse", Failed),
            (drivers, "misc", "120 ublk-control", Warning),
            (processors, "cpuinfo", "processor\nprocessor\nFeatures: aes crc32", Ok),
            (processors, "cpuinfo", "processor\nprocessor\nFeatures: crc32", Warning),
            (
                memory,
                "meminfo",
                "MemTotal: 9000000 kB\nMemAvailable: 9000 kB",
                Warning,
            ),
            (memory, "meminfo", "MemAvailable: 9000000 kB", Ok),
            (selinux, "enforce", "1", Warning),
        ];
        for (check, file, text, verdict) in cases {
            let found: Check = check(&|path| if path.ends_with(file) { text } else { "" }.to_owned());
            assert_eq!(
                (found.result, found.remedy.is_none()),
                (verdict, verdict == Ok),
                "{text}"
            );
        }
    }

    #[test]
    fn the_innermost_mount_decides() {
        let mounts: &str = "1 0 8:1 / / rw shared:1 - ext4\n2 1 8:2 / /var rw - xfs";
        assert!(is_shared(mounts, Path::new("/variable")) && !is_shared(mounts, Path::new("/var/lib")));
        let spaced: String = format!("{mounts}\n3 1 8:3 / /my\\040pods rw - xfs");
        assert!(!is_shared(&spaced, Path::new("/my pods/kubelet")));
    }

    #[test]
    fn a_blank_partition_is_no_empty_disk() {
        // On a disk: tmpfs has no direct I/O on all kernels.
        let root: tempfile::TempDir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let places: Places = Places {
            sys: root.path().to_owned(),
            dev: root.path().to_owned(),
            ..Places::default()
        };
        let add = |folder: &str, name: &str| {
            let folder: PathBuf = places.sys.join(folder).join(name);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("size"), "2097152").unwrap();
            fs::File::create(places.node(name)).unwrap().set_len(1 << 30).unwrap();
            folder
        };
        add("block", "sda");
        fs::write(add("block/sda", "sda1").join("partition"), "1").unwrap();
        assert_eq!(disks(&places).result, Warning);
        add("block", "sdb");
        assert_eq!(disks(&places).result, Ok);
    }
}
