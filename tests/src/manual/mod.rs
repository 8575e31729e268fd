//! The pages of the manual whose commands are run by tests.
//!
//! A test follows one section at a time, and fails unless it has taken every command and file of that section, or skipped it with a
//! reason. A unit test fails if a page has a section with commands that none of its tests names. Commands are the lines of indented
//! blocks and of `sh` fences, and those after a prompt in `console` fences. Other fences are files. Code within a sentence is neither.
//!
//! [`example`] also compares the outputs.

pub mod example;
mod excerpt;
mod masks;
mod transcript;

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// A page, by its path from the repository's root.
#[derive(Debug, Clone, Copy)]
pub struct Page(&'static str);

/// Getting started on Kubernetes.
pub const GETTING_STARTED: Page = Page("docs/start/getting-started.md");
/// Getting started on one machine.
pub const LOCAL_CLUSTER: Page = Page("docs/start/local-cluster.md");
/// Getting started on machines without Kubernetes.
pub const STANDALONE: Page = Page("docs/standalone/install.md");
/// Quorum loss, salvage and restores.
pub const DISASTER_RECOVERY: Page = Page("docs/operations/disaster-recovery.md");
/// Upgrades, with and without Kubernetes.
pub const UPGRADE: Page = Page("docs/operations/upgrade.md");
/// Removal, with and without Kubernetes.
pub const UNINSTALL: Page = Page("docs/operations/uninstall.md");

fn read(path: &str) -> Result<String> {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path))
        .with_context(|| format!("cannot read {path}"))
}

impl Page {
    /// Gives the section under `heading` to `reader`, which must leave nothing of it.
    pub fn follow<T>(self, heading: &str, reader: impl FnOnce(&mut Section) -> Result<T>) -> Result<T> {
        let found: Option<Section> = sections(&read(self.0)?)
            .into_iter()
            .find(|section| section.heading == heading);
        found
            .context("there is no such section with commands")
            .and_then(|section| section.follow(reader))
            .with_context(|| format!("following '{heading}' in {}", self.0))
    }

    /// Runs all commands of a section in order, and returns what they printed.
    pub fn run(self, heading: &str, shell: impl FnMut(&str) -> Result<String>) -> Result<String> {
        self.follow(heading, |section| section.run_rest(shell))
    }
}

/// What is left of the commands and files between two headings.
#[derive(Debug, Default)]
pub struct Section {
    heading: String,
    /// Each on one line, without its comment.
    commands: VecDeque<String>,
    files: VecDeque<String>,
}

impl Section {
    fn follow<T>(mut self, reader: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let result: T = reader(&mut self)?;
        ensure!(
            self.is_empty(),
            "neither run nor skipped: {:?} {:?}",
            self.commands,
            self.files
        );
        Ok(result)
    }

    fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.files.is_empty()
    }

    /// Replaces a placeholder or an example's name. It fails if the page no longer has that.
    pub fn replace(&mut self, printed: &str, real: &str) -> Result<()> {
        let mut is_found: bool = false;
        for text in self.commands.iter_mut().chain(&mut self.files) {
            is_found |= text.contains(printed);
            *text = text.replace(printed, real);
        }
        ensure!(is_found, "nothing contains `{printed}`");
        Ok(())
    }

    /// Takes the next command, which must contain `words`.
    pub fn command(&mut self, words: &str) -> Result<String> {
        let command: String = self
            .commands
            .pop_front()
            .with_context(|| format!("no command is left for `{words}`"))?;
        ensure!(
            command.contains(words),
            "the next command is `{command}`, which lacks `{words}`"
        );
        Ok(command)
    }

    /// Exempts the next command, which must be exactly this one. The reason goes to the test's log.
    pub fn skip(&mut self, command: &str, reason: &str) -> Result<()> {
        let printed: String = self.command(command)?;
        ensure!(printed == command, "only `{command}` is exempt, not `{printed}`");
        eprintln!("    not run: `{command}`, because {reason}");
        Ok(())
    }

    /// Takes the content of the next file.
    pub fn file(&mut self) -> Result<String> {
        self.files.pop_front().context("no file is left")
    }

    /// Runs the remaining commands in order, and returns what they printed.
    pub fn run_rest(&mut self, mut shell: impl FnMut(&str) -> Result<String>) -> Result<String> {
        self.commands.drain(..).map(|command| shell(&command)).collect()
    }

    fn add_prompted_lines(&mut self, lines: &[&str]) {
        for line in lines {
            let is_open: bool = self.commands.back().is_some_and(|open| open.ends_with('\\'));
            if let Some(code) = line.strip_prefix("$ ").or_else(|| is_open.then_some(line)) {
                self.add_command_line(code);
            }
        }
    }

    fn add_command_line(&mut self, line: &str) {
        let code: &str = line.split(" # ").next().unwrap_or(line).trim();
        match self.commands.back_mut() {
            Some(open) if open.ends_with('\\') => {
                open.pop();
                open.push_str(code);
            }
            _ if code.is_empty() => {}
            _ => self.commands.push_back(code.to_owned()),
        }
    }
}

