//! Commands with a timeout, for nodes that may crash or stall before they reply.

use std::time::Duration;

use cairn_core::event::{Command, CommandError, CommandId, CommandReply};

use super::ScenarioRun;

/// A command that has no answer for so long is abandoned, or sent again.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// A command that was given.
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
    pub(super) fn take_answer(
        &mut self,
        asked: &mut Option<GivenCommand>,
        limit: Duration,
    ) -> Option<Result<CommandReply, CommandError>> {
        let waiting = asked.take()?;
        let node = &mut self.cluster.nodes[waiting.node];
        let answer = node.command_replies.remove(&waiting.id);
        let waited = Duration::from_nanos(self.cluster.now - waiting.since);
        if answer.is_none() && node.life == waiting.life && waited < limit {
            *asked = Some(waiting);
        }
        answer
    }
}
