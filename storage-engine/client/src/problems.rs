//! Problem definitions shared by the CLI, operator, alerts and manual. `problems.toml` documents the fields.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// How urgent a problem is, the most urgent first.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Data is unavailable, or soon will be.
    Critical,
    /// An administrator should investigate today.
    Warning,
    /// It only matters to a user who is waiting for the result.
    Notice,
}

impl Severity {
    /// The severity's name in alerts and tables.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// A Prometheus alerting rule; empty for one that the chart defines.
#[derive(Serialize, Deserialize, Default, PartialEq, Eq, Debug)]
#[serde(default, deny_unknown_fields)]
pub struct Alert {
    /// The PromQL expression that is true while the problem lasts.
    pub expr: String,
    /// How long the expression must be true before the alert fires.
    #[serde(rename = "for")]
    pub lasting: String,
    /// A template that names what has the problem.
    #[serde(rename = "where")]
    pub place: String,
}

/// One kind of problem, and what to do about it.
#[derive(Serialize, Deserialize, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Runbook {
    /// The problem's name.
    pub id: String,
    /// How urgent it is.
    pub severity: Severity,
    /// A sentence that describes the problem.
    pub sentence: String,
    /// The first command that the user should run.
    pub command: String,
    /// Advice on how to fix the problem.
    pub advice: String,
    /// The Kubernetes resources whose conditions may have this problem as their reason.
    #[serde(default)]
    pub resources: Vec<String>,
    /// The reason in those conditions, if it differs from the id.
    pub reason: Option<String>,
    /// The problem's Prometheus alert, if it has one.
    pub alert: Option<Alert>,
}

#[derive(Deserialize)]
struct Catalogue {
    problem: Vec<Runbook>,
}

/// All runbooks, beginning with those for the engines' problems.
pub fn all() -> &'static [Runbook] {
    #[expect(clippy::expect_used, reason = "the text is part of the program, and a test reads it")]
    static ALL: LazyLock<Catalogue> =
        LazyLock::new(|| toml::from_str(include_str!("../problems.toml")).expect("problems.toml is well formed"));
    &ALL.problem
}

/// Finds a runbook by its id, a condition's reason or an alert's name, ignoring case.
pub fn named(name: &str) -> Option<&'static Runbook> {
    let name: String = name.to_ascii_lowercase();
    let name: &str = name.strip_prefix("cairn").unwrap_or(&name);
    all().iter().find(|one| {
        [&one.id]
            .into_iter()
            .chain(&one.reason)
            .any(|own| own.eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_leads_to_one_problem_with_a_sentence_and_a_command() {
        for one in all() {
            for name in [one.id.clone(), format!("Cairn{}", one.id)].iter().chain(&one.reason) {
                assert_eq!(named(&name.to_uppercase()), Some(one), "{name}");
            }
            assert!(one.sentence.ends_with('.') && one.advice.ends_with('.'), "{}", one.id);
            assert!(
                ["cairn ", "kubectl ", "df "]
                    .iter()
                    .any(|program| one.command.starts_with(program)),
                "{}",
                one.id
            );
        }
        assert_eq!(named("Nothing"), None);
    }
}
