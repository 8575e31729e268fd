//! Commits the steps of Cairn's own procedures, which no tenant's quota refuses.

use cairn_api::control::Actor;
use cairn_catalogue::{Command, Outcome, Refusal};

use super::purge;
use crate::meta::group::MetaError;
use crate::state::Engine;

/// Executes a command. If a quota refuses one of Cairn's own, it is proposed again with an exemption.
pub(crate) async fn execute(engine: &Engine, command: &Command, actor: Actor) -> Result<Outcome, MetaError> {
    match actor {
        Actor::Cairn => purge::free_snapshot_slots(engine, &Command::Exempt(command.clone().into())).await,
        _ => purge::free_snapshot_slots(engine, command).await,
    }
    match engine.meta.execute(command).await {
        Err(MetaError::Refused(Refusal::Quota(_))) if actor == Actor::Cairn => {
            engine.meta.execute(&Command::Exempt(command.clone().into())).await
        }
        verdict => verdict,
    }
}
