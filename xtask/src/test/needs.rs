//! What checks need besides Cairn's own programs. All of it is installed before any test starts, because tests run without a network.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cairn_support::apt::{self, Package};
use cairn_support::go::{self, Group, Origin};
use cairn_support::releases::Release;
use cairn_support::steps::{Report, Steps};
use cairn_support::{caches, cargo, conda, progress};
use cairn_tests::previous;
use cairn_tests::vm::Kernel;

use super::check::Check;

/// Environment variables that tell a check where its needs are.
pub(super) type Variables = [Variable];
pub(super) type Variable = (&'static str, PathBuf);

/// Names cargo-deny's program.
pub(super) const DENY_VARIABLE: &str = "CAIRN_CARGO_DENY";
const DENY_VERSION: &str = "0.19.0";

/// Something that is installed, unpacked or built once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// NBD clients, filesystem tools and network tools.
    Clients,
    Valgrind,
    VirtualMachines,
    Initiators,
    Ganesha,
    Browser,
    Prometheus,
    Registry,
    Deny,
    CsiSanity,
    S3,
    Kubernetes,
    PreviousRelease,
    FakeTime,
    ObjectStores,
    KeyServices,
}

const CLIENTS: [Package; 16] = [
    apt::BTRFS_PROGS,
    apt::CURL,
    apt::E2FSPROGS,
    apt::FIO,
    apt::GCC,
    apt::IPROUTE,
    apt::LIBNBD,
    apt::MOUNT,
    apt::NFTABLES,
    apt::OPENSSL,
    apt::PYTHON_LIBNBD,
    apt::QEMU,
    apt::RSYNC,
    apt::UTIL_LINUX,
    apt::XFSPROGS,
    apt::XZ,
];

impl Need {
    const fn title(self) -> &'static str {
        match self {
            Self::Clients => "clients and tools",
            Self::Valgrind => "Valgrind",
            Self::VirtualMachines => "QEMU and kernels",
            Self::Initiators => "iSCSI initiators",
            Self::Ganesha => "NFS-Ganesha",
            Self::Browser => "a browser",
            Self::Prometheus => "Prometheus",
            Self::Registry => "a registry",
            Self::Deny => "cargo-deny",
            Self::CsiSanity => "csi-sanity",
            Self::S3 => "an S3 server",
            Self::Kubernetes => "Kubernetes",
            Self::PreviousRelease => "the previous release",
            Self::FakeTime => "libfaketime",
            Self::ObjectStores => "MinIO, SeaweedFS and Azurite",
            Self::KeyServices => "Vault and Moto",
        }
    }

    const fn packages(self) -> &'static [Package] {
        match self {
            Self::Clients => &CLIENTS,
            Self::Valgrind => &[apt::VALGRIND],
            Self::VirtualMachines => &[apt::BUSYBOX, apt::KMOD, apt::QEMU_SYSTEM, apt::SOCAT],
            Self::Initiators => &[apt::LIBISCSI, apt::QEMU_ISCSI],
            Self::Ganesha => &[apt::RSYNC],
            Self::Browser => &[apt::CHROMIUM],
            Self::Registry => &[apt::SKOPEO],
            Self::Kubernetes => &[apt::BUSYBOX, apt::CA_CERTIFICATES, apt::RUNC, apt::SOCAT],
            Self::FakeTime => &[apt::FAKETIME],
            Self::Prometheus
            | Self::Deny
            | Self::CsiSanity
            | Self::S3
            | Self::PreviousRelease
            | Self::ObjectStores
            | Self::KeyServices => &[],
        }
    }

    /// `None` if it exists only on conda-forge, and this machine gets nothing from there.
    fn provide(self) -> Result<Option<Vec<Variable>>> {
        apt::ensure(self.packages())?;
        let title: &str = self.title();
        Ok(Some(match self {
            Self::Clients | Self::Valgrind | Self::FakeTime => Vec::new(),
            Self::PreviousRelease => vec![(previous::DIR_VARIABLE, Release::of(previous::COMMIT)?.programs()?)],
            Self::ObjectStores => match conda::required(&["minio-server", "seaweedfs", "nodejs"])? {
                Some(programs) => vec![in_path([programs, apt::npm("azurite@3")?.join(".bin")])?],
                None => return Ok(None),
            },
            Self::KeyServices => match conda::required(&["vault", "moto"])? {
                Some(programs) => vec![in_path([programs])?],
                None => return Ok(None),
            },
            Self::VirtualMachines => {
                progress::during(title, |_| Kernel::Stock.fetch().and(Kernel::Newer.fetch())).map(|()| Vec::new())?
            }
            Self::Initiators => vec![("CAIRN_INITIATOR", progress::during(title, |_| apt::initiator())?)],
            Self::Ganesha => progress::during(title, |_| cairn_tests::debian::ganesha()).map(|_| Vec::new())?,
            Self::Browser => vec![("CAIRN_AXE", progress::during(title, |_| apt::axe())?)],
            Self::Prometheus => progress::during(title, |_| {
                Ok(vec![
                    ("CAIRN_PROMETHEUS", apt::of_prometheus("prometheus")?),
                    ("CAIRN_PROMTOOL", apt::of_prometheus("promtool")?),
                ])
            })?,
            Self::Registry => vec![("CAIRN_REGISTRY_SERVER", progress::during(title, |_| apt::registry())?)],
            Self::Deny => vec![(DENY_VARIABLE, deny()?)],
            Self::CsiSanity => progress::during(title, |_| cairn_tests::go::csi_sanity()).map(|_| Vec::new())?,
            Self::S3 => progress::during(title, |_| cairn_tests::s3::program()).map(|_| Vec::new())?,
            Self::Kubernetes => {
                go::ensure_built(&[Group::Sidecars], Origin::Modules)?;
                vec![(
                    "CAIRN_HELM",
                    go::ensure_built(&[Group::Cluster], Origin::Packages)?.join("helm"),
                )]
            }
        }))
    }
}

