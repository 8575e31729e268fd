//! Drives a rollback, an undeletion or a revert (a request) through its phases.
//!
//! Each pass reads the request afresh, does the work of its phase, and then records the next one. So all work must be
//! repeatable. A finalizer turns the deletion of an unfinished request into an abort. One pass runs at a time for each
//! namespace, which keeps its requests from racing, and from crowding out those of others.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use cairn_backup::now_unix_s;
use cairn_client::{Engines, Failure, Kind, exit_code};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Api, Patch, PatchParams};
use kube::core::object::HasStatus;
use kube::runtime::controller::Action;
use kube::{Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::crash;
use crate::conditions::{Finding, State, conditions, transitions};
use crate::context::{Context, Error};
use crate::crds::{Cause, Phase, Progress};
use crate::{decoding, health};

const MANAGER: &str = "cairn-operator-undo";
const FINALIZER: &str = "cairn.storage/undo";
/// Velero's label on the objects that it restores. It restores no status, so such a request would run again.
const RESTORED: &str = "velero.io/restore-name";

/// How long a request may wait to begin, so that a forgotten one does not run unexpectedly later.
pub(crate) const CONFIRMATION_S: u64 = 3600;
const WAIT_S_MAX: u64 = 600;
/// How long a refusal by the API server is retried, since the plugin lends permissions just after it creates the
/// request.
const FORBIDDEN_S_MAX: u64 = 15;

pub(crate) enum Step {
    Next(Phase),
    Wait(String),
    /// A refusal that also ends a phase which has no way back.
    Fail(Failure),
}

pub(crate) fn refusal(kind: Kind, what: impl Into<String>, remedy: impl Into<String>) -> Error {
    Failure::new(kind, what, remedy).into()
}

/// The context of one reconciliation of a request.
pub(crate) struct Pass<'a> {
    pub(crate) context: &'a Context,
    pub(crate) client: &'a Client,
    pub(crate) phase: Phase,
    /// The namespace of the PVCs.
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) is_deleted: bool,
    /// KIND/NAMESPACE/NAME of the request.
    pub(crate) title: String,
    engines: tokio::sync::OnceCell<Engines>,
}

impl<'a> Pass<'a> {
    fn new<K: Request>(context: &'a Context, object: &K) -> Self {
        Self {
            context,
            client: &context.client,
            phase: object.phase(),
            namespace: object.target(context),
            uid: object.uid().unwrap_or_default(),
            is_deleted: object.meta().deletion_timestamp.is_some(),
            title: format!(
                "{}/{}/{}",
                K::kind(&()),
                object.namespace().unwrap_or_default(),
                object.name_any()
            ),
            engines: tokio::sync::OnceCell::new(),
        }
    }

    /// A client of the engines, with the deadline for one call.
    pub(crate) async fn engines(&self) -> Result<Engines, Failure> {
        let find = health::engines(self.context);
        Ok(self.engines.get_or_try_init(|| find).await?.renewed())
    }

    /// Marks a change that was just made as a crash point for tests.
    pub(super) fn changed(&self, what: &str, subject: &str) {
        crash::point(&self.uid, &format!("{:?}: {what} {subject}", self.phase));
    }
}

/// A custom resource that requests a one-time operation, such as a rollback or an undeletion.
pub(crate) trait Request:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + HasStatus<Status: Clone + Default + PartialEq + Serialize + Send + Sync>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
    /// How long planning may wait, for example for the engines.
    const PLANNING_S_MAX: u64 = WAIT_S_MAX;

    fn parts(status: &mut Self::Status) -> (&mut Option<Progress>, &mut Vec<Condition>);

    /// The reason of the condition `Ready` in this phase.
    fn reason(phase: Phase) -> &'static str;

    /// The message of that condition if the request neither waits nor has failed.
    fn message(_phase: Phase) -> &'static str {
        ""
    }

    /// The phase that the request has reached without recording it. It takes precedence over an abort.
    fn reached(
        &self,
        _pass: &Pass<'_>,
        _status: &Self::Status,
    ) -> impl Future<Output = Result<Option<Phase>, Error>> + Send {
        async { Ok(None) }
    }

    fn step(&self, pass: &Pass<'_>, status: &mut Self::Status) -> impl Future<Output = Result<Step, Error>> + Send;

    /// The namespace of the PVCs that the request acts on.
    fn target(&self, _context: &Context) -> String {
        self.namespace().unwrap_or_default()
    }

    fn status_or_default(&self) -> Self::Status {
        self.status().cloned().unwrap_or_default()
    }

    fn phase(&self) -> Phase {
        Self::parts(&mut self.status_or_default())
            .0
            .take()
            .unwrap_or_default()
            .phase
    }
}

/// The error for a phase that this kind of request has only if its status was forged.
pub(crate) fn misplaced(phase: Phase) -> Error {
    refusal(Kind::Usage, format!("its status does not fit the phase {phase:?}"), "")
}

