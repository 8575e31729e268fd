//! `cargo xtask test --long`: the forms that are too long for a landing, one at a time.
//!
//! Each result is stored as soon as it is known. A run skips what has passed at its commit, and begins with the form that has waited
//! longest. So runs that are cut off still reach every form in turn, even if the commit changes between them or one form never passes.

mod forms;
mod history;

use anyhow::{Result, anyhow};
use cairn_support::steps::Step;
use cairn_support::{caches, table};
use clap::builder::PossibleValuesParser;

use super::Options;
use super::check::Check;
use super::commit::Commit;
use super::runner::Runner;
pub(super) use forms::FORMS;
use history::{History, Record, Verdict};

pub(super) fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(FORMS.iter().map(|form| form.name))
}

fn history() -> Result<History> {
    Ok(History(caches()?.join("long")))
}

pub(super) fn run(runner: &mut Runner, forms: &[&Check], options: &Options) -> Result<()> {
    let history: History = history()?;
    for form in history.in_turn(forms) {
        let mut commit: Commit = Commit::current()?;
        if !options.rerun && history.has_passed(form.name, &commit) {
            runner
                .steps
                .skip(form.name, "it has passed at this commit; --rerun runs it", 0);
            continue;
        }
        let before: usize = runner.steps.ended().len();
        history.record(form.name, commit.clone(), Verdict::Started)?;
        runner.run(&[form])?;
        let steps: &[Step] = &runner.steps.ended()[before..];
        let verdict: Verdict = if steps.iter().all(Step::is_complete) {
            Verdict::Passed
        } else if steps.iter().any(|step| step.result.is_err()) {
            Verdict::Failed
        } else {
            Verdict::Skipped
        };
        // A form may build, or read the chart, at any time during its run.
        commit.is_dirty |= Commit::current()? != commit;
        history.record(form.name, commit, verdict)?;
        if options.strict && verdict == Verdict::Skipped {
            runner.steps.run(form.name, || {
                Err::<(), _>(anyhow!("it lacked a prerequisite, and --strict is set"))
            });
        }
    }
    println!();
    list(forms)
}

pub(super) fn list(forms: &[&Check]) -> Result<()> {
    let history: History = history()?;
    let row = |form: &&Check| -> Vec<String> {
        let record: Option<Record> = history.read(form.name);
        let passed: Option<&Commit> = record.as_ref().and_then(|record| record.passed.as_ref());
        vec![
            form.name.to_owned(),
            passed.map_or_else(|| "never".to_owned(), Commit::to_string),
            record.as_ref().map(Record::to_string).unwrap_or_default(),
        ]
    };
    table::print(
        &["long form", "last passed at", "last run"],
        &Vec::from_iter(forms.iter().map(row)),
    );
    Ok(())
}
