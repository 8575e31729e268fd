//! Parses and rewrites the `console` blocks of a Markdown page.

use std::ops::Range;

use anyhow::{Context, Result};

const FENCE: &str = "```console";
const FILE_FENCE: &str = "```yaml";

/// A `yaml` block whose first line is a comment with the file's name.
#[derive(Debug)]
pub(super) struct File {
    pub(super) name: String,
    pub(super) text: String,
}

/// A command after a `$ ` prompt, and the output shown below it.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) heading: String,
    /// Those that the page shows since the previous command.
    pub(super) files: Vec<File>,
    pub(super) command: String,
    pub(super) output: Vec<String>,
    /// The output's position in the page, from 0. Its start is thus the command's line number.
    pub(super) lines: Range<usize>,
}

pub(super) fn parse(page: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let (mut heading, mut fence): (&str, Option<&str>) = ("", None);
    let (mut files, mut body): (Vec<File>, String) = (Vec::new(), String::new());
    for (index, line) in page.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            files.extend(file(std::mem::take(&mut body)));
            fence = fence.is_none().then_some(line.trim());
        } else if fence == Some(FILE_FENCE) {
            body.extend([line, "\n"]);
        } else if fence.is_none() && line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if let (Some(FENCE), Some(command)) = (fence, line.strip_prefix("$ ")) {
            let next: usize = index + 1;
            steps.push(Step {
                heading: heading.to_owned(),
                files: std::mem::take(&mut files),
                command: command.to_owned(),
                output: Vec::new(),
                lines: next..next,
            });
        } else if fence == Some(FENCE) {
            let step: &mut Step = steps
                .last_mut()
                .filter(|step| step.lines.end == index)
                .with_context(|| format!("line {} must start with `$ `", index + 1))?;
            if step.command.ends_with('\\') {
                step.command.extend(["\n", line]);
                step.lines.start += 1;
            } else {
                step.output.push(line.to_owned());
            }
            step.lines.end += 1;
        }
    }
    Ok(steps)
}

fn file(text: String) -> Option<File> {
    let name: &str = text.lines().next()?.strip_prefix("# ")?;
    let name: String = (name.split_once('.')?.1 == "yaml").then(|| name.to_owned())?;
    Some(File { name, text })
}

/// Returns `page` with the current outputs of the steps that were parsed from it.
pub(super) fn rewrite(page: &str, steps: &[Step]) -> String {
    let mut lines: Vec<&str> = page.lines().collect();
    for step in steps.iter().rev() {
        lines.splice(step.lines.clone(), step.output.iter().map(String::as_str));
    }
    lines.join("\n") + "\n"
}

#[test]
fn a_rewrite_changes_only_outputs() -> Result<()> {
    let page: &str = "# Title\n```sh\n# comment\n$ no\n```\n```console\n$ one\n$ two\nold\n```\nProse\n";
    let mut steps: Vec<Step> = parse(page)?;
    assert_eq!((steps.len(), steps[1].heading.as_str()), (2, "Title"));
    steps[0].output.push("new".to_owned());
    steps[1].output.clear();
    assert_eq!(rewrite(page, &steps), page.replace("$ two\nold", "new\n$ two"));
    assert!(parse(&format!("{page}```console\nno prompt\n```")).is_err());
    Ok(())
}

#[test]
fn a_command_has_its_further_lines_and_the_named_files_before_it() -> Result<()> {
    let page: &str =
        "```yaml\n# pvc.yaml\na: 1\n```\n```yaml\n# a remark\n```\n```console\n$ one \\\n  two\nold\n$ three\n```\n";
    let mut steps: Vec<Step> = parse(page)?;
    let files: Vec<(&str, &str)> = Vec::from_iter(steps[0].files.iter().map(|own| (&*own.name, &*own.text)));
    assert_eq!(files, [("pvc.yaml", "# pvc.yaml\na: 1\n")]);
    assert_eq!((&*steps[0].command, steps[1].files.len()), ("one \\\n  two", 0));
    steps[0].output = vec!["new".to_owned()];
    assert_eq!(rewrite(page, &steps), page.replace("old", "new"));
    Ok(())
}
