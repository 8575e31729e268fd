//! The Debian packages that a command needs: found by their programs, installed by name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cairn_tests::Tool;

use self::Proof::{File, Program, PythonModule};
use crate::{progress, target_dir};

/// How to tell that a package is installed.
#[derive(Debug, Clone, Copy)]
enum Proof {
    /// A program in the path or in the system's own directories.
    Program(&'static str),
    /// A module that the system's Python can import.
    PythonModule(&'static str),
    /// A file.
    File(&'static str),
}

/// A Debian package, and how to tell that it is installed.
#[derive(Debug, Clone, Copy)]
pub struct Package {
    /// As `apt-get` knows it.
    pub name: &'static str,
    proof: Proof,
}

const fn package(name: &'static str, proof: Proof) -> Package {
    Package { name, proof }
}

/// The fio benchmark with its `nbd` engine.
pub const FIO: Package = package("fio", Program("fio"));
/// libiscsi's tools and its test suite.
pub const LIBISCSI: Package = package("libiscsi-bin", Program("iscsi-test-cu"));
/// QEMU's iSCSI initiator.
pub const QEMU_ISCSI: Package = package("qemu-block-extra", File("/var/lib/dpkg/info/qemu-block-extra.md5sums"));
/// Runs a program with another wall clock.
pub const FAKETIME: Package = package("faketime", Program("faketime"));
/// Copies directories.
pub const RSYNC: Package = package("rsync", Program("rsync"));
/// A browser, and what drives it.
pub const CHROMIUM: Package = package("chromium-driver", Program("chromedriver"));
/// Installs JavaScript packages.
const NPM: Package = package("npm", Program("npm"));
/// For archives for Windows.
pub const ZIP: Package = package("zip", Program("zip"));
/// Copies images and charts to a registry.
pub const SKOPEO: Package = package("skopeo", Program("skopeo"));
/// Installs Python packages.
pub const PIP: Package = package("python3-pip", PythonModule("pip"));
/// The C compiler for arm64.
pub const GCC_ARM64: Package = package("gcc-aarch64-linux-gnu", Program("aarch64-linux-gnu-gcc"));
/// The C library for arm64.
pub const LIBC_ARM64: Package = package("libc6-dev-arm64-cross", File("/usr/aarch64-linux-gnu/lib/libc.a"));
/// Emulates arm64 machines.
pub const QEMU_ARM64: Package = package("qemu-system-arm", Program("qemu-system-aarch64"));
/// Callgrind, which counts instructions.
pub const VALGRIND: Package = package("valgrind", Program("valgrind"));
/// `nbdinfo` and `nbdcopy`.
pub const LIBNBD: Package = package("libnbd-bin", Program("nbdcopy"));
/// `qemu-img` and `qemu-io`.
pub const QEMU: Package = package("qemu-utils", Program("qemu-io"));
/// The Python module `nbd`.
pub const PYTHON_LIBNBD: Package = package("python3-libnbd", PythonModule("nbd"));
/// `mkfs.ext4` and `e2fsck`.
pub const E2FSPROGS: Package = package("e2fsprogs", Program("mkfs.ext4"));
/// `openssl`, for the certificates of a test.
pub const OPENSSL: Package = package("openssl", Program("openssl"));
/// `ip`, and `tc`, for networks that can be cut.
pub const IPROUTE: Package = package("iproute2", Program("tc"));
/// `nft`, which partitions networks.
pub const NFTABLES: Package = package("nftables", Program("nft"));
/// `nsenter` and `setpriv`, which start an engine in its network and end it with its test.
pub const UTIL_LINUX: Package = package("util-linux", Program("nsenter"));
/// `mkfs.btrfs`.
pub const BTRFS_PROGS: Package = package("btrfs-progs", Program("mkfs.btrfs"));
/// `mkfs.xfs` and `xfs_repair`.
pub const XFSPROGS: Package = package("xfsprogs", Program("mkfs.xfs"));
/// A whole machine, for a kernel that is not this one's.
pub const QEMU_SYSTEM: Package = package("qemu-system-x86", Program("qemu-system-x86_64"));
/// Installs Debian for a virtual machine.
pub const MMDEBSTRAP: Package = package("mmdebstrap", Program("mmdebstrap"));
/// `sfdisk`, which partitions a virtual machine's disk.
pub const FDISK: Package = package("fdisk", Program("sfdisk"));
/// `mount`, `umount` and `losetup`.
pub const MOUNT: Package = package("mount", Program("losetup"));
/// `runc`, which starts containers.
pub const RUNC: Package = package("runc", Program("runc"));
/// The commands of a small system in one static program.
pub const BUSYBOX: Package = package("busybox-static", Program("busybox"));
/// `modprobe` and `depmod`, which resolve the dependencies of kernel modules.
pub const KMOD: Package = package("kmod", Program("depmod"));
/// `xz`, which unpacks kernel modules.
pub const XZ: Package = package("xz-utils", Program("xz"));
/// `socat`, which connects a virtual machine to its host.
pub const SOCAT: Package = package("socat", Program("socat"));
/// An S3 client that is independent of Cairn's.
pub const CURL: Package = package("curl", Program("curl"));
/// The CA certificates with which the image verifies S3 servers.
pub const CA_CERTIFICATES: Package = package("ca-certificates", Program("update-ca-certificates"));
/// A library that Longhorn's engine reads images with.
pub const LIBQCOW: Package = package("libqcow-dev", File("/usr/include/libqcow.h"));
/// A dependency of libqcow.
pub const ZLIB: Package = package("zlib1g-dev", File("/usr/include/zlib.h"));
/// Ceph's monitor, with the tool that makes its map.
pub const CEPH_MON: Package = package("ceph-mon", Program("ceph-mon"));
/// What keeps Ceph's data on a disk.
pub const CEPH_OSD: Package = package("ceph-osd", Program("ceph-osd"));
/// `ceph` and `rbd`.
pub const CEPH_CLIENT: Package = package("ceph-common", Program("rbd"));
/// The C compiler, which the TLS library's assembly needs.
pub const GCC: Package = package("build-essential", Program("cc"));

/// Installs the packages that are missing, saying which. Without the right to install, says what to run.
pub fn ensure(packages: &[Package]) -> Result<()> {
    let missing = missing(packages);
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.join(" ");
    if !nix::unistd::geteuid().is_root() {
        bail!("missing Debian packages; run: sudo apt-get install --no-install-recommends -y {names}");
    }
    println!("installing: {}", missing.join(", "));
    progress::during("apt-get install", |_| {
        // The package lists may be old or absent, as they are in a fresh container.
        install(&missing).or_else(|_| {
            apt(&["update"]).context("cannot update the list of packages")?;
            install(&missing).with_context(|| format!("cannot install {names}"))
        })
    })?;
    let still: Vec<_> = self::missing(packages);
    ensure!(
        still.is_empty(),
        "apt-get installed {names}, but {} still cannot be used",
        still.join(", ")
    );
    Ok(())
}

/// `prometheus` or `promtool`. Before Debian 13 both are in one package.
pub fn of_prometheus(name: &str) -> Result<PathBuf> {
    unpack(name, "prometheus")
}

/// A registry for images and charts.
pub fn registry() -> Result<PathBuf> {
    unpack("docker-registry", "docker-registry")
}

/// Linux's iSCSI initiator with multipath, for a guest.
pub fn initiator() -> Result<PathBuf> {
    unpack_all(
        "initiator",
        &["open-iscsi", "multipath-tools", "udev", "dmsetup", "sg3-utils"],
    )
}

/// The root below which PostgreSQL is installed, or else unpacked.
pub fn postgres_root() -> Result<PathBuf> {
    if Path::new("/usr/lib/postgresql").exists() {
        return Ok("/".into());
    }
    unpack_all("postgresql", &["postgresql"])
}

/// A folder with packages and the dependencies that this machine lacks. They are not installed, because they would start daemons.
pub fn unpack_all(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let dir: PathBuf = target_dir().join(name);
    let root: PathBuf = dir.join("root");
    if !root.is_dir() {
        println!("unpacking: {}", packages.join(", "));
        std::fs::create_dir_all(dir.join("partial"))?;
        let script: &str = r#"apt-get install -y --download-only --reinstall --no-install-recommends -o Dir::Cache::archives="$PWD" "$@" &&
            for package in *.deb; do dpkg -x "$package" new || exit; done && rm *.deb && mv new root"#;
        download(&dir, &[&[script, "sh"][..], packages].concat())?;
    }
    Ok(root)
}

/// A program from the package of its own name, or else from `package`. It is only unpacked: installed, it would start a server.
fn unpack(name: &str, package: &str) -> Result<PathBuf> {
    let dir: PathBuf = target_dir().join(package);
    let program: PathBuf = dir.join("usr/bin").join(name);
    if !program.is_file() {
        println!("unpacking: {name}");
        std::fs::create_dir_all(&dir)?;
        let script: &str =
            r#"rm -f *.deb && { apt-get download "$0" || apt-get download "$1"; } && dpkg -x *.deb . && rm *.deb"#;
        download(&dir, &[script, name, package])?;
    }
    Ok(program)
}

/// Runs a shell script that downloads packages into `dir`. After a failure it updates the package lists and tries again.
fn download(dir: &Path, script_and_args: &[&str]) -> Result<()> {
    let shell = || Tool::new("sh").arg("-c").args(script_and_args).dir(dir);
    let attempt = || shell().timeout(Duration::from_secs(600)).ok().map(drop);
    attempt().or_else(|_| apt(&["update"]).and_then(|()| attempt()))
}

/// The script that finds what keeps people from using a page. Only tests run it.
pub fn axe() -> Result<PathBuf> {
    Ok(npm("axe-core@4.14.2")?.join("axe-core/axe.min.js"))
}

/// Installs an npm package below the target directory, once, and returns its `node_modules`.
pub fn npm(package: &str) -> Result<PathBuf> {
    let dir: PathBuf = target_dir().join(package);
    if !dir.join("package-lock.json").is_file() {
        ensure(&[NPM])?;
        let install: Tool = Tool::new("npm").args(["install", "--ignore-scripts", "--no-audit", package, "--prefix"]);
        progress::during(&format!("install from npm: {package}"), |_| {
            install.arg(&dir).timeout(Duration::from_secs(600)).ok()
        })?;
    }
    Ok(dir.join("node_modules"))
}

fn missing(packages: &[Package]) -> Vec<&'static str> {
    let absent = packages
        .iter()
        .filter(|package| !present(package.proof))
        .map(|package| package.name);
    absent.collect::<BTreeSet<_>>().into_iter().collect()
}

fn present(proof: Proof) -> bool {
    match proof {
        Program(program) => {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let mut dirs: Vec<_> = std::env::split_paths(&path).collect();
            dirs.extend(["/usr/sbin".into(), "/sbin".into()]);
            dirs.iter().any(|dir| dir.join(program).is_file())
        }
        File(path) => Path::new(path).is_file(),
        PythonModule(module) => {
            let python: Tool = Tool::new("/usr/bin/python3");
            python.args(["-c", &format!("import {module}")]).ok().is_ok()
        }
    }
}

fn install(names: &[&str]) -> Result<()> {
    // A machine that has just booted may be installing its updates.
    let flags: &[&str] = &["--no-install-recommends", "-y", "-o", "DPkg::Lock::Timeout=300"];
    apt(&[&["install"][..], flags, names].concat())
}

fn apt(args: &[&str]) -> Result<()> {
    let mut command = Command::new("apt-get");
    command
        .args(["-qq", "-o", "Dpkg::Use-Pty=0"])
        .args(args)
        .env("DEBIAN_FRONTEND", "noninteractive");
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let status = command.status().context("cannot run apt-get; is this Debian?")?;
    ensure!(status.success(), "apt-get {} failed: {status}", args.join(" "));
    Ok(())
}
