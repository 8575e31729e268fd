//! Has leaders compare their volumes in the middle of whatever else happens. Any difference is a violation, unless a test has made it.

use cairn_api::ids::GroupId;
use cairn_core::event::{Command, ComparisonPace, Difference};

use super::Cluster;

impl Cluster {
    /// Called when a node's free space has changed, which is at most once a second. Hibernating volumes are seldom woken for it.
    pub(super) fn compare_led_volumes(&mut self, number: usize) {
        let leaders = self.nodes[number].leaders.iter();
        let led = leaders.filter(|(group, (_, is_local))| self.setup.compares && *is_local && **group != GroupId::META);
        for group in Vec::from_iter(led.map(|(group, _)| *group)) {
            if self.nodes[number].running_core().is_hibernating(group) && !self.rng.chance(10) {
                continue;
            }
            let pace: ComparisonPace = match self.now % 2 {
                0 => ComparisonPace::Full,
                _ => ComparisonPace::Background,
            };
            self.tell(number, Command::Compare(group, pace));
        }
    }

    pub(super) fn on_difference(&mut self, group: GroupId, difference: Difference) {
        assert!(
            self.setup.may_differ,
            "[equal] the leader of group {group} finds replicas {:?} different",
            difference.set_aside
        );
        self.differences.insert(group, difference);
    }
}
