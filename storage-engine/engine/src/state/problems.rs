//! The problems that the operator and workers have reported to the meta group. They repeat a report for as long as it holds.
//!
//! Only the operator sees the problems of Kubernetes' objects, so its silence must not pass for their absence. An engine that the
//! operator has started expects to hear from it while it leads or follows a leader, and otherwise reports `OperatorDown` in its name. The
//! expectation is not stored, so it ends when the cluster leaves Kubernetes. It outlasts an election, so that a new leader knows how long
//! the silence has been. It ends after a longer time without a leader, in which the operator could not report.
//!
//! An operator, also that of 0.1.0, reports whenever the leader lists a report of its own. So a leader that expects one always lists one,
//! if only an empty one.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control::{ReportProblemsReply, ReportProblemsRequest};
use cairn_client::diagnosis::OPERATOR_SOURCE;
use prost::Message as _;
use tonic::Status;

/// These two limits keep the reply to `GetHealth` within the size limit of a message.
const SOURCES_MAX: usize = 64;
const REPORT_BYTES_MAX: usize = 16 << 10;
/// The operator reports every minute, and its report is valid for this long.
const OPERATOR_SILENCE_MAX: Duration = Duration::from_secs(300);
/// How long the operator's reports stay expected without a leader. An election takes only a few seconds.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct ReportedProblems {
    /// The last report of each source, with the time at which it expires.
    reports: BTreeMap<String, (Duration, ReportProblemsRequest)>,
    /// When the operator last reported, or this engine began to expect its reports. `None` while it expects none.
    operator_silent_since: Option<Duration>,
    /// The last time at which the operator's reports could reach this engine.
    operator_expected_at: Duration,
}

impl ReportedProblems {
    /// Notes whether the operator should be reporting to this engine now.
    pub(crate) fn expect_operator(&mut self, is_expected: bool, now: Duration) {
        if is_expected {
            self.operator_expected_at = now;
            self.operator_silent_since = self.operator_silent_since.or(Some(now));
        } else if now > self.operator_expected_at + ELECTION_TIME_MAX {
            self.operator_silent_since = None;
        }
    }

    pub(crate) fn take(&mut self, report: ReportProblemsRequest, now: Duration) -> Result<ReportProblemsReply, Status> {
        if report.encoded_len() > REPORT_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "the report has {} bytes: shorten it to {REPORT_BYTES_MAX}",
                report.encoded_len()
            )));
        }
        if report.source == OPERATOR_SOURCE {
            self.operator_silent_since = self.operator_silent_since.and(Some(now));
        }
        self.reports
            .retain(|source, (until, _)| now < *until && *source != report.source);
        // A report beyond the limit is dropped: with that many others, the cluster does not look healthy anyway.
        if !report.problems.is_empty() && self.reports.len() < SOURCES_MAX {
            let until: Duration = now + Duration::from_secs(report.valid_s.into());
            self.reports.insert(report.source.clone(), (until, report));
        }
        Ok(ReportProblemsReply {})
    }

    pub(crate) fn valid(&self, now: Duration) -> Vec<ReportProblemsRequest> {
        let valid = self.reports.values().filter(|(until, _)| now < *until);
        let mut all: Vec<ReportProblemsRequest> = valid.map(|(_, report)| report.clone()).collect();
        if let Some(since) = self.operator_silent_since
            && all.iter().all(|report| report.source != OPERATOR_SOURCE)
        {
            all.push(in_place_of_operator(now.saturating_sub(since)));
        }
        all
    }
}

fn in_place_of_operator(silence: Duration) -> ReportProblemsRequest {
    let problem: Option<(String, String)> = (silence >= OPERATOR_SILENCE_MAX).then(|| {
        let minutes: u64 = silence.as_secs() / 60;
        let sentence = format!(
            "The operator has not reported for {minutes} minutes, so problems of schedules and pods are not shown"
        );
        ("OperatorDown".to_owned(), sentence)
    });
    ReportProblemsRequest {
        source: OPERATOR_SOURCE.to_owned(),
        problems: problem.into_iter().collect(),
        valid_s: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_lasts_until_it_expires_or_is_withdrawn() {
        let report = |source: &str, sentence: Option<&str>| ReportProblemsRequest {
            source: source.to_owned(),
            problems: sentence
                .iter()
                .map(|own| ("Id".to_owned(), (*own).to_owned()))
                .collect(),
            valid_s: 10,
        };
        let (mut all, at) = (ReportedProblems::default(), Duration::from_secs);
        all.take(report("a", Some("one")), at(0)).unwrap();
        all.take(report("b", Some("two")), at(5)).unwrap();
        assert!(
            all.take(report("b", Some(&"x".repeat(REPORT_BYTES_MAX))), at(5))
                .is_err()
        );
        assert_eq!([9, 10, 15].map(|now| all.valid(at(now)).len()), [2, 1, 0]);
        all.take(report("a", None), at(6)).unwrap();
        assert_eq!(all.valid(at(6)), [report("b", Some("two"))]);
    }

    #[test]
    fn an_operator_that_is_expected_and_silent_is_a_problem() {
        let is_down = |all: &ReportedProblems, now_s: u64| {
            let reports: Vec<ReportProblemsRequest> = all.valid(Duration::from_secs(now_s));
            assert_eq!(reports.len(), 1, "the operator reports only if it finds a report");
            reports[0].problems.contains_key("OperatorDown")
        };
        let from = |source: &str| ReportProblemsRequest {
            source: source.to_owned(),
            ..ReportProblemsRequest::default()
        };
        let (mut all, at) = (ReportedProblems::default(), Duration::from_secs);
        all.take(from(OPERATOR_SOURCE), at(0)).unwrap();
        assert!(all.valid(at(1000)).is_empty(), "none is expected");

        all.expect_operator(true, at(1000));
        all.expect_operator(true, at(1200));
        all.take(from("worker"), at(1200)).unwrap();
        assert_eq!([1299, 1300].map(|now_s| is_down(&all, now_s)), [false, true]);
        all.take(from(OPERATOR_SOURCE), at(1400)).unwrap();
        assert_eq!([1699, 1700].map(|now_s| is_down(&all, now_s)), [false, true]);

        all.expect_operator(true, at(1700));
        all.expect_operator(false, at(1703));
        all.expect_operator(true, at(1704));
        assert!(is_down(&all, 1704), "an election does not end the silence");

        // The meta group has no leader for a long time.
        all.expect_operator(false, at(1800));
        assert!(all.valid(at(1800)).is_empty());
        all.expect_operator(true, at(3000));
        assert!(!is_down(&all, 3299));
    }
}
