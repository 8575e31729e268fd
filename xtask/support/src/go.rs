//! Kubernetes' programs and its storage sidecars: built from pinned Go modules or taken from packages, once a machine, and kept in a
//! cache that outlives the clone.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cairn_tests::Tool;
use cairn_tests::go::{QUICKLY, VARIABLES};
use clap::ValueEnum;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{caches, conda, hex, paths, progress, root};

/// Where the modules are in the tree.
const MODULES: &str = "tests/kubernetes/tools";
/// Velero's module. It is apart from the others, so that a change of either builds nothing of the other.
const VELERO_MODULE: &str = "tests/kubernetes/velero";
/// CloudNativePG's, likewise.
const CLOUDNATIVE_PG_MODULE: &str = "tests/kubernetes/cloudnative-pg";
/// What the programs say of themselves. Helm refuses charts that ask for a version if this one is missing.
const KUBERNETES_VERSION: &str = "v1.37.3";
/// How many bytes of the hash name the folder.
const HASH_BYTES: usize = 8;

/// Kubernetes as conda-forge has it. It is an older release than the modules', so between them two releases are tested.
const PACKAGES: [&str; 4] = [
    "kubernetes-client=1.34.3",
    "kubernetes-helm=4.2.0",
    "kubernetes-node=1.34.3",
    "kubernetes-server=1.34.3",
];
/// The programs that are taken from those packages.
const PACKAGED: [&str; 7] = [
    "helm",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-proxy",
    "kube-scheduler",
    "kubectl",
    "kubelet",
];

/// Where a cluster's Kubernetes comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Packages if the machine can install them, which spares a third of the build; else the modules.
    Packages,
    /// The pinned modules, which Kubernetes' own suite is built from too.
    Modules,
}

/// Programs that are built together, when something first needs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Group {
    /// What a cluster runs, kubectl and Helm
    Cluster,
    /// Kubernetes' storage sidecars and snapshot controller, which Cairn's image holds
    Sidecars,
    /// Kubernetes' own suite for storage drivers
    Suites,
}

/// A program and the package that it is built from.
struct Program {
    name: &'static str,
    package: &'static str,
}

const fn program(name: &'static str, package: &'static str) -> Program {
    Program { name, package }
}

/// Packages of one module, built by one call.
struct Batch {
    module: &'static str,
    programs: &'static [Program],
}

const SNAPSHOT_CONTROLLER: Program = program(
    "snapshot-controller",
    "github.com/kubernetes-csi/external-snapshotter/v8/cmd/snapshot-controller",
);

const CLUSTER: [Batch; 2] = [
    Batch {
        module: "runtime",
        programs: &[
            program("containerd", "github.com/containerd/containerd/v2/cmd/containerd"),
            program(
                "containerd-shim-runc-v2",
                "github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2",
            ),
            program("ctr", "github.com/containerd/containerd/v2/cmd/ctr"),
            program(
                "host-local",
                "github.com/containernetworking/plugins/plugins/ipam/host-local",
            ),
            program(
                "loopback",
                "github.com/containernetworking/plugins/plugins/main/loopback",
            ),
            program("ptp", "github.com/containernetworking/plugins/plugins/main/ptp"),
        ],
    },
    Batch {
        module: "kubernetes",
        programs: &[
            program("changed-blocks", "./changed-blocks"),
            program("dns", "./dns"),
            program("etcd", "go.etcd.io/etcd/server/v3"),
            program("helm", "helm.sh/helm/v4/cmd/helm"),
            program("kube-apiserver", "k8s.io/kubernetes/cmd/kube-apiserver"),
            program(
                "kube-controller-manager",
                "k8s.io/kubernetes/cmd/kube-controller-manager",
            ),
            program("kube-proxy", "k8s.io/kubernetes/cmd/kube-proxy"),
            program("kube-scheduler", "k8s.io/kubernetes/cmd/kube-scheduler"),
            program("kubectl", "k8s.io/kubernetes/cmd/kubectl"),
            program("kubelet", "k8s.io/kubernetes/cmd/kubelet"),
            SNAPSHOT_CONTROLLER,
        ],
    },
];

