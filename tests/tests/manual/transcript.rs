//! Parses and rewrites the `console` blocks of a Markdown page.

use std::ops::Range;

use anyhow::{Context, Result};

pub(crate) const FENCE: &str = "```console";

/// A command after a `$ ` prompt, and the output shown below it.
pub(crate) struct Step {
    pub(crate) heading: String,
    pub(crate) command: String,
    pub(crate) output: Vec<String>,
    /// The output's position in the page, from 0. Its start is thus the command's line number.
    pub(crate) lines: Range<usize>,
}

pub(crate) fn parse(page: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let (mut heading, mut fence): (&str, Option<&str>) = ("", None);
    for (index, line) in page.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            fence = fence.is_none().then_some(line.trim());
        } else if fence.is_none() && line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if let (Some(FENCE), Some(command)) = (fence, line.strip_prefix("$ ")) {
            let next: usize = index + 1;
            steps.push(Step {
                heading: heading.to_owned(),
                command: command.to_owned(),
                output: Vec::new(),
                lines: next..next,
            });
        } else if fence == Some(FENCE) {
            let step: &mut Step = steps
                .last_mut()
                .filter(|step| step.lines.end == index)
                .with_context(|| format!("line {} must start with `$ `", index + 1))?;
            step.output.push(line.to_owned());
            step.lines.end += 1;
        }
    }
    Ok(steps)
}

/// Returns `page` with the current outputs of the steps that were parsed from it.
pub(crate) fn rewrite(page: &str, steps: &[Step]) -> String {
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
