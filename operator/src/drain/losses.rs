//! Decides which nodes are permanently lost. An unreachable engine may be back in a minute; it is declared lost only if its Node has also
//! been deleted from Kubernetes, or an engine with another identity runs under its name.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a Node must be deleted, with its engine unreachable, to count as lost. A kubelet that registers again
/// recreates its Node within seconds.
const ABSENCE_MIN: Duration = Duration::from_secs(60);
/// How long another engine must run under a node's name before the node counts as lost. A reinstalled node recovers its
/// identity within seconds.
const SUCCESSION_MIN: Duration = Duration::from_secs(20);
/// After a longer gap between polls, absences are timed from the start again. An operator that lost its lease only
/// briefly keeps them.
const PAUSE_MAX: Duration = Duration::from_secs(45);

/// A node of Cairn's cluster, as Kubernetes sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct MemberView {
    pub(super) id: String,
    /// Whether the other engines can reach the node's engine.
    pub(super) is_reachable: bool,
    /// Whether Kubernetes has a Node with this member's name.
    pub(super) has_node: bool,
    /// Whether an engine of another identity runs there: the machine was replaced by one of the same name.
    pub(super) is_succeeded: bool,
    /// Whether the node was emptied to leave permanently, so that there is no reason to wait for it.
    pub(super) is_retired: bool,
}

/// Since when each node has been absent, by the operator's own clock.
#[derive(Default)]
pub(crate) struct Absences {
    since: BTreeMap<String, Instant>,
    polled: Option<Instant>,
}

impl Absences {
    /// Updates the absences, and returns the ids of the nodes that are permanently lost.
    pub(super) fn gone_at(&mut self, members: &[MemberView], now: Instant) -> Vec<String> {
        let is_absent = |member: &&MemberView| !member.is_reachable && (!member.has_node || member.is_succeeded);
        if self.polled.is_some_and(|polled| now.duration_since(polled) > PAUSE_MAX) {
            self.since.clear();
        }
        self.polled = Some(now);
        self.since
            .retain(|id, _| members.iter().filter(is_absent).any(|member| member.id == *id));
        for member in members.iter().filter(is_absent) {
            self.since.entry(member.id.clone()).or_insert(now);
        }
        let gone = members.iter().filter(|member| !member.is_reachable).filter(|member| {
            let delay: Duration = if member.is_succeeded {
                SUCCESSION_MIN
            } else {
                ABSENCE_MIN
            };
            let is_long = |since: &Instant| now.duration_since(*since) >= delay;
            self.since.get(&member.id).is_some_and(is_long) || (member.is_retired && !member.has_node)
        });
        gone.map(|member| member.id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_gone_when_kubernetes_and_engines_miss_it_for_a_while_or_another_has_its_name() {
        let member = |is_reachable, has_node, is_succeeded| MemberView {
            id: "a".to_owned(),
            is_reachable,
            has_node,
            is_succeeded,
            is_retired: false,
        };
        let absent = || member(false, false, false);
        let retired = |has_node| MemberView {
            is_retired: true,
            ..member(false, has_node, false)
        };
        let (mut absences, start) = (Absences::default(), Instant::now());
        for (at_s, view, is_gone, why) in [
            (0, absent(), false, "it has just vanished"),
            (30, absent(), false, "too early"),
            (59, absent(), false, "too early"),
            (60, absent(), true, "it is absent for a minute"),
            (70, member(false, true, false), false, "it is switched off"),
            (
                100,
                absent(),
                false,
                "its Node existed in between, so the time starts again",
            ),
            (170, absent(), false, "nobody looked for too long"),
            (200, member(true, false, false), false, "its engine lives"),
            (201, member(false, true, true), false, "it may be reinstalled"),
            (221, member(false, true, true), true, "another has its name"),
            (222, member(true, true, true), false, "both live"),
            (223, retired(true), false, "it is retired, and has a Node"),
            (224, retired(false), true, "it is retired, and has no Node"),
        ] {
            let (members, now) = ([view], start + Duration::from_secs(at_s));
            let expected: &[&str] = if is_gone { &["a"] } else { &[] };
            assert_eq!(absences.gone_at(&members, now), expected, "{at_s}: {why}");
        }
    }
}
