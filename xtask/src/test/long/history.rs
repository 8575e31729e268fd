//! How each long form last ended on this machine.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fmt, fs};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::test::check::Check;
use crate::test::commit::Commit;

/// A folder with a file for each form.
#[derive(Debug)]
pub(super) struct History(pub(super) PathBuf);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// A prerequisite was missing.
    Skipped,
    /// It still runs, or was interrupted.
    Started,
}

/// The last run of a form.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    commit: Commit,
    verdict: Verdict,
    ended: SystemTime,
    /// The commit of the last run that passed.
    pub(super) passed: Option<Commit>,
}

impl History {
    /// A form whose file cannot be read counts as never run.
    pub(super) fn read(&self, form: &str) -> Option<Record> {
        serde_json::from_slice(&fs::read(self.0.join(form)).ok()?).ok()
    }

    pub(super) fn record(&self, form: &str, commit: Commit, verdict: Verdict) -> Result<()> {
        let passed: Option<Commit> = match verdict {
            Verdict::Passed => Some(commit.clone()),
            Verdict::Failed | Verdict::Skipped | Verdict::Started => self.read(form).and_then(|before| before.passed),
        };
        let record: Record = Record {
            commit,
            verdict,
            ended: SystemTime::now(),
            passed,
        };
        fs::create_dir_all(&self.0)?;
        Ok(fs::write(self.0.join(form), serde_json::to_vec(&record)?)?)
    }

    /// Whether the form's last run was at this commit, without changes, and passed.
    pub(super) fn has_passed(&self, form: &str, commit: &Commit) -> bool {
        !commit.is_dirty
            && self
                .read(form)
                .is_some_and(|last| last.verdict == Verdict::Passed && last.commit == *commit)
    }

    /// Sorts forms by the end of their last run. Those that never ran come first.
    pub(super) fn in_turn<'a>(&self, forms: &[&'a Check]) -> Vec<&'a Check> {
        let mut sorted: Vec<&Check> = forms.to_vec();
        sorted.sort_by_cached_key(|form| self.read(form.name).map(|last| last.ended));
        sorted
    }
}

impl fmt::Display for Record {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.verdict {
            Verdict::Passed => write!(out, "passed")?,
            Verdict::Failed => write!(out, "FAILED at {}", self.commit)?,
            Verdict::Started => write!(out, "started at {} and not finished", self.commit)?,
            Verdict::Skipped => write!(out, "lacked a prerequisite at {}", self.commit)?,
        }
        write!(
            out,
            ", {} h ago",
            self.ended.elapsed().unwrap_or_default().as_secs() / 3600
        )
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::super::FORMS;
    use super::*;

    fn commit(id: &str, is_dirty: bool) -> Commit {
        Commit {
            id: id.to_owned(),
            is_dirty,
        }
    }

    #[test]
    fn a_run_resumes_with_the_forms_that_the_last_one_did_not_reach() {
        let dir: TempDir = tempfile::tempdir().unwrap();
        let history: History = History(dir.path().join("long"));
        let forms: Vec<&Check> = FORMS.iter().take(4).collect();
        history
            .record(forms[0].name, commit("a", false), Verdict::Failed)
            .unwrap();
        history
            .record(forms[1].name, commit("a", false), Verdict::Passed)
            .unwrap();
        let order: Vec<&str> = history.in_turn(&forms).iter().map(|form| form.name).collect();
        assert_eq!(order, [2, 3, 0, 1].map(|index| forms[index].name));
        history
            .record(forms[2].name, commit("a", false), Verdict::Started)
            .unwrap();
        assert_eq!(history.in_turn(&forms)[3].name, forms[2].name, "it was interrupted");
    }

    #[test]
    fn only_a_clean_pass_at_the_same_commit_is_not_repeated() {
        let dir: TempDir = tempfile::tempdir().unwrap();
        let history: History = History(dir.path().to_owned());
        let (clean, dirty): (Commit, Commit) = (commit("a", false), commit("a", true));
        history.record("form", dirty.clone(), Verdict::Passed).unwrap();
        assert!(!history.has_passed("form", &clean) && !history.has_passed("form", &dirty));
        history.record("form", clean.clone(), Verdict::Passed).unwrap();
        assert!(history.has_passed("form", &clean) && !history.has_passed("form", &commit("b", false)));
        for verdict in [Verdict::Failed, Verdict::Skipped, Verdict::Started] {
            history.record("form", clean.clone(), verdict).unwrap();
            assert!(!history.has_passed("form", &clean));
            assert_eq!(history.read("form").unwrap().passed.as_ref(), Some(&clean));
        }
    }
}
