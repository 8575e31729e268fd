//! The problems that the operator and workers have reported to the meta leader. They repeat a report for as long as it holds.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control::{ReportProblemsReply, ReportProblemsRequest};
use prost::Message as _;
use tonic::Status;

/// Together these keep the reply to `GetHealth` within a message.
const SOURCES_MAX: usize = 64;
const REPORT_BYTES_MAX: usize = 16 << 10;

/// By source, each with the time at which it expires.
#[derive(Default)]
pub(crate) struct ReportedProblems(BTreeMap<String, (Duration, ReportProblemsRequest)>);

impl ReportedProblems {
    pub(crate) fn take(&mut self, report: ReportProblemsRequest, now: Duration) -> Result<ReportProblemsReply, Status> {
        if report.encoded_len() > REPORT_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "the report has {} bytes: shorten it to {REPORT_BYTES_MAX}",
                report.encoded_len()
            )));
        }
        self.0
            .retain(|source, (until, _)| now < *until && *source != report.source);
        // With so many others, the cluster is not taken for healthy anyway.
        if !report.problems.is_empty() && self.0.len() < SOURCES_MAX {
            let until: Duration = now + Duration::from_secs(report.valid_s.into());
            self.0.insert(report.source.clone(), (until, report));
        }
        Ok(ReportProblemsReply {})
    }

    pub(crate) fn valid(&self, now: Duration) -> Vec<ReportProblemsRequest> {
        let valid = self.0.values().filter(|(until, _)| now < *until);
        valid.map(|(_, report)| report.clone()).collect()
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
}
