//! `cargo xtask package`: a Debian package with the engine and the command, for machines without Kubernetes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, GCC};
use cairn_support::{product, progress, root, target_dir};
use cairn_tests::manual::{STANDALONE, UNINSTALL};
use cairn_tests::{Binaries, Tool};
use clap::Args;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PROGRAM: u32 = 0o755;
const TEXT: u32 = 0o644;

/// Files as they are here, where they go, and their modes.
const FILES: [(&str, &str, u32); 4] = [
    (
        include_str!("engine.service"),
        "usr/lib/systemd/system/cairn-engine.service",
        TEXT,
    ),
    (include_str!("engine.toml"), CONFIGURATION, TEXT),
    (include_str!("postinst"), "DEBIAN/postinst", PROGRAM),
    (include_str!("prerm"), "DEBIAN/prerm", PROGRAM),
];
/// The conffile: an upgrade keeps the administrator's changes to it.
const CONFIGURATION: &str = "etc/cairn/engine.toml";
/// Where each shell looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/cairn"),
    ("zsh", "usr/share/zsh/vendor-completions/_cairn"),
    ("fish", "usr/share/fish/vendor_completions.d/cairn.fish"),
];

/// What `cargo xtask package` takes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo xtask package\n  apt install ./target/cairn_*.deb")]
pub struct Options {
    /// The package to write. [default: cairn_VERSION_ARCHITECTURE.deb in the target directory]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Instead: packs the development build, and installs, uses and removes it on a throwaway copy of this machine.
    #[arg(long = "try", conflicts_with = "output")]
    trial: bool,
}

/// Builds the programs and writes the package.
pub fn run(options: &Options) -> Result<()> {
    apt::ensure(&[GCC])?;
    if options.trial {
        return test();
    }
    let binaries = product::build_release()?;
    let output = match &options.output {
        Some(output) => output.clone(),
        None => target_dir().join(format!("cairn_{VERSION}_{}.deb", architecture()?)),
    };
    progress::during(&output.display().to_string(), |_| write(&binaries, &output))
}

/// What a package is for.
pub(crate) struct Edition<'a> {
    pub(crate) version: &'a str,
    pub(crate) architecture: &'a str,
    /// The programs in it.
    pub(crate) programs: &'a Binaries,
    /// The time of its files.
    pub(crate) unix_s: u64,
    /// An archive with the licences of what they are made of.
    pub(crate) licences: Option<&'a Path>,
}

/// Writes a package of these programs, for this machine.
fn write(programs: &Binaries, output: &Path) -> Result<()> {
    write_edition(
        programs,
        &Edition {
            version: VERSION,
            architecture: &architecture()?,
            programs,
            unix_s: std::time::UNIX_EPOCH.elapsed()?.as_secs(),
            licences: None,
        },
        output,
    )
}

/// `binaries` run on this machine, and write the manual pages.
pub(crate) fn write_edition(binaries: &Binaries, edition: &Edition<'_>, output: &Path) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir: PathBuf = scratch.path().join("cairn");
    let put = |place: &str, content: &[u8], mode: u32| -> Result<()> {
        let path = dir.join(place);
        let parent = path.parent().context("a file in no folder")?;
        fs::create_dir_all(parent)?;
        fs::write(&path, content)?;
        Ok(fs::set_permissions(&path, fs::Permissions::from_mode(mode))?)
    };
    for (content, place, mode) in FILES {
        put(place, content.as_bytes(), mode)?;
    }
    for program in [&edition.programs.engine, &edition.programs.cli] {
        let name = program
            .file_name()
            .context("a program without a name")?
            .to_string_lossy();
        let place = format!("usr/bin/{name}");
        put(&place, &fs::read(program)?, PROGRAM)?;
        // What is left out says where in the source a crash was, for which the addresses are enough.
        if edition.architecture == architecture()? {
            Tool::new("strip").arg("--strip-debug").arg(dir.join(&place)).ok()?;
        }
    }
    for (shell, place) in COMPLETIONS {
        let script = Tool::new(&binaries.cli).args(["completions", shell]).ok()?.stdout;
        put(place, script.as_bytes(), TEXT)?;
    }
    let page = Tool::new(&binaries.engine).arg("--print-manual").ok()?.stdout;
    put("usr/share/man/man8/cairn-engine.8", page.as_bytes(), TEXT)?;
    let pages = dir.join("usr/share/man/man1");
    fs::create_dir_all(&pages)?;
    Tool::new(&binaries.cli).arg("manual").arg(&pages).ok()?;
    for folder in [pages, dir.join("usr/share/man/man8")] {
        for page in fs::read_dir(folder)? {
            Tool::new("gzip").args(["-9", "--no-name"]).arg(page?.path()).ok()?;
        }
    }
    put(
        "usr/share/doc/cairn/copyright",
        &fs::read(root().join("LICENSE"))?,
        TEXT,
    )?;
    if let Some(licences) = edition.licences {
        put("usr/share/doc/cairn/licences.tar.gz", &fs::read(licences)?, TEXT)?;
    }
    put("DEBIAN/conffiles", format!("/{CONFIGURATION}\n").as_bytes(), TEXT)?;
    put("DEBIAN/control", control(edition)?.as_bytes(), TEXT)?;
    // Harder compression saves a tenth, and takes half a minute.
    let build = Tool::new("dpkg-deb").args(["--root-owner-group", "-Zxz", "-z1", "--build"]);
    build
        .env("SOURCE_DATE_EPOCH", edition.unix_s.to_string())
        .arg(&dir)
        .arg(output)
        .ok()
        .map(drop)
}

fn control(edition: &Edition<'_>) -> Result<String> {
    // Older ones lack what the programs were linked against.
    let libc = Tool::new("dpkg-query")
        .args(["--show", "--showformat=${Version}", "libc6"])
        .ok()?
        .stdout;
    let libc = libc.split('-').next().unwrap_or_default();
    ensure!(!libc.is_empty(), "dpkg knows no libc6: is this Debian?");
    Ok(format!(
        "Package: cairn
Version: {}
Architecture: {}
Maintainer: The Cairn authors <cairn@localhost>
Depends: libc6 (>= {libc}), libgcc-s1
Section: admin
Priority: optional
Description: replicated block volumes on the local disks of your machines
 The storage engine with its systemd unit, and the cairn command. The manual begins with cairn(1).
",
        // For dpkg, only this sorts before the release itself.
        edition.version.replace('-', "~"),
        edition.architecture
    ))
}

fn architecture() -> Result<String> {
    Ok(Tool::new("dpkg")
        .arg("--print-architecture")
        .ok()?
        .stdout
        .trim()
        .to_owned())
}

/// Installs a package of the programs under test on a copy of this machine's root that is gone afterwards, and looks whether it works there.
fn test() -> Result<()> {
    let binaries = product::build_development()?;
    let package = target_dir().join("cairn-package-test.deb");
    write(&binaries, &package)?;
    let script = include_str!("try.sh");
    let tried = Tool::new("unshare").args(["--mount", "--propagation", "private", "sh", "-euc", script, "try"]);
    let install: String = STANDALONE.follow("Install without Kubernetes", |page| {
        page.skip("cargo xtask package", "the test packages the development build")?;
        page.command("apt install")
    })?;
    let uninstall: String = UNINSTALL.run("Uninstall without Kubernetes", |line| Ok(format!("{line}\n")))?;
    tried.arg(&package).args([install, uninstall]).ok()?;
    Ok(fs::remove_file(&package)?)
}
