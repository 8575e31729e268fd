//! `kubectl cairn undelete`: asks the operator for a `VolumeUndelete`, shows its plan, and follows it.

use cairn_backup::time_text;
use serde_json::{Value, json};

use super::kubectl::{Kubectl, items, text};
use super::request::{Request, warn};
use crate::args::{GlobalArgs, UndeleteClaimsArgs};
use crate::error::{CliError, Kind};
use crate::moments;
use crate::output::{Output, confirms, remark};
use crate::views::{BinEntryView, BinView, View as _};

const KIND: &str = "VolumeUndelete";

/// The namespace for the request. In Cairn's own, a request can also recreate a deleted namespace. Users who may not
/// write there use the PVCs' namespace.
fn place(kubectl: &Kubectl, args: &UndeleteClaimsArgs) -> String {
    let may_ask = |own: &String| {
        let resource: &str = "volumeundeletes.cairn.storage";
        kubectl
            .run(&["auth", "can-i", "create", resource, "--namespace", own])
            .is_ok()
    };
    kubectl
        .own_namespace()
        .ok()
        .filter(may_ask)
        .unwrap_or_else(|| args.namespace.clone())
}

pub(crate) fn run(global: &GlobalArgs, args: &UndeleteClaimsArgs) -> Result<(), CliError> {
    let kubectl: Kubectl = Kubectl::new(global).pinned();
    let kubectl: Kubectl = kubectl.clone().in_namespace(&place(&kubectl, args));
    let from: Value = json!({
        "claimNamespace": args.namespace, "adopt": args.adopt, "claims": args.claims, "volumes": args.volumes,
        "since": args.since.map(|since| time_text(moments::now_unix_s().saturating_sub(since.as_secs()))),
        "before": args.before.as_deref().map(moments::absolute),
    });
    let spec: Value = json!({"from": from, "replace": args.replace, "dryRun": args.dry_run, "confirmed": args.yes});
    // A relative time such as `15m ago` resolves differently on each run, so it cannot be compared.
    let is_relative: bool = args
        .before
        .as_deref()
        .is_some_and(|time| moments::absolute(time) != time);
    let is_same = |other: &Value| {
        !args.dry_run
            && (other["replace"] == true, other["from"]["adopt"] == true) == (args.replace, args.adopt)
            && (other["from"]["before"] == from["before"] || (is_relative && other["from"]["before"].is_string()))
            && ["claimNamespace", "claims", "volumes"]
                .iter()
                .all(|field| other["from"][field] == from[field])
    };
    let mut request: Request = match Request::running(&kubectl, KIND, is_same)? {
        Some(request) => request,
        None => Request::create(&kubectl, KIND, &args.namespace, &spec)?,
    };
    let before: &Value = &request.object["spec"]["from"]["before"];
    if *before != from["before"] {
        warn(&json!([format!(
            "that request takes the deletions before {}",
            text(before)
        )]));
    }
    let planned: Result<(), CliError> = request.plan();
    let volumes: &[Value] = items(&request.object["status"]["volumes"]);
    let displaces: bool = volumes.iter().any(|own| own["displaces"].is_string());
    let mut shown: BinView = BinView {
        entries: volumes.iter().map(|own| entry(own, &args.namespace)).collect(),
        done: None,
    };
    if !volumes.is_empty() && (planned.is_err() || !args.dry_run) {
        remark(&shown.table());
    }
    warn(&request.object["status"]["warnings"]);
    planned?;
    if args.dry_run {
        return request.delete().and_then(|()| Output(global.output).show(&shown));
    }
    if displaces && request.object["spec"]["confirmed"] != true {
        if !confirms("These PVCs will be created again, and their pods deleted.") {
            request.delete()?;
            let what: &str = "nothing was undeleted. The volumes of Terminating PVCs are retained";
            return Err(CliError::new(Kind::Refused, what, "to go on, add --yes"));
        }
        request.confirm()?;
    }
    request.complete()?;
    shown.done = Some("Undeleted".to_owned());
    Output(global.output).show(&shown)
}

fn entry(own: &Value, namespace: &str) -> BinEntryView {
    let number = |field: &str| own[field].as_u64().unwrap_or(0);
    BinEntryView {
        id: number("id"),
        volume: text(&own["volume"]).to_owned(),
        snapshot: None,
        size_bytes: number("sizeBytes"),
        used_bytes: own["usedBytes"].as_u64(),
        deleted_unix_s: number("deleted"),
        until_unix_s: number("expires"),
        claim: Some(format!("{namespace}/{}", text(&own["claim"]))),
        claim_manifest: serde_json::from_str(text(&own["manifest"])).ok(),
    }
}
