//! Has leaders compare their volumes in the middle of whatever else happens. Any difference is a violation, unless a test has made it.

use cairn_api::ids::GroupId;
use cairn_core::event::{Command, CommandId, ComparisonPace, Difference, Event};

use super::Cluster;

/// Of the commands here. Nobody waits for their replies.
pub(super) const UNAWAITED: CommandId = CommandId(u64::MAX);

impl Cluster {
    /// Called when a node's space has changed, which is at most once a second.
    pub(super) fn compare_led_volumes(&mut self, number: usize) {
        let leaders = self.nodes[number].leaders.iter();
        let led = leaders.filter(|(group, (_, is_local))| self.setup.compares && *is_local && **group != GroupId::META);
        for group in Vec::from_iter(led.map(|(group, _)| *group)) {
            let pace: ComparisonPace = match self.now % 2 {
                0 => ComparisonPace::Full,
                _ => ComparisonPace::Background,
            };
            let (id, command) = (UNAWAITED, Command::Compare(group, pace));
            self.deliver(number, Event::Command { id, command });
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
