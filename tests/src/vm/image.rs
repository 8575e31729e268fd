//! What the virtual machine starts from: Debian's kernel, kept for the next time, and an archive of files that is rebuilt each time.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::Extras;
use crate::binaries::caches;
use crate::command::{Tool, system};

/// Modules that the guest loads, with what they depend on.
const MODULES: [&str; 6] = ["virtio_pci", "virtio_net", "loop", "nbd", "xfs", "tcp_diag"];

/// Which of Debian's kernels a guest has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kernel {
    /// That of the release.
    #[default]
    Stock,
    /// Linux 6.12, with the ublk driver.
    Newer,
}

impl Kernel {
    /// Downloads and unpacks it, unless that has been done on this machine.
    pub fn fetch(self) -> Result<()> {
        kernel(self).map(drop)
    }

    /// What its folder is called.
    const fn name(self) -> &'static str {
        match self {
            Self::Stock => "kernel",
            Self::Newer => "kernel-6.12",
        }
    }

    const fn modules(self) -> &'static [&'static str] {
        match self {
            Self::Stock => &[],
            Self::Newer => &["ublk_drv"],
        }
    }

    /// The package with its newest version, if the lists of packages name one.
    fn package(self) -> Result<Option<String>> {
        const META: &str = "linux-image-cloud-amd64";
        const NEWER: &str = "linux-image-6.12.";
        if self == Self::Stock {
            let told = Tool::new("apt-cache").args(["depends", META]).ok()?.stdout;
            let mut names = told.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
            return Ok(names.find(|name| name.starts_with("linux-image-")).map(str::to_owned));
        }
        let told = Tool::new("apt-cache").args(["pkgnames", NEWER]).ok()?.stdout;
        let version = |name: &&str| -> Option<u32> {
            let rest = name.strip_prefix(NEWER)?.strip_suffix("-cloud-amd64")?;
            rest.split('+').next()?.parse().ok()
        };
        let names = told.lines().filter(|name| version(name).is_some());
        Ok(names.max_by_key(version).map(str::to_owned))
    }
}
/// Programs that are there for every test.
const PROGRAMS: [&str; 14] = [
    "dash",
    "socat",
    "blkid",
    "blkdiscard",
    "mount",
    "umount",
    "mkfs.ext4",
    "e2fsck",
    "resize2fs",
    "mkfs.xfs",
    "xfs_growfs",
    "fstrim",
    "setsid",
    "timeout",
];

/// A root that can be changed, as in a container: that of the archive itself cannot.
const INIT: &str = r#"#!/bin/dash
export PATH=/usr/local/bin:/usr/sbin:/bin:/sbin:/usr/bin
if [ "$1" != again ]; then
  mount -t proc proc /proc
  mount --bind / /root
  exec chroot /root /init again
fi
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs tmp /tmp; mount -t tmpfs run /run
for m in $(cat /modules/order); do insmod /modules/$m; done
ip link set lo up; ip link set eth0 up; ip addr add 10.0.2.15/24 dev eth0; ip route add default via 10.0.2.2
echo "guest ready"
while :; do nc -ll -p 2000 -e /bin/dash; done
"#;

/// Both files.
#[derive(Debug, Clone)]
pub(super) struct Image {
    pub(super) kernel: PathBuf,
    /// The archive that becomes the guest's memory.
    pub(super) files: PathBuf,
}

