//! A replica's record of which replicas of its volume have diverged. A salvage invalidates the record.

use cairn_api::ids::{GroupId, ReplicaId};

use super::Comparing;
use crate::disk::DiskContext;
use crate::event::{Difference, Report};
use crate::group::members::Members;
use crate::time::Timestamp;

/// The replicas that are known here to have diverged from the version that clients use.
pub(super) struct Finding {
    difference: Difference,
    /// The leader that found the latest divergence, if known.
    pub(super) by: Option<ReplicaId>,
    /// Whether the catalogue has recorded all of these replicas.
    pub(super) is_recorded: bool,
    next_report: Timestamp,
}

impl Comparing {
    pub(super) fn finding(&self, members: &Members) -> Option<&Finding> {
        let finding: &Finding = self.finding.as_ref()?;
        (finding.difference.generation == members.applied().generation()).then_some(finding)
    }

    /// The replicas that differ from the version that clients use.
    pub(super) fn set_aside(&self, members: &Members) -> &[ReplicaId] {
        self.finding(members).map_or(&[], |own| &own.difference.set_aside)
    }

    fn set_finding(
        &mut self,
        members: &Members,
        mut set_aside: Vec<ReplicaId>,
        by: Option<ReplicaId>,
        is_recorded: bool,
    ) {
        set_aside.sort_unstable();
        set_aside.dedup();
        let generation: u8 = members.applied().generation();
        self.finding = Some(Finding {
            difference: Difference { generation, set_aside },
            by,
            is_recorded,
            next_report: Timestamp::default(),
        });
    }

    /// Records that the leader `by` has found these replicas to differ from itself.
    pub(super) fn note_difference(&mut self, members: &Members, by: ReplicaId, replicas: &[ReplicaId]) {
        if !self.is_set_aside(members, by) && !replicas.iter().all(|replica| self.is_set_aside(members, *replica)) {
            self.set_finding(members, [self.set_aside(members), replicas].concat(), Some(by), false);
        }
    }

    /// Merges the divergence that the catalogue has recorded into this replica's own findings.
    pub(super) fn take_recorded_difference(&mut self, members: &Members, recorded: &Difference) {
        if recorded.generation != members.applied().generation() {
            return;
        }
        let by: Option<ReplicaId> = self.finding(members).and_then(|own| own.by);
        let is_void: bool = by.is_some_and(|by| recorded.set_aside.contains(&by));
        let more = self
            .set_aside(members)
            .iter()
            .filter(|own| !is_void && !recorded.set_aside.contains(own));
        let more: Vec<ReplicaId> = more.copied().collect();
        self.set_finding(
            members,
            [&recorded.set_aside[..], &more].concat(),
            by.filter(|_| !more.is_empty()),
            more.is_empty(),
        );
    }

    /// Reports diverged replicas to the control plane once per election timeout, until the catalogue has recorded them.
    pub(super) fn report_difference(&mut self, context: &mut DiskContext, group: GroupId, members: &Members) {
        let generation: u8 = members.applied().generation();
        self.finding.take_if(|own| own.difference.generation != generation);
        if let Some(finding) = &mut self.finding
            && let Some(by) = finding
                .by
                .filter(|_| !finding.is_recorded && context.now >= finding.next_report)
        {
            finding.next_report = context.now.after(context.config.timing.election_timeout());
            context.report(Report::ReplicasDiffer {
                group,
                by,
                difference: finding.difference.clone(),
            });
        }
    }

    #[inline]
    pub(super) fn is_set_aside(&self, members: &Members, replica: ReplicaId) -> bool {
        self.finding.is_some() && self.set_aside(members).contains(&replica)
    }
}