/// `PATH` with these folders in front.
fn in_path(folders: impl IntoIterator<Item = PathBuf>) -> Result<Variable> {
    let path: OsString = env::var_os("PATH").unwrap_or_default();
    Ok((
        "PATH",
        env::join_paths(folders.into_iter().chain(env::split_paths(&path)))?.into(),
    ))
}

/// What each need that did not fail has provided.
#[derive(Debug, Default)]
pub(super) struct Provided(BTreeMap<Need, Option<Vec<Variable>>>);

impl Provided {
    /// Meets the remaining needs of these checks, a step for each.
    pub(super) fn extend(&mut self, steps: &mut Steps, checks: &[&Check]) {
        let needs = checks.iter().flat_map(|check| check.needs);
        for need in BTreeSet::from_iter(needs.filter(|need| !self.0.contains_key(need))) {
            steps.run(&format!("install {}", need.title()), || {
                Ok(match self.0.entry(*need).or_insert(need.provide()?) {
                    Some(_) => Report::Passed,
                    None => Report::Skipped("that takes micromamba and conda-forge".to_owned()),
                })
            });
        }
    }

    /// Why the check cannot run on this machine, if it cannot.
    pub(super) fn lacking(&self, check: &Check) -> Option<String> {
        let need: &Need = check.needs.iter().find(|need| self.0.get(need) == Some(&None))?;
        Some(format!("it needs {}", need.title()))
    }

    /// Fails if one of the check's needs could not be met.
    pub(super) fn variables(&self, check: &Check) -> Result<Vec<Variable>> {
        let mut all: Vec<Variable> = Vec::new();
        for need in check.needs {
            all.extend_from_slice(
                self.0
                    .get(need)
                    .and_then(Option::as_ref)
                    .with_context(|| format!("it needs {}, whose installation failed", need.title()))?,
            );
        }
        Ok(all)
    }
}

/// The value of the variable `name`.
pub(super) fn find<'a>(variables: &'a Variables, name: &str) -> Result<&'a Path> {
    let found: Option<&Variable> = variables.iter().find(|(key, _)| *key == name);
    Ok(&found
        .with_context(|| format!("no need of this check provides {name}"))?
        .1)
}

fn deny() -> Result<PathBuf> {
    if let Some(programs) = conda::programs(&[&format!("cargo-deny={DENY_VERSION}")])? {
        return Ok(programs.join("cargo-deny"));
    }
    let prefix: PathBuf = caches()?.join(format!("cargo-deny-{DENY_VERSION}"));
    let program: PathBuf = prefix.join("bin/cargo-deny");
    if !program.exists() {
        // It reads a few files once; optimising it would take far longer than it could ever save.
        let mut command: Command = cargo::command();
        command
            .args([
                "install",
                "cargo-deny",
                "--locked",
                "--debug",
                "--version",
                DENY_VERSION,
                "--root",
            ])
            .arg(prefix);
        command.env("CARGO_PROFILE_DEV_DEBUG", "false");
        cargo::run("build cargo-deny from source", &mut command)?;
    }
    Ok(program)
}
