//! Output of the planner's findings about volumes, as in `cairn volume explain` and `what-if`.

use cairn_api::control;
use serde::Serialize;

use super::table::properties;
use super::{ClaimNames, View, non_empty};

/// The most findings of one kind that a table shows. JSON output has all.
const SHOWN_MAX: usize = 20;

/// A sentence about a volume.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct FindingView {
    /// The volume; absent for the meta group.
    pub(crate) volume: Option<String>,
    /// The volume's PVC, if it was looked up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<String>,
    pub(crate) text: String,
}

impl FindingView {
    pub(crate) fn all(findings: Vec<control::Finding>) -> Vec<Self> {
        findings
            .into_iter()
            .map(|finding| Self {
                volume: non_empty(&finding.volume),
                claim: None,
                text: finding.text,
            })
            .collect()
    }

    /// A paragraph with a heading, to append to other output. Empty if there are no findings.
    pub(super) fn paragraph(heading: &str, findings: &[Self]) -> String {
        let mut lines: Vec<String> = findings
            .iter()
            .take(SHOWN_MAX)
            .map(|finding| match &finding.claim {
                Some(claim) => format!("{claim}: {}", finding.text),
                None => finding.text.clone(),
            })
            .collect();
        if findings.len() > SHOWN_MAX {
            lines.push(format!("and {} more (-o json)", findings.len() - SHOWN_MAX));
        }
        if lines.is_empty() {
            String::new()
        } else {
            format!("\n\n{heading}:\n  {}", lines.join("\n  "))
        }
    }
}

/// The result of `cairn volume explain`.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExplanationView {
    pub(crate) volume: String,
    /// For each replica: its location, its state, and the best alternative location.
    pub(crate) replicas: Vec<String>,
    /// What the cluster is doing about the volume's placement, or why it cannot act.
    pub(crate) plan: String,
    /// What the volume's writes wait for.
    pub(crate) writes: String,
    /// Why the volume is not archived although it has a sleep policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sleep: Option<String>,
}

impl View for ExplanationView {
    fn table(&self) -> String {
        let mut pairs: Vec<(&str, String)> = vec![
            ("Volume", self.volume.clone()),
            ("Plan", self.plan.clone()),
            ("Writes", self.writes.clone()),
        ];
        pairs.extend(self.sleep.clone().map(|text| ("Sleep", text)));
        pairs.extend(self.replicas.iter().map(|text| ("Replica", text.clone())));
        properties(&pairs)
    }
}

/// The predicted effect of losing some nodes.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct WhatIfView {
    /// The nodes that are assumed to be offline.
    pub(crate) without: Vec<String>,
    /// The volumes that would lose their quorum. The meta group may be among them.
    pub(crate) stopped: Vec<FindingView>,
    /// The volumes that would stay available with fewer replicas.
    pub(crate) degraded: Vec<FindingView>,
    /// The degraded volumes for whose new replicas no disk would be found.
    pub(crate) unrestorable: Vec<FindingView>,
    /// The volumes that a drain would first move off the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) moved: Vec<FindingView>,
    /// The volumes that a drain would have to move, but could not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) blocked: Vec<FindingView>,
}

impl WhatIfView {
    pub(crate) fn new(reply: control::WhatIfReply) -> Self {
        Self {
            without: reply.nodes,
            stopped: FindingView::all(reply.stopped),
            degraded: FindingView::all(reply.degraded),
            unrestorable: FindingView::all(reply.unrestorable),
            moved: FindingView::all(reply.moved),
            blocked: FindingView::all(reply.blocked),
        }
    }

    pub(crate) fn with_claims(mut self, claims: &ClaimNames) -> Self {
        for finding in [
            &mut self.stopped,
            &mut self.degraded,
            &mut self.unrestorable,
            &mut self.moved,
            &mut self.blocked,
        ]
        .into_iter()
        .flatten()
        {
            finding.claim = finding.volume.as_ref().and_then(|volume| claims.get(volume)).cloned();
        }
        self
    }
}

impl View for WhatIfView {
    fn table(&self) -> String {
        let volumes = |findings: &[FindingView]| findings.iter().filter(|finding| finding.volume.is_some()).count();
        let (stopped, degraded, unrestorable) = (
            volumes(&self.stopped),
            volumes(&self.degraded),
            volumes(&self.unrestorable),
        );
        let meta: &str = if stopped < self.stopped.len() {
            "\nThe meta group would stop: nothing could be created, changed or rebuilt."
        } else {
            ""
        };
        let drain: &str = if self.blocked.is_empty() {
            ""
        } else {
            "\nThe drain could not finish."
        };
        format!(
            "Without {}: {stopped} stopped, {degraded} degraded, {unrestorable} of those cannot be rebuilt.{meta}{drain}",
            self.without.join(", ")
        ) + &FindingView::paragraph("Cannot move", &self.blocked)
            + &FindingView::paragraph("Moved first", &self.moved)
            + &FindingView::paragraph("Stopped", &self.stopped)
            + &FindingView::paragraph("Cannot be rebuilt", &self.unrestorable)
            + &FindingView::paragraph("Degraded", &self.degraded)
    }
}