const SIDECARS: [Batch; 1] = [Batch {
    module: "kubernetes",
    programs: &[
        program(
            "csi-attacher",
            "github.com/kubernetes-csi/external-attacher/v4/cmd/csi-attacher",
        ),
        program(
            "csi-provisioner",
            "github.com/kubernetes-csi/external-provisioner/v6/cmd/csi-provisioner",
        ),
        program(
            "csi-resizer",
            "github.com/kubernetes-csi/external-resizer/v2/cmd/csi-resizer",
        ),
        program(
            "csi-snapshot-metadata",
            "github.com/kubernetes-csi/external-snapshot-metadata/cmd/csi-snapshot-metadata",
        ),
        program(
            "csi-snapshotter",
            "github.com/kubernetes-csi/external-snapshotter/v8/cmd/csi-snapshotter",
        ),
        SNAPSHOT_CONTROLLER,
    ],
}];

const SUITES: [Batch; 1] = [Batch {
    module: "kubernetes",
    programs: &[program("agnhost", "k8s.io/kubernetes/test/images/agnhost")],
}];

const VELERO: [Program; 2] = [
    program("velero", "github.com/vmware-tanzu/velero/cmd/velero"),
    program(
        "velero-plugin-for-aws",
        "github.com/vmware-tanzu/velero-plugin-for-aws/velero-plugin-for-aws",
    ),
];

const CLOUDNATIVE_PG: [Program; 1] = [program(
    "manager",
    "github.com/cloudnative-pg/cloudnative-pg/cmd/manager",
)];

impl Group {
    fn batches(self) -> &'static [Batch] {
        match self {
            Self::Cluster => &CLUSTER,
            Self::Sidecars => &SIDECARS,
            Self::Suites => &SUITES,
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Cluster => "Kubernetes' programs",
            Self::Sidecars => "the storage sidecars",
            Self::Suites => "the suite for storage drivers",
        }
    }

    /// Packages whose tests are a program of their own.
    fn tests(self) -> &'static [Program] {
        const E2E: [Program; 1] = [program("e2e.test", "./e2e")];
        if self == Self::Suites { &E2E } else { &[] }
    }
}

/// The definitions of snapshots, which a cluster has to be given, in the folder of its programs.
pub const DEFINITIONS: &str = "definitions";

/// Takes them from the modules that the snapshot controller and the sidecars are built with.
fn copy_definitions(dir: &Path) -> Result<()> {
    let to = dir.join(DEFINITIONS);
    if to.exists() {
        return Ok(());
    }
    let partial: PathBuf = dir.join("definitions.partial");
    fs::create_dir_all(&partial)?;
    let others: Vec<PathBuf> = definitions_of(root(), "external-snapshot-metadata/client")?;
    for path in [snapshot_definitions(root())?, others].concat() {
        fs::write(partial.join(path.file_name().unwrap_or_default()), fs::read(&path)?)?;
    }
    Ok(fs::rename(&partial, &to)?)
}

/// The CRDs of the snapshot controller that a source tree pins. It must have been built, so that Go has the module.
pub fn snapshot_definitions(source: &Path) -> Result<Vec<PathBuf>> {
    definitions_of(source, "external-snapshotter/client/v8")
}

fn definitions_of(source: &Path, module: &str) -> Result<Vec<PathBuf>> {
    let listed = go("kubernetes")
        .current_dir(source.join(MODULES).join("kubernetes"))
        .args([
            "list",
            "-m",
            "-f",
            "{{.Dir}}",
            &format!("github.com/kubernetes-csi/{module}"),
        ])
        .output()?;
    ensure!(
        listed.status.success(),
        "go knows no {module}: {}",
        String::from_utf8_lossy(&listed.stderr)
    );
    let from = Path::new(String::from_utf8(listed.stdout)?.trim()).join("config/crd");
    let mut paths: Vec<PathBuf> = paths::entries(&from)?;
    paths.retain(|path| !path.ends_with("kustomization.yaml"));
    Ok(paths)
}

/// The names of the storage sidecars.
pub fn sidecars() -> impl Iterator<Item = &'static str> {
    SIDECARS
        .iter()
        .flat_map(|batch| batch.programs)
        .map(|program| program.name)
}

