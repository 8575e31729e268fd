//! `cairn volume detach --mount`: fences one node's NFS mount of a shared filesystem.

use cairn_api::client::FILE_SERVER_PREFIX;
use cairn_api::control;

use crate::args::DetachArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::views::FencedMountView;

/// Checks the volume's attachment and the node's name first, so that a mistyped name is not reported as fenced.
pub(crate) async fn fence(context: &Context, args: &DetachArgs, node: &str) -> Result<(), CliError> {
    let name: &str = &args.name;
    let doing: String = format!("cannot fence the mount of volume '{name}' on {node}");
    let holder: String = context.volume(name).await?.attached_to;
    if !holder.is_empty() && !holder.starts_with(FILE_SERVER_PREFIX) {
        return Err(CliError::failed(
            format!("{doing}: it is attached to '{holder}', which is no file server"),
            "fence that with --force instead of --mount",
        ));
    }
    let nodes: Vec<control::NodeStatus> = context.cluster().await?.nodes;
    if !args.force && !nodes.iter().flat_map(|own| &own.spec).any(|own| own.name == node) {
        return Err(CliError::failed(
            format!("{doing}: the cluster has no such node"),
            "check the name with `cairn node list`; for a node that was removed, add --force",
        ));
    }
    let request: control::FenceMountRequest = control::FenceMountRequest {
        name: name.to_owned(),
        node: node.to_owned(),
    };
    context
        .call(&doing, async |client| client.fence_mount(request.clone()).await)
        .await?;
    context.output.show(&FencedMountView {
        name: request.name,
        node: request.node,
    })
}