/// Makes the archive in `dir`.
pub(super) fn build(dir: &Path, programs: &[&Path], which: Kernel, extras: &Extras<'_>) -> Result<Image> {
    let kernel = kernel(which)?;
    let root = dir.join("guest");
    make_folders(&root)?;
    let mut paths = vec![find("busybox")?];
    for name in PROGRAMS {
        paths.push(find(name)?);
    }
    paths.extend(programs.iter().map(|path| path.to_path_buf()));
    for path in &paths {
        add_program(&root, path)?;
    }
    fs::copy("/etc/mke2fs.conf", root.join("etc/mke2fs.conf"))?;
    symlink("/proc/mounts", root.join("etc/mtab"))?;
    if let Some(files) = extras.files {
        Tool::new("cp").arg("-rT").arg(files).arg(&root).ok()?;
    }
    if let Some(packages) = extras.packages {
        // Libraries that the packages do not bring are this machine's.
        let script: &str = r#"tar -C "$0" --exclude=./usr/share -c . | tar -C "$1" -x &&
            find "$0" -type f -perm -u+x -o -name '*.so*' | LD_LIBRARY_PATH="$0/lib" xargs ldd 2>/dev/null |
            grep -vF "$0" | sort -u"#;
        let needs: String = Tool::new("sh")
            .args(["-c", script])
            .arg(packages)
            .arg(&root)
            .ok()?
            .stdout;
        add_libraries(&root, &needs)?;
    }
    pack(dir, &root, &kernel, &[which.modules(), extras.modules].concat())
}

/// Of the folders `guest` and `kernel` in `dir`, which somebody has unpacked.
pub(super) fn of_unpacked(dir: &Path) -> Result<Image> {
    let [root, kernel] = ["guest", "kernel"].map(|name| dir.join(name));
    make_folders(&root)?;
    for version in fs::read_dir(kernel.join("lib/modules"))? {
        depmod(&kernel, &version?.file_name())?;
    }
    pack(dir, &root, &kernel, &["virtio_blk", "ext4", "crc32c_generic"])
}

fn version_of(kernel: &Path) -> Result<OsString> {
    let mut versions = fs::read_dir(kernel.join("lib/modules"))?.flatten();
    Ok(versions.next().context("the kernel has no modules")?.file_name())
}

fn depmod(kernel: &Path, version: &OsStr) -> Result<()> {
    let depmod = Tool::new(system("depmod")).arg("-b").arg(kernel);
    depmod.arg(version).ok().map(drop)
}

fn make_folders(root: &Path) -> Result<()> {
    Ok("bin dev proc sys tmp run mnt etc modules root"
        .split(' ')
        .try_for_each(|folder| fs::create_dir_all(root.join(folder)))?)
}

fn pack(dir: &Path, root: &Path, kernel: &Path, modules: &[&str]) -> Result<Image> {
    for applet in Tool::new("busybox").arg("--list").ok()?.stdout.lines() {
        if !root.join("bin").join(applet).exists() {
            symlink("busybox", root.join("bin").join(applet))?;
        }
    }
    add_modules(root, kernel, modules)?;
    fs::write(root.join("init"), INIT)?;
    fs::set_permissions(root.join("init"), fs::Permissions::from_mode(0o755))?;
    let files = dir.join("guest.cpio");
    // The sidecars of an image are most of it, and of no use without Kubernetes. An emulated CPU would take long to decompress it.
    let pack = "find . ! -name 'csi-*' ! -name snapshot-controller | busybox cpio -o -H newc >\"$0\"";
    Tool::new("sh").args(["-c", pack]).arg(&files).dir(root).ok()?;
    let boot = fs::read_dir(kernel.join("boot"))?.flatten().map(|entry| entry.path());
    let mut images = boot.filter(|path| path.to_string_lossy().contains("vmlinuz"));
    let kernel = images.next().context("the kernel's package holds no kernel")?;
    Ok(Image { kernel, files })
}

fn find(name: &str) -> Result<PathBuf> {
    let dirs = ["/usr/bin", "/usr/sbin", "/bin", "/sbin"].map(|dir| Path::new(dir).join(name));
    let found = dirs.into_iter().find(|path| path.exists());
    found.with_context(|| format!("{name} is not installed"))
}

/// Copies a program, without its symbols, and the libraries that it names.
fn add_program(root: &Path, path: &Path) -> Result<()> {
    let place = root.join("bin").join(path.file_name().context("no program")?);
    fs::copy(path, &place)?;
    // A script has none.
    let _ = Tool::new("strip").arg(&place).run();
    add_libraries(root, &Tool::new("ldd").arg(path).run()?.stdout)
}

