//! Turns a controller's findings into Kubernetes status conditions, and detects which of them have changed.

use cairn_client::problems;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

/// The longest message that is written. A condition may have 32 KiB, but messages are for people to read.
const MESSAGE_BYTES_MAX: usize = 2000;

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// The condition is true.
    Good,
    /// The condition is false, but is expected to become true without intervention.
    Underway,
    /// The condition is false until somebody does what the message says.
    Bad,
}

/// A controller's result for one status condition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Finding {
    /// The type of the condition.
    pub(crate) about: &'static str,
    pub(crate) state: State,
    /// The condition's machine-readable reason, in CamelCase.
    pub(crate) reason: &'static str,
    /// The human-readable description of the problem and its remedy.
    pub(crate) message: String,
}

impl Finding {
    pub(crate) fn new(about: &'static str, state: State, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            about,
            state,
            reason,
            message: message.into(),
        }
    }

    pub(crate) fn good(about: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self::new(about, State::Good, reason, message)
    }

    pub(crate) fn underway(about: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self::new(about, State::Underway, reason, message)
    }

    pub(crate) fn bad(about: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self::new(about, State::Bad, reason, message)
    }

    /// A copy of this finding for another condition type.
    pub(crate) fn about(&self, about: &'static str) -> Self {
        Self { about, ..self.clone() }
    }

    /// The message, truncated to `bytes_max`. If the finding needs intervention, it ends with the name of its runbook.
    pub(crate) fn text(&self, bytes_max: usize) -> String {
        let runbook = problems::named(self.reason).filter(|_| self.state == State::Bad);
        let end: String = runbook
            .map(|it| format!(" (cairn runbook {})", it.id))
            .unwrap_or_default();
        shortened(&self.message, bytes_max - end.len()) + &end
    }

    const fn status(&self) -> &'static str {
        match self.state {
            State::Good => "True",
            State::Underway | State::Bad => "False",
        }
    }
}

/// The condition `Ready`: the first bad finding, else the first that is underway, else `good`.
pub(crate) fn ready(findings: &[Finding], good: Finding) -> Finding {
    let worst = findings
        .iter()
        .find(|finding| finding.state == State::Bad)
        .or_else(|| findings.iter().find(|finding| finding.state == State::Underway));
    worst.map_or(good, |finding| finding.about("Ready"))
}

/// The conditions to write. A condition whose status is unchanged keeps its `lastTransitionTime`.
pub(crate) fn conditions(old: &[Condition], findings: &[Finding], generation: i64) -> Vec<Condition> {
    findings
        .iter()
        .map(|finding| {
            let before = old.iter().find(|condition| condition.type_ == finding.about);
            let since = before
                .filter(|condition| condition.status == finding.status())
                .map_or_else(
                    || Time(Timestamp::now()),
                    |condition| condition.last_transition_time.clone(),
                );
            Condition {
                type_: finding.about.to_owned(),
                status: finding.status().to_owned(),
                reason: finding.reason.to_owned(),
                message: finding.text(MESSAGE_BYTES_MAX),
                last_transition_time: since,
                observed_generation: Some(generation),
            }
        })
        .collect()
}

/// The findings that differ from the old conditions and so deserve an event, one for each reason. A new condition that
/// is already good gets none.
pub(crate) fn transitions<'a>(old: &[Condition], findings: &'a [Finding]) -> Vec<&'a Finding> {
    let mut transitions: Vec<&Finding> = Vec::new();
    for finding in findings {
        let before = old.iter().find(|condition| condition.type_ == finding.about);
        let known = match before {
            Some(before) => before.status == finding.status() && before.reason == finding.reason,
            None => finding.state == State::Good,
        };
        if !known && !transitions.iter().any(|other| other.reason == finding.reason) {
            transitions.push(finding);
        }
    }
    transitions
}

/// Truncates text to `bytes_max` at a character boundary, and marks the cut with an ellipsis.
pub(crate) fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end: usize = text.floor_char_boundary(bytes_max.saturating_sub("...".len()));
    format!("{}...", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_changed_is_news_and_only_a_change_moves_the_time() {
        let first = [
            Finding::underway("Founded", "WaitingForDisks", "1 of 3"),
            Finding::underway("Ready", "WaitingForDisks", "1 of 3"),
        ];
        let mut old = conditions(&[], &first, 1);
        assert_eq!(transitions(&[], &first).len(), 1, "the same reason twice is one event");
        old[0].last_transition_time = Time(Timestamp::UNIX_EPOCH);
        let second = [
            Finding::underway("Founded", "WaitingForDisks", "2 of 3"),
            Finding::good("Ready", "Serving", ""),
        ];
        let now = conditions(&old, &second, 2);
        assert_eq!(now[0].last_transition_time, old[0].last_transition_time);
        assert_eq!((now[0].message.as_str(), now[1].status.as_str()), ("2 of 3", "True"));
        let reasons: Vec<&str> = transitions(&old, &second)
            .iter()
            .map(|finding| finding.reason)
            .collect();
        assert_eq!(reasons, ["Serving"]);
    }

    #[test]
    fn what_needs_somebody_names_its_runbook_however_long_it_is() {
        let text = |state: State| Finding::new("Ready", state, "Full", "x".repeat(100)).text(32);
        assert_eq!(text(State::Bad), "xxxx... (cairn runbook PoolFull)");
        assert!(!text(State::Underway).contains("runbook"));
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(shortened("short", 5), "short");
        assert_eq!(shortened("äöüäöü", 8), "äö...");
    }

    #[test]
    fn what_needs_somebody_is_said_before_what_only_takes_time() {
        let good = Finding::good("Ready", "Serving", "");
        let underway = Finding::underway("A", "Starting", "");
        let bad = Finding::bad("B", "Broken", "");
        assert_eq!(ready(&[underway.clone(), bad], good.clone()).reason, "Broken");
        assert_eq!(ready(&[underway], good.clone()).reason, "Starting");
        assert_eq!(ready(&[], good.clone()), good);
    }
}
