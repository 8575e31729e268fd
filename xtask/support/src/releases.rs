//! Earlier releases, each built from its commit once on a machine, and kept.
//!
//! Every result gets its name last, by a rename, so a build that was cut off goes on next time.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use cairn_tests::{Tool, previous};

use crate::{cargo, paths, root};

const PROGRAMS: [&str; 3] = ["cairn-engine", "cairn", "cairn-csi"];

/// A release whose source is unpacked. No other process builds it while this value lives.
#[derive(Debug)]
pub struct Release {
    commit: String,
    dir: PathBuf,
    _lock: File,
}

impl Release {
    /// The release at a git revision.
    pub fn of(revision: &str) -> Result<Self> {
        let commit: String = resolve(revision)?;
        let dir: PathBuf = previous::dir_of(&commit)?;
        let release: Self = Self {
            _lock: paths::lock(&dir)?,
            commit,
            dir,
        };
        if !release.source().exists() {
            let [archive, unfinished]: [PathBuf; 2] = ["source.tar", "source.part"].map(|name| release.dir.join(name));
            fs::create_dir_all(&unfinished)?;
            git()
                .args(["archive", "--output"])
                .arg(&archive)
                .arg(&release.commit)
                .ok()?;
            Tool::new("tar")
                .args(["--extract", "--touch", "--file"])
                .arg(&archive)
                .dir(&unfinished)
                .ok()?;
            fs::remove_file(archive)?;
            fs::rename(unfinished, release.source())?;
        }
        Ok(release)
    }

    /// Its source tree.
    pub fn source(&self) -> PathBuf {
        self.dir.join(previous::SOURCE)
    }

    /// The folder with its engine, command and CSI driver, in its development profile.
    pub fn programs(&self) -> Result<PathBuf> {
        let programs: PathBuf = self.dir.join(previous::PROGRAMS);
        if !programs.exists() {
            let title: String = format!("build release {:.7}, once on this machine", self.commit);
            cargo::run(&title, self.cargo().args(cargo::development_args(&PROGRAMS)))?;
            let unfinished: PathBuf = programs.with_extension("part");
            fs::create_dir_all(&unfinished)?;
            for name in PROGRAMS {
                fs::copy(self.target().join("debug").join(name), unfinished.join(name))?;
            }
            fs::rename(unfinished, &programs)?;
        }
        Ok(programs)
    }

    /// Its container image, written by its own tools. The build directory is not needed after that.
    pub fn image(&self) -> Result<PathBuf> {
        let image: PathBuf = self.dir.join("image.tar");
        if !image.exists() {
            self.programs()?;
            let unfinished: PathBuf = image.with_extension("part");
            let title: String = format!("build the image of release {:.7}, once on this machine", self.commit);
            cargo::run(
                &title,
                self.cargo()
                    .args(["xtask", "image", "--profile", "dev", "--output"])
                    .arg(&unfinished),
            )?;
            fs::rename(unfinished, &image)?;
            fs::remove_dir_all(self.target())?;
        }
        Ok(image)
    }

    fn target(&self) -> PathBuf {
        self.source().join("target")
    }

    fn cargo(&self) -> Command {
        let mut command: Command = cargo::command();
        command
            .current_dir(self.source())
            .env("CARGO_TARGET_DIR", self.target())
            .env("CARGO_INCREMENTAL", "0")
            .env_remove("CARGO_PROFILE_DEV_OPT_LEVEL");
        command
    }
}

/// The full id of a commit. One that is unpacked already needs no history.
fn resolve(revision: &str) -> Result<String> {
    if previous::dir_of(revision)?.join(previous::SOURCE).exists() {
        return Ok(revision.to_owned());
    }
    let find: Tool = git().args(["rev-parse", "--verify", &format!("{revision}^{{commit}}")]);
    let missing = || format!("this clone has no revision {revision}: if it is shallow, run `git fetch --unshallow`");
    Ok(find.ok().with_context(missing)?.stdout.trim().to_owned())
}

fn git() -> Tool {
    Tool::new("git").dir(root())
}
