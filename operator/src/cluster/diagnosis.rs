//! The condition `Healthy`, which says what `cairn status` says.
//!
//! Nothing may depend on it, since a tenant's quota or backup must not hold up an upgrade or a drain. It has its own loop, because it
//! asks every engine and waits for those that are unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control as api;
use cairn_client::Engines;
use cairn_client::diagnosis::{OPERATOR_SOURCE, Observation, Problem, activity, diagnose};

use super::alerts::{self, Problems};
use crate::conditions::Finding;
use crate::context::Context;
use crate::health::{self, HealthReport};

const HEALTHY: &str = "Healthy";
/// The pause between diagnoses. Messages contain ages, so each diagnosis of a problem may cost a status write.
const PAUSE: Duration = Duration::from_secs(60);
/// A problem with Kubernetes objects is reported once this many passes in a row have found it. That is longer than a
/// pod takes to restart, and sooner than any of the alerts fires.
const PASSES_MIN: u32 = 3;
/// The engines drop the operator's report after a few missed passes.
const REPORT_VALID_S: u32 = 300;

/// What the operator has found in its latest pass.
#[derive(Default)]
struct OwnProblems {
    found: Problems,
    /// For each problem, the number of consecutive passes that have found it.
    passes: BTreeMap<&'static str, u32>,
    has_begun: bool,
    /// Whether a problem that was not found is over. The first pass cannot tell, because the loop that watches leaving nodes may not
    /// have run yet. Nor can one that fails to read the objects.
    is_conclusive: bool,
}

impl OwnProblems {
    /// Records the result of a pass. `found` is `None` if the objects could not be read.
    fn note(&mut self, found: Option<Problems>) {
        self.is_conclusive = self.has_begun && found.is_some();
        self.has_begun = true;
        self.found = found.unwrap_or_else(|| {
            let sentence: &str = "The operator cannot read schedules, targets or pods: see its log";
            [("DiagnosisIncomplete", sentence.to_owned())].into()
        });
        let count = |id: &&'static str| (*id, self.passes.get(id).unwrap_or(&0) + 1);
        self.passes = self.found.keys().map(count).collect();
    }

    /// The report that replaces `listed`, the one that the engines have, which may predate an operator restart. Listed
    /// problems stay until they are known to be over.
    fn report(&self, listed: Option<api::ReportProblemsRequest>) -> api::ReportProblemsRequest {
        // A report without a validity period is a placeholder from the meta leader, not the operator's own.
        let mut problems = listed.filter(|own| own.valid_s > 0).unwrap_or_default().problems;
        problems.retain(|id, _| !self.is_conclusive || self.found.contains_key(id.as_str()));
        for (&id, sentence) in &self.found {
            if self.passes[id] >= PASSES_MIN || problems.contains_key(id) {
                problems.insert(id.to_owned(), sentence.clone());
            }
        }
        api::ReportProblemsRequest {
            source: OPERATOR_SOURCE.to_owned(),
            problems,
            valid_s: REPORT_VALID_S,
        }
    }
}

/// Diagnoses the cluster until the future is dropped. While the cluster is unreachable, `Healthy` is absent and `Ready`
/// explains why.
pub(crate) async fn run(context: &Context) {
    let mut own = OwnProblems::default();
    loop {
        let problems: Option<Problems> = Box::pin(alerts::find(context))
            .await
            .inspect_err(|error| tracing::warn!(%error, "cannot diagnose schedules, targets and pods"))
            .ok();
        own.note(problems);
        let found: Option<Finding> = observe(context, &own).await.map(|seen| finding(&diagnose(&seen)));
        *context.diagnosis.lock().await = found;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Collects the cluster's state, and sends the operator's own findings to the engines for `cairn status` and the
/// dashboard.
async fn observe(context: &Context, own: &OwnProblems) -> Option<Observation> {
    let health_report: HealthReport = health::current(context).await.ok()?;
    let engines: Engines = health_report.engines(context);
    let cluster: api::ClusterStatus = health_report.cluster(context, &engines).await.ok()?;
    let measured: api::Activity = activity(&engines.renewed(), api::GetActivityRequest::default()).await;
    let mut seen: Observation = Observation::complete(&engines.renewed(), cluster, measured).await;
    let listed: Option<api::ReportProblemsRequest> = seen
        .health
        .reported
        .extract_if(.., |report| report.source == OPERATOR_SOURCE)
        .next();
    // A meta leader that expects to hear from the operator always lists a report, so it gets one in each pass.
    let had_report: bool = listed.is_some();
    let report: api::ReportProblemsRequest = own.report(listed);
    seen.health.reported.push(report.clone());
    if had_report || !report.problems.is_empty() {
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
        Some(worst) => Finding::bad(HEALTHY, worst.id, sentences.join(". ")),
        None => Finding::good(HEALTHY, "AllIsWell", ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conditions::State;

    const OVERDUE: &str = "BackupOverdue";

    /// Runs these passes of a new operator, and returns the problems that are listed after each.
    fn lists(mut listed: api::ReportProblemsRequest, passes: &[Option<&[&'static str]>]) -> Vec<String> {
        let (mut own, mut all): (OwnProblems, Vec<String>) = (OwnProblems::default(), Vec::new());
        for pass in passes {
            own.note(pass.map(|ids| ids.iter().map(|id| (*id, String::new())).collect()));
            listed = own.report(Some(listed));
            let mut ids: Vec<&str> = listed.problems.keys().map(String::as_str).collect();
            ids.sort_unstable();
            all.push(ids.join(" "));
        }
        all
    }

    fn listing(id: &str, valid_s: u32) -> api::ReportProblemsRequest {
        api::ReportProblemsRequest {
            source: OPERATOR_SOURCE.to_owned(),
            problems: [(id.to_owned(), String::new())].into(),
            valid_s,
        }
    }

    #[test]
    fn a_restart_withdraws_no_problem_that_lasts() {
        let both: Option<&[&str]> = Some(&[OVERDUE, "CsiDriverDown"]);
        assert_eq!(
            lists(listing(OVERDUE, REPORT_VALID_S), &[both, both, both, Some(&[])]),
            [OVERDUE, OVERDUE, "BackupOverdue CsiDriverDown", ""]
        );
        assert_eq!(lists(listing("OperatorDown", 0), &[Some(&[])]), [""]);
    }

    #[test]
    fn a_pass_that_cannot_tell_withdraws_nothing() {
        let passes: [Option<&[&str]>; 4] = [Some(&[]), None, Some(&[OVERDUE]), Some(&[])];
        assert_eq!(
            lists(listing(OVERDUE, REPORT_VALID_S), &passes),
            [OVERDUE, OVERDUE, OVERDUE, ""]
        );
    }

    #[test]
    fn the_reason_is_the_most_urgent_problem_and_the_message_has_all() {
        let mut seen = Observation::default();
        seen.health.salvaging.push("v".to_owned());
        let found: Finding = finding(&diagnose(&seen));
        assert_eq!((found.state, found.reason), (State::Bad, "NoMajority"));
        assert!(found.message.contains("salvage of volume v"), "{found:?}");
        assert_eq!(finding(&[]).state, State::Good);
    }
}
