//! `cairn volume salvage` and `cairn cluster salvage`: each first says what may be lost, and acts only when that is confirmed.

use cairn_api::control;
use cairn_client::Engines;
use tonic::Response;

use crate::args::{ClusterSalvageArgs, VolumeSalvageArgs};
use crate::context::{Context, list_volumes_remedy};
use crate::error::{CliError, Kind};
use crate::output::{confirms, remark};
use crate::views::SalvageView;

/// `cairn volume salvage`.
pub(crate) async fn volume(context: &Context, args: &VolumeSalvageArgs) -> Result<(), CliError> {
    let doing: String = format!("cannot salvage volume '{}'", args.name);
    let ask = async |engines: &Engines, from_node: String, confirmed: bool| {
        let request = control::SalvageVolumeRequest {
            name: args.name.clone(),
            from_node,
            confirmed,
        };
        let call = engines.call(&doing, async |client| {
            client.salvage_volume(request.clone()).await.map(Response::into_inner)
        });
        call.await.map_err(list_volumes_remedy)
    };
    let plan: control::SalvageReply = ask(&context.engines, args.from.clone().unwrap_or_default(), false).await?;
    confirm(
        &format!(
            "Volume '{}' would be salvaged from its replica on {}.",
            args.name, plan.node
        ),
        &plan,
        args.yes,
    )?;
    let before: Option<control::Volume> = context.renewed().volume_before(&args.name).await;
    let done: control::SalvageReply = match ask(&context.engines.renewed(), plan.node.clone(), true).await {
        // If the volume has been salvaged and needs nothing more, the reply to an earlier attempt was lost.
        Err(error) if error.kind == Kind::Precondition => {
            let after: control::Volume = context.renewed().volume(&args.name).await.map_err(|_| error.clone())?;
            let is_salvaged: bool =
                before.is_some_and(|before| before.generation < after.generation) && !after.leader.is_empty();
            if !is_salvaged || ask(&context.engines.renewed(), String::new(), false).await.is_ok() {
                return Err(error);
            }
            control::SalvageReply { done: true, ..plan }
        }
        answer => answer?,
    };
    context.output.show(&SalvageView::new(Some(&args.name), done))
}

/// `cairn cluster salvage`.
pub(crate) async fn cluster(context: &Context, args: &ClusterSalvageArgs) -> Result<(), CliError> {
    let ask = async |engines: &Engines, confirmed: bool| {
        let request = control::SalvageClusterRequest {
            confirmed,
            engines: Vec::new(),
            unencrypted_volume_ids: args.unencrypted.clone(),
        };
        let call = engines.call("cannot salvage the meta group", async |client| {
            client.salvage_cluster(request.clone()).await.map(Response::into_inner)
        });
        call.await
    };
    let plan: control::SalvageReply = ask(&context.engines, false).await?;
    confirm(
        &format!("The meta group would start again on {}.", plan.node),
        &plan,
        args.yes,
    )?;
    context
        .output
        .show(&SalvageView::new(None, ask(&context.engines.renewed(), true).await?))
}

fn confirm(title: &str, plan: &control::SalvageReply, is_confirmed: bool) -> Result<(), CliError> {
    remark(title);
    plan.consequences
        .iter()
        .for_each(|sentence| remark(&format!("  - {sentence}")));
    if is_confirmed || confirms("This cannot be undone.") {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Refused,
        "nothing was changed",
        "if the missing nodes are gone for good, add --yes",
    ))
}
