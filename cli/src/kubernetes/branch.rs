//! `kubectl cairn branch`: creates a `VolumeBranch` with the user's own rights, and waits for the operator, which checks the grant.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::kubectl::{Kubectl, items, text};
use super::wait;
use crate::args::{BranchArgs, GlobalArgs};
use crate::error::{CliError, Kind};
use crate::output::{Output, remark};
use crate::views::BranchView;

const KIND: &str = "volumebranches.cairn.storage";
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) fn run(global: &GlobalArgs, args: &BranchArgs) -> Result<(), CliError> {
    let kubectl: Kubectl = Kubectl::new(global).pinned().in_namespace(&args.to);
    // A tenant may not be allowed to read namespaces, so an error does not count as missing.
    let is_missing = |namespace: &str| {
        kubectl
            .get(&["namespace", namespace])
            .is_ok_and(|found| found.is_null())
    };
    if is_missing(&args.from) {
        return Err(CliError::new(
            Kind::NotFound,
            format!("there is no namespace '{}'", args.from),
            "",
        ));
    }
    if is_missing(&args.to) {
        kubectl.run(&["create", "namespace", &args.to])?;
    }
    let object: Value = json!({
        "apiVersion": "cairn.storage/v1alpha1", "kind": "VolumeBranch",
        "metadata": {"generateName": format!("{}-", args.from)},
        "spec": {
            "from": args.from, "claims": Some(&args.claims).filter(|claims| !claims.is_empty()),
            "volumeSnapshot": args.snapshot, "backup": args.backup,
            "claimName": args.claim_name, "storageClassName": args.class,
        },
    });
    let name: String = kubectl.send(&["create", "--output=jsonpath={.metadata.name}"], &object)?;
    follow(&kubectl, args, &name).and_then(|view| Output(global.output).show(&view))
}

fn follow(kubectl: &Kubectl, args: &BranchArgs, name: &str) -> Result<BranchView, CliError> {
    let (begun, mut status): (Instant, Value) = (Instant::now(), Value::Null);
    wait::until(
        &args.to,
        &format!("VolumeBranch {name} is ready"),
        || Ok(()),
        || {
            status = kubectl.get(&[KIND, name])?["status"].clone();
            match text(&status["conditions"][0]["reason"]) {
                "" => Ok(begun.elapsed() > ANSWER_TIME_MAX),
                "Branching" => Err(CliError::failed(text(&status["conditions"][0]["message"]), "")),
                _ => Ok(true),
            }
        },
    )?;
    let ready: &Value = &status["conditions"][0];
    if ready["status"] != "True" {
        if kubectl.get(&[KIND, name])?.is_null() {
            return Err(CliError::new(
                Kind::NotFound,
                format!("VolumeBranch {name} was deleted meanwhile"),
                "",
            ));
        }
        kubectl.delete(KIND, name)?;
        return Err(match ready["message"].as_str() {
            Some(why) => CliError::new(Kind::Precondition, why, ""),
            None => CliError::new(
                Kind::Unavailable,
                "the operator does not answer",
                "set the Helm value branches.enabled=true",
            ),
        });
    }
    remark(&format!("VolumeBranch {name}: {}", text(&ready["message"])));
    Ok(BranchView {
        namespace: args.to.clone(),
        claims: items(&status["volumes"])
            .iter()
            .map(|own| text(&own["claim"]).to_owned())
            .collect(),
        skipped: items(&status["skipped"])
            .iter()
            .map(|own| text(own).to_owned())
            .collect(),
    })
}
