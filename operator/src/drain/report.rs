//! Reports, as a condition and an event, that a leaving node may go, or the engines' reason why it has to wait.

use std::collections::BTreeMap;

use kube::api::Api;

use super::node::NodeView;
use crate::conditions::{Finding, State};
use crate::context::{Context, Error};
use crate::crds::StorageNode;
use crate::drain_verdict::Verdict;

/// Stores each leaving node's condition for the StorageNode controller, and emits an event if it has changed.
pub(super) async fn report(
    context: &Context,
    nodes: &[NodeView],
    verdicts: &BTreeMap<String, Verdict>,
) -> Result<(), Error> {
    let leaving = nodes.iter().filter(|node| node.leaves.is_some());
    let findings: BTreeMap<String, Finding> = leaving
        .filter_map(|node| Some((node.name.clone(), finding(&node.name, verdicts.get(&node.name)?)?)))
        .collect();
    let before = std::mem::replace(&mut *context.leaving.lock().await, findings.clone());
    let shown: Api<StorageNode> = Api::all(context.client.clone());
    for (name, finding) in &findings {
        if before.get(name) != Some(finding)
            && let Some(object) = shown.get_opt(name).await?
        {
            context.emit_events(&object, &[finding]).await;
        }
    }
    Ok(())
}

fn finding(name: &str, verdict: &Verdict) -> Option<Finding> {
    let (state, reason, words): (State, &str, String) = match verdict {
        Verdict::Held => return None,
        Verdict::Free => (State::Good, "Empty", "may leave: it has no replica".to_owned()),
        Verdict::Permitted => (
            State::Good,
            "MayLeave",
            "may leave: every volume keeps its quorum without it".to_owned(),
        ),
        Verdict::Alone => (
            State::Good,
            "MayLeave",
            "may restart: it is the only node, and its volumes stop meanwhile".to_owned(),
        ),
        Verdict::Emptying(why) => (
            State::Underway,
            "Emptying",
            format!("is emptied before it leaves permanently: {why}"),
        ),
        Verdict::Refused(why) => (State::Bad, "NeededByVolumes", format!("cannot leave now: {why}")),
    };
    Some(Finding::new("MayLeave", state, reason, format!("{name} {words}")))
}
