//! Turns a controller's findings into Kubernetes status conditions, and detects which of them have changed.

use cairn_client::problems;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

/// The longest message that is written, in bytes: a condition may have 32 KiB, but people read this.
const MESSAGE_BYTES_MAX: usize = 2000;

/// How something is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// As it should be.
    Good,
    /// Not yet, but it needs nobody.
    Underway,
    /// Not, until somebody does what the message says.
    Bad,
}

/// One thing that a controller has judged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Finding {
    /// The type of the condition.
    pub(crate) about: &'static str,
    pub(crate) state: State,
    /// In CamelCase, for programs and for tables.
    pub(crate) reason: &'static str,
    /// For people: what is the matter, and what to do.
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

    /// The same about something else.
    pub(crate) fn about(&self, about: &'static str) -> Self {
        Self { about, ..self.clone() }
    }

    /// The message in at most so many bytes. One that needs somebody ends with its runbook.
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

/// `Ready`: the first of the findings that is not good, or `good`.
pub(crate) fn ready(findings: &[Finding], good: Finding) -> Finding {
    let worst = findings
        .iter()
        .find(|finding| finding.state == State::Bad)
        .or_else(|| findings.iter().find(|finding| finding.state == State::Underway));
    worst.map_or(good, |finding| finding.about("Ready"))
}

/// The conditions to write. The time of the last change stays where nothing changed.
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

/// The findings that are news, each reason once. That something was well from the start is none.
pub(crate) fn news<'a>(old: &[Condition], findings: &'a [Finding]) -> Vec<&'a Finding> {
    let mut news: Vec<&Finding> = Vec::new();
    for finding in findings {
        let before = old.iter().find(|condition| condition.type_ == finding.about);
        let known = match before {
            Some(before) => before.status == finding.status() && before.reason == finding.reason,
            None => finding.state == State::Good,
        };
        if !known && !news.iter().any(|other| other.reason == finding.reason) {
            news.push(finding);
        }
    }
    news
}

/// Cuts a text that is longer than so many bytes, at a character's end.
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
        assert_eq!(news(&[], &first).len(), 1, "the same reason twice is one event");
        old[0].last_transition_time = Time(Timestamp::UNIX_EPOCH);
        let second = [
            Finding::underway("Founded", "WaitingForDisks", "2 of 3"),
            Finding::good("Ready", "Serving", ""),
        ];
        let now = conditions(&old, &second, 2);
        assert_eq!(now[0].last_transition_time, old[0].last_transition_time);
        assert_eq!((now[0].message.as_str(), now[1].status.as_str()), ("2 of 3", "True"));
        let reasons: Vec<&str> = news(&old, &second).iter().map(|finding| finding.reason).collect();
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
