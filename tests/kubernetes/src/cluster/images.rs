//! The images that every cluster needs, and bringing images to its nodes. There is no registry: what is imported is there, and
//! nothing else can be pulled.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_release::image;
use cairn_release::oci::{Image, Layer};
use cairn_support::{apt, target_dir};
use cairn_tests::Tool;

use super::settings::PAUSE;

/// Names of the image with busybox, for pods of tests and of people: a short one, and the one that Kubernetes' own suites use.
const BUSYBOX: [&str; 2] = [
    "docker.io/library/busybox:stable",
    "registry.k8s.io/e2e-test-images/busybox:1.37.0-1",
];
/// What pods of Kubernetes' storage suite run for its `dd`, which is GNU's.
const GNU: &str = "registry.k8s.io/e2e-test-images/glibc-dns-testing:2.0.0";
/// What else they run. Of nginx they use a shell and `ls`.
const SUITE: [&str; 2] = [
    "registry.k8s.io/e2e-test-images/agnhost:2.66.1",
    "registry.k8s.io/e2e-test-images/nginx:1.15-4",
];
/// Debian's static busybox.
const PROGRAM: &str = "/bin/busybox";

/// Writes an image of one layer.
fn write(path: &Path, names: &[&str], entrypoint: &[&str], layer: Layer) -> Result<()> {
    let owned = |words: &[&str]| -> Vec<String> { words.iter().map(|word| (*word).to_owned()).collect() };
    let image = Image {
        names: owned(names),
        entrypoint: owned(entrypoint),
        labels: Vec::new(),
        layers: vec![layer],
    };
    image.write(path).map(drop)
}

/// The files of an image with busybox's commands.
fn busybox() -> Result<Layer> {
    let mut layer = Layer::default();
    layer.program("bin/busybox", PROGRAM);
    let commands = Tool::new(PROGRAM).arg("--list").ok()?.stdout;
    // A link of busybox to itself would take the program's place.
    for command in commands.lines().filter(|command| *command != "busybox") {
        layer.link(Path::new("bin").join(command), "busybox");
    }
    layer.dir("tmp", 0o1777);
    layer.text("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n");
    layer.text("etc/group", "root:x:0:\n");
    Ok(layer)
}

/// Writes the images that pods of Kubernetes' storage suite run, one of them around its helper `agnhost`, and says where they are.
pub(crate) fn write_suite(dir: &Path, agnhost: &Path) -> Result<[PathBuf; 2]> {
    let paths = ["suite", "gnu"].map(|name| dir.join(format!("cairn-image-{name}.tar")));
    let mut gnu = busybox()?;
    // Busybox' shell prefers its own commands to all others.
    for name in ["lib", "lib64"] {
        gnu.link(name, format!("usr/{name}"));
        gnu.dir(format!("usr/{name}"), 0o755);
    }
    image::add_programs(&mut gnu, &["dash", "dd"])?;
    gnu.link("bin/sh", "/usr/bin/dash");
    gnu.link("bin/dd", "/usr/bin/dd");
    write(&paths[1], &[GNU], &["/bin/sh"], gnu)?;
    let mut layer = busybox()?;
    layer.program("agnhost", agnhost);
    write(&paths[0], &SUITE, &["/agnhost"], layer)?;
    Ok(paths)
}

/// The folder of Debian's newest PostgreSQL, below the root that has it. Its name is the major version.
fn postgres_home() -> Result<String> {
    let newest: Tool = Tool::new("sh").args(["-ec", "ls -dv usr/lib/postgresql/* | tail -1"]);
    Ok(newest.dir(&apt::postgres_root()?).ok()?.stdout.trim().to_owned())
}

/// The second name of the image `postgres:test`. Database operators take the version from the tag.
pub(crate) fn postgres_by_version() -> Result<String> {
    Ok(postgres_home()?.replace("usr/lib/postgresql/", "docker.io/library/postgres:"))
}

/// Writes the image `postgres:test`, with Debian's PostgreSQL in `/postgres`, and says where it is.
pub(crate) fn write_postgres() -> Result<PathBuf> {
    let root: PathBuf = apt::postgres_root()?;
    let list = |line: &str| {
        Tool::new("sh")
            .args(["-ec", line])
            .dir(&root)
            .ok()
            .map(|ran| ran.stdout)
    };
    let mut layer: Layer = busybox()?;
    let home: String = postgres_home()?;
    let programs: String = [
        "bin/initdb",
        "bin/postgres",
        "bin/pg_ctl",
        "bin/psql",
        "bin/pg_basebackup",
        "bin/pg_controldata",
        "bin/pg_isready",
        "bin/pg_rewind",
        "lib/libpqwalreceiver.so",
        "lib/plpgsql.so",
        "lib/dict_snowball.so",
    ]
    .map(|file| format!("{home}/{file}"))
    .join(" ");
    for file in list(&format!(
        "find -L {programs} usr/share/postgresql -type f ! -path '*/man/*'"
    ))?
    .lines()
    {
        layer.program(file, root.join(file));
    }
    let needed: String = list(&format!(
        "LD_LIBRARY_PATH=$PWD/usr/lib/$(uname -m)-linux-gnu ldd {programs}"
    ))?;
    for line in needed.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            [name, "=>", path, _] => layer.program(format!("usr/lib/{name}"), path),
            [loader, _] if loader.starts_with('/') => layer.program(&loader[1..], loader),
            _ => {}
        }
    }
    layer.link("postgres", format!("/{home}/bin"));
    layer.link("usr/local/bin", format!("/{home}/bin"));
    layer.text("etc/passwd", "postgres:x:999:999::/tmp:/bin/sh\n");
    layer.dir("var/run/postgresql", 0o1777);
    layer.dir("usr/share/zoneinfo", 0o755);
    let names: [&str; 2] = ["docker.io/library/postgres:test", &postgres_by_version()?];
    let path: PathBuf = target_dir().join("cairn-image-postgres.tar");
    write(&path, &names, &["/bin/sh"], layer)?;
    Ok(path)
}

/// Writes the images that every cluster has, and says where they are.
pub(crate) fn write_own(dir: &Path) -> Result<Vec<PathBuf>> {
    let layer = busybox()?;
    // The shell waits for whatever child there is, so orphans of a shared process namespace are buried.
    let pause = ["/bin/busybox", "sh", "-c", "while :; do sleep 1000000; done"];
    let paths: [PathBuf; 2] = ["pause.tar", "busybox.tar"].map(|file| dir.join(file));
    write(&paths[0], &[PAUSE], &pause, layer.clone())?;
    write(&paths[1], &BUSYBOX, &["/bin/sh"], layer)?;
    Ok(paths.into())
}

/// Imports an archive; `ctr` runs containerd's client where its socket is.
pub(crate) fn import(archive: &Path, ctr: impl Fn() -> Tool) -> Result<()> {
    ctr()
        .args("--namespace k8s.io images import --local --discard-unpacked-layers".split(' '))
        .arg(archive)
        .ok()
        .with_context(|| format!("cannot import {}", archive.display()))?;
    Ok(())
}
