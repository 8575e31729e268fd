//! The connection to the engines, and the requests that many commands share.

use cairn_api::control;
use cairn_api::features::Feature;
use cairn_client::{Client, Engines, joining};
use tonic::{Response, Status};

use crate::args::GlobalArgs;
use crate::contexts::{self, Contexts};
use crate::error::{CliError, Kind};
use crate::output::{Output, remark};
use crate::progress;
use crate::views::{ClaimNames, NodeNames, VolumeView, claim_of};

/// The engines that a command talks to, and its global options.
pub(crate) struct Context {
    pub(crate) engines: Engines,
    pub(crate) output: Output,
    /// The namespace from `--claims-in`, in which volume names are taken as PVC names.
    pub(crate) claims_in: Option<String>,
}

/// Adds the engines that have joined a cluster to its context, so that commands still work when the first ones are down.
pub(crate) fn remember_engines(global: &GlobalArgs, engines: &[String]) {
    let update = || -> Result<(), CliError> {
        let mut known: Contexts = Contexts::of_user()?;
        if known.learn(global.context.as_deref(), &global.engines_named(), engines) {
            known.save(&contexts::path()?)?;
        }
        Ok(())
    };
    if let Err(error) = update() {
        remark(&format!("warning: the context does not have the new engines: {error}"));
    }
}

/// Warns once if the login's certificate expires soon. Every command does, since a cron job may be its only user.
fn warn_of_expiry(engines: &Engines) {
    static WARNING: std::sync::Once = std::sync::Once::new();
    if let Some(when) = engines.login_ends_in_s().map(cairn_client::words::expiry) {
        WARNING.call_once(|| {
            remark(&format!(
                "warning: the certificate of your login {when}: see `cairn runbook LoginEnds`"
            ));
        });
    }
}

impl Context {
    /// Uses the saved context named by `--context`, else the one that has an engine named by `--engine`. Without either
    /// flag, uses the current context.
    pub(crate) fn new(global: &GlobalArgs) -> Result<Self, CliError> {
        let contexts = Contexts::of_user()?;
        let named = global.engines_named();
        let context = contexts.in_use(global.context.as_deref(), &named)?;
        let credentials = context
            .map(|context| contexts::credentials(&context.identity))
            .transpose()?;
        let addresses = match context {
            Some(context) if named.is_empty() => context.engines.clone(),
            _ => global.engines_or_default(),
        };
        let engines: Engines = progress::engines(addresses, global.timeout)
            .known_by(credentials)
            .on_behalf_of(global.on_behalf_of.as_deref());
        warn_of_expiry(&engines);
        Ok(Self {
            engines,
            output: Output(global.output),
            claims_in: global.claims_in.clone(),
        })
    }

    /// A copy of this context whose timeout starts again.
    pub(crate) fn renewed(&self) -> Self {
        Self {
            engines: self.engines.renewed(),
            output: self.output,
            claims_in: self.claims_in.clone(),
        }
    }

    /// Sends a request with the retries of [`Engines::call`], and returns the reply's message.
    pub(crate) async fn call<T>(
        &self,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<T, CliError> {
        Ok(self.engines.call(doing, request).await?.into_inner())
    }

    /// Prints a volume, with the names of its replicas' nodes.
    pub(crate) async fn show_volume(&self, volume: &control::Volume) -> Result<(), CliError> {
        self.output.show(&VolumeView::new(volume, &self.node_names().await))
    }

    /// The cluster as an engine sees it.
    pub(crate) async fn cluster(&self) -> Result<control::ClusterStatus, CliError> {
        joining::cluster(&self.engines).await
    }

    /// The name of an engine that lacks a feature.
    pub(crate) async fn engine_without(&self, feature: Feature, doing: &str) -> Result<Option<String>, CliError> {
        let request: control::GetClusterRequest = control::GetClusterRequest {
            nodes_only: true,
            ..Default::default()
        };
        let get = async |client: &mut Client| client.get_cluster(request).await;
        let cluster: control::ClusterStatus = self.call(doing, get).await?;
        Ok(cluster.engine_without(feature).map(str::to_owned))
    }

    /// Node names by ID. They only make output readable, so after a failure the map is empty and IDs are shown.
    pub(crate) async fn node_names(&self) -> NodeNames {
        let get = async |client: &mut Client| client.get_catalogue(control::GetCatalogueRequest {}).await;
        let nodes: Vec<control::NodeSpec> = match self.engines.glance(get).await {
            Some(catalogue) => catalogue.into_inner().nodes,
            // Without a meta leader, each engine still has its own copy of the node list.
            None => {
                let status: control::ClusterStatus = joining::nodes(&self.engines).await.unwrap_or_default();
                status.nodes.into_iter().filter_map(|node| node.spec).collect()
            }
        };
        nodes.into_iter().map(|node| (node.node_id, node.name)).collect()
    }

    /// PVC names by volume name; empty after a failure. This lists the volumes, which unlike reading the catalogue
    /// needs no quorum.
    pub(crate) async fn claims(&self) -> ClaimNames {
        let volumes: Vec<control::Volume> = self.volumes().await.unwrap_or_default();
        volumes
            .iter()
            .filter_map(|volume| Some((volume.name.clone(), claim_of(volume)?)))
            .collect()
    }

    /// Whether `--claims-in` lets a list show an item with this NAMESPACE/PVC, or without a PVC.
    pub(crate) fn shows(&self, claim: Option<&str>) -> bool {
        let namespace: Option<&str> = claim.and_then(|claim| claim.split('/').next());
        self.claims_in.is_none() || self.claims_in.as_deref() == namespace
    }

    pub(crate) async fn volumes(&self) -> Result<Vec<control::Volume>, CliError> {
        let all = self.call("cannot list volumes", async |client| {
            client.list_volumes(control::ListVolumesRequest::default()).await
        });
        Ok(all.await?.volumes)
    }

    /// The volume, if an engine answers without retries. It is read before a change, to recognise the change afterwards
    /// if its reply is lost and the repeated request is refused.
    pub(crate) async fn volume_before(&self, name: &str) -> Option<control::Volume> {
        let request = control::GetVolumeRequest { name: name.to_owned() };
        let get = async |client: &mut Client| client.get_volume(request.clone()).await;
        self.engines.glance(get).await.map(Response::into_inner)
    }

    pub(crate) async fn volume(&self, name: &str) -> Result<control::Volume, CliError> {
        let request = control::GetVolumeRequest { name: name.to_owned() };
        let doing: String = format!("cannot show volume '{name}'");
        let get = async |client: &mut Client| client.get_volume(request.clone()).await;
        self.call(&doing, get).await.map_err(list_volumes_remedy)
    }
}

/// Asks the engine at `address` about its own node, once.
pub(crate) async fn node_at(engines: &Engines, address: &str, doing: &str) -> Result<control::NodeInfo, CliError> {
    let get = async |client: &mut Client| client.get_node(control::GetNodeRequest {}).await;
    Ok(engines.ask(address, doing, get).await?.into_inner())
}

/// Adds to a "not found" error the command that lists the volumes.
pub(crate) fn list_volumes_remedy(error: CliError) -> CliError {
    if error.kind == Kind::NotFound {
        error.with_remedy("`cairn volume list` shows the volumes there are")
    } else {
        error
    }
}
