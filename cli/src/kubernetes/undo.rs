//! `kubectl cairn undo`: asks the operator for a `WorkloadRollback`, shows its plan, and follows it.

use serde_json::{Value, json};

use super::kubectl::{Kubectl, items, name, text};
use super::request::{Request, warn};
use crate::args::{GlobalArgs, UndoArgs};
use crate::error::{CliError, Kind};
use crate::moments;
use crate::output::{Output, confirms, remark};
use crate::views::{RevertView, RollbackView, View as _};

const KIND: &str = "WorkloadRollback";
/// The CRD of release 0.1.0 refuses this field, so it is left out unless it is true.
const DIFFERENT_INSTANTS: &str = "allowDifferentInstants";

pub(crate) fn run(global: &GlobalArgs, args: &UndoArgs) -> Result<(), CliError> {
    let kubectl: Kubectl = args
        .namespace
        .iter()
        .fold(Kubectl::new(global).pinned(), |kubectl, namespace| {
            kubectl.in_namespace(namespace)
        });
    let workload: Value = find(&kubectl, &args.workload)?;
    let mut spec: Value = json!({
        "kind": workload["kind"], "name": name(&workload), "force": args.force, "confirmed": args.yes && !args.dry_run,
        "revision": args.to_revision.as_deref().unwrap_or_default(), "to": moments::absolute(args.to.as_deref().unwrap_or_default()),
    });
    if args.allow_different_instants {
        spec[DIFFERENT_INSTANTS] = json!(true);
    }
    let is_same = |other: &Value| {
        !args.dry_run
            && (other[DIFFERENT_INSTANTS] == true) == args.allow_different_instants
            && ["kind", "name", "force", "revision", "to"]
                .iter()
                .all(|field| other[field] == spec[field])
    };
    let mut request: Request = match Request::running(&kubectl, KIND, is_same)? {
        Some(request) => request,
        None => Request::create(&kubectl, KIND, name(&workload), &spec)?,
    };
    let planned: Result<(), CliError> = request.plan();
    let shown: RollbackView = view(&request.object, false);
    if shown.revisions.len() > usize::from(planned.is_ok()) {
        remark(&shown.choices());
    }
    planned?;
    warn(&request.object["status"]["plan"]["warnings"]);
    if args.dry_run {
        return request.delete().and_then(|()| Output(global.output).show(&shown));
    }
    remark(&shown.table());
    if request.object["spec"]["confirmed"] != true {
        if !confirms("Its pods will be stopped.") {
            request.delete()?;
            return Err(CliError::new(
                Kind::Refused,
                "nothing was changed",
                "to roll it back, add --yes",
            ));
        }
        request.confirm()?;
    }
    let completed: Result<(), CliError> = request.complete();
    warn(&json!(Vec::from_iter(request.object["status"]["leftStopped"].as_str())));
    completed.inspect_err(|_| {
        if request.object["status"]["progress"]["phase"] == "Failed" {
            remark("No volume is left reverted.");
        }
    })?;
    remark(&format!(
        "The replaced data is kept for seven days, or until: kubectl delete {}",
        request.title()
    ));
    Output(global.output).show(&view(&request.object, true))
}

fn find(kubectl: &Kubectl, words: &str) -> Result<Value, CliError> {
    let object: Value = if words.contains('/') {
        kubectl.get(&[words])?
    } else {
        Value::Null
    };
    if object["apiVersion"] != "apps/v1" || !["StatefulSet", "Deployment"].contains(&text(&object["kind"])) {
        return Err(CliError::new(
            Kind::NotFound,
            format!("there is no StatefulSet or Deployment '{words}'"),
            "write statefulset/NAME or deployment/NAME, and -n NAMESPACE",
        ));
    }
    Ok(object)
}

fn view(object: &Value, is_done: bool) -> RollbackView {
    let (plan, owned) = (&object["status"]["plan"], |value: &Value| text(value).to_owned());
    let revert = |own: &Value| RevertView {
        volume: owned(&own["volume"]),
        to: owned(&own["snapshot"]),
        time: owned(&own["time"]),
        write_bytes: own["writeBytes"].as_u64().unwrap_or(0),
        trim_bytes: own["trimBytes"].as_u64().unwrap_or(0),
        undo_snapshot: is_done.then(|| owned(&plan["undoSnapshot"])),
    };
    RollbackView {
        workload: format!(
            "{}/{}",
            text(&object["spec"]["kind"]).to_lowercase(),
            text(&object["spec"]["name"])
        ),
        revision: Some(owned(&plan["revision"])).filter(|own| !own.is_empty()),
        images: ["imagesBefore", "imagesAfter"].map(|field| items(&plan[field]).iter().map(owned).collect()),
        claims: items(&plan["reverts"])
            .iter()
            .map(|own| (owned(&own["claim"]), (own["snapshot"] != "").then(|| revert(own))))
            .collect(),
        revisions: serde_json::from_value(object["status"]["revisions"].clone()).unwrap_or_default(),
    }
}
