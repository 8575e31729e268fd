//! Runs rsync for names, new files, links, owners, modes, times, ACLs and extended attributes.

use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use super::{Progress, is_nfs};

fn rsync(source: &Path, target: &Path) -> Command {
    let mut command = Command::new("rsync");
    // With one X, rsync drops the attributes in which another rsync has stored owners and modes (`--fake-super`).
    command.args(["-aHAXXS", "--numeric-ids", "--delete-before", "--modify-window=-1"]);
    // The SELinux label is left out, since the container runtime relabels a volume for each pod.
    command.args(["--filter=-x security.selinux", "--filter=-x system.*"]);
    // XFS shows its ACLs a second time under these names. Deleting one from the target would delete the ACL.
    command.arg("--filter=-x trusted.SGI_ACL_*");
    // The file server of a shared filesystem ignores the times of symbolic links.
    if is_nfs(target) {
        command.arg("--omit-link-times");
    }
    command.arg(source.join("")).arg(target).stdin(Stdio::null());
    command
}

/// Runs rsync. While the source is in use (`is_live`), existing files are skipped, since rsync would copy each of them
/// in full.
pub(super) fn copy(source: &Path, target: &Path, is_live: bool, progress: Progress<'_>) -> io::Result<()> {
    let mut child: Child = rsync(source, target)
        .args(["--info=progress2", "--no-human-readable"])
        .args(is_live.then_some("--ignore-existing"))
        .stdout(Stdio::piped())
        .spawn()?;
    for line in child
        .stdout
        .take()
        .into_iter()
        .flat_map(|output| BufReader::new(output).split(b'\r'))
        .map_while(Result::ok)
    {
        let numbers: Vec<u64> = String::from_utf8_lossy(&line)
            .split([' ', '%'])
            .filter_map(|word| word.parse().ok())
            .collect();
        if let [bytes, percent, ..] = numbers[..] {
            progress("copying", bytes, bytes * 100 / percent.max(1));
        }
    }
    let status: ExitStatus = child.wait()?;
    // Exit codes 23 and 24 mean that files have shrunk or vanished, which is expected in a live pass.
    if status.success() || (is_live && matches!(status.code(), Some(23 | 24))) {
        Ok(())
    } else {
        Err(io::Error::other(format!("rsync has failed ({status})")))
    }
}

/// Fails if any metadata differs. File contents are not compared.
pub(super) fn compare(source: &Path, target: &Path) -> io::Result<()> {
    let output: Output = rsync(source, target)
        .args(["--dry-run", "--itemize-changes"])
        .output()?;
    if output.status.success() && output.stdout.is_empty() {
        return Ok(());
    }
    let said: String = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Err(io::Error::other(format!(
        "the copy differs: {}",
        said.lines().next().unwrap_or_default()
    )))
}
