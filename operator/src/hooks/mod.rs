//! Runs the pre-snapshot and post-snapshot hooks that pods declare in annotations.
//!
//! Before the pre-snapshot hook, the pod gets a label and an annotation with the post-snapshot hook. They are a
//! journal: whatever is killed or deleted, [`Hooks::recover`] runs that hook. They are also a lock, so that one
//! schedule never resumes a pod that another has quiesced.
//!
//! A hook that cannot run has failed: in a namespace where hooks are not allowed, or in a stopped container beside one
//! that may write. A post-snapshot hook that fails is recorded on its pod, which may still hold a lock, until a later
//! one succeeds.
//!
//! A run waits for commands only while its [`Budget`] lasts. After that no pre-snapshot hook begins, and post-snapshot
//! hooks go on in the background.

mod budget;
mod exec;
mod spec;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Client, Config, Resource as _, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use self::budget::Budget;
use self::spec::Spec;
use crate::args::HookArgs;
use crate::conditions::{Finding, shortened};
use crate::decoding;
use crate::groups::uses;

/// Marks a pod whose post-snapshot hook is due. The label of this name has the owner, and the annotation has the time
/// and the commands.
const PENDING: &str = "cairn.storage/hook-pending";
/// The annotation that says why the last post-snapshot hook has failed.
const FAILED: &str = "cairn.storage/hook-failed";
const ANSWER_TIME_MAX: Duration = Duration::from_secs(35);
const LOCK_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a pre-snapshot hook is still watched after its timeout.
const OVERTIME_MAX: Duration = Duration::from_secs(1800);
const NOTE_BYTES_MAX: usize = 250;
const RECOVERY_PAUSE: Duration = Duration::from_secs(10);
const TOO_LATE: &str = "the hooks of this run have used up their time, which is the Helm value hooks.deadline";

#[derive(Clone)]
pub(crate) struct Hooks {
    /// A client without a read timeout, since a command may print nothing for a long time.
    client: Client,
    recorder: Recorder,
    owner: &'static str,
    namespaces: Vec<String>,
    time_per_run: Duration,
    /// The [`PENDING`] annotations that this process is still acting on, which recovery must skip.
    active: Arc<Mutex<Vec<Weak<String>>>>,
}

/// The pods whose post-snapshot hook is due, each with its [`PENDING`] annotation.
pub(crate) struct Quiesced(Vec<(Pod, Arc<String>)>);

async fn ask<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T> {
    Ok(timeout(ANSWER_TIME_MAX, request)
        .await
        .context("the API server does not answer")??)
}

/// Work that has not ended by the deadline goes on in the background.
async fn wait_until(deadline: Instant, work: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
    timeout_at(deadline, tokio::spawn(work))
        .await
        .map_or(Ok(()), |ended| ended?)
}

/// The names and ids of a pod's running containers. A pod that was failed without its kubelet, as on a lost node, still
/// lists some, which are ignored.
fn containers(pod: &Pod) -> impl Iterator<Item = (&String, &String)> {
    let all = (pod.status.iter())
        .filter(|status| !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")))
        .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses))
        .flatten();
    all.filter_map(|own| {
        Some((
            &own.name,
            own.state.as_ref()?.running.as_ref().and(own.container_id.as_ref())?,
        ))
    })
}

/// The id of the running container for a pod's hooks. With an invalid annotation any container counts, so that the
/// mistake is reported.
fn running(pod: &Pod) -> Option<&String> {
    let spec: Option<Spec> = Spec::of(pod).ok();
    containers(pod).find_map(|(name, id)| spec.as_ref().is_none_or(|spec| spec.container == *name).then_some(id))
}

/// Whether the pod has hooks, and a running container that could write.
pub(crate) fn is_hooked(pod: &Pod) -> bool {
    spec::has_hooks(pod) && containers(pod).next().is_some()
}

/// Parses the time and the commands in a pod's [`PENDING`] annotation.
fn read_note(note: &str) -> Option<(Timestamp, Spec)> {
    let (time, spec): (String, Spec) = serde_json::from_str(note).ok()?;
    Some((time.parse().ok()?, spec))
}

