//! Keeps this engine from working with engines that are older than release 0.1.0.
//!
//! Everything that 0.1.0 has is used without a feature gate. An older member of the meta group would stop at such a command, or ignore a
//! field of it and end up with another catalogue.
//!
//! An engine is judged by the version that it reports, never by its record. A stored catalogue has the versions with which its nodes last
//! registered, and a node that is gone for good never corrects its record. An old record only means that the engine has to be asked.
//!
//! - An old engine cannot register. [`super::convert::node_record`] refuses it in the plan of a new cluster and at registration. Every
//!   engine registers after it starts, also a lost member that returns. The planner does not use its disks ([`super::observe`]).
//! - This engine may itself be started among old ones. While one of them answers, [`check`] fails. Then this engine commits nothing to
//!   the catalogue, joins no such cluster, logs an error and is not ready. That ends when the old engine is upgraded or stopped.
//!   This holds also if it is no member of the meta group, since it would misread its copy of the catalogue. `cairn status` reports it.
//!
//! An engine that does not answer holds nothing up, since it cannot be told from one that is gone for good, and removing that takes
//! commits. If it returns, it has to be upgraded before it is of any use. The check precedes each commit, so old engines that have just
//! elected this one are noticed. Once all engines have reported a supported version, nobody is asked.
//!
//! A probe that times out would delay every commit by its timeout. So commits skip such an engine, and only the background check
//! (`reconcile/old_engines.rs`) goes on asking it. A refused connection costs nothing, and is tried each time: that engine may be starting.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::features::{OLDEST_RULES, require_supported};
use cairn_api::ids::NodeId;
use cairn_catalogue::{Catalogue, NodeRecord};
use futures::future::join_all;

use super::{feature_gates, route};
use crate::meta::group::MetaError;
use crate::state::Engine;
use crate::state::feature_gates::KnownRules;

/// How long commits skip an engine whose probe has timed out. The background check renews that every three seconds.
const SKIPPED_FOR: Duration = Duration::from_secs(5);
/// A slower failure counts as a timeout. The status does not tell, since a connection that times out fails like a refused one.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(100);

/// Installs the version check before each of this engine's commits.
pub(crate) fn guard_commits(engine: &Arc<Engine>) {
    let weak: Weak<Engine> = Arc::downgrade(engine);
    engine.meta.set_commit_guard(Box::new(move || {
        let engine: Option<Arc<Engine>> = weak.upgrade();
        Box::pin(async move {
            let Some(engine) = engine else { return Ok(()) };
            let view: Arc<Catalogue> = engine.meta.view();
            let nodes: Vec<&NodeRecord> = due_at_commit(&engine.rules, &view, engine.node(), Instant::now());
            ask(&engine, nodes).await
        })
    }));
}

/// Fails with the name of an engine of this catalogue that answers, and is too old.
pub(crate) async fn check(engine: &Arc<Engine>, catalogue: &Catalogue) -> Result<(), MetaError> {
    ask(engine, in_doubt(&engine.rules, catalogue, engine.node())).await
}

async fn ask(engine: &Arc<Engine>, nodes: Vec<&NodeRecord>) -> Result<(), MetaError> {
    let mut probes = Vec::with_capacity(nodes.len());
    for node in &nodes {
        probes.push(probe(engine, node));
    }
    for (node, answer) in nodes.into_iter().zip(join_all(probes).await) {
        judge(node, answer.as_ref())?;
    }
    Ok(())
}

async fn probe(engine: &Arc<Engine>, node: &NodeRecord) -> Option<api::NodeInfo> {
    let began = Instant::now();
    let answer: Option<api::NodeInfo> = route::probe(Arc::clone(engine), node.control_address.clone())
        .await
        .ok();
    if answer.is_none() && began.elapsed() > REFUSAL_TIME_MAX {
        engine.rules.note_timeout(node, Instant::now());
    }
    answer
}

/// The other engines that are not known to be recent enough.
fn in_doubt<'a>(known: &KnownRules, catalogue: &'a Catalogue, own: NodeId) -> Vec<&'a NodeRecord> {
    feature_gates::counted_nodes(catalogue)
        .filter(|node| node.id != own && known.of(node) < OLDEST_RULES)
        .collect()
}

/// The engines of unknown version that a commit probes: all but those that have just timed out.
fn due_at_commit<'a>(known: &KnownRules, catalogue: &'a Catalogue, own: NodeId, now: Instant) -> Vec<&'a NodeRecord> {
    let mut nodes: Vec<&NodeRecord> = in_doubt(known, catalogue, own);
    nodes.retain(|node| known.last_timeout(node).is_none_or(|at| now >= at + SKIPPED_FOR));
    nodes
}

/// Refuses an engine that is too old. An answer from another node, which may have the address by now, is ignored.
fn judge(node: &NodeRecord, answer: Option<&api::NodeInfo>) -> Result<(), MetaError> {
    answer
        .filter(|info| info.node_id == node.id.to_string())
        .map_or(Ok(()), |info| require_supported(&node.name, info.rules))
        .map_err(MetaError::OldEngine)
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{record, sample};

    use super::*;

    fn info(node: &NodeRecord, rules: u32) -> api::NodeInfo {
        api::NodeInfo {
            node_id: node.id.to_string(),
            rules,
            ..api::NodeInfo::default()
        }
    }

    #[test]
    fn an_engine_with_an_old_record_is_asked_until_it_reports_a_supported_version() {
        let (catalogue, known): (Catalogue, KnownRules) = (sample(3), KnownRules::default());
        let [own, upgraded, old]: [NodeRecord; 3] = [1, 2, 3].map(record);
        let asked = || Vec::from_iter(in_doubt(&known, &catalogue, own.id).iter().map(|node| node.id));
        assert_eq!(asked().len(), 2);
        known.note(&info(&upgraded, OLDEST_RULES), &catalogue);
        known.note(&info(&old, OLDEST_RULES - 1), &catalogue);
        assert_eq!(asked(), [old.id]);
    }

    #[test]
    fn a_commit_skips_an_engine_that_has_just_timed_out_until_it_answers() {
        let (catalogue, known): (Catalogue, KnownRules) = (sample(2), KnownRules::default());
        let [own, old]: [NodeRecord; 2] = [1, 2].map(record);
        let now = Instant::now();
        let asked = |at: Instant| due_at_commit(&known, &catalogue, own.id, at).len();
        assert_eq!(asked(now), 1);
        known.note_timeout(&old, now);
        assert_eq!([asked(now), asked(now + SKIPPED_FOR)], [0, 1]);
        assert_eq!(in_doubt(&known, &catalogue, own.id).len(), 1);
        known.note(&info(&old, OLDEST_RULES - 1), &catalogue);
        assert_eq!(asked(now), 1);
    }

    #[test]
    fn only_an_old_engine_that_answers_is_refused() {
        let [node, other]: [NodeRecord; 2] = [1, 2].map(record);
        assert_eq!(judge(&node, None), Ok(()));
        assert_eq!(judge(&node, Some(&info(&node, OLDEST_RULES))), Ok(()));
        assert_eq!(judge(&node, Some(&info(&other, OLDEST_RULES - 1))), Ok(()));
        let refusal: String = judge(&node, Some(&info(&node, OLDEST_RULES - 1)))
            .unwrap_err()
            .to_string();
        assert!(refusal.contains(&format!("'{}'", node.name)), "{refusal}");
    }
}
