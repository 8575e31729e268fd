//! Runs a form's command as a child process, and turns its result into messages for a page.

use std::process::{Command, Output, Stdio};

use crate::args::GlobalArgs;
use crate::error::{Kind, exit_code};

/// The result of a submitted form.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// The command has succeeded, with this output.
    Done(String),
    Refused(Complaint),
    /// The command timed out or was cut short, and may still take effect.
    Unconfirmed(Complaint),
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Complaint {
    pub(super) sentence: String,
    /// Details from the command's error that only help at the command line.
    pub(super) advice: Vec<String>,
}

impl Complaint {
    pub(super) fn new(what: &str) -> Self {
        let mut sentence: String = format!("{}.", what.trim_end_matches('.'));
        if let Some(first) = sentence.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        Self {
            sentence,
            advice: Vec::new(),
        }
    }

    /// Parses a command's stderr. If the page has its `own` message for the error, the command's text becomes advice.
    fn of_command(stderr: &str, own: Option<&str>) -> Self {
        // These prefixes are written by `error::report`. Warnings may precede them.
        let line = |start: &str| stderr.lines().rev().find_map(|line| line.strip_prefix(start));
        let what: &str = line("error: ").unwrap_or(stderr);
        let advice = own.map(|_| what).into_iter().chain(line("  try: "));
        Self {
            advice: advice.map(str::to_owned).collect(),
            ..Self::new(own.unwrap_or(what))
        }
    }
}

/// Runs commands on the cluster that the pages show.
pub(super) struct Runner(Vec<String>);

impl Runner {
    pub(super) fn new(global: &GlobalArgs) -> Self {
        Self(global.flags())
    }

    /// Runs `cairn` with `words`. `refusal` replaces the message for one kind of failure.
    pub(super) fn run(&self, words: &[String], refusal: Option<(Kind, &str)>) -> Outcome {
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
        let is = |kind: Kind| status.code() == Some(exit_code(kind).into());
        let own: Option<&str> = refusal.filter(|(kind, _)| is(*kind)).map(|(_, sentence)| sentence);
        match status.code() {
            Some(0) => Outcome::Done(text(&[stdout, stderr].concat())),
            None => Outcome::Unconfirmed(Complaint::new("the command was killed")),
            _ if is(Kind::Unavailable) || is(Kind::Incomplete) => {
                Outcome::Unconfirmed(Complaint::of_command(&text(&stderr), own))
            }
            _ => Outcome::Refused(Complaint::of_command(&text(&stderr), own)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_for_the_command_line_stay_out_of_the_sentence() {
        let stderr: &str = "warning: slow\nerror: cannot delete 'v'\n  try: --force";
        let (plain, own) = (
            Complaint::of_command(stderr, None),
            Complaint::of_command(stderr, Some("It is in use")),
        );
        assert_eq!(
            (plain.sentence.as_str(), plain.advice.join("|").as_str()),
            ("Cannot delete 'v'.", "--force")
        );
        assert_eq!(
            (own.sentence.as_str(), own.advice.join("|").as_str()),
            ("It is in use.", "cannot delete 'v'|--force")
        );
    }
}
