//! The layout of `--help`: commands stand in groups, and examples are never wrapped, so that they can be copied.
//!
//! clap can do neither, but it prints a template's own text unchanged.

use std::ffi::OsString;

use clap::builder::styling::Style;
use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory, Parser};

use super::Cli;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Volume commands", &["volume", "snapshot", "bin", "backup", "copy"]),
    ("Cluster commands", &["cluster", "node", "disk", "what-if"]),
    (
        "Monitoring commands",
        &["status", "dashboard", "runbook", "alerts", "audit", "report"],
    ),
    ("Tenant commands", &["tenant", "usage"]),
    ("Security commands", &["login", "context", "authority", "key"]),
    (
        "Commands that need Kubernetes",
        &["migrate", "undelete", "undo", "branch"],
    ),
    ("Setup commands", &["preflight", "dev", "completions"]),
];

/// Parses a command line. Help is returned as an error, and is only laid out when it is asked for.
pub(crate) fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(words).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => grouped(Cli::command())
            .try_get_matches_from(words)
            .err()
            .unwrap_or(error),
        // clap's usage line repeats the options that were given, so one from the environment would look required.
        ErrorKind::MissingRequiredArgument => Cli::command()
            .mut_args(|argument| argument.env(None))
            .try_get_matches_from(words)
            .err()
            .filter(|again| again.get(ContextKind::InvalidArg) == error.get(ContextKind::InvalidArg))
            .unwrap_or(error),
        _ => error,
    })
}

fn grouped(root: Command) -> Command {
    let groups: String = GROUPS.iter().map(|(title, names)| group(&root, title, names)).collect();
    laid_out(
        root.mut_subcommands(|command| command.hide(true)),
        &format!(" <COMMAND>{groups}"),
    )
}

fn group(root: &Command, title: &str, names: &[&str]) -> String {
    let members = names.iter().filter_map(|name| root.find_subcommand(name));
    let mut list: Command = Command::new("group")
        .subcommands(
            members
                .zip(0_usize..)
                .map(|(command, place)| command.clone().display_order(place)),
        )
        .disable_help_subcommand(true)
        .help_template("{subcommands}");
    let style: &Style = root.get_styles().get_header();
    format!(
        "\n\n{style}{title}:{style:#}\n{}",
        list.render_help().ansi().to_string().trim_end()
    )
}

fn laid_out(command: Command, after_usage: &str) -> Command {
    let examples: String = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    command
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}{after_usage}\n\n{{all-args}}\n\n{examples}"
        ))
        .mut_subcommands(|command| laid_out(command, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        parse(&words).unwrap_err().to_string()
    }

    #[test]
    fn each_command_is_listed_once() {
        for text in ["cairn", "cairn -h", "cairn --help", "cairn help"].map(help) {
            assert!(
                text.contains("Usage: cairn [OPTIONS] <COMMAND>\n\nVolume commands:\n  volume "),
                "{text}"
            );
            for command in Cli::command().get_subcommands() {
                let rows: usize = text.matches(&format!("\n  {} ", command.get_name())).count();
                assert_eq!(rows, usize::from(!command.is_hide_set()), "{command} in {text}");
            }
        }
    }

    #[test]
    fn no_example_is_wrapped() {
        fn check(line: &str, command: &Command) {
            let text: String = help(&format!("{line} --help"));
            assert!(text.contains(&command.get_after_help().unwrap().to_string()), "{text}");
            for below in command.get_subcommands() {
                check(&format!("{line} {}", below.get_name()), below);
            }
        }
        check("cairn", &Cli::command());
    }
}
