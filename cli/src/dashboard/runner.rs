//! Runs a form's command as a process, and tells its result in words for a page.

use std::process::{Command, Output, Stdio};

use crate::args::GlobalArgs;
use crate::error::{Kind, exit_code};

/// What became of a form.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// With what the command has printed.
    Done(String),
    Refused(Complaint),
    /// The command has stopped waiting, and may still take effect.
    Unconfirmed(Complaint),
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Complaint {
    pub(super) sentence: String,
    /// What helps only at the command line.
    pub(super) advice: Vec<String>,
}

impl Complaint {
    /// From an error as the command line reports it. Engines append their remedies after a semicolon.
    pub(super) fn new(report: &str) -> Self {
        let error: &str = report.rsplit_once("\nerror: ").map_or(report, |(_, last)| last);
        let error: &str = error.trim_start_matches("error: ");
        let (what, remedy): (&str, &str) = error.split_once("\n  try: ").unwrap_or((error, ""));
        let (facts, advice): (Vec<_>, Vec<_>) = what
            .split("; ")
            .enumerate()
            .partition(|(index, clause)| *index == 0 || !(clause.contains("--") || clause.contains("cairn ")));
        let mut sentence: String = Vec::from_iter(facts.into_iter().map(|(_, clause)| clause)).join("; ");
        if let Some(first) = sentence.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        let advice = advice.into_iter().map(|(_, clause)| clause).chain([remedy]);
        Self {
            sentence: format!("{}.", sentence.trim_end_matches('.')),
            advice: advice.filter(|text| !text.is_empty()).map(str::to_owned).collect(),
        }
    }
}

/// Runs commands on the cluster that the pages show.
pub(super) struct Runner(Vec<String>);

impl Runner {
    pub(super) fn new(global: &GlobalArgs) -> Self {
        Self(global.flags())
    }

    pub(super) fn run(&self, words: &[String]) -> Outcome {
        let ran = std::env::current_exe().and_then(|program| {
            Command::new(program)
                .args(&self.0)
                .args(words)
                .stdin(Stdio::null())
                .output()
        });
        let Output { status, stdout, stderr } = match ran {
            Ok(output) => output,
            Err(error) => return Outcome::Refused(Complaint::new(&format!("the command cannot be started: {error}"))),
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        match status.code() {
            Some(0) => Outcome::Done(text(&[stdout, stderr].concat())),
            None => Outcome::Unconfirmed(Complaint::new("the command was killed")),
            Some(code) if code == i32::from(exit_code(Kind::Unavailable)) => {
                Outcome::Unconfirmed(Complaint::new(&text(&stderr)))
            }
            Some(_) => Outcome::Refused(Complaint::new(&text(&stderr))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_commands_stay_out_of_the_sentence() {
        let told = Complaint::new(
            "warning: slow\nerror: cannot delete 'v': it is attached; it is busy; add --force\n  try: `cairn volume list`",
        );
        assert_eq!(told.sentence, "Cannot delete 'v': it is attached; it is busy.");
        assert_eq!(told.advice, ["add --force", "`cairn volume list`"]);
    }
}
