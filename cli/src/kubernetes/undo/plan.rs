//! Decides what `kubectl cairn undo` takes back.

use cairn_backup::time_text;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::workload::{Revision, Workload, images};
use crate::args::UndoArgs;
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{name, text};
use crate::kubernetes::plugin::pod::Pod;
use crate::moments;
use crate::views::{RevertView, RollbackView};

const BY_TIME: &str = "choose the data's time with --to, after `kubectl scale --replicas=0` and `kubectl rollout undo`";
/// The annotation with the revision that the last rollback has left.
pub(super) const UNDONE: &str = "cairn.storage/undone";

/// All that is needed to resume.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) shown: RollbackView,
    pub(super) template: Option<Value>,
    pub(super) replicas: Value,
    pub(super) undo_snapshot: String,
    /// The workload's, when this was planned. `kubectl rollout undo` can bring an old annotation back.
    pub(super) generation: u64,
    pub(super) to: Option<String>,
    /// The revision that is left.
    pub(super) from: Option<String>,
}

/// The point to go back to; `None` if the current revision has not touched the volume. `has_started` is what its pods say.
fn point_between<'a>(
    points: &'a Value,
    [previous, current]: [&str; 2],
    has_started: bool,
) -> Result<Option<&'a str>, &'static str> {
    match [&points["previous_revision"], &points["revision"]].map(text) {
        _ if points["enabled"] != true => Err("it has no recovery points"),
        [_, last] if !has_started && !["", current].contains(&last) => Ok(None),
        noted if noted == [previous, current] => Ok(Some(text(&points["rollout_point"]))),
        _ => Err(
            "no recovery point is known to lie between the two revisions. A Job or an unknown pod may have used it there",
        ),
    }
}

/// The previous revision and the current one.
fn last_two(workload: &Workload, force: bool) -> Result<[Revision; 2], CliError> {
    let mut all: Vec<Revision> = workload.revisions()?;
    match [all.pop(), all.pop()] {
        [_, Some(previous)] if !force && workload.object["metadata"]["annotations"][UNDONE] == previous.name => {
            Err(CliError::new(
                Kind::Refused,
                format!(
                    "{} is already rolled back from revision {}",
                    workload.title(),
                    previous.name
                ),
                "--force deploys that revision again",
            ))
        }
        [Some(current), Some(previous)] => Ok([previous, current]),
        _ => Err(CliError::new(
            Kind::Precondition,
            format!("{} has no previous revision", workload.title()),
            "--to TIME reverts only its data",
        )),
    }
}

fn revert_of(
    workload: &Workload,
    pod: &Pod,
    claim: &Value,
    pair: Option<&[Revision; 2]>,
    to: Option<String>,
) -> Result<Option<RevertView>, CliError> {
    let refuse = |why: &str| {
        CliError::new(
            Kind::Precondition,
            format!("PVC {} cannot be rolled back: {why}", name(claim)),
            BY_TIME,
        )
    };
    let volume: &str = &workload
        .volume_of(claim)?
        .ok_or_else(|| refuse("it is not on Cairn").with_remedy("create a VolumeRevert for each of the others"))?;
    let to: Option<String> = match pair {
        Some([previous, current]) => point_between(
            &pod.json(&["volume", "points", volume])?,
            [&previous.name, &current.name],
            workload.has_started(name(claim), &current.name)?,
        )
        .map_err(refuse)?
        .map(str::to_owned),
        None => to,
    };
    to.map(|to| pod.json(&["volume", "revert", volume, &format!("--to={to}"), "--dry-run"]))
        .transpose()
}

pub(super) fn make(workload: &Workload, pod: &Pod, args: &UndoArgs) -> Result<Plan, CliError> {
    workload.check()?;
    let (pair, to): (Option<[Revision; 2]>, Option<&str>) = (
        args.to.is_none().then(|| last_two(workload, args.force)).transpose()?,
        args.to.as_deref(),
    );
    // The same time for all volumes.
    let to: Option<String> = to.map(|to| moments::relative(to).map_or_else(|| to.to_owned(), time_text));
    let revert = |claim: &Value| {
        Ok((
            name(claim).to_owned(),
            revert_of(workload, pod, claim, pair.as_ref(), to.clone())?,
        ))
    };
    let claims: Vec<(String, Option<RevertView>)> =
        workload.claims()?.iter().map(revert).collect::<Result<_, CliError>>()?;
    if claims.iter().all(|(_, revert)| revert.is_none()) {
        return Err(CliError::new(
            Kind::Precondition,
            format!(
                "the current revision of {} has not started on any PVC",
                workload.title()
            ),
            "`kubectl rollout undo` is enough",
        ));
    }
    let (present, previous): (&Value, Option<&Revision>) = (
        &workload.object["spec"]["template"],
        pair.as_ref().map(|[previous, _]| previous),
    );
    Ok(Plan {
        shown: RollbackView {
            workload: workload.title(),
            revision: previous.map(|own| own.name.clone()),
            images: [present, previous.map_or(present, |own| &own.template)].map(images),
            claims,
        },
        template: previous.map(|own| own.template.clone()),
        replicas: workload.object["spec"]["replicas"].clone(),
        undo_snapshot: moments::undo_name(),
        generation: workload.generation(),
        to: args.to.clone(),
        from: pair.map(|[_, current]| current.name),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_point_between_these_two_revisions_is_chosen() {
        let noted = |previous: Option<&str>, revision: Option<&str>| json!({"enabled": true, "previous_revision": previous, "revision": revision, "rollout_point": "p"});
        assert_eq!(
            point_between(&noted(Some("b"), Some("c")), ["b", "c"], false),
            Ok(Some("p"))
        );
        assert_eq!(point_between(&noted(Some("a"), Some("b")), ["b", "c"], false), Ok(None));
        assert!(point_between(&noted(Some("a"), Some("b")), ["b", "c"], true).is_err());
        for other in [noted(Some("a"), Some("c")), noted(None, Some("c")), noted(None, None)] {
            assert!(point_between(&other, ["b", "c"], false).is_err());
        }
    }
}
