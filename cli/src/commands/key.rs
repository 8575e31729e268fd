//! `cairn key …` and `cairn volume rewrap`.

use std::collections::BTreeMap;

use cairn_api::control;

use crate::args::RewrapArgs;
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::progress::Waiting;
use crate::views::{KeyStatusView, RewrappedListView, RewrappedView};

/// `cairn key status`.
pub(crate) async fn status(context: &Context) -> Result<(), CliError> {
    let reply = keys(context, "cannot show the keys", false).await?;
    context.output.show(&KeyStatusView::new(&reply))
}

async fn keys(context: &Context, what: &str, everywhere: bool) -> Result<control::KeyStatus, CliError> {
    let request = control::GetKeyStatusRequest {
        everywhere,
        before_restart: false,
    };
    let asked = context.call(what, async |client| client.get_key_status(request).await);
    asked.await
}

/// Fails unless all engines have the same current version of each master key. An engine cannot unwrap a data key that
/// was wrapped with a version that it lacks.
fn check_equal(status: &control::KeyStatus) -> Result<(), CliError> {
    let engines = status.others.iter().map(|other| (&other.engine, &other.keys));
    let current = engines
        .chain([(&status.engine, &status.keys)])
        .flat_map(|(engine, keys)| keys.iter().filter(|key| key.current).map(move |key| (engine, key)));
    let mut newest: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    for (_, key) in current.clone() {
        let version = newest.entry((&key.service, &key.key_name)).or_default();
        *version = key.version.max(*version);
    }
    for (engine, key) in current {
        let newest = newest[&(key.service.as_str(), key.key_name.as_str())];
        if key.version < newest {
            return Err(CliError::new(
                Kind::Precondition,
                format!(
                    "engine {engine} does not know version {newest} of master key '{}' yet",
                    key.key_name
                ),
                "give every engine the same master keys, then rewrap: what is wrapped under a version that an engine lacks cannot be opened there",
            ));
        }
    }
    Ok(())
}

/// `cairn volume rewrap`. It is idempotent, so repeating the command resumes an interrupted run.
pub(crate) async fn rewrap(context: &Context, args: &RewrapArgs) -> Result<(), CliError> {
    let status = keys(context, "cannot look at the keys", true).await?;
    check_equal(&status)?;
    let names = match &args.name {
        Some(name) => vec![name.clone()],
        None => encrypted_volumes(context, status.kept_volumes).await?,
    };
    let waiting = Waiting::start();
    let mut volumes = Vec::with_capacity(names.len());
    for (place, name) in names.iter().enumerate() {
        waiting.say(format!("volume {name}, {} of {}", place + 1, names.len()));
        match rewrap_one(context, name, args.key_name.as_deref()).await {
            Ok(view) => volumes.push(view),
            Err(error) if args.all => {
                let done = format!(
                    "{} of {} volumes are done; repeat the command to continue with the others",
                    volumes.len(),
                    names.len()
                );
                return Err(error.with_remedy(done));
            }
            Err(error) => return Err(error),
        }
    }
    drop(waiting);
    context.output.show(&RewrappedListView { volumes })
}

/// The volumes whose keys can be rewrapped. That excludes those being deleted, whose keys are erased, and includes
/// `kept`: deleted volumes whose snapshots remain.
async fn encrypted_volumes(context: &Context, kept: Vec<String>) -> Result<Vec<String>, CliError> {
    let is_open = |volume: &control::Volume| volume.encryption.as_ref().is_some_and(|shown| !shown.erased);
    let volumes = context.volumes().await?.into_iter().filter(is_open);
    Ok(volumes.map(|volume| volume.name).chain(kept).collect())
}

async fn rewrap_one(context: &Context, name: &str, key_name: Option<&str>) -> Result<RewrappedView, CliError> {
    let request = control::RewrapVolumeRequest {
        name: name.to_owned(),
        key_name: key_name.unwrap_or_default().to_owned(),
    };
    let reply = context
        .call(&format!("cannot rewrap the key of volume '{name}'"), async |client| {
            client.rewrap_volume(request.clone()).await
        })
        .await?;
    Ok(RewrappedView::new(name, &reply))
}
