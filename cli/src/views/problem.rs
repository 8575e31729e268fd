//! Output about problems: those that a cluster has, the runbooks of all known ones, and their alerting rules.

use cairn_client::problems::Runbook;
use serde::Serialize;

use super::table::Table;
use super::{ClusterView, ProblemView, RebuildsView, View, count};

fn lines(problems: &[ProblemView]) -> String {
    let told = problems.iter().map(|it| {
        format!(
            "\n  {} {}: {}\n    try: {}",
            it.severity.word(),
            it.id,
            it.sentence,
            it.command
        )
    });
    format!("Problems (`cairn runbook ID` says more):{}", String::from_iter(told))
}

/// The result of `cairn cluster status`: the cluster and its problems.
#[derive(Serialize, Debug)]
pub(crate) struct ClusterStatusView {
    #[serde(flatten)]
    pub(crate) cluster: ClusterView,
    pub(crate) rebuilds: RebuildsView,
    /// Sorted by urgency, the most urgent first.
    pub(crate) problems: Vec<ProblemView>,
}

impl View for ClusterStatusView {
    fn table(&self) -> String {
        let head: String = self.cluster.table() + &self.rebuilds.paragraph();
        match self.problems.is_empty() {
            true => head,
            false => format!("{head}\n\n{}", lines(&self.problems)),
        }
    }
}

/// The result of `cairn status`.
#[derive(Serialize, Debug)]
pub(crate) struct StatusView {
    pub(crate) cluster_name: String,
    pub(crate) nodes: usize,
    pub(crate) volumes: usize,
    pub(crate) rebuilds: RebuildsView,
    /// Sorted by urgency, the most urgent first.
    pub(crate) problems: Vec<ProblemView>,
}

impl View for StatusView {
    fn table(&self) -> String {
        let head: String = format!(
            "Cluster {}: {}, {}.",
            self.cluster_name,
            count(self.nodes, "node"),
            count(self.volumes, "volume")
        );
        let rebuilds: String = self.rebuilds.paragraph();
        match self.problems.is_empty() {
            true => format!("{head} All is well.{rebuilds}"),
            false => format!("{head}{rebuilds}\n\n{}", lines(&self.problems)),
        }
    }
}

impl View for Runbook {
    fn table(&self) -> String {
        format!(
            "{} ({}): {}\n\n    {}\n\n{}",
            self.id,
            self.severity.word(),
            self.sentence,
            self.command,
            self.advice
        )
    }
}

/// The runbooks of all known problems.
#[derive(Serialize, Debug)]
pub(crate) struct RunbookListView {
    /// The engines' problems come first.
    pub(crate) runbooks: &'static [Runbook],
}

impl View for RunbookListView {
    fn table(&self) -> String {
        Table::of(self.runbooks)
            .words("ID", |runbook| &runbook.id)
            .words("SEVERITY", |runbook| runbook.severity.word())
            .words("MEANING", |runbook| &runbook.sentence)
            .render()
    }
}

/// A file of rules, as Prometheus reads it.
#[derive(Serialize, Debug)]
pub(crate) struct AlertsView {
    groups: [RuleGroup; 1],
}

#[derive(Serialize, Debug)]
struct RuleGroup {
    name: &'static str,
    rules: Vec<serde_json::Value>,
}

impl AlertsView {
    /// Builds a rule for each runbook that has an alert.
    pub(crate) fn new(runbooks: &[Runbook]) -> Self {
        let rule = |one: &Runbook| {
            let alert = one.alert.as_ref().filter(|alert| !alert.expr.is_empty())?;
            Some(serde_json::json!({
                "alert": format!("Cairn{}", one.id), "expr": alert.expr, "for": alert.lasting, "labels": {"severity": one.severity},
                "annotations": {
                    "summary": one.sentence,
                    "description": format!("{}. `cairn runbook {}` says what to do.", alert.place, one.id),
                },
            }))
        };
        Self {
            groups: [RuleGroup {
                name: "cairn",
                rules: runbooks.iter().filter_map(rule).collect(),
            }],
        }
    }
}

impl View for AlertsView {
    /// Renders YAML, with its values in JSON syntax.
    fn table(&self) -> String {
        let [RuleGroup { name, rules }] = &self.groups;
        let mut text: String = format!(
            "# Made by `cairn alerts`. Name the job that scrapes the engines `cairn-engines`.\ngroups:\n  - name: {name}\n    rules:\n"
        );
        for rule in rules {
            text += &format!("      - alert: {}\n", rule["alert"]);
            for key in ["expr", "for", "labels", "annotations"] {
                text += &format!("        {key}: {}\n", rule[key]);
            }
        }
        text
    }
}