async fn turn(namespace: String) -> OwnedMutexGuard<()> {
    static TURNS: std::sync::Mutex<BTreeMap<String, Weak<Mutex<()>>>> = std::sync::Mutex::new(BTreeMap::new());
    let own: Arc<Mutex<()>> = {
        let mut all = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, own| own.strong_count() > 0);
        let own: Arc<Mutex<()>> = all.get(&namespace).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(namespace, Arc::downgrade(&own));
        own
    };
    own.lock_owned().await
}

pub(crate) async fn reconcile<K: Request>(cached: Arc<K>, context: Arc<Context>) -> Result<Action, Error> {
    let has_finalizer = |object: &K| object.finalizers().iter().any(|own| own == FINALIZER);
    if cached.phase().is_final() && !has_finalizer(&cached) {
        return Ok(Action::await_change());
    }
    let _turn: OwnedMutexGuard<()> = turn(cached.target(&context)).await;
    let api: Api<K> = Api::namespaced(context.client.clone(), &cached.namespace().unwrap_or_default());
    let Some(object) = decoding::get(&api, &cached.name_any()).await? else {
        return Ok(Action::await_change());
    };
    let mut finalizers: Vec<String> = object.finalizers().to_vec();
    match (object.phase().is_final(), has_finalizer(&object)) {
        (true, false) => return Ok(Action::await_change()),
        (true, true) => finalizers.retain(|own| own != FINALIZER),
        (false, false) if object.meta().deletion_timestamp.is_none() => finalizers.push(FINALIZER.to_owned()),
        (false, _) => return Box::pin(advance(&context, &api, &object)).await,
    }
    let patch = json!({"metadata": {"finalizers": finalizers, "resourceVersion": object.resource_version()}});
    api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(Action::requeue(Duration::from_secs(1)))
}

pub(super) async fn all<K: Request>(client: &Client) -> kube::Result<Vec<K>> {
    decoding::list(&Api::all(client.clone())).await
}

/// The phase that follows a refusal; `None` if there is no way back, and the phase is retried until it succeeds.
const fn phase_after_refusal(phase: Phase) -> Option<Phase> {
    match phase {
        Phase::Planning | Phase::Planned => Some(Phase::Failed),
        Phase::Stopping | Phase::Reverting | Phase::RestoringTemplate | Phase::Undeleting | Phase::Binding => {
            Some(Phase::TakingBack)
        }
        Phase::Starting | Phase::TakingBack | Phase::Restarting | Phase::Succeeded | Phase::Failed => None,
    }
}

/// Why a request is aborted before the work of its phase. `RestoringTemplate` always runs, because the template may be
/// restored already.
fn veto<K: Request>(object: &K, phase: Phase, age_s: u64) -> Option<&'static str> {
    match phase {
        Phase::RestoringTemplate => None,
        _ if phase_after_refusal(phase).is_none() => None,
        _ if object.meta().deletion_timestamp.is_some() => Some("the request was deleted"),
        _ if object.labels().contains_key(RESTORED) => Some("the request was restored from a backup"),
        Phase::Planning | Phase::Planned if age_s > CONFIRMATION_S => Some("it could not begin within an hour"),
        _ => None,
    }
}

/// Classifies a phase's error as a refusal, which ends the request, or as transient, which makes it wait.
fn judge<K: Request>(result: Result<Step, Error>, phase: Phase, age_s: u64) -> Result<Step, Failure> {
    let why: String = match result {
        Ok(Step::Next(next)) => return Ok(Step::Next(next)),
        Ok(Step::Fail(failure)) => return Err(failure),
        Ok(Step::Wait(why)) => why,
        Err(error) if phase_after_refusal(phase).is_none() => error.to_string(),
        Err(Error::Engine(failure))
            if failure.reason == Some(cairn_api::reason::Reason::QuotaExceeded)
                || !matches!(failure.kind, Kind::Unavailable | Kind::Failed) =>
        {
            return Err(failure);
        }
        Err(Error::Kube(kube::Error::Api(status)))
            if [400, 403, 422].contains(&status.code) && phase == Phase::Planning && age_s > FORBIDDEN_S_MAX =>
        {
            let remedy: &str = "if the operator lacks a permission, set the Helm value undo.enabled=true";
            return Err(Failure::failed(status.message.clone(), remedy));
        }
        Err(Error::Kube(kube::Error::Api(status))) => status.message.clone(),
        Err(error) => error.to_string(),
    };
    let wait_s_max: u64 = match phase {
        Phase::Planning => K::PLANNING_S_MAX,
        Phase::Stopping | Phase::Undeleting => WAIT_S_MAX,
        _ => u64::MAX,
    };
    if age_s > wait_s_max {
        return Err(Failure::new(Kind::Unavailable, format!("timed out: {why}"), ""));
    }
    Ok(Step::Wait(why))
}