/// The sections of a Markdown text that have commands or files.
fn sections(text: &str) -> Vec<Section> {
    let (mut all, mut section): (Vec<Section>, Section) = (Vec::new(), Section::default());
    let mut lines: std::str::Lines<'_> = text.lines();
    while let Some(line) = lines.next() {
        if let Some(language) = line.trim().strip_prefix("```") {
            let body: Vec<&str> = lines.by_ref().take_while(|line| line.trim() != "```").collect();
            match language {
                "sh" => body.iter().for_each(|line| section.add_command_line(line)),
                "console" => section.add_prompted_lines(&body),
                _ => section.files.push_back(body.join("\n") + "\n"),
            }
        } else if line.starts_with('#') {
            all.push(std::mem::take(&mut section));
            line.trim_start_matches(['#', ' ']).clone_into(&mut section.heading);
        } else if line.starts_with("    ") {
            section.add_command_line(line);
        }
    }
    all.push(section);
    all.retain(|section| !section.is_empty());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests that follow pages in every landing.
    const READERS: [&str; 9] = [
        "tests/kubernetes/src/scenarios/getting_started.rs",
        "tests/kubernetes/src/scenarios/installation.rs",
        "tests/kubernetes/src/scenarios/removal.rs",
        "tests/kubernetes/src/scenarios/restores.rs",
        "tests/tests/faults/salvage.rs",
        "tests/tests/manual/local.rs",
        "tests/tests/manual/nodes.rs",
        "tests/tests/manual/standalone.rs",
        "xtask/release/src/deb/mod.rs",
    ];
    const TEXT: &str = "# Prose\n`no`\n## Steps\n1. Type\n   this:\n\n       one \\\n         NAME  # why\n\n```yaml\n# a\n    b\n```\n```sh\ntwo 2\n```\n";

    #[test]
    fn every_section_with_commands_is_followed_by_a_test() {
        let sources: String = READERS.map(|path| read(path).unwrap()).concat();
        for Page(path) in [
            GETTING_STARTED,
            LOCAL_CLUSTER,
            STANDALONE,
            DISASTER_RECOVERY,
            UPGRADE,
            UNINSTALL,
        ] {
            let all: Vec<Section> = sections(&read(path).unwrap());
            for Section { heading, .. } in &all {
                assert!(
                    sources.contains(&format!("{heading:?}")),
                    "no test follows '{heading}' in {path}"
                );
                assert_eq!(
                    all.iter().filter(|other| other.heading == *heading).count(),
                    1,
                    "{path}: {heading}"
                );
            }
        }
    }

    #[test]
    fn commands_are_joined_and_files_are_kept_as_printed() {
        let all: Vec<Section> = sections(TEXT);
        assert_eq!((all.len(), all[0].heading.as_str()), (1, "Steps"));
        assert_eq!(all[0].commands, ["one NAME", "two 2"]);
        assert_eq!(all[0].files, ["# a\n    b\n"]);
        let prompted: Vec<Section> = sections("```console\n$ one \\\n    two\noutput\n$ three\n```\n");
        assert_eq!(prompted[0].commands, ["one two", "three"]);
    }

    #[test]
    fn a_reader_fails_if_it_leaves_something_out_or_the_page_has_changed() {
        let passes = |placeholder: &str, skipped: Option<&str>, takes_file: bool| -> bool {
            let reader = |section: &mut Section| -> Result<()> {
                section.replace(placeholder, "x")?;
                section.command("one")?;
                skipped
                    .map(|command| section.skip(command, "it is an example"))
                    .transpose()?;
                takes_file.then(|| section.file()).transpose().map(drop)
            };
            sections(TEXT).remove(0).follow(reader).is_ok()
        };
        assert!(passes("NAME", Some("two 2"), true));
        assert!(!passes("NODE", Some("two 2"), true));
        assert!(!passes("NAME", Some("two"), true));
        assert!(!passes("NAME", None, true));
        assert!(!passes("NAME", Some("two 2"), false));
    }
}
