//! The result of each spec, stored in a file so that an interrupted run can resume.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_support::table;

use super::specs::{Outcome, State};

/// Letters of a reason that are shown in the table.
const REASON_LETTERS: usize = 110;

/// The newest outcome of each spec.
#[derive(Debug)]
pub(super) struct Results {
    file: File,
    known: BTreeMap<String, Outcome>,
}

impl Results {
    /// Those of earlier runs, too. A line that was cut off by the end of one is none.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let path: PathBuf = dir.join("results.jsonl");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let outcomes = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Outcome>(line).ok());
        let known = outcomes.map(|outcome| (outcome.name.clone(), outcome)).collect();
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        if !text.is_empty() && !text.ends_with('\n') {
            file.write_all(b"\n")?;
        }
        Ok(Self { file, known })
    }

    /// Whether a spec has to be run: one that has failed is worth another try.
    pub(super) fn is_open(&self, name: &str) -> bool {
        self.known
            .get(name)
            .is_none_or(|outcome| outcome.state == State::Failed)
    }

    pub(super) fn add(&mut self, outcome: Outcome) -> Result<()> {
        let line = serde_json::to_string(&outcome)? + "\n";
        self.file.write_all(line.as_bytes())?;
        self.known.insert(outcome.name.clone(), outcome);
        Ok(())
    }

    fn of(&self, names: &[String], state: State) -> Vec<&Outcome> {
        let outcomes = names.iter().filter_map(|name| self.known.get(name));
        outcomes.filter(|outcome| outcome.state == state).collect()
    }

    /// Prints what became of `names`, and returns how many of them have failed.
    pub(super) fn print(&self, names: &[String]) -> usize {
        let [passed, failed, skipped] =
            [State::Passed, State::Failed, State::Skipped].map(|state| self.of(names, state));
        let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
        for outcome in &skipped {
            *reasons.entry(first_line(&outcome.reason)).or_default() += 1;
        }
        let rows: Vec<Vec<String>> = reasons
            .into_iter()
            .map(|(reason, count)| vec![reason, count.to_string()])
            .collect();
        if !rows.is_empty() {
            println!();
            table::print(&["skipped, because", "specs"], &rows);
        }
        for outcome in &failed {
            println!("\nFAILED {}\n  {}", outcome.name, first_line(&outcome.reason));
        }
        let open = names.len() - passed.len() - failed.len() - skipped.len();
        println!(
            "\n{} specs: {} passed, {} failed, {} skipped, {open} not run",
            names.len(),
            passed.len(),
            failed.len(),
            skipped.len()
        );
        failed.len()
    }
}

fn first_line(reason: &str) -> String {
    let line = reason.lines().next().unwrap_or_default();
    line.chars().take(REASON_LETTERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(name: &str, state: State) -> Outcome {
        Outcome {
            name: name.to_owned(),
            state,
            reason: String::new(),
            seconds: 1.0,
        }
    }

    #[test]
    fn a_run_that_was_cut_off_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let mut results = Results::open(dir.path()).unwrap();
        results.add(outcome("a", State::Passed)).unwrap();
        results.add(outcome("b", State::Failed)).unwrap();
        // Power failed in the middle of a line.
        results.file.write_all(br#"{"name":"c","sta"#).unwrap();
        let mut results = Results::open(dir.path()).unwrap();
        assert_eq!(["a", "b", "c"].map(|name| results.is_open(name)), [false, true, true]);
        results.add(outcome("b", State::Passed)).unwrap();
        let results = Results::open(dir.path()).unwrap();
        assert!(!results.is_open("b"));
        assert_eq!(results.print(&["a".to_owned(), "b".to_owned(), "c".to_owned()]), 0);
    }
}