/// The folder that holds all programs of these groups; what is missing is installed or built first.
pub fn ensure_built(groups: &[Group], origin: Origin) -> Result<PathBuf> {
    let may_use_packages: bool = origin == Origin::Packages && groups.contains(&Group::Cluster);
    let packaged: Option<PathBuf> = if may_use_packages {
        conda::programs(&PACKAGES)?
    } else {
        None
    };
    let mut dir: PathBuf = caches()?.join("kubernetes").join(hash(&root().join(MODULES))?);
    if packaged.is_some() {
        dir.set_extension(hex(&Sha256::digest(PACKAGES.join(" "))[..HASH_BYTES]));
    }
    // Two builds at once would only take twice as long.
    let _lock: File = paths::lock(&dir)?;
    if let Some(packaged) = packaged {
        // Copies, not links: a node sees this folder, but perhaps not the other.
        for name in PACKAGED.iter().filter(|name| !dir.join(name).exists()) {
            fs::copy(packaged.join(name), dir.join("partial.copy"))
                .with_context(|| format!("no package has {name}"))?;
            fs::rename(dir.join("partial.copy"), dir.join(name))?;
        }
    }
    for group in groups {
        let batches = group.batches().iter();
        let mut missing: Vec<(&Batch, Vec<&Program>)> = batches
            .map(|batch| (batch, absent(&dir, batch.programs)))
            .filter(|(_, programs)| !programs.is_empty())
            .collect();
        let tests = absent(&dir, group.tests());
        if missing.is_empty() && tests.is_empty() {
            continue;
        }
        check_go()?;
        let title = format!(
            "{} built from their Go modules (once a machine, up to 15 minutes)",
            group.title()
        );
        progress::during(&title, |activity| {
            for (batch, programs) in missing.drain(..) {
                build(&dir, go(batch.module), &[QUICKLY], &programs, activity)?;
            }
            tests.iter().try_for_each(|test| build_test(&dir, test, activity))
        })?;
    }
    if groups.contains(&Group::Cluster) {
        copy_definitions(&dir)?;
    }
    Ok(dir)
}

/// The folder that holds Velero and its plug-in for S3, which are built first if they are missing.
pub fn velero() -> Result<PathBuf> {
    ensure_apart("Velero", VELERO_MODULE, &VELERO)
}

/// CloudNativePG's operator, which is built first if it is missing, and the manifest that installs it.
pub fn cloudnative_pg() -> Result<(PathBuf, String)> {
    let dir: PathBuf = ensure_apart("CloudNativePG", CLOUDNATIVE_PG_MODULE, &CLOUDNATIVE_PG)?;
    let download: Tool = Tool::new("go").args(["mod", "download", "-json", "github.com/cloudnative-pg/cloudnative-pg"]);
    let module: Value = download.dir(&root().join(CLOUDNATIVE_PG_MODULE)).ok()?.json()?;
    let [source, version]: [&str; 2] = ["Dir", "Version"].map(|key| module[key].as_str().unwrap_or_default());
    let path: String = format!("{source}/releases/cnpg-{}.yaml", version.trim_start_matches('v'));
    let manifest: String = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    Ok((dir.join(CLOUDNATIVE_PG[0].name), manifest))
}

/// The folder with the programs of a module that only one test needs.
fn ensure_apart(title: &str, module: &str, programs: &'static [Program]) -> Result<PathBuf> {
    let module: PathBuf = root().join(module);
    let dir: PathBuf = caches()?.join(title.to_lowercase()).join(hash(&module)?);
    let _lock: File = paths::lock(&dir)?;
    let missing: Vec<&Program> = absent(&dir, programs);
    if !missing.is_empty() {
        check_go()?;
        let mut command: Command = Command::new("go");
        command.current_dir(module).envs(VARIABLES);
        progress::during(
            &format!("{title} built from its Go modules (once a machine)"),
            |activity| build(&dir, command, &[QUICKLY], &missing, activity),
        )?;
    }
    Ok(dir)
}

/// What a release builds the sidecars with. Any other Go fetches it.
const RELEASE_TOOLCHAIN: &str = "go1.27.5";

/// Builds the sidecars of a source tree for an architecture, into `dir`.
pub fn build_sidecars(source: &Path, architecture: &str, dir: &Path) -> Result<()> {
    check_go()?;
    progress::during(&format!("the storage sidecars for {architecture}"), |activity| {
        SIDECARS.iter().try_for_each(|batch| {
            let mut command: Command = go(batch.module);
            command
                .current_dir(source.join(MODULES).join(batch.module))
                .env("GOTOOLCHAIN", RELEASE_TOOLCHAIN)
                .env("GOARCH", architecture);
            build(dir, command, &[], &Vec::from_iter(batch.programs), activity)
        })
    })
}

