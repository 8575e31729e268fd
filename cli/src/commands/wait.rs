//! Waits until a volume has reached the requested state, or until a deleted volume or snapshot is gone.

use cairn_api::control;
use cairn_client::Pauses;

use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::progress::Waiting;

/// Polls the volume until `missing` returns `None`, and shows its text beside a spinner meanwhile. `unfinished` and
/// `remedy` make up the error after the timeout.
pub(super) async fn until(
    context: &Context,
    mut volume: control::Volume,
    missing: impl Fn(&control::Volume) -> Option<String>,
    unfinished: &str,
    remedy: &str,
) -> Result<control::Volume, CliError> {
    let waiting = Waiting::start();
    let mut pauses = Pauses::start();
    while let Some(missing) = missing(&volume) {
        if !volume.joining.is_empty() || !volume.departing_replica_ids.is_empty() {
            super::verify::refuse_differences([(volume.name.as_str(), volume.set_aside_nodes.join(", "))].into_iter())?;
        }
        waiting.say(format!("volume {}: {missing}", volume.name));
        if context.engines.is_over() {
            return Err(context.engines.too_late(unfinished, &missing, remedy));
        }
        pauses.next().await;
        match context.volume(&volume.name).await {
            Err(_) if context.engines.is_over() => {}
            polled => volume = polled?,
        }
    }
    Ok(volume)
}

/// Polls `get` until it reports "not found" or returns another reason to stop waiting, with `progress` beside the
/// spinner. `unfinished` and `remedy` make up the error after the timeout.
pub(super) async fn until_gone<T>(
    context: &Context,
    get: impl AsyncFn() -> Result<Option<T>, CliError>,
    progress: &str,
    unfinished: &str,
    remedy: &str,
) -> Result<Option<T>, CliError> {
    let waiting = Waiting::start();
    let mut pauses = Pauses::start();
    loop {
        match get().await {
            Err(error) if error.kind == Kind::NotFound => return Ok(None),
            Ok(Some(reason)) => return Ok(Some(reason)),
            Ok(None) => waiting.say(progress),
            Err(_) if context.engines.is_over() => {}
            Err(error) => return Err(error),
        }
        if context.engines.is_over() {
            return Err(context.engines.too_late(unfinished, "", remedy));
        }
        pauses.next().await;
    }
}