fn finding<K: Request>(progress: &Progress, why: &str) -> Finding {
    let state: State = match progress.phase {
        Phase::Succeeded => State::Good,
        Phase::Failed => State::Bad,
        _ => State::Underway,
    };
    let cause = progress
        .failure
        .iter()
        .flat_map(|own| [own.message.as_str(), &own.remedy]);
    let parts: Vec<&str> = std::iter::once(why)
        .chain(cause)
        .filter(|part| !part.is_empty())
        .collect();
    let message: String = match parts.as_slice() {
        [] => K::message(progress.phase).to_owned(),
        parts => parts.join("; "),
    };
    Finding::new("Ready", state, K::reason(progress.phase), message)
}

async fn advance<K: Request>(context: &Context, api: &Api<K>, object: &K) -> Result<Action, Error> {
    let mut status: K::Status = object.status_or_default();
    let created: u64 = object
        .creation_timestamp()
        .map_or(0, |time| time.0.as_second().unsigned_abs());
    let mut progress: Progress = K::parts(&mut status).0.take().unwrap_or(Progress {
        since: created,
        ..Progress::default()
    });
    let (phase, age_s): (Phase, u64) = (progress.phase, now_unix_s().saturating_sub(progress.since));
    let pass: Pass<'_> = Pass::new(context, object);
    let reached: Result<Option<Phase>, Error> = object.reached(&pass, &status).await;
    let result: Result<Step, Error> = match (reached, veto(object, phase, age_s)) {
        (Ok(Some(reached)), _) => Ok(Step::Next(reached)),
        (_, Some(why)) => Err(refusal(Kind::Conflict, why, "")),
        (Err(error), None) => Err(error),
        (Ok(None), None) => object.step(&pass, &mut status).await,
    };
    let (next, why): (Phase, String) = match judge::<K>(result, phase, age_s) {
        Ok(Step::Wait(why)) => (phase, why),
        Ok(Step::Next(next)) => (next, String::new()),
        Ok(Step::Fail(failure)) | Err(failure) => {
            progress.failure = Some(Cause {
                exit_code: exit_code(failure.kind),
                message: failure.what,
                remedy: failure.remedy,
            });
            (phase_after_refusal(phase).unwrap_or(Phase::Failed), String::new())
        }
    };
    if next != phase {
        pass.changed("ended", "");
        (progress.phase, progress.since) = (next, now_unix_s());
    }
    let findings: [Finding; 1] = [finding::<K>(&progress, &why)];
    let (recorded, listed) = K::parts(&mut status);
    let told: Vec<&Finding> = transitions(listed, &findings);
    (*recorded, *listed) = (
        Some(progress),
        conditions(listed, &findings, object.meta().generation.unwrap_or_default()),
    );
    if status != object.status_or_default() {
        // The `resourceVersion` keeps a former leader from setting the phase back.
        let patch = json!({
            "apiVersion": K::api_version(&()), "kind": K::kind(&()), "status": status,
            "metadata": {"name": object.name_any(), "resourceVersion": object.resource_version()},
        });
        api.patch_status(
            &object.name_any(),
            &PatchParams::apply(MANAGER).force(),
            &Patch::Apply(patch),
        )
        .await?;
        context.emit_events(object, &told).await;
    }
    Ok(Action::requeue(Duration::from_secs((age_s / 30).clamp(1, 10))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crds::{VolumeRevert, WorkloadRollback};

    #[test]
    fn a_revert_may_plan_for_longer_and_fail_where_there_is_no_way_back() {
        let waits = || Ok(Step::Wait(String::new()));
        assert!(judge::<WorkloadRollback>(waits(), Phase::Planning, WAIT_S_MAX + 1).is_err());
        assert!(judge::<VolumeRevert>(waits(), Phase::Planning, CONFIRMATION_S).is_ok());
        let failure = Failure::new(Kind::Conflict, "cancelled", "");
        assert!(judge::<VolumeRevert>(Ok(Step::Fail(failure)), Phase::Starting, 0).is_err());
    }

    #[test]
    fn a_refusal_ends_only_what_can_be_taken_back() {
        let ends = |kind: Kind, phase: Phase, age_s: u64| {
            judge::<WorkloadRollback>(Err(refusal(kind, "no", "")), phase, age_s).is_err()
        };
        assert!(ends(Kind::Precondition, Phase::Reverting, 0));
        assert!(!ends(Kind::Precondition, Phase::TakingBack, u64::MAX));
        assert!(!ends(Kind::NotFound, Phase::Starting, u64::MAX));
        assert!(!ends(Kind::Unavailable, Phase::Reverting, u64::MAX));
        assert!(!ends(Kind::Unavailable, Phase::Stopping, WAIT_S_MAX));
        assert!(ends(Kind::Unavailable, Phase::Stopping, WAIT_S_MAX + 1));
    }
}