fn absent(dir: &Path, programs: &'static [Program]) -> Vec<&'static Program> {
    programs
        .iter()
        .filter(|program| !dir.join(program.name).exists())
        .collect()
}

/// What the programs depend on: every file of the modules.
fn hash(modules: &Path) -> Result<String> {
    let mut files = Vec::new();
    let mut dirs = vec![modules.to_owned()];
    while let Some(dir) = dirs.pop() {
        for path in paths::entries(&dir)? {
            if path.is_dir() { &mut dirs } else { &mut files }.push(path);
        }
    }
    files.sort();
    let mut hasher = Sha256::new();
    for file in files {
        hasher.update(file.strip_prefix(modules)?.as_os_str().as_encoded_bytes());
        hasher.update([0]);
        hasher.update(Sha256::digest(fs::read(&file)?));
    }
    Ok(hex(&hasher.finalize()[..HASH_BYTES]))
}

fn check_go() -> Result<()> {
    let version = Command::new("go").arg("version").stdin(Stdio::null()).output();
    let is_there = version.is_ok_and(|output| output.status.success());
    ensure!(
        is_there,
        "Kubernetes is built with Go, and there is no `go` in the path: install 1.27 or newer from https://go.dev/dl"
    );
    Ok(())
}

fn build(
    dir: &Path,
    mut command: Command,
    more_flags: &[&str],
    programs: &[&Program],
    activity: &progress::Activity,
) -> Result<()> {
    // Programs appear in their place when they are whole.
    let partial = dir.join("partial");
    fs::create_dir_all(&partial)?;
    command
        .arg("build")
        .args(flags())
        .args(more_flags)
        .arg("-o")
        .arg(&partial);
    command.args(programs.iter().map(|program| program.package));
    run(command, activity)?;
    for program in programs {
        fs::rename(partial.join(built_name(program.package)), dir.join(program.name))
            .with_context(|| format!("go built no {}", program.name))?;
    }
    Ok(fs::remove_dir_all(&partial)?)
}

fn build_test(dir: &Path, test: &Program, activity: &progress::Activity) -> Result<()> {
    let partial = dir.join("partial.test");
    let mut command = go("kubernetes");
    command
        // To look for mistakes in other people's sources takes as long as all the rest.
        .args(["test", "-c", "-vet=off", QUICKLY])
        .args(flags())
        .arg("-o")
        .arg(&partial)
        .arg(test.package);
    run(command, activity)?;
    Ok(fs::rename(partial, dir.join(test.name))?)
}

/// How go names a program: after its package's folder, not after the major version that may follow.
fn built_name(package: &str) -> &str {
    let is_version = |part: &str| part.strip_prefix('v').is_some_and(|rest| rest.parse::<u32>().is_ok());
    package.rsplit('/').find(|part| !is_version(part)).unwrap_or(package)
}

fn go(module: &str) -> Command {
    let mut command = Command::new("go");
    command.current_dir(root().join(MODULES).join(module));
    command.envs(VARIABLES);
    command
}

/// Small, the same wherever they are built, and sure of their version.
fn flags() -> [String; 5] {
    let package = "k8s.io/component-base/version";
    let mut numbers = KUBERNETES_VERSION.trim_start_matches('v').split('.');
    let (major, minor) = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    [
        "-v".to_owned(),
        "-trimpath".to_owned(),
        "-ldflags".to_owned(),
        format!(
            "-s -w -X {package}.gitVersion={KUBERNETES_VERSION} -X {package}.gitMajor={major} -X {package}.gitMinor={minor}"
        ),
        "-mod=readonly".to_owned(),
    ]
}

/// Runs go and tells how many packages it has compiled; what else it says is shown if it fails.
fn run(mut command: Command, activity: &progress::Activity) -> Result<()> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot run go")?;
    let output = child.stderr.take().context("go has no output")?;
    let (mut packages, mut complaints) = (0, Vec::new());
    for line in BufReader::new(output).lines() {
        let line = line?;
        if line.starts_with("go: downloading") {
            activity.pass(&line);
        } else if line.contains(' ') || line.starts_with('#') {
            complaints.push(line);
        } else {
            packages += 1;
            activity.pass(&format!("{packages} packages compiled, now {line}"));
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "go failed: {status}\n{}", complaints.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_named_as_go_does() {
        assert_eq!(built_name("go.etcd.io/etcd/server/v3"), "server");
        assert_eq!(built_name("k8s.io/kubernetes/cmd/kubelet"), "kubelet");
        assert_eq!(built_name("./dns"), "dns");
    }

    #[test]
    fn every_change_of_a_module_has_a_folder_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/go.mod"), "module a\n").unwrap();
        let before = hash(dir.path()).unwrap();
        assert_eq!(hash(dir.path()).unwrap(), before);
        fs::write(dir.path().join("a/go.mod"), "module b\n").unwrap();
        assert_ne!(hash(dir.path()).unwrap(), before);
    }
}
