//! `cairn disk devices`, `cairn disk add` and `cairn disk pools`: lists the nodes' devices, claims them, and shows the pools.

use cairn_api::control;
use tonic::Response;

use crate::args::{AddDiskArgs, DevicesArgs, MoveDiskArgs, PoolsArgs};
use crate::context::{Context, node_at};
use crate::error::{CliError, Kind, report};
use crate::output::remark;
use crate::views::{AddedDiskView, DeviceListView, DeviceView, DiskView, PoolListView};

/// A node's name, and the control address to which its requests are sent.
struct Engine {
    node: String,
    address: String,
}

/// `cairn disk devices`.
pub(crate) async fn list(context: &Context, args: &DevicesArgs) -> Result<(), CliError> {
    let engines = match &args.node {
        Some(node) => vec![find(context, node).await?],
        None => engines(context).await?,
    };
    let mut devices = Vec::new();
    let mut failures = Vec::new();
    for Engine { node, address } in &engines {
        let doing = format!("cannot list the devices of node '{node}'");
        let request = async |client: &mut cairn_client::Client| {
            let request = control::ListDevicesRequest { node: node.clone() };
            client.list_devices(request).await.map(Response::into_inner)
        };
        match context.engines.ask(address, &doing, request).await {
            Ok(reply) => devices.extend(reply.devices.into_iter().map(|device| DeviceView::new(device, node))),
            Err(error) => failures.push(error),
        }
    }
    if !failures.is_empty() && failures.len() == engines.len() {
        return Err(failures.swap_remove(0));
    }
    for failure in failures {
        remark(&report(&failure));
    }
    context.output.show(&DeviceListView { devices })
}

/// `cairn disk add`.
pub(crate) async fn add(context: &Context, args: &AddDiskArgs) -> Result<(), CliError> {
    let (node, path) = &args.place;
    let engine = find(context, node).await?;
    let request = control::AddDiskRequest {
        regions: args.regions.unwrap_or(0).into(),
        directory: args.size.map(|size| control::DirectoryDisk {
            size: Some(size.into()),
            reserve: args.reserve.map(Into::into),
            create_directory: false,
            refuse_root_filesystem: false,
        }),
        path: path.clone(),
        pool: args.pool.clone(),
        ..control::AddDiskRequest::default()
    };
    send(
        context,
        &engine,
        &format!("cannot add '{path}' of node '{node}'"),
        request,
    )
    .await
}

/// `cairn disk move`.
pub(crate) async fn change_pool(context: &Context, args: &MoveDiskArgs) -> Result<(), CliError> {
    let (node, path): (String, String) = match args.disk.split_once(':') {
        Some((node, path)) => (node.to_owned(), path.to_owned()),
        None => {
            let id: String = super::disk::resolve(context, &args.disk).await?;
            let unknown = || {
                CliError::new(
                    Kind::NotFound,
                    format!("the cluster has no disk {id}"),
                    "`cairn disk list` shows those it has",
                )
            };
            let disk: DiskView = super::disk::find(context, &id).await.ok_or_else(unknown)?;
            (disk.node, disk.path)
        }
    };
    let doing: String = format!("cannot move '{path}' of node '{node}' to pool '{}'", args.pool);
    let request = control::AddDiskRequest {
        path,
        pool: args.pool.clone(),
        change_pool: true,
        ..control::AddDiskRequest::default()
    };
    let engine: Engine = find(context, &node).await?;
    send(context, &engine, &doing, request).await
}

async fn send(
    context: &Context,
    engine: &Engine,
    doing: &str,
    mut request: control::AddDiskRequest,
) -> Result<(), CliError> {
    request.node.clone_from(&engine.node);
    let disk = context
        .engines
        .only(&engine.address)
        .call(doing, async |client| {
            client.add_disk(request.clone()).await.map(Response::into_inner)
        })
        .await?;
    context.output.show(&AddedDiskView {
        disk: DiskView::new(&disk, &engine.node, true),
    })
}

/// `cairn disk pools`.
pub(crate) async fn pools(context: &Context, args: &PoolsArgs) -> Result<(), CliError> {
    let request = control::ListPoolsRequest {
        replicas: args.replicas,
        near: String::new(),
    };
    let reply = context
        .call("cannot list the pools", async |client| {
            client.list_pools(request.clone()).await
        })
        .await?;
    context.output.show(&PoolListView {
        pools: reply.pools.into_iter().map(Into::into).collect(),
    })
}

/// The engines of the cluster, or those named with `--engine` if no cluster exists yet.
async fn engines(context: &Context) -> Result<Vec<Engine>, CliError> {
    match context.cluster().await {
        Ok(cluster) => {
            // A user of an engine's Unix socket, as in its pod, may have no certificate for the other engines. That
            // engine then forwards the requests.
            let socket: Option<&String> = match context.engines.addresses() {
                [only] if only.starts_with("unix:") => Some(only),
                _ => None,
            };
            let nodes = cluster.nodes.into_iter().filter_map(|node| node.spec);
            let mut engines: Vec<Engine> = nodes
                .map(|spec| Engine {
                    node: spec.name,
                    address: socket.cloned().unwrap_or(spec.control_address),
                })
                .collect();
            engines.sort_by(|one, other| one.node.cmp(&other.node));
            return Ok(engines);
        }
        Err(error) if error.kind == Kind::Precondition => {}
        Err(error) => return Err(error),
    }
    let mut engines = Vec::new();
    for address in context.engines.addresses() {
        match node_at(&context.engines, address, "cannot identify the engine").await {
            Ok(node) => engines.push(Engine {
                node: node.name,
                address: address.clone(),
            }),
            Err(error) => remark(&report(&error)),
        }
    }
    Ok(engines)
}

async fn find(context: &Context, node: &str) -> Result<Engine, CliError> {
    let engines = engines(context).await?;
    let names: Vec<String> = engines.iter().map(|engine| engine.node.clone()).collect();
    engines.into_iter().find(|engine| engine.node == node).ok_or_else(|| {
        let known = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        CliError::new(
            Kind::NotFound,
            format!("there is no node '{node}'; those known are: {known}"),
            "name its engine with --engine, if it is in no cluster yet",
        )
    })
}
