//! Background jobs that outlast a sidecar's timeout. They continue between the sidecar's retries.
//!
//! Two run at a time, which bounds memory, and only one of a namespace, so that no tenant holds up the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, watch};
use tonic::Status;

/// How long a call waits for its job: most small ones end within their first call.
const WAIT: Duration = Duration::from_secs(8);
const RUNNING_MAX: usize = 2;

type Outcome = Option<Result<(), Status>>;

#[derive(Debug)]
pub(super) struct Jobs {
    /// Each job's outcome, by the paths of the backups that it makes.
    outcomes: Mutex<BTreeMap<Vec<String>, watch::Receiver<Outcome>>>,
    /// A lock for each namespace, which lets only one of its jobs run at a time.
    turns: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    places: Arc<Semaphore>,
}

impl Default for Jobs {
    fn default() -> Self {
        Self {
            outcomes: Mutex::default(),
            turns: Mutex::default(),
            places: Semaphore::new(RUNNING_MAX).into(),
        }
    }
}

impl Jobs {
    /// Starts the job for these backups unless it is running, waits briefly, and returns whether it is done. A failure
    /// is returned once, and the next call starts the job again.
    pub(super) async fn pursue(
        &self,
        namespace: &str,
        paths: &[String],
        work: impl FnOnce() -> Result<(), Status> + Send + 'static,
    ) -> Result<bool, Status> {
        let turn: Arc<Mutex<()>> = {
            let mut turns = self.turns.lock().await;
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(turns.entry(namespace.to_owned()).or_default())
        };
        let begin = || {
            let ((sender, receiver), places) = (watch::channel::<Outcome>(None), Arc::clone(&self.places));
            tokio::spawn(async move {
                let turn = (turn.lock_owned().await, places.acquire_owned().await);
                // Not `spawn_blocking`: the runtime would wait for such a thread when the program exits.
                std::thread::spawn(move || {
                    sender.send_replace(Some(work()));
                    drop(turn);
                });
            });
            receiver
        };
        let mut outcomes = self.outcomes.lock().await;
        // Other jobs that have succeeded are forgotten: a later call finds their result in the cluster or the
        // repository.
        outcomes.retain(|other, outcome| other == paths || !matches!(*outcome.borrow(), Some(Ok(()))));
        let mut outcome: watch::Receiver<Outcome> = outcomes.entry(paths.to_vec()).or_insert_with(begin).clone();
        drop(outcomes);
        let ended = async {
            outcome
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|ended| ended.clone())
        };
        let Ok(ended) = tokio::time::timeout(WAIT, ended).await else {
            return Ok(false);
        };
        self.outcomes.lock().await.remove(paths);
        ended
            .unwrap_or_else(|| Err(Status::unavailable("the worker failed")))
            .map(|()| true)
    }

    /// Forgets how the job for a backup has ended. Returns false while it runs.
    pub(super) async fn forget(&self, path: &str) -> bool {
        let is_meant = |paths: &[String]| paths.iter().any(|own| own == path);
        let mut outcomes = self.outcomes.lock().await;
        outcomes
            .retain(|paths, outcome| !is_meant(paths) || outcome.has_changed().is_ok() && outcome.borrow().is_none());
        !outcomes.keys().any(|paths| is_meant(paths))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endless_jobs_of_one_namespace_leave_a_place_for_another() {
        let (jobs, mut holds): (Jobs, Vec<std::sync::mpsc::Sender<()>>) = Default::default();
        for path in ["a", "b", "c"] {
            let (hold, held) = std::sync::mpsc::channel::<()>();
            holds.push(hold);
            let work = move || held.recv().or(Ok(()));
            assert!(
                tokio::time::timeout(Duration::from_millis(1), jobs.pursue("ci", &[path.to_owned()], work))
                    .await
                    .is_err()
            );
        }
        assert!(jobs.pursue("shop", &["d".to_owned()], || Ok(())).await.unwrap());
    }
}
