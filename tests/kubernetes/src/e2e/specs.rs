//! The suite's specs: which there are, and running one.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cairn_tests::Tool;
use serde::{Deserialize, Serialize};

/// How long one spec may take. The suite's own timeouts end long before.
const TIME_MAX: Duration = Duration::from_secs(1200);

/// How a spec ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Passed,
    Failed,
    Skipped,
}

/// What is known of a spec that was run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) name: String,
    pub(super) state: State,
    /// Why it did not pass.
    pub(super) reason: String,
    pub(super) seconds: f64,
}

impl Outcome {
    /// Of a spec that is not worth a try.
    pub(super) fn skipped(name: &str, reason: &str) -> Self {
        Self {
            name: name.to_owned(),
            state: State::Skipped,
            reason: reason.to_owned(),
            seconds: 0.0,
        }
    }
}

/// The suite's own report, as far as it is read here.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Suite {
    spec_reports: Option<Vec<Spec>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    container_hierarchy_texts: Option<Vec<String>>,
    leaf_node_type: String,
    leaf_node_text: String,
    state: String,
    #[serde(default)]
    run_time: u64,
    failure: Option<Failure>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Failure {
    message: String,
}

impl Spec {
    /// As the suite puts it together when it looks for a name.
    fn name(&self) -> String {
        let containers = self.container_hierarchy_texts.iter().flatten();
        let texts = containers.chain([&self.leaf_node_text]).filter(|text| !text.is_empty());
        texts.map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    fn outcome(&self) -> Outcome {
        let reason = self.failure.as_ref().map(|failure| failure.message.trim().to_owned());
        Outcome {
            name: self.name(),
            state: match self.state.as_str() {
                "passed" => State::Passed,
                "skipped" | "pending" => State::Skipped,
                _ => State::Failed,
            },
            reason: reason.unwrap_or_default(),
            seconds: Duration::from_nanos(self.run_time).as_secs_f64(),
        }
    }
}

fn read(report: &Path) -> Result<Vec<Spec>> {
    let text = fs::read(report).with_context(|| format!("the suite wrote no {}", report.display()))?;
    let suites: Vec<Suite> = serde_json::from_slice(&text).context("the suite's report is not as it was")?;
    let specs = suites.into_iter().filter_map(|suite| suite.spec_reports).flatten();
    Ok(specs.filter(|spec| spec.leaf_node_type == "It").collect())
}

/// The names of all specs about drivers like this one.
pub(super) fn list(suite: Tool, report: &Path) -> Result<Vec<String>> {
    suite
        .arg("-ginkgo.dry-run")
        .arg(format!("-ginkgo.json-report={}", report.display()))
        .ok()?;
    let specs = read(report)?;
    let mut names: Vec<String> = specs.iter().map(Spec::name).collect();
    names.retain(|name| name.starts_with("External Storage"));
    names.sort();
    names.dedup();
    if names.is_empty() {
        bail!("the suite has no specs for drivers that live elsewhere");
    }
    Ok(names)
}

/// Runs one; what it said goes to `log`.
pub(super) fn run(suite: Tool, name: &str, report: &Path, log: &Path) -> Result<Outcome> {
    // One that was there before would be taken for the answer.
    let _ = fs::remove_file(report);
    let ran = suite
        .arg(format!("-ginkgo.focus={}$", escape(name)))
        .args(["-ginkgo.v", "-ginkgo.no-color"])
        .arg(format!("-ginkgo.json-report={}", report.display()))
        .timeout(TIME_MAX)
        .run();
    let failed = |reason: String| Outcome {
        name: name.to_owned(),
        state: State::Failed,
        reason,
        seconds: TIME_MAX.as_secs_f64(),
    };
    let ran = match ran {
        Ok(ran) => ran,
        Err(error) => return Ok(failed(format!("{error:#}"))),
    };
    fs::write(log, ran.text())?;
    let specs = read(report).unwrap_or_default();
    let Some(spec) = specs.iter().find(|spec| spec.name() == name) else {
        return Ok(failed(format!("the suite did not run it; see {}", log.display())));
    };
    let mut outcome = spec.outcome();
    if ran.code != Some(0) && outcome.state != State::Failed {
        let reason = format!("the suite ended with {:?}; see {}", ran.code, log.display());
        outcome = failed(reason);
    }
    outcome.seconds = ran.took.as_secs_f64();
    Ok(outcome)
}

/// Text as a regular expression that fits nothing else.
fn escape(text: &str) -> String {
    text.chars().fold(String::new(), |mut escaped, letter| {
        match letter {
            // The suite takes a comma for the end of an expression.
            ',' => escaped.push('.'),
            _ if letter.is_ascii_punctuation() => escaped.extend(['\\', letter]),
            _ => escaped.push(letter),
        }
        escaped
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_as_the_suite_writes_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report.json");
        let spec = |kind: &str, text: &str, state: &str, failure: &str| {
            format!(
                r#"{{"ContainerHierarchyTexts": ["External Storage", "", "[x] subPath"], "LeafNodeType": "{kind}",
                    "LeafNodeText": "{text}", "State": "{state}", "RunTime": 1500000000{failure}}}"#
            )
        };
        let specs = [
            spec("It", "reads", "passed", ""),
            spec("It", "links", "skipped", r#", "Failure": {"Message": "no links\n"}"#),
            spec("It", "falls", "panicked", r#", "Failure": {"Message": "oh"}"#),
            spec("BeforeSuite", "", "passed", ""),
        ];
        fs::write(&path, format!(r#"[{{"SpecReports": [{}]}}]"#, specs.join(","))).unwrap();
        let outcomes: Vec<Outcome> = read(&path).unwrap().iter().map(Spec::outcome).collect();
        assert_eq!(outcomes.len(), 3);
        assert_eq!(outcomes[0].name, "External Storage [x] subPath reads");
        let states = outcomes.iter().map(|outcome| outcome.state).collect::<Vec<_>>();
        assert_eq!(states, [State::Passed, State::Skipped, State::Failed]);
        assert_eq!(outcomes[1].reason, "no links");
    }

    #[test]
    fn a_name_fits_itself_only() {
        assert_eq!(escape("[x] a-b, (c.d)"), r"\[x\] a\-b. \(c\.d\)");
    }
}
