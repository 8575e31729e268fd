//! The condition `Healthy`, which says what `cairn status` says.
//!
//! Nothing may depend on it, since a tenant's quota or backup must not hold up an upgrade or a drain. It has its own loop, because it
//! asks every engine and waits for those that are unreachable.

use std::time::Duration;

use cairn_api::control as api;
use cairn_client::Engines;
use cairn_client::diagnosis::{Observation, Problem, activity, diagnose};

use crate::conditions::{Finding, State};
use crate::context::Context;
use crate::engines;
use crate::health::{self, HealthReport};

const HEALTHY: &str = "Healthy";
/// Its message has ages, so each diagnosis of a problem may cost a write to the API server.
const PAUSE: Duration = Duration::from_secs(60);

/// Runs until it is dropped. The condition is absent while the cluster does not answer, which `Ready` explains.
pub(crate) async fn run(context: &Context) {
    loop {
        let found: Option<Finding> = observe(context).await.map(|seen| finding(&diagnose(&seen)));
        *context.diagnosis.lock().await = found;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn observe(context: &Context) -> Option<Observation> {
    let health_report: HealthReport = health::ask(context, &engines::pods(context)).await.ok()?;
    let engines: Engines = health_report.engines(context);
    let cluster: api::ClusterStatus = health_report.cluster(context, &engines).await.ok()?;
    let measured: api::Activity = activity(&engines.renewed(), api::GetActivityRequest::default()).await;
    Some(Observation::complete(&engines.renewed(), cluster, measured).await)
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
