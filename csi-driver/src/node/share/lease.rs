//! Proof that this file server still has its volume: a recent durable write.
//!
//! The volume's leader gives it to no other node within 5 s of its holder's last write. So until [`VALID`] after the start of a
//! successful write, what this server has cached is current. The lease is renewed only on demand.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::fs::{XattrFlags, fsetxattr};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

const VALID: Duration = Duration::from_secs(4);
/// The age from which using the lease also renews it in the background.
const RENEWAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Lease {
    file: Arc<File>,
    /// When the last successful write began.
    proven: watch::Sender<Option<Instant>>,
    wanted: Notify,
    surrendered: Notify,
}

impl Lease {
    pub(super) fn new(file: File) -> Self {
        Self {
            file: Arc::new(file),
            proven: watch::Sender::new(None),
            wanted: Notify::new(),
            surrendered: Notify::new(),
        }
    }

    /// Returns while the lease is valid, or after a write that began after this call. Never returns if the volume is lost.
    pub(super) async fn confirm(&self) {
        let age: Duration = self.proven.borrow().map_or(VALID, |start| start.elapsed());
        if age >= VALID {
            self.commit().await;
        } else if age >= RENEWAL {
            self.wanted.notify_one();
        }
    }

    /// Returns when all earlier changes of metadata are durable. Never returns if the volume is lost.
    pub(super) async fn commit(&self) {
        let now: Option<Instant> = Some(Instant::now());
        self.wanted.notify_one();
        let _ = self.proven.subscribe().wait_for(|start| *start >= now).await;
    }

    /// Like [`Self::confirm`], but never returns if a journal commit has failed, which ext4 does not report to a change
    /// under `dirsync`. ext4 then refuses new transactions, so the check needs no I/O.
    pub(super) async fn check_journal(&self) {
        let file: Arc<File> = Arc::clone(&self.file);
        match tokio::task::spawn_blocking(move || fsetxattr(file, "trusted.cairn.probe", b"1", XattrFlags::empty()))
            .await
        {
            Ok(Ok(())) => self.confirm().await,
            _ => self.commit().await,
        }
    }

    /// Triggers a renewal of the lease, so that a volume that hangs is noticed.
    pub(super) fn request_renewal(&self) {
        self.wanted.notify_one();
    }

    /// Tells the file server's supervisor to stop it.
    pub(super) fn surrender(&self) {
        self.surrendered.notify_one();
    }

    pub(super) async fn surrendered(&self) {
        self.surrendered.notified().await;
    }

    pub(super) async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Renews the lease with a durable write. Changing the timestamp makes the flush commit the journal, which ext4 and
    /// XFS write in order.
    pub(super) async fn renew(&self) -> io::Result<()> {
        let (start, file): (Instant, Arc<File>) = (Instant::now(), Arc::clone(&self.file));
        let write = move || {
            file.write_all_at(&[1], 0)?;
            file.set_modified(SystemTime::now())?;
            file.sync_all()
        };
        tokio::task::spawn_blocking(write).await??;
        self.proven.send_replace(Some(start));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: impl Future<Output = ()>) -> bool {
        pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn only_a_later_successful_write_ends_a_wait() {
        for (file, is_writable) in [(tempfile::tempfile(), true), (File::open("/dev/null"), false)] {
            let lease: Lease = Lease::new(file.unwrap());
            lease.proven.send_replace(Some(Instant::now() - VALID));
            let (mut confirmed, mut committed) = (pin!(lease.confirm()), pin!(lease.commit()));
            assert!(!is_ready(&mut confirmed) && !is_ready(&mut committed));
            assert_eq!(lease.renew().await.is_ok(), is_writable);
            assert_eq!([is_ready(confirmed), is_ready(committed)], [is_writable; 2]);
            assert!(!is_ready(lease.commit()));
        }
    }
}
