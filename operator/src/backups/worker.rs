//! Runs a few backup jobs at a time, which bounds memory, and shares them between namespaces.
//!
//! A job cannot be interrupted, and a tenant decides how slow it is. So a namespace runs only one at a time. A free
//! slot goes to the namespace that was served least recently, and within it to the least recently served owner.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures::future::select_all;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// The first pause before a job is retried. It doubles with each attempt, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(15);
const RETRY_MAX: Duration = Duration::from_secs(3600);
/// How long the worker remembers the last job of an owner or a namespace.
const MEMORY: Duration = Duration::from_secs(40 * 86_400);

type Work = Box<dyn FnOnce(&Handle) -> Result<()> + Send>;

pub(super) struct Job {
    /// The namespace whose turn the job uses. Empty for cluster-wide maintenance.
    pub(super) namespace: String,
    /// The uid of the object that requests the job.
    pub(super) owner: String,
    /// Identifies the requested work. When it changes, the job runs at once instead of waiting for its retry pause.
    pub(super) occasion: String,
    pub(super) target: String,
    pub(super) work: Work,
}

struct Last {
    occasion: String,
    ended: Instant,
    pause: Duration,
    result: Result<(), String>,
}

struct Running {
    namespace: String,
    owner: String,
    occasion: String,
    target: String,
    task: JoinHandle<Result<()>>,
}

pub(super) struct Worker {
    places: usize,
    offered: Vec<Job>,
    running: Vec<Running>,
    last: BTreeMap<String, Last>,
    /// When each namespace's last job ended.
    served: BTreeMap<String, Instant>,
}

impl Worker {
    pub(super) const fn new(places: usize) -> Self {
        Self {
            places,
            offered: Vec::new(),
            running: Vec::new(),
            last: BTreeMap::new(),
            served: BTreeMap::new(),
        }
    }

    pub(super) fn offer(&mut self, job: Job) {
        if self
            .last
            .get(&job.owner)
            .is_none_or(|last| last.occasion != job.occasion || last.ended.elapsed() >= last.pause)
        {
            self.offered.push(job);
        }
    }

    /// Why an owner's last job failed.
    pub(super) fn failure(&self, owner: &str) -> Option<&str> {
        self.last.get(owner)?.result.as_ref().err().map(String::as_str)
    }

    /// Whether any job of an owner has run in this process.
    pub(super) fn has_ended(&self, owner: &str) -> bool {
        self.last.contains_key(owner)
    }

    pub(super) fn has_done(&self, owner: &str, occasion: &str) -> bool {
        self.last
            .get(owner)
            .is_some_and(|last| last.occasion == occasion && last.result.is_ok())
    }

    /// Starts offered jobs in the free slots, and discards the other offers.
    fn begin(&mut self) {
        self.offered.sort_by_key(|job| {
            (
                self.served.get(&job.namespace).copied(),
                self.last.get(&job.owner).map(|last| last.ended),
            )
        });
        for job in self.offered.drain(..) {
            let is_busy: bool = self
                .running
                .iter()
                .any(|own| own.namespace == job.namespace || own.owner == job.owner);
            if !is_busy && self.running.len() < self.places {
                self.running.push(Running {
                    namespace: job.namespace,
                    owner: job.owner,
                    occasion: job.occasion,
                    target: job.target,
                    task: tokio::task::spawn_blocking(|| (job.work)(&Handle::current())),
                });
            }
        }
    }

    /// Starts jobs in the free slots, and waits up to `time`. If a job ends meanwhile, returns its backup target.
    pub(super) async fn work_for(&mut self, time: Duration) -> Option<String> {
        self.begin();
        if self.running.is_empty() {
            sleep(time).await;
            return None;
        }
        let (ended, index, _) = timeout(time, select_all(self.running.iter_mut().map(|own| &mut own.task)))
            .await
            .ok()?;
        let result: Result<()> = ended.unwrap_or_else(|panic| Err(panic.into()));
        let Running {
            namespace,
            owner,
            occasion,
            target,
            ..
        } = self.running.remove(index);
        self.served.retain(|_, ended| ended.elapsed() < MEMORY);
        self.served.insert(namespace, Instant::now());
        let before: Option<&Last> = self.last.get(&owner).filter(|last| last.occasion == occasion);
        let pause: Duration = before.map_or(RETRY_MIN, |last| (last.pause * 2).min(RETRY_MAX));
        self.last.retain(|_, last| last.ended.elapsed() < MEMORY);
        self.last.insert(
            owner,
            Last {
                occasion,
                ended: Instant::now(),
                pause,
                result: result.map_err(|error| format!("{error:#}")),
            },
        );
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(120);

    /// The job has its namespace as its target, and lasts until the result is dropped.
    fn offer(worker: &mut Worker, namespace: &str, schedule: u8, occasion: u8) -> Sender<()> {
        let (hold, held) = channel::<()>();
        worker.offer(Job {
            namespace: namespace.to_owned(),
            owner: format!("{namespace}/{schedule}"),
            occasion: occasion.to_string(),
            target: namespace.to_owned(),
            work: Box::new(move |_| Ok(held.recv()?)),
        });
        hold
    }

    #[tokio::test]
    async fn many_schedules_give_a_namespace_no_more_turns() {
        let mut worker = Worker::new(1);
        for (occasion, wanted) in (0..).zip(["ci", "shop", "ci", "shop"]) {
            (0..20).for_each(|schedule| drop(offer(&mut worker, "ci", schedule, occasion)));
            offer(&mut worker, "shop", 0, occasion);
            assert_eq!(worker.work_for(TIMEOUT).await.unwrap(), wanted);
            assert!(worker.running.is_empty());
        }
        assert!(worker.last.contains_key("ci/1"), "its schedules take turns, too");
    }

    #[tokio::test]
    async fn endless_jobs_of_one_namespace_leave_a_place_for_the_others() {
        let (mut worker, mut endless): (Worker, Vec<Sender<()>>) = (Worker::new(2), Vec::new());
        for occasion in 0..3 {
            endless.extend((0..3).map(|schedule| offer(&mut worker, "ci", schedule, occasion)));
            offer(&mut worker, "shop", 0, occasion);
            assert_eq!(worker.work_for(TIMEOUT).await.unwrap(), "shop");
        }
    }
}
