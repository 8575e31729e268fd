//! Problem definitions shared by the CLI, operator, alerts and manual. `problems.toml` documents the fields.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// How soon somebody has to look, the most urgent first.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Data is out of reach, or soon will be.
    Critical,
    /// Somebody should look today.
    Warning,
    /// It matters to who waits for it.
    Notice,
}

impl Severity {
    /// As alerts and tables have it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// A rule of Prometheus; empty for one that the chart defines.
#[derive(Serialize, Deserialize, Default, PartialEq, Eq, Debug)]
#[serde(default, deny_unknown_fields)]
pub struct Alert {
    /// What holds while the problem lasts.
    pub expr: String,
    /// How long it has to hold.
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
    /// Its name.
    pub id: String,
    /// How urgent it is.
    pub severity: Severity,
    /// What it means.
    pub sentence: String,
    /// The first thing to run.
    pub command: String,
    /// What to do.
    pub advice: String,
    /// The resources whose conditions may have it as their reason.
    #[serde(default)]
    pub resources: Vec<String>,
    /// That reason, if it is not the id.
    pub reason: Option<String>,
    /// Its alert.
    pub alert: Option<Alert>,
}

#[derive(Deserialize)]
struct Catalogue {
    problem: Vec<Runbook>,
}

/// All of them, those of engines first.
pub fn all() -> &'static [Runbook] {
    #[expect(clippy::expect_used, reason = "the text is part of the program, and a test reads it")]
    static ALL: LazyLock<Catalogue> =
        LazyLock::new(|| toml::from_str(include_str!("../problems.toml")).expect("problems.toml is well formed"));
    &ALL.problem
}

/// By its id, the reason of a condition or the name of an alert, in any case.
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