impl Hooks {
    pub(crate) async fn new(owner: &'static str, args: &HookArgs) -> kube::Result<Self> {
        let mut config: Config = Config::infer().await.map_err(kube::Error::InferConfig)?;
        config.read_timeout = None;
        let client: Client = decoding::client(config)?;
        Ok(Self {
            recorder: Recorder::new(client.clone(), "cairn-hooks".into()),
            client,
            owner,
            namespaces: args.hook_namespaces.clone(),
            time_per_run: args.hook_deadline,
            active: Arc::default(),
        })
    }

    /// A fresh time budget for the hooks of one run of a schedule.
    pub(crate) const fn budget(&self) -> Budget {
        Budget::new(self.time_per_run)
    }

    fn api(&self, pod: &Pod) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default())
    }

    fn is_allowed(&self, namespace: &str) -> bool {
        self.namespaces.iter().any(|own| own == namespace)
    }

    /// The running pods with hooks that use one of the PVCs, sorted by name, which is the locking order.
    async fn pods(&self, namespace: &str, claims: &[&str]) -> Result<Vec<Pod>> {
        let mut pods: Vec<Pod> = ask(Api::namespaced(self.client.clone(), namespace).list(&ListParams::default()))
            .await?
            .items;
        pods.retain(|pod| is_hooked(pod) && claims.iter().any(|claim| uses(pod, claim)));
        pods.sort_by_key(Pod::name_any);
        Ok(pods)
    }

    /// A schedule's failed `Ready` condition, if the last post-snapshot hook has failed in a pod that uses one of its
    /// PVCs.
    pub(crate) async fn failure(&self, namespace: &str, claims: &[&str]) -> Result<Option<Finding>> {
        if !self.is_allowed(namespace) {
            return Ok(None);
        }
        Ok(self.pods(namespace, claims).await?.iter().find_map(|pod| {
            let (name, why): (String, &String) = (pod.name_any(), pod.annotations().get(FAILED)?);
            let message = format!("pod {name} may still be quiesced, since its post-snapshot hook has failed: {why}");
            Some(Finding::bad("Ready", "HookFailed", message))
        }))
    }

    /// Runs the pre-snapshot hook in each pod that uses one of the PVCs.
    pub(crate) async fn before(&self, namespace: &str, claims: &[&str], budget: &Budget) -> Result<Quiesced> {
        let pods: Vec<Pod> = self.pods(namespace, claims).await?;
        // With the budget spent, even optional hooks wait for the retry. Otherwise every run would skip the same last
        // PVCs' hooks.
        ensure!(pods.is_empty() || !budget.is_spent(), TOO_LATE);
        budget.spend(|deadline| self.begin_all(&pods, deadline)).await
    }

    async fn begin_all(&self, pods: &[Pod], deadline: Instant) -> Result<Quiesced> {
        let mut quiesced: Quiesced = Quiesced(Vec::new());
        for pod in pods {
            if let Err(error) = Box::pin(self.begin(pod, &mut quiesced, deadline)).await {
                let note = format!("the pre-snapshot hook of pod {} has failed: {error:#}", pod.name_any());
                self.warn(pod, &note).await;
                if !spec::is_optional(pod) {
                    // The first failure is the one to report.
                    let _ = self.end_all(quiesced, deadline).await;
                    bail!(note);
                }
            }
        }
        Ok(quiesced)
    }

    async fn begin(&self, pod: &Pod, quiesced: &mut Quiesced, deadline: Instant) -> Result<()> {
        let (spec, begun): (Spec, Instant) = (Spec::of(pod)?, Instant::now());
        let namespace: String = pod.namespace().unwrap_or_default();
        ensure!(
            self.is_allowed(&namespace),
            "hooks may not run in namespace {namespace}: add it to the Helm value hooks.namespaces, or remove the pod's annotations"
        );
        ensure!(
            running(pod).is_some(),
            "its container {} is not running",
            spec.container
        );
        let note: Arc<String> = Arc::new(json!([Timestamp::now().to_string(), spec]).to_string());
        self.active
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::downgrade(&note));
        loop {
            ensure!(Instant::now() < deadline, TOO_LATE);
            let current: Pod = ask(self.api(pod).get(&pod.name_any())).await?;
            if !current.labels().contains_key(PENDING) && self.mark(&current, Some(&note)).await? {
                quiesced.0.push((current, note));
                break;
            }
            let marked = current.annotations().get(PENDING).and_then(|note| read_note(note));
            let age: Duration = marked
                .map(|(time, _)| Timestamp::now().duration_since(time).unsigned_abs())
                .unwrap_or_default();
            ensure!(
                begun.elapsed().max(age) < LOCK_TIME_MAX,
                "its last post-snapshot hook has not run yet"
            );
            sleep(Duration::from_secs(1)).await;
        }
        let mut command: exec::Running = exec::start(&self.api(pod), &pod.name_any(), &spec, &spec.pre).await?;
        let limit: Instant = deadline.min(Instant::now() + spec.timeout);
        if let Ok(ended) = timeout_at(limit, &mut command).await {
            return ended?.map_or(Ok(()), |why| bail!(why));
        }
        // The timed-out command may still quiesce the application. So the pod stays marked, and recovery runs the
        // post-snapshot hook again afterwards.
        let marked: Option<(Pod, Arc<String>)> = quiesced.0.pop();
        let (hooks, pod, second, held) = (self.clone(), pod.clone(), spec.clone(), marked.clone());
        tokio::spawn(async move { drop((timeout(OVERTIME_MAX, command).await, marked)) });
        wait_until(deadline, async move {
            let _held = held;
            hooks.run_post_hook(&pod, &second).await
        })
        .await?;
        ensure!(limit < deadline, TOO_LATE);
        bail!("it has not ended after {} s", spec.timeout.as_secs())
    }

    /// Runs the post-snapshot hook, and records its failure on the pod. Returns an error if it may not have run.
    async fn run_post_hook(&self, pod: &Pod, spec: &Spec) -> Result<()> {
        let ended: Result<Option<String>> = self.try_post_hook(pod, spec).await;
        let why: Option<String> = ended
            .as_ref()
            .map_or_else(|error| Some(format!("{error:#}")), Clone::clone);
        let why: Option<String> = why.map(|why| shortened(&why, NOTE_BYTES_MAX));
        if why.as_ref() != pod.annotations().get(FAILED) {
            let patch: Patch<Value> = Patch::Merge(json!({"metadata": {"annotations": {FAILED: why}}}));
            ask(self.api(pod).patch(&pod.name_any(), &PatchParams::default(), &patch)).await?;
        }
        ended.map(drop)
    }

    /// Runs the post-snapshot hook up to three times, and returns why the last attempt has failed, if it has.
    async fn try_post_hook(&self, pod: &Pod, spec: &Spec) -> Result<Option<String>> {
        let mut failure: Option<String> = None;
        for pause_s in [0, 1, 5] {
            sleep(Duration::from_secs(pause_s)).await;
            let command: exec::Running = exec::start(&self.api(pod), &pod.name_any(), spec, &spec.post).await?;
            let Ok(ended) = timeout(spec.timeout, command).await else {
                self.warn(pod, "the post-snapshot hook has not ended in time").await;
                return Ok(Some("it has not ended in time".to_owned()));
            };
            failure = ended?;
            let Some(why) = &failure else { break };
            self.warn(pod, &format!("the post-snapshot hook has failed: {why}"))
                .await;
        }
        Ok(failure)
    }

    /// Sets or removes the pod's [`PENDING`] marks. Returns false if the pod has changed since it was read.
    async fn mark(&self, pod: &Pod, note: Option<&String>) -> Result<bool> {
        let patch = json!({"metadata": {"resourceVersion": pod.resource_version(), "labels": {PENDING: note.and(Some(self.owner))}, "annotations": {PENDING: note}}});
        ask(async {
            match self
                .api(pod)
                .patch(&pod.name_any(), &PatchParams::default(), &Patch::Merge(patch))
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
                patched => patched.map(|_| true),
            }
        })
        .await
    }

    /// Runs the post-snapshot hooks. Fails if a pod may not have stayed quiesced until now.
    pub(crate) async fn after(&self, quiesced: Quiesced, budget: &Budget) -> Result<()> {
        budget.spend(|deadline| self.end_all(quiesced, deadline)).await
    }

    async fn end_all(&self, quiesced: Quiesced, deadline: Instant) -> Result<()> {
        let ends: Vec<Result<Option<Pod>>> =
            join_all(quiesced.0.iter().map(|(pod, note)| self.end(pod, note, deadline))).await;
        for ((pod, _), end) in quiesced
            .0
            .iter()
            .zip(ends)
            .filter(|((pod, _), _)| !spec::is_optional(pod))
        {
            ensure!(
                end?.is_some_and(|now| running(&now) == running(pod)),
                "pod {} was restarted or resumed between its hooks",
                pod.name_any()
            );
        }
        Ok(())
    }

    async fn if_marked(&self, pod: &Pod, note: &String) -> Result<Option<Pod>> {
        Ok(ask(self.api(pod).get_opt(&pod.name_any()))
            .await?
            .filter(|now| now.annotations().get(PENDING) == Some(note)))
    }

    /// Runs one pod's post-snapshot hook and returns the pod, unless its annotation has changed.
    async fn end(&self, pod: &Pod, note: &Arc<String>, deadline: Instant) -> Result<Option<Pod>> {
        let Some(current) = self.if_marked(pod, note).await? else {
            return Ok(None);
        };
        let (hooks, pod, note): (Self, Pod, Arc<String>) = (self.clone(), current.clone(), Arc::clone(note));
        wait_until(deadline, Box::pin(async move { hooks.resume(&pod, &note).await })).await?;
        Ok(Some(current))
    }

    /// Runs a pod's post-snapshot hook; `pod` must be fresh from the API server. The annotation that marks the pod as
    /// quiesced stays until the command has run.
    async fn resume(&self, pod: &Pod, note: &String) -> Result<()> {
        if let Some((_, spec)) = read_note(note)
            && running(pod).is_some()
        {
            // The pod's current command is preferred, because its owner may have corrected one that could not be
            // started.
            let spec: Spec = Spec::of(pod).ok().filter(|now| !now.post.is_empty()).unwrap_or(spec);
            if let Err(error) = self.run_post_hook(pod, &spec).await {
                self.warn(pod, &format!("the post-snapshot hook will be retried: {error:#}"))
                    .await;
                return Ok(());
            }
        }
        while let Some(now) = self.if_marked(pod, note).await?
            && !self.mark(&now, None).await?
        {}
        Ok(())
    }

    async fn warn(&self, pod: &Pod, note: &str) {
        tracing::warn!(namespace = pod.namespace(), pod = pod.name_any(), note);
        let event = Event {
            type_: EventType::Warning,
            reason: "SnapshotHookFailed".to_owned(),
            note: Some(shortened(note, NOTE_BYTES_MAX)),
            action: "Hook".to_owned(),
            secondary: None,
        };
        // A lost event is tolerable, since the log has the same message.
        let _ = ask(self.recorder.publish(&event, &pod.object_ref(&()))).await;
    }

    /// Runs the post-snapshot hooks that interrupted runs have left pending, until the future is dropped.
    pub(crate) async fn recover(&self) {
        join_all(self.namespaces.iter().map(|namespace| async move {
            loop {
                if let Err(error) = self.recover_in(namespace).await {
                    tracing::warn!(namespace, error = format!("{error:#}"), "cannot look for pending hooks");
                }
                sleep(RECOVERY_PAUSE).await;
            }
        }))
        .await;
    }

    async fn recover_in(&self, namespace: &str) -> Result<()> {
        let own: ListParams = ListParams::default().labels(&format!("{PENDING}={}", self.owner));
        let pods: Vec<Pod> = ask(Api::namespaced(self.client.clone(), namespace).list(&own))
            .await?
            .items;
        let active: BTreeSet<String> = {
            let mut active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
            active.retain(|note| note.strong_count() > 0);
            active
                .iter()
                .filter_map(Weak::upgrade)
                .map(|note| note.to_string())
                .collect()
        };
        let left = pods.iter().filter_map(|pod| {
            Some(self.take_over(
                pod,
                pod.annotations().get(PENDING).filter(|note| !active.contains(*note))?,
            ))
        });
        join_all(Vec::from_iter(left)).await.into_iter().collect()
    }

    /// Resumes a pod for an interrupted run. The annotation is changed first, so that a process that is still at work
    /// sees that the pod was resumed.
    async fn take_over(&self, pod: &Pod, note: &str) -> Result<()> {
        let taken = format!("{} ", note.trim_end());
        if self.mark(pod, Some(&taken)).await?
            && let Some(current) = self.if_marked(pod, &taken).await?
        {
            self.resume(&current, &taken).await?;
        }
        Ok(())
    }
}
