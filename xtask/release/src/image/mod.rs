//! `cargo xtask image`: Cairn's container image, written without a container engine.
//!
//! It holds Cairn's programs, Kubernetes' storage sidecars, and Debian's tools for filesystems and mounts with the libraries that they
//! load. Every pod of Cairn runs from it, so a node fetches it once. The image for shared filesystems has one more layer.

mod debian;
mod elf;
pub mod ganesha;
mod inventory;
mod system;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_support::apt::{
    self, BTRFS_PROGS, CA_CERTIFICATES, E2FSPROGS, GCC, MOUNT, Package, RSYNC, UTIL_LINUX, XFSPROGS,
};
use cairn_support::go::{self, Group};
use cairn_support::{cargo, progress, root, target_dir};
use cairn_tests::Tool;
use clap::{Args, ValueEnum};

use crate::oci::{Image, Layer};
use crate::push;
pub use inventory::Inventory;
pub use system::System;

/// What the chart calls the image.
pub const NAME: &str = concat!("localhost/cairn:", env!("CARGO_PKG_VERSION"));
/// Cairn's packages and the program of each.
pub const OWN: [(&str, &str); 4] = [
    ("cairn-engine", "cairn-engine"),
    ("cairn-csi", "cairn-csi"),
    ("cairn-operator", "cairn-operator"),
    ("cairn-cli", "cairn"),
];
/// Debian's programs that volumes and their migration need.
const TOOLS: [&str; 16] = [
    "mkfs.ext4",
    "e2fsck",
    "resize2fs",
    "mkfs.xfs",
    "xfs_repair",
    "xfs_growfs",
    "xfs_io",
    "mkfs.btrfs",
    "btrfs",
    "fstrim",
    "blkid",
    "blkdiscard",
    "mount",
    "umount",
    "losetup",
    "rsync",
];
/// The packages that provide the image's tools and the CA certificates.
pub const PACKAGES: [Package; 7] = [
    BTRFS_PROGS,
    CA_CERTIFICATES,
    E2FSPROGS,
    MOUNT,
    RSYNC,
    UTIL_LINUX,
    XFSPROGS,
];
/// Where Cairn's programs and the sidecars are in the image.
const PROGRAMS: &str = "usr/local/bin";
/// Where the chart's snapshot controller finds its CRDs.
const SNAPSHOT_CRDS: &str = "usr/share/cairn/snapshot-crds";

/// What `cargo xtask image` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask image --output cairn.tar\n  ctr --namespace k8s.io images import cairn.tar\n  \
    kind load image-archive cairn.tar\n  k3s ctr images import cairn.tar\n  \
    cargo xtask image --push registry.example.com/storage/cairn:0.2.0"
)]
pub struct Options {
    /// The archive to write, in OCI layout. [default: cairn-image.tar in the target directory]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Writes the image's files into a new directory instead, as the Dockerfile does.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["output", "push"])]
    unpack: Option<PathBuf>,
    /// How Cairn's programs are built.
    #[arg(long, value_enum, default_value_t = Profile::Release)]
    profile: Profile,
    /// Pushes the image to a registry as well. CAIRN_REGISTRY_USER and CAIRN_REGISTRY_PASSWORD say as whom.
    #[arg(long, value_name = "HOST/NAME:TAG", value_parser = push::parse_destination)]
    push: Option<String>,
    /// Writes the image for shared filesystems, which also has NFS-Ganesha. Its tag ends in -nfs.
    #[arg(long)]
    nfs: bool,
    /// Prints the packages that the image holds parts of, with their versions and licences.
    #[arg(long)]
    list: bool,
}

/// Cargo's profile for what goes into the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// For use
    Release,
    /// For tests: built sooner, and slower
    Dev,
}

/// Writes the image and says how it is called.
pub fn run(options: &Options) -> Result<()> {
    let output = options.output.clone().unwrap_or_else(|| {
        target_dir().join(if options.nfs {
            "cairn-image-nfs.tar"
        } else {
            "cairn-image.tar"
        })
    });
    if options.push.is_some() {
        push::install()?;
    }
    let inventory: Inventory = match &options.unpack {
        Some(directory) => unpack(options.profile, options.nfs, directory)?,
        None => build_variant(options.profile, options.nfs, &output)?,
    };
    if options.list {
        inventory.print();
    }
    match &options.push {
        Some(destination) => push::archive(&output, destination),
        None => Ok(()),
    }
}

/// Builds everything that belongs into the image and writes it to `output`.
pub fn build(profile: Profile, output: &Path) -> Result<Inventory> {
    build_variant(profile, false, output)
}

/// As [`build`], but writes the image for shared filesystems if `has_nfs` is set.
pub fn build_variant(profile: Profile, has_nfs: bool, output: &Path) -> Result<Inventory> {
    build_and_store(profile, has_nfs, output, |image| image.write(output))
}

fn unpack(profile: Profile, has_nfs: bool, directory: &Path) -> Result<Inventory> {
    fs::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    build_and_store(profile, has_nfs, directory, |image| {
        image.layers.iter().try_for_each(|layer| layer.unpack(directory))?;
        Ok("unpacked".to_owned())
    })
}

