//! The condition `Healthy`, which says what `cairn status` says.
//!
//! Nothing may depend on it, since a tenant's quota or backup must not hold up an upgrade or a drain. It has its own loop, because it
//! asks every engine and waits for those that are unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_client::Engines;
use cairn_client::diagnosis::{OPERATOR_SOURCE, Observation, Problem, activity, diagnose};

use super::alerts::{self, Problems};
use crate::conditions::{Finding, State};
use crate::context::Context;
use crate::engines;
use crate::health::{self, HealthReport};

const HEALTHY: &str = "Healthy";
/// Its message has ages, so each diagnosis of a problem may cost a write to the API server.
const PAUSE: Duration = Duration::from_secs(60);
/// A problem of Kubernetes' objects counts from this pass on: later than a pod's restart, and sooner than any of their alerts.
const PASSES_MIN: u32 = 3;
/// The engines drop the operator's report after a few missed passes.
const REPORT_VALID_S: u32 = 300;

/// Runs until it is dropped. The condition is absent while the cluster does not answer, which `Ready` explains.
pub(crate) async fn run(context: &Context) {
    let mut passes: BTreeMap<&str, u32> = BTreeMap::new();
    loop {
        let mut own: Problems = Box::pin(alerts::find(context)).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot diagnose schedules, targets and pods");
            [(
                "DiagnosisIncomplete",
                "The operator cannot read schedules, targets or pods: see its log".to_owned(),
            )]
            .into()
        });
        passes = own.keys().map(|id| (*id, passes.get(id).unwrap_or(&0) + 1)).collect();
        own.retain(|id, _| passes[id] >= PASSES_MIN);
        let found: Option<Finding> = observe(context, own).await.map(|seen| finding(&diagnose(&seen)));
        *context.diagnosis.lock().await = found;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Also tells the engines the operator's own findings, for the command and the dashboard.
async fn observe(context: &Context, own: Problems) -> Option<Observation> {
    let health_report: HealthReport = health::ask(context, &engines::pods(context)).await.ok()?;
    let engines: Engines = health_report.engines(context);
    let cluster: api::ClusterStatus = health_report.cluster(context, &engines).await.ok()?;
    let measured: api::Activity = activity(&engines.renewed(), api::GetActivityRequest::default()).await;
    let mut seen: Observation = Observation::complete(&engines.renewed(), cluster, measured).await;
    let report: api::ReportProblemsRequest = api::ReportProblemsRequest {
        source: OPERATOR_SOURCE.to_owned(),
        problems: own.into_iter().map(|(id, text)| (id.to_owned(), text)).collect(),
        valid_s: REPORT_VALID_S,
    };
    // A meta leader that expects to hear from the operator always lists a report, so it gets one in each pass.
    let had_report: bool = seen
        .health
        .reported
        .extract_if(.., |own| own.source == OPERATOR_SOURCE)
        .count()
        > 0;
    seen.health.reported.push(report.clone());
    if (had_report || !report.problems.is_empty()) && seen.cluster.engine_without(Feature::WorkerCalls).is_none() {
        let renewed: Engines = engines.renewed();
        renewed
            .glance(async move |client| client.report_problems(report.clone()).await)
            .await;
    }
    Some(seen)
}

fn finding(problems: &[Problem]) -> Finding {
    let sentences: Vec<&str> = problems.iter().map(|problem| problem.sentence.as_str()).collect();
    match problems.first() {
        Some(worst) => Finding::new(HEALTHY, State::Bad, worst.id, sentences.join(". ")),
        None => Finding::new(HEALTHY, State::Good, "AllIsWell", ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_the_most_urgent_problem_and_the_message_has_all() {
        let mut seen: Observation = Observation::default();
        seen.health.salvaging.push("v".to_owned());
        let found: Finding = finding(&diagnose(&seen));
        assert_eq!((found.state, found.reason), (State::Bad, "NoMajority"));
        assert!(found.message.contains("salvage of volume v"), "{found:?}");
        assert_eq!(finding(&[]).state, State::Good);
    }
}