/// Copies the libraries that `ldd` has listed.
fn add_libraries(root: &Path, needs: &str) -> Result<()> {
    for library in needs.split_whitespace().filter(|word| word.starts_with('/')) {
        let place: PathBuf = root.join(place_of(Path::new(library))?);
        if !place.exists() {
            fs::create_dir_all(place.parent().context("no folder")?)?;
            fs::copy(library, place)?;
        }
    }
    Ok(())
}

/// Where the guest finds a library. Its loader has no cache, so it searches only the system's own directories.
fn place_of(library: &Path) -> Result<PathBuf> {
    if ["/lib", "/lib64", "/usr/lib"]
        .iter()
        .any(|dir| library.starts_with(dir))
    {
        return Ok(library.strip_prefix("/")?.to_owned());
    }
    Ok(Path::new("usr/lib").join(library.file_name().context("no library")?))
}

/// Copies the modules, unpacked, and writes down in which order they are loaded.
fn add_modules(root: &Path, kernel: &Path, more: &[&str]) -> Result<()> {
    let version: OsString = version_of(kernel)?;
    let (mut order, mut seen) = (Vec::new(), BTreeSet::new());
    for module in MODULES.iter().chain(more) {
        let told = Tool::new(system("modprobe"))
            .arg("-d")
            .arg(kernel)
            .arg("-S")
            .arg(&version);
        let told = told.args(["--show-depends", *module]).ok()?.stdout;
        let files = told
            .lines()
            .filter_map(|line| line.strip_prefix("insmod ")?.split_whitespace().next());
        for file in files.filter(|file| seen.insert((*file).to_owned())) {
            let (name, unpack) = match file.strip_suffix(".xz") {
                Some(name) => (name, "xz -dc \"$0\" >\"$1\""),
                None => (file, "cat \"$0\" >\"$1\""),
            };
            let name: &OsStr = Path::new(name).file_name().context("no module")?;
            let place = root.join("modules").join(name);
            Tool::new("sh").args(["-c", unpack, file]).arg(place).ok()?;
            order.push(name.to_string_lossy().into_owned());
        }
    }
    fs::write(root.join("modules/order"), order.join("\n"))?;
    Ok(())
}

/// The folder of the unpacked kernel, which is fetched once. Nothing of it is installed.
fn kernel(which: Kernel) -> Result<PathBuf> {
    let cache: PathBuf = caches()?.join(which.name());
    if let Some(found) = fs::read_dir(&cache).ok().and_then(|mut entries| entries.next()?.ok()) {
        return Ok(found.path());
    }
    let package = match which.package().ok().flatten() {
        Some(package) => package,
        None => {
            // The lists may be absent, as they are in a fresh container.
            Tool::new("apt-get").args(["-qq", "update"]).ok()?;
            let found = which.package()?;
            found.with_context(|| format!("Debian has no such kernel: {which:?}"))?
        }
    };
    let scratch = cache.with_file_name(format!("{}.{}", which.name(), std::process::id()));
    let unpacked = scratch.join("unpacked");
    fs::create_dir_all(&unpacked)?;
    Tool::new("apt-get")
        .args(["-qq", "download", &package])
        .dir(&scratch)
        .ok()?;
    let archive = fs::read_dir(&scratch)?.flatten().map(|entry| entry.path());
    let archive = archive.filter(|path| path.extension().is_some_and(|end| end == "deb"));
    let archive = archive.last().context("apt-get has downloaded nothing")?;
    Tool::new("dpkg").arg("-x").arg(archive).arg(&unpacked).ok()?;
    let version: OsString = version_of(&unpacked)?;
    depmod(&unpacked, &version)?;
    fs::create_dir_all(&cache)?;
    let place = cache.join(version);
    // Another test may have been faster.
    let _ = fs::rename(&unpacked, &place);
    let _ = fs::remove_dir_all(&scratch);
    ensure!(place.is_dir(), "no kernel in {}", place.display());
    Ok(place)
}
