//! A lock per volume: one operation at a time, which runs to completion even if its caller cancels.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::Status;
use tracing::Instrument as _;

/// The volumes on which something is being done.
#[derive(Debug, Clone, Default)]
pub(super) struct Busy(Arc<Mutex<BTreeSet<String>>>);

/// The right to do something with a volume.
#[derive(Debug)]
struct Turn {
    busy: Busy,
    volume: String,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut volumes = self.busy.0.lock().unwrap_or_else(PoisonError::into_inner);
        volumes.remove(&self.volume);
    }
}

impl Busy {
    /// Does `work`, and goes on if the caller loses patience: what was half done would have to be found and undone.
    ///
    /// # Errors
    /// `ABORTED` while something else is done with the volume: the caller asks again.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let is_free = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(volume.to_owned());
        if !is_free {
            return Err(Status::aborted(format!(
                "an operation on volume {volume} is already in progress"
            )));
        }
        let turn = Turn {
            busy: self.clone(),
            volume: volume.to_owned(),
        };
        let worker = async move {
            let _turn = turn;
            work.await
        };
        let worker = tokio::spawn(worker.in_current_span());
        worker.await.map_err(|error| Status::internal(error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tonic::Code;

    #[tokio::test]
    async fn work_goes_on_without_its_caller_and_alone() {
        let busy = Busy::default();
        let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
        let work = async move {
            let _ = receiver.await;
            Ok(())
        };
        let impatient = tokio::time::timeout(Duration::from_millis(20), busy.run("a", work)).await;
        assert!(impatient.is_err());
        assert_eq!(busy.run("a", async { Ok(()) }).await.unwrap_err().code(), Code::Aborted);
        busy.run("b", async { Ok(()) }).await.unwrap();
        sender.send(()).unwrap();
        while busy.run("a", async { Ok(()) }).await.is_err() {
            tokio::task::yield_now().await;
        }
    }
}
