//! `cairn-locking-writer MOUNT MOUNT DIR`: a load for two NFS clients of one filesystem.
//!
//! Each rewrites a file under a lock. The other one verifies each write, tries to get that lock, and creates files. When `DIR/write` or
//! `DIR/open` appears, it is removed after a whole round of that kind, and `DIR/longest` has the longest one since, in milliseconds.
//! It runs until its first error.
#![forbid(unsafe_code)]

use std::fs::{self, File, Permissions, TryLockError};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};

const BLOCKS: u64 = 16;
const PAUSE: Duration = Duration::from_millis(50);

/// One kind of round.
struct Meter {
    /// By client.
    rounds: [AtomicU64; 2],
    longest_ms: AtomicU64,
}

static METERS: [Meter; 2] = [const {
    Meter {
        rounds: [const { AtomicU64::new(0) }; 2],
        longest_ms: AtomicU64::new(0),
    }
}; 2];

impl Meter {
    fn repeat(
        &'static self,
        client: usize,
        work: impl Fn(u64) -> Result<()> + Send + 'static,
    ) -> JoinHandle<Result<()>> {
        thread::spawn(move || {
            loop {
                let (round, start): (u64, Instant) = (self.rounds[client].load(SeqCst), Instant::now());
                work(round).with_context(|| format!("client {client}, round {round}"))?;
                self.longest_ms
                    .fetch_max(start.elapsed().as_millis().try_into()?, SeqCst);
                self.rounds[client].fetch_add(1, SeqCst);
                thread::sleep(PAUSE);
            }
        })
    }
}

/// A round's two blocks are apart, so that the kernel writes them unstably and commits them afterwards.
fn rewrite(own: &File, other: &File, round: u64) -> Result<()> {
    let offsets: [u64; 2] = [0, BLOCKS].map(|first| (first + round % BLOCKS) * 4096);
    let content = |round: u64| (!round).to_le_bytes().repeat(512);
    for offset in offsets {
        if let Some(earlier) = round.checked_sub(BLOCKS) {
            let mut found: [u8; 4096] = [0; 4096];
            other.read_exact_at(&mut found, offset).context("a read failed")?;
            ensure!(found[..] == content(earlier), "a write is lost");
        }
        own.write_all_at(&content(round), offset).context("a write failed")?;
    }
    own.sync_data().context("a flush failed")
}

/// Names and modes are never flushed, and must survive nevertheless.
fn challenge(locked: &File, dirs: &[PathBuf; 2], round: u64) -> Result<()> {
    match locked.try_lock() {
        Err(TryLockError::WouldBlock) => {}
        other => bail!("a lock is lost: {other:?}"),
    }
    let new: PathBuf = dirs[0].join(round.to_string());
    fs::write(&new, round.to_string()).context("a file cannot be created")?;
    fs::set_permissions(&new, Permissions::from_mode(0o751))?;
    if let Some(earlier) = round.checked_sub(2).map(|earlier| earlier.to_string()) {
        let path: PathBuf = dirs[1].join(&earlier);
        ensure!(
            fs::read_to_string(&path).context("a file is lost")? == earlier,
            "a file's content is lost"
        );
        ensure!(
            path.metadata()?.permissions().mode() & 0o777 == 0o751,
            "a file's mode is lost"
        );
    }
    Ok(())
}

fn start(client: usize, mounts: [&Path; 2]) -> Result<[JoinHandle<Result<()>>; 2]> {
    let dirs: [PathBuf; 2] = mounts.map(|mount| mount.join(format!("client-{client}")));
    fs::create_dir(&dirs[0])?;
    let own: File = File::create(dirs[0].join("locked"))?;
    own.lock()?;
    let open = || {
        File::options()
            .read(true)
            .write(true)
            .custom_flags(nix::libc::O_DIRECT)
            .open(dirs[1].join("locked"))
    };
    let (reader, challenger): (File, File) = (open()?, open()?);
    Ok([
        METERS[0].repeat(client, move |round| rewrite(&own, &reader, round)),
        METERS[1].repeat(client, move |round| challenge(&challenger, &dirs, round)),
    ])
}

fn main() -> Result<()> {
    let [first, second, dir] = &Vec::from_iter(std::env::args_os().skip(1).map(PathBuf::from))[..] else {
        bail!("expected MOUNT MOUNT DIR");
    };
    let mut threads: Vec<JoinHandle<Result<()>>> = start(0, [first, second])?
        .into_iter()
        .chain(start(1, [second, first])?)
        .collect();
    let mut pause = || {
        thread::sleep(PAUSE);
        let ended: Option<usize> = threads.iter().position(JoinHandle::is_finished);
        ended.map_or(Ok(()), |index| {
            threads.remove(index).join().map_err(|_| anyhow!("a thread panicked"))?
        })
    };
    loop {
        pause()?;
        for (meter, name) in METERS
            .iter()
            .zip(["write", "open"])
            .filter(|(_, name)| dir.join(name).exists())
        {
            for rounds in &meter.rounds {
                let until: u64 = rounds.load(SeqCst) + 3;
                while rounds.load(SeqCst) < until {
                    pause()?;
                }
            }
            fs::write(dir.join("longest"), meter.longest_ms.swap(0, SeqCst).to_string())?;
            fs::remove_file(dir.join(name))?;
        }
    }
}
