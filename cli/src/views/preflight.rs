//! The result of `cairn preflight`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::View;
use super::table::Table;

#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// No problem was found.
    Ok,
    /// Cairn runs, but not as well as it could.
    Warning,
    /// Cairn would not run.
    Failed,
}

/// One check of one node.
#[derive(Serialize, Deserialize, Debug, Clone)]
pub(crate) struct Check {
    /// The node's name; absent for the local machine, and for checks of the whole cluster.
    pub(crate) node: Option<String>,
    /// The check's name.
    pub(crate) check: String,
    pub(crate) result: Verdict,
    /// The observed value or state.
    pub(crate) found: String,
    /// What to do about a warning or a failure.
    pub(crate) remedy: Option<String>,
}

impl Check {
    pub(crate) fn new(check: &str, found: impl Into<String>) -> Self {
        Self {
            node: None,
            check: check.to_owned(),
            result: Verdict::Ok,
            found: found.into(),
            remedy: None,
        }
    }

    pub(crate) fn warn_if(self, holds: bool, remedy: &str) -> Self {
        if holds {
            self.raise(Verdict::Warning, remedy)
        } else {
            self
        }
    }

    pub(crate) fn fail_if(self, holds: bool, remedy: &str) -> Self {
        if holds { self.fail(remedy) } else { self }
    }

    pub(crate) fn fail(self, remedy: &str) -> Self {
        self.raise(Verdict::Failed, remedy)
    }

    fn raise(self, result: Verdict, remedy: &str) -> Self {
        if result > self.result {
            Self {
                result,
                remedy: Some(remedy.to_owned()),
                ..self
            }
        } else {
            self
        }
    }
}

#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct PreflightView {
    pub(crate) checks: Vec<Check>,
}

impl View for PreflightView {
    fn table(&self) -> String {
        let result = |check: &Check| match check.result {
            Verdict::Ok => "ok",
            Verdict::Warning => "warning",
            Verdict::Failed => "FAILED",
        };
        let table: String = Table::of(&self.checks)
            .optional("NODE", |check| check.node.as_deref())
            .words("CHECK", |check| &check.check)
            .words("RESULT", result)
            .words("FOUND", |check| &check.found)
            .render();
        let remedies: BTreeSet<String> = self
            .checks
            .iter()
            .filter_map(|check| Some(format!("\n  {}: {}", check.check, check.remedy.as_ref()?)))
            .collect();
        if remedies.is_empty() {
            table
        } else {
            format!("{table}\n\nWhat to do:{}", String::from_iter(remedies))
        }
    }
}
