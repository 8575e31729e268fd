//! Runs `fstrim` periodically, so that the space of deleted files returns to the pool.
//!
//! The time of the last trim is a volume label, so it survives a driver restart and a move to another node. It may come from another
//! machine's clock; a wrong clock causes an early trim, or delays one by at most one interval.
//!
//! A node trims one volume at a time, in slices. After each slice it pauses four times as long as the slice took, within bounds, and so
//! backs off when a disk is busy. Each slice takes the volume's lock and looks up the mount again, so an unmount waits for at most one
//! slice, and no other filesystem is ever trimmed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_api::control::Volume;
use cairn_api::notes::{Change, TRIMMED};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{NodeService, volume};
use crate::device::Devices;
use crate::mounts;
use crate::programs;

const SLICE_BYTES: u64 = 1 << 30;
/// The smallest free range that is trimmed. Smaller ones cost a write on every replica, and free next to nothing.
const HOLE_BYTES_MIN: u64 = 64 << 10;
const REST_FACTOR: u32 = 4;
/// The longest pause after a slice. A slice may have been slow because it waited for an engine, not for a busy disk.
const REST_MAX: Duration = Duration::from_secs(30);
const REST_MIN: Duration = Duration::from_millis(100);
/// The pause between checks for volumes that are due. It also keeps a trim away from the start of a new volume's pod.
const PAUSE: Duration = Duration::from_secs(300);

impl NodeService {
    /// Trims each filesystem of this node once in `interval`, for ever.
    pub(crate) async fn trim_every(self, interval: Duration) {
        let mut due: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let known = self.devices.volumes().into_iter().map(|name| {
                let at: Instant = due.get(&name).copied().unwrap_or_else(Instant::now);
                (name, at)
            });
            due = known.collect();
            sleep(PAUSE.min(interval)).await;
            for (name, at) in &mut due {
                if *at > Instant::now() || mounted(&self.devices, name).await.is_none() {
                    continue;
                }
                match self.trim_if_due(name, interval).await {
                    Ok(left) => *at = Instant::now() + left,
                    Err(status) => tracing::info!(
                        volume = name,
                        reason = status.message(),
                        "the volume will be trimmed later"
                    ),
                }
            }
        }
    }

    /// Trims the volume's filesystem if that is due, and returns the time until the next trim.
    async fn trim_if_due(&self, name: &str, interval: Duration) -> Result<Duration, Status> {
        let there: Volume = self.engines.volume(name).await?;
        let now_s: u64 = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        if let Some(left) = time_left(TRIMMED.read(&there.labels), now_s, interval) {
            return Ok(left);
        }
        let mut next: Option<u64> = Some(0);
        while let Some(offset) = next {
            let begun = Instant::now();
            let work = slice(Arc::clone(&self.devices), name.to_owned(), offset);
            match self.locks.run_housekeeping(name, work).await {
                Err(status) if status.code() == Code::Aborted => {}
                done => next = done?,
            }
            sleep((begun.elapsed() * REST_FACTOR).clamp(REST_MIN, REST_MAX)).await;
        }
        tracing::info!(volume = name, "trimmed");
        let change: Option<Change> = TRIMMED.update(&there.labels, Some(&now_s));
        self.engines.label(&there.name, change).await?;
        Ok(interval)
    }
}

/// The time until the next trim, or `None` if one is due.
fn time_left(last_s: Option<u64>, now_s: u64, interval: Duration) -> Option<Duration> {
    let left: Duration = interval.saturating_sub(Duration::from_secs(now_s.checked_sub(last_s?)?));
    (!left.is_zero()).then_some(left)
}

async fn mounted(devices: &Devices, name: &str) -> Option<PathBuf> {
    let device: PathBuf = devices.serving(name).await?;
    mounts::writable(&mounts::all().ok()?, &device)
}

/// Trims the slice at `offset`, and returns where the next begins.
async fn slice(devices: Arc<Devices>, name: String, offset: u64) -> Result<Option<u64>, Status> {
    let path: Option<PathBuf> = mounted(&devices, &name).await;
    let path: PathBuf = path.ok_or_else(|| Status::unavailable("it is not mounted, or no engine serves it"))?;
    let usage = volume::usage(path.clone()).await?;
    let total_bytes: u64 = usage.first().map_or(0, |bytes| bytes.total.unsigned_abs());
    let next: Option<u64> = Some(offset + SLICE_BYTES).filter(|next| *next < total_bytes);
    let mut args: Vec<String> = vec![format!("--offset={offset}"), format!("--minimum={HOLE_BYTES_MIN}")];
    // The last slice has no length, because the size that a filesystem reports leaves out its own metadata.
    args.extend(next.map(|_| format!("--length={SLICE_BYTES}")));
    args.push(path.display().to_string());
    programs::run("fstrim", &args.iter().map(String::as_str).collect::<Vec<&str>>()).await?;
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_is_due_after_its_interval_and_no_wrong_clock_puts_it_off_for_ever() {
        let left = |last_s: Option<u64>| time_left(last_s, 1000, Duration::from_secs(100));
        assert_eq!(left(Some(970)), Some(Duration::from_secs(70)));
        assert_eq!([None, Some(900), Some(u64::MAX)].map(left), [None; 3]);
    }
}
