//! The freezer: a process that keeps one filesystem frozen for one snapshot (`docs/internals/snapshots.md`).
//!
//! Its standard input is the engine's connection. It leaves the plugin's container first, so it thaws on time whatever happens to plugin
//! and engine. In case it is killed itself, it records the mount in a locked file before it freezes: a record without a lock is a
//! filesystem that [`thaw_abandoned`] has to thaw.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cairn_api::freeze::{ANSWER_TIME_MAX, DONE, FREEZE_TIME_MAX};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::keeper::isolate;

/// The file in the volume's directory that records which mount is frozen.
const RECORD: &str = "frozen.json";
/// A freeze blocks writers while it flushes, and cannot be interrupted. So it begins only after an ordinary flush was this quick.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// A mount point and its device number.
type Mount = (PathBuf, u64);

pub(crate) fn run(dir: &Path, mount: PathBuf, device: &Path) -> Result<()> {
    isolate::leave_container();
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    let engine: UnixStream = io::stdin().as_fd().try_clone_to_owned()?.into();
    let done: Result<()> = hold(&engine, dir, &(mount, fs::metadata(device)?.rdev()));
    Ok(writeln!(
        &engine,
        "{}",
        done.map_or_else(|error| format!("{error:#}"), |()| DONE.to_owned())
    )?)
}

/// Opens a mount point, unless it is no longer on the expected device: the filesystem below it is the node's own, and
/// must never be frozen.
fn open((path, device): &Mount) -> io::Result<File> {
    let root: File = File::open(path)?;
    if root.metadata()?.dev() != *device && crate::btrfs::device_of(&root)? != Some(*device) {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(root)
}

fn is_released_within(engine: &UnixStream, time: Duration) -> bool {
    poll(
        &mut [PollFd::new(engine.as_fd(), PollFlags::POLLIN)],
        PollTimeout::try_from(time).unwrap_or(PollTimeout::ZERO),
    ) == Ok(1)
}

fn flush(engine: &UnixStream, root: &File) -> Result<()> {
    let first = Instant::now();
    loop {
        let began = Instant::now();
        nix::unistd::syncfs(root).context("cannot flush the filesystem")?;
        ensure!(
            first.elapsed() < ANSWER_TIME_MAX && !is_released_within(engine, Duration::ZERO),
            "the filesystem has too much unwritten data"
        );
        if began.elapsed() <= FLUSH_TIME_MAX {
            return Ok(());
        }
    }
}

fn hold(mut engine: &UnixStream, dir: &Path, mount: &Mount) -> Result<()> {
    let mut record: File = File::options()
        .create(true)
        .read(true)
        .append(true)
        .open(dir.join(RECORD))?;
    record.try_lock().context("another snapshot is freezing it")?;
    thaw_recorded(&record)?;
    let root: File = open(mount).context("it is not mounted any more")?;
    flush(engine, &root)?;
    record.write_all(&serde_json::to_vec(mount)?)?;
    let began = Instant::now();
    if let Err(error) = cairn_fsfreeze::freeze(&root) {
        record.set_len(0)?;
        ensure!(
            error.kind() != io::ErrorKind::ResourceBusy,
            "another program has frozen it"
        );
        return Err(error.into());
    }
    let has_lasted: bool = writeln!(engine, "{DONE}").is_ok()
        && is_released_within(engine, FREEZE_TIME_MAX.saturating_sub(began.elapsed()));
    cairn_fsfreeze::thaw(&root).context("cannot thaw it")?;
    record.set_len(0)?;
    ensure!(has_lasted, "the freeze has expired");
    Ok(())
}

fn thaw_recorded(mut record: &File) -> io::Result<()> {
    let mut text: Vec<u8> = Vec::new();
    record.read_to_end(&mut text)?;
    // An incomplete record means that the freezer died before it froze anything.
    if let Ok(mount) = serde_json::from_slice::<Mount>(&text) {
        match open(&mount).and_then(|root| cairn_fsfreeze::thaw(&root)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {}
            thawed => thawed?,
        }
    }
    record.set_len(0)
}

/// Thaws what a freezer has left frozen for the volume whose directory is `dir`. Fails while another process or task is to thaw it.
pub(crate) async fn thaw_abandoned(dir: PathBuf) -> io::Result<()> {
    if let Ok(record) = File::options().read(true).write(true).open(dir.join(RECORD))
        && record.metadata()?.len() > 0
    {
        record.try_lock()?;
        // A filesystem that has shut down must remain possible to unmount.
        if let Err(error) = tokio::task::spawn_blocking(move || thaw_recorded(&record)).await? {
            tracing::warn!(dir = %dir.display(), %error, "cannot thaw a filesystem");
        }
    }
    Ok(())
}
