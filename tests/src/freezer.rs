//! A filesystem that can be frozen: writes to its files then hang in the kernel without an error, as they do on a dying disk.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::Tool;
use crate::command::system;

/// A process that waits on a frozen filesystem cannot be killed. So a shell outside this process's group has it, and thaws and unmounts
/// it when its input ends, however this process does.
const KEEPER: &str = r#"
PATH=$PATH:/usr/sbin:/sbin
trap '' PIPE INT HUP
mount -o loop "$1" "$2" && chmod 777 "$2" || exit
echo done
while read -r flag; do fsfreeze "$flag" "$2" && echo done || echo failed; done
fsfreeze --unfreeze "$2" 2>/dev/null
umount --lazy "$2"
"#;

/// An ext4 filesystem of its own, for as long as this lives. It needs root, or `sudo` without a password.
#[derive(Debug)]
pub struct Freezer {
    keeper: Child,
    answers: BufReader<ChildStdout>,
}

impl Freezer {
    /// Mounts one of this size, in a file beside the directory.
    pub fn mount(at: &Path, bytes: u64) -> Result<Self> {
        fs::create_dir_all(at)?;
        let image: PathBuf = at.with_extension("ext4");
        File::create(&image)?.set_len(bytes)?;
        Tool::new(system("mkfs.ext4"))
            .args(["-q", "-m", "0"])
            .arg(&image)
            .ok()?;
        let is_root: bool = nix::unistd::geteuid().is_root();
        let mut command: Command = Command::new(if is_root { "sh" } else { "sudo" });
        if !is_root {
            command.args(["--non-interactive", "sh"]);
        }
        command
            .args(["-c", KEEPER, "keeper"])
            .arg(&image)
            .arg(at)
            .process_group(0);
        let mut keeper: Child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let answers: BufReader<ChildStdout> = BufReader::new(keeper.stdout.take().context("no pipe")?);
        let mut freezer = Self { keeper, answers };
        freezer.hear().context("cannot mount a loop device, which needs root")?;
        Ok(freezer)
    }

    fn hear(&mut self) -> Result<()> {
        let mut answer: String = String::new();
        self.answers.read_line(&mut answer)?;
        ensure!(answer == "done\n", "the command has failed");
        Ok(())
    }

    fn tell(&mut self, flag: &str) -> Result<()> {
        writeln!(self.keeper.stdin.as_ref().context("no pipe")?, "{flag}")?;
        self.hear().with_context(|| format!("fsfreeze {flag}"))
    }

    /// No write ends from here on.
    pub fn freeze(&mut self) -> Result<()> {
        self.tell("--freeze")
    }

    /// They all do.
    pub fn thaw(&mut self) -> Result<()> {
        self.tell("--unfreeze")
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        // Waiting closes its input. It has said on standard error what it could not do.
        let _ = self.keeper.wait();
    }
}
