//! Creates a custom resource that requests work from the operator, and follows its status. The operator continues if
//! the command is interrupted.

use std::time::{Duration, Instant};

use cairn_client::words::printable;
use serde_json::{Value, json};

use super::kubectl::{Kubectl, items, name, parse, text};
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::progress::Waiting;

/// The ClusterRole with what the operator needs, and the binding that the Helm value `undo.enabled` creates.
const ROLE: &str = "cairn-undo";
/// The temporary ClusterRoleBinding, which the operator deletes when its requests have ended.
const LOAN: &str = "cairn-undo-temporary";
/// How long the operator may take to write a first status, or the API server may be unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// A reason to wait is printed once it has lasted this long.
const NOTEWORTHY: Duration = Duration::from_secs(30);

pub(super) struct Request {
    kubectl: Kubectl,
    /// The custom resource, as it was last read.
    pub(super) object: Value,
}

fn resource(kind: &str) -> String {
    format!("{}s.cairn.storage", kind.to_lowercase())
}

fn phase(object: &Value) -> &str {
    object["status"]["progress"]["phase"].as_str().unwrap_or("Planning")
}

/// Temporarily grants the operator the permissions for a request, if the chart has not and the user may. If that fails,
/// the request's status says what is missing.
fn lend(kubectl: &Kubectl, request: &Value) {
    let uid: &str = text(&request["metadata"]["uid"]);
    let bind = |namespace: String| {
        let binding: Value = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": LOAN, "annotations": {format!("cairn.storage/{uid}"): name(request)}},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": ROLE},
            "subjects": [{"kind": "ServiceAccount", "name": "cairn-operator", "namespace": namespace}],
        });
        // Each request has its own field manager, so the annotations of other requests are kept.
        kubectl.send(
            &["apply", "--server-side", "--force-conflicts", "--field-manager", uid],
            &binding,
        )
    };
    if kubectl
        .get(&["clusterrolebinding", ROLE])
        .is_ok_and(|found| found.is_null())
        && kubectl.own_namespace().and_then(bind).is_ok()
    {
        remark(&format!(
            "The operator has the ClusterRole {ROLE} until this request has ended."
        ));
    }
}

pub(super) fn warn(warnings: &Value) {
    items(warnings)
        .iter()
        .for_each(|own| remark(&format!("warning: {}", printable(text(own)))));
}

impl Request {
    /// Finds a request in progress whose spec satisfies `is_meant`.
    pub(super) fn running(
        kubectl: &Kubectl,
        kind: &str,
        is_meant: impl Fn(&Value) -> bool,
    ) -> Result<Option<Self>, CliError> {
        let all: Vec<Value> = kubectl.list(&[&resource(kind)]).map_err(|error| {
            error.with_remedy(
                "it needs the chart of this release, and for a namespace's users the Helm value undo.enabled=true",
            )
        })?;
        let is_running = |own: &Value| {
            !["Planning", "Planned", "Succeeded", "Failed"].contains(&phase(own)) && is_meant(&own["spec"])
        };
        let found: Option<Self> = all.into_iter().find(is_running).map(|object| Self {
            kubectl: kubectl.clone(),
            object,
        });
        if let Some(request) = &found {
            remark("Following a request that was made earlier.");
            lend(kubectl, &request.object);
        }
        Ok(found)
    }

    pub(super) fn create(kubectl: &Kubectl, kind: &str, subject: &str, spec: &Value) -> Result<Self, CliError> {
        let object: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": kind, "metadata": {"generateName": format!("{subject}-")}, "spec": spec});
        let object: Value = parse(&kubectl.send(&["create", "--output=json"], &object)?)?;
        lend(kubectl, &object);
        Ok(Self {
            kubectl: kubectl.clone(),
            object,
        })
    }

    fn resource(&self) -> String {
        resource(text(&self.object["kind"]))
    }

    /// The request as arguments for kubectl: `KIND/NAME -n NAMESPACE`.
    pub(super) fn title(&self) -> String {
        format!(
            "{}/{} -n {}",
            text(&self.object["kind"]).to_lowercase(),
            name(&self.object),
            text(&self.object["metadata"]["namespace"])
        )
    }

    pub(super) fn delete(&self) -> Result<(), CliError> {
        self.kubectl.delete(&self.resource(), name(&self.object))
    }

    /// Waits for the plan. A request that is refused is deleted.
    pub(super) fn plan(&mut self) -> Result<(), CliError> {
        let planned: Result<(), CliError> = self.follow(|phase| phase != "Planning");
        if planned.is_err() {
            self.delete()?;
        }
        planned
    }

    pub(super) fn confirm(&self) -> Result<(), CliError> {
        self.kubectl.patch(
            &self.resource(),
            name(&self.object),
            &json!({"spec": {"confirmed": true}}),
        )
    }

    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        remark(&format!(
            "The operator goes on if you interrupt this command. To abort: kubectl delete {}",
            self.title()
        ));
        self.follow(|phase| phase == "Succeeded")
    }

    fn failure(&self) -> CliError {
        let cause: &Value = &self.object["status"]["progress"]["failure"];
        let kinds: [Kind; 5] = [
            Kind::Usage,
            Kind::NotFound,
            Kind::Conflict,
            Kind::Unavailable,
            Kind::Refused,
        ];
        let kind: Option<Kind> = kinds
            .into_iter()
            .find(|kind| cause["exitCode"] == cairn_client::exit_code(*kind));
        CliError::new(
            kind.unwrap_or(Kind::Failed),
            printable(text(&cause["message"])),
            printable(text(&cause["remedy"])),
        )
    }

    fn follow(&mut self, is_reached: impl Fn(&str) -> bool) -> Result<(), CliError> {
        let (spinner, begun): (Waiting, Instant) = (Waiting::start(), Instant::now());
        let (mut heard, mut said, mut unchanged): (Instant, String, Option<Instant>) = (begun, String::new(), None);
        loop {
            let now: String = match self.kubectl.get(&[&self.resource(), name(&self.object)]) {
                Ok(Value::Null) => return Err(CliError::new(Kind::Conflict, "the request was deleted meanwhile", "")),
                Ok(object) if object["status"].is_null() => "the operator does not answer".to_owned(),
                Ok(object) => {
                    (self.object, heard) = (object, Instant::now());
                    format!(
                        "{}: {}",
                        phase(&self.object),
                        printable(text(&self.object["status"]["conditions"][0]["message"]))
                    )
                }
                Err(error) => error.what,
            };
            match phase(&self.object) {
                "Failed" => return Err(self.failure()),
                phase if is_reached(phase) => return Ok(()),
                _ if heard.elapsed() > SILENCE_MAX => {
                    return Err(CliError::new(Kind::Unavailable, now, "kubectl get cairn -A -o wide"));
                }
                _ if now != said => (said, unchanged) = (now, Some(Instant::now())),
                _ if unchanged.take_if(|since| since.elapsed() > NOTEWORTHY).is_some() => remark(&said),
                _ => {}
            }
            spinner.say(said.clone());
            std::thread::sleep((begun.elapsed() / 10).clamp(Duration::from_millis(250), Duration::from_secs(2)));
        }
    }
}
