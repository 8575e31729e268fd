//! `cairn cluster add`: joins engines to a running cluster.

use cairn_api::control::ListTenantsRequest;
use cairn_client::Client;
use cairn_client::joining::{self, Retry};

use crate::args::{AddArgs, GlobalArgs};
use crate::context::{Context, remember_engines};
use crate::error::CliError;
use crate::views::{AddedView, ClusterView};

/// `cairn cluster add`.
pub(crate) async fn add(context: &Context, global: &GlobalArgs, args: &AddArgs) -> Result<(), CliError> {
    let cluster = context.cluster().await?;
    if cluster.meta_leader.is_empty() {
        // A joining engine cannot tell an election from a lost quorum. A member can, so send one a request that needs
        // the leader.
        let request: ListTenantsRequest = ListTenantsRequest {
            without_space: true,
            ..ListTenantsRequest::default()
        };
        let ask = async |client: &mut Client| client.list_tenants(request.clone()).await;
        context.call("cannot add engines", ask).await?;
    }
    let mut added = Vec::with_capacity(args.newcomers.len());
    for address in &args.newcomers {
        added.push(joining::tell(&context.engines, &cluster, address, &[], Retry::UntilTimeout).await?);
    }
    let cluster = joining::wait(&context.engines, &added).await?;
    remember_engines(global, &args.newcomers);
    context.output.show(&AddedView {
        added: added.into_iter().map(|node| node.name).collect(),
        cluster: ClusterView::new(&cluster),
    })
}
