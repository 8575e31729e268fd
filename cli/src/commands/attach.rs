//! `cairn volume attach`: attaches a volume to a named client.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_api::control;

use crate::args::AttachArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::views::AttachedView;

/// `cairn volume attach`.
pub(crate) async fn attach(context: &Context, args: &AttachArgs) -> Result<(), CliError> {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    let request = control::AttachVolumeRequest {
        name: args.name.clone(),
        client: args.client.clone(),
        generation: args
            .generation
            .unwrap_or(now.max(args.instead_of.unwrap_or(0).saturating_add(1))),
        instead_of: args.instead_of.unwrap_or(0),
        force: args.force,
        admits_mounts: false,
    };
    let attached = context
        .call(&format!("cannot attach volume '{}'", args.name), async |client| {
            let send = |request: control::AttachVolumeRequest| {
                let mut client = client.clone();
                let is_shared: bool = args.shared;
                async move {
                    match is_shared {
                        true => client.share_volume(request).await,
                        false => client.attach_volume(request).await,
                    }
                }
            };
            match args.generation {
                Some(_) => send(request.clone()).await,
                None => cairn_client::attach_from(request.clone(), send).await,
            }
        })
        .await?;
    context.output.show(&AttachedView {
        volume: args.name.clone(),
        client: args.client.clone(),
        generation: attached.generation,
        export: attached.export,
    })
}