/// `store` returns what is to be said of the result.
fn build_and_store(
    profile: Profile,
    has_nfs: bool,
    output: &Path,
    store: impl FnOnce(&Image) -> Result<String>,
) -> Result<Inventory> {
    apt::ensure(&[&PACKAGES[..], &[GCC]].concat())?;
    let sidecars = go::ensure_built(&[Group::Sidecars], go::Origin::Modules)?;
    let own = build_own(profile)?;
    let suffix: &str = if has_nfs { ganesha::SUFFIX } else { "" };
    progress::during(&format!("{NAME}{suffix} in {}", output.display()), |activity| {
        let (mut image, mut inventory) = assemble(&Parts {
            system: &System::host(),
            sidecars: &sidecars,
            own: &own,
            source: root(),
            target: &format!("{}-unknown-linux-gnu", std::env::consts::ARCH),
            version: env!("CARGO_PKG_VERSION"),
        })?;
        if has_nfs {
            inventory.merge(ganesha::add(
                &mut image,
                &System::open(&cairn_tests::debian::ganesha()?)?,
            )?);
        }
        activity.say(&store(&image)?);
        Ok(inventory)
    })
}

/// Builds Cairn's programs and says where they are.
fn build_own(profile: Profile) -> Result<PathBuf> {
    strip(&match profile {
        Profile::Release => {
            let packages = OWN.iter().flat_map(|(package, _)| ["--package", package]);
            cargo::build_release("Cairn's programs", &Vec::from_iter(packages.chain(["--bins"])))?
        }
        Profile::Dev => cargo::build(&OWN.map(|(_, program)| program))?,
    })
}

/// Copies Cairn's programs without their tables of source lines, which are larger than the programs; the names of functions stay.
fn strip(built: &Path) -> Result<PathBuf> {
    let dir = built.join("image");
    fs::create_dir_all(&dir)?;
    for (_, program) in OWN {
        let output = dir.join(program);
        Tool::new("strip")
            .arg("--strip-debug")
            .arg("-o")
            .arg(output)
            .arg(built.join(program))
            .ok()?;
    }
    Ok(dir)
}

/// Adds programs of this machine's Debian, with the libraries that they load.
pub fn add_programs(layer: &mut Layer, names: &[&str]) -> Result<()> {
    let system = System::host();
    let mut libraries = elf::Libraries::find(&system)?;
    for name in names {
        debian::add_program(layer, name, &mut libraries)?;
    }
    Ok(())
}

/// What the image for one architecture is put together from.
pub(crate) struct Parts<'a> {
    pub(crate) system: &'a System,
    /// The folders with the sidecars and with Cairn's programs.
    pub(crate) sidecars: &'a Path,
    pub(crate) own: &'a Path,
    /// The tree that those were built from, and Rust's target.
    pub(crate) source: &'a Path,
    pub(crate) target: &'a str,
    pub(crate) version: &'a str,
}

/// The image, and what it is made of. What changes with each build of Cairn is a layer of its own, the last one.
pub(crate) fn assemble(parts: &Parts<'_>) -> Result<(Image, Inventory)> {
    let Parts {
        system,
        sidecars,
        own,
        source,
        target,
        version,
    } = *parts;
    let mut inventory = Inventory::default();
    let mut base = base();
    let mut libraries = elf::Libraries::find(system)?;
    for tool in TOOLS {
        let files = debian::add_program(&mut base, tool, &mut libraries)?;
        inventory.add_debian(system, &files)?;
    }
    inventory.add_debian(system, &[debian::add_authorities(&mut base, system)?])?;
    for program in go::sidecars() {
        base.program(Path::new(PROGRAMS).join(program), sidecars.join(program));
        inventory.add_go(&sidecars.join(program))?;
    }
    for path in go::snapshot_definitions(source)? {
        base.text(
            Path::new(SNAPSHOT_CRDS).join(path.file_name().unwrap_or_default()),
            fs::read(&path)?,
        );
    }
    let mut top = Layer::default();
    for (package, program) in OWN {
        let path = own.join(program);
        top.program(Path::new(PROGRAMS).join(program), &path);
        inventory.add_debian(system, &libraries.add(&mut base, &path)?)?;
        inventory.add_rust(source, target, package)?;
    }
    inventory.write(&mut top, "usr/share/doc/cairn")?;
    let image = Image {
        names: vec![NAME.to_owned()],
        entrypoint: Vec::new(),
        labels: vec![
            ("org.opencontainers.image.title", "Cairn".to_owned()),
            ("org.opencontainers.image.version", version.to_owned()),
            (
                "org.opencontainers.image.licenses",
                env!("CARGO_PKG_LICENSE").to_owned(),
            ),
        ],
        layers: vec![base, top],
    };
    Ok((image, inventory))
}

/// The folders and files that programs expect to find on any Debian.
fn base() -> Layer {
    let mut layer = Layer::default();
    for name in ["bin", "sbin", "lib", "lib64"] {
        layer.link(name, format!("usr/{name}"));
        layer.dir(format!("usr/{name}"), 0o755);
    }
    for dir in ["dev", "proc", "sys", "run", "var/lib/cairn", "etc", "root"] {
        layer.dir(dir, 0o755);
    }
    layer.dir("tmp", 0o1777);
    layer.link("var/run", "/run");
    layer.link("etc/mtab", "/proc/self/mounts");
    layer.text(
        "etc/passwd",
        "root:x:0:0:root:/root:/sbin/nologin\nnobody:x:65534:65534:nobody:/:/sbin/nologin\n",
    );
    layer.text("etc/group", "root:x:0:\nnogroup:x:65534:\n");
    layer.text("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");
    layer
}
