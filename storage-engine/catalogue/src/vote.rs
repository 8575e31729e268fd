//! Failure detection by vote: which nodes are unreachable, for the planner and every other caller.
//!
//! Nodes form a ring, ordered by their random ids. Each is monitored by its five predecessors, so an engine's cost does not grow with
//! the cluster. A [`Watcher`] measures with its own clock how long a node has not answered, and reports that to the meta leader. The
//! leader takes the median: the longest duration that more than half of the reporting watchers confirm ([`Vote`]). Only durations are
//! sent, so clocks are never compared, and one round of reports tells a new leader what the old one knew. A watcher that is itself
//! partitioned cannot reach the leader, and so has no vote.
//!
//! Data safety does not depend on this vote: fencing and every membership change need a quorum of the volume itself.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::NodeId;

use crate::catalogue::Catalogue;

/// How often a watcher pings its nodes and reports to the meta leader.
pub const ROUND: Duration = Duration::from_secs(1);
/// The watchers of each node: enough that two with bad links cannot decide the vote.
const WATCHERS: usize = 5;
/// The most time that one round counts for. A longer one means that the watcher itself was paused.
const ROUND_MAX: Duration = Duration::from_secs(3);
/// How long a watcher's report counts in the vote.
const REPORT_AGE_MAX: Duration = Duration::from_secs(4);

/// For how long each node has not answered; zero if it does.
pub type Silences = BTreeMap<NodeId, Duration>;

/// The nodes that `own` watches. Permanently gone nodes watch nobody, so they do not count towards the five.
pub fn watched(catalogue: &Catalogue, own: NodeId) -> Vec<NodeId> {
    let ring = catalogue
        .nodes
        .starting_at(&own)
        .chain(catalogue.nodes.iter().take_while(|(id, _)| **id < own));
    let mut present: usize = 0;
    let next = ring.filter(|(id, _)| **id != own).take_while(|(_, node)| {
        present += usize::from(!catalogue.is_gone(node));
        present <= WATCHERS
    });
    next.map(|(id, _)| *id).collect()
}

/// How long one engine has been unable to reach each node that it watches.
#[derive(Default, Debug)]
pub struct Watcher {
    silences: Silences,
    ended: Duration,
}

impl Watcher {
    /// Records which nodes answered in a round of pings. A node is unreachable from its first round without an answer.
    pub fn round(&mut self, answers: impl IntoIterator<Item = (NodeId, bool)>, now: Duration) -> &Silences {
        let passed: Duration = now.saturating_sub(self.ended).min(ROUND_MAX);
        let silence = |(node, has_answered): (NodeId, bool)| match self.silences.get(&node) {
            _ if has_answered => (node, Duration::ZERO),
            Some(before) if !before.is_zero() => (node, *before + passed),
            _ => (node, Duration::from_millis(1)),
        };
        self.silences = answers.into_iter().map(silence).collect();
        self.ended = now;
        &self.silences
    }
}

/// The result of the vote on one node's reachability.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    /// How long more than half of the watchers have been unable to reach the node.
    pub silent: Duration,
    /// The number of watchers whose reports count.
    pub watchers: usize,
}

/// The last report of each watcher, with the time when it came.
#[derive(Default, Debug)]
pub struct Vote(BTreeMap<NodeId, (Duration, Silences)>);

impl Vote {
    /// Records a watcher's report.
    pub fn take(&mut self, watcher: NodeId, silences: Silences, now: Duration) {
        self.0.insert(watcher, (now, silences));
    }

    /// Tallies the recent reports into a verdict on each node that they mention.
    pub fn count(&mut self, now: Duration) -> BTreeMap<NodeId, Verdict> {
        self.0
            .retain(|_, (came, _)| now.saturating_sub(*came) <= REPORT_AGE_MAX);
        let mut said: BTreeMap<NodeId, Vec<Duration>> = BTreeMap::new();
        for (node, silent) in self.0.values().flat_map(|(_, silences)| silences) {
            said.entry(*node).or_default().push(*silent);
        }
        let verdict = |(node, mut times): (NodeId, Vec<Duration>)| {
            times.sort_unstable();
            let (silent, watchers) = (times[(times.len() - 1) / 2], times.len());
            (node, Verdict { silent, watchers })
        };
        said.into_iter().map(verdict).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{node, sample};

    #[test]
    fn each_node_watches_five_and_is_watched_by_five_however_many_there_are() {
        for (nodes, expected) in [(3, 2), (10, 5), (120, 5)] {
            let catalogue = sample(nodes);
            let all: Vec<NodeId> = catalogue
                .nodes
                .keys()
                .flat_map(|own| watched(&catalogue, *own))
                .collect();
            for id in catalogue.nodes.keys() {
                assert_eq!(watched(&catalogue, *id).len(), expected);
                assert_eq!(all.iter().filter(|other| *other == id).count(), expected);
            }
        }
    }

    #[test]
    fn more_than_half_of_those_who_still_report_decide() {
        let mut vote = Vote::default();
        for (watcher, silent, came) in [(2, 0, 0), (3, 0, 3), (4, 20, 3), (5, 900, 3)] {
            vote.take(node(watcher), [(node(1), ROUND * silent)].into(), ROUND * came);
        }
        assert_eq!(vote.count(ROUND * 3)[&node(1)].silent, Duration::ZERO);
        assert_eq!(vote.count(ROUND * 6)[&node(1)].silent, ROUND * 20);
        assert!(vote.count(ROUND * 9).is_empty());
    }

    #[test]
    fn a_watchers_own_pause_is_nobodys_silence() {
        let mut watcher = Watcher::default();
        let rounds = [(1, true), (2, false), (3, false), (1000, false), (1001, true)];
        let seen = rounds.map(|(at, answers)| watcher.round([(node(1), answers)], ROUND * at)[&node(1)].as_secs());
        assert_eq!(seen, [0, 0, 1, 4, 0]);
    }
}
