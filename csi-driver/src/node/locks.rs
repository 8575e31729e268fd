//! A lock per volume: one operation at a time, which runs to completion even if its caller cancels.
//!
//! The kubelet cannot know of the driver's own housekeeping, and reports each refusal as a failed mount. So its requests wait for that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use tracing::Instrument as _;

/// How long a request waits for housekeeping, which may hang on a device. The kubelet waits two minutes.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A lock's holder: for background work, a channel that closes when it ends, and `None` for a kubelet request.
type Housekeeping = Option<watch::Receiver<()>>;

/// The locks of the volumes on which an operation is in progress.
#[derive(Debug, Clone, Default)]
pub(super) struct VolumeLocks(Arc<Mutex<BTreeMap<String, Housekeeping>>>);

/// Holds a volume's lock until it is dropped.
#[derive(Debug)]
struct Guard {
    locks: VolumeLocks,
    volume: String,
    _ended: watch::Sender<()>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut volumes = self.locks.0.lock().unwrap_or_else(PoisonError::into_inner);
        volumes.remove(&self.volume);
    }
}

impl VolumeLocks {
    /// Runs `work` under the volume's lock, after waiting up to 30 s ([`WAIT_MAX`]) for
    /// housekeeping. Once started, it completes even if the caller cancels, so that no partial work
    /// has to be undone.
    ///
    /// # Errors
    /// `ABORTED` at once during another request for the volume, or if housekeeping outlasts the
    /// wait. The caller retries.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let waiting = async {
            loop {
                match self.take(volume, false) {
                    Ok(guard) => return Some(guard),
                    Err(housekeeping) => _ = housekeeping?.changed().await,
                }
            }
        };
        let guard: Option<Guard> = tokio::time::timeout(WAIT_MAX, waiting).await.unwrap_or(None);
        finish(guard, volume, work).await
    }

    /// Like [`Self::run`], for the driver's own background work. Fails at once with `ABORTED` if the volume is locked.
    pub(super) async fn run_housekeeping<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        finish(self.take(volume, true).ok(), volume, work).await
    }

    fn take(&self, volume: &str, is_housekeeping: bool) -> Result<Guard, Housekeeping> {
        let mut volumes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(holder) = volumes.get(volume) {
            return Err(holder.clone());
        }
        let (sender, receiver): (watch::Sender<()>, watch::Receiver<()>) = watch::channel(());
        volumes.insert(volume.to_owned(), is_housekeeping.then_some(receiver));
        Ok(Guard {
            locks: self.clone(),
            volume: volume.to_owned(),
            _ended: sender,
        })
    }
}

async fn finish<T: Send + 'static>(
    guard: Option<Guard>,
    volume: &str,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let guard: Guard =
        guard.ok_or_else(|| Status::aborted(format!("an operation on volume {volume} is already in progress")))?;
    let worker = async move {
        let _guard = guard;
        work.await
    };
    let worker = tokio::spawn(worker.in_current_span());
    worker.await.map_err(|error| Status::internal(error.to_string()))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[tokio::test]
    async fn a_request_waits_for_housekeeping_and_not_the_other_way_round() {
        let locks = VolumeLocks::default();
        let housekeeping: Guard = locks.take("a", true).unwrap();
        let mut request = std::pin::pin!(locks.run("a", async { Ok(7) }));
        assert!(
            tokio::time::timeout(Duration::from_millis(20), &mut request)
                .await
                .is_err()
        );
        drop(housekeeping);
        assert_eq!(request.await.unwrap(), 7);

        let _request: Guard = locks.take("a", false).unwrap();
        let refusal: Status = locks.run_housekeeping("a", async { Ok(()) }).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Aborted);
    }

    #[tokio::test]
    async fn work_goes_on_without_its_caller_and_alone() {
        let locks = VolumeLocks::default();
        let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
        let work = async move {
            let _ = receiver.await;
            Ok(())
        };
        let impatient = tokio::time::timeout(Duration::from_millis(20), locks.run("a", work)).await;
        assert!(impatient.is_err());
        assert_eq!(
            locks.run("a", async { Ok(()) }).await.unwrap_err().code(),
            Code::Aborted
        );
        locks.run("b", async { Ok(()) }).await.unwrap();
        sender.send(()).unwrap();
        while locks.run("a", async { Ok(()) }).await.is_err() {
            tokio::task::yield_now().await;
        }
    }
}
