//! Commands with a timeout, for nodes that may crash or stall before they reply.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{Command, CommandError, CommandId, CommandReply};

use super::ScenarioRun;

/// A command that has no answer for so long is abandoned, or sent again.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

pub(super) type Answer = Result<CommandReply, CommandError>;

/// A command that was given.
#[derive(Debug)]
pub(super) struct GivenCommand {
    pub(super) node: usize,
    life: u64,
    id: CommandId,
    since: u64,
}

impl ScenarioRun<'_> {
    pub(super) fn ask_node(&mut self, node: usize, command: Command) -> GivenCommand {
        let life = self.cluster.nodes[node].life;
        let id = self.cluster.start_command(node, command);
        let since = self.cluster.now;
        GivenCommand { node, life, id, since }
    }

    /// Takes the answer if there is one. Without one, `asked` stays while it may still come within `limit`.
    pub(super) fn take_answer(&mut self, asked: &mut Option<GivenCommand>, limit: Duration) -> Option<Answer> {
        let waiting = asked.take()?;
        let node = &mut self.cluster.nodes[waiting.node];
        let answer = node.command_replies.remove(&waiting.id);
        let waited = Duration::from_nanos(self.cluster.now - waiting.since);
        if answer.is_none() && node.life == waiting.life && waited < limit {
            *asked = Some(waiting);
        }
        answer
    }

    /// One of the nodes that seem to lead a group. A stranded one is asked only if there is no other.
    pub(super) fn some_leader(&mut self, group: GroupId) -> Option<usize> {
        let mut claimants: Vec<usize> = self.cluster.claimants(group);
        if claimants.iter().any(|node| self.is_healed(*node)) {
            claimants.retain(|node| self.is_healed(*node));
        }
        claimants.get(self.rng.pick(claimants.len().max(1))).copied()
    }

    /// Takes the answer to a command for a group's leader, or sends the command if nobody is asked. Called until it succeeds.
    pub(super) fn insist(
        &mut self,
        asked: &mut Option<GivenCommand>,
        group: GroupId,
        command: impl FnOnce(&Self) -> Command,
    ) -> Option<Answer> {
        let answer: Option<Answer> = self.take_answer(asked, ANSWERS_WITHIN);
        if answer.is_none() && asked.is_none() {
            *asked = self
                .some_leader(group)
                .map(|leader| self.ask_node(leader, command(self)));
        }
        answer
    }
}
