//! `cairn disk …`.

use crate::context::{Context, node_at};
use crate::error::{CliError, Kind, report};
use crate::output::remark;
use crate::views::{ClusterView, DiskListView, DiskView, NodeView, is_gateway};

use cairn_api::control;
use cairn_api::ids::DiskId;
use cairn_client::{Pauses, regions};

/// The shortest prefix of an ID that may identify a disk.
const PREFIX_MIN: usize = 4;

/// `cairn disk list` without paths: lists the cluster's disks.
pub(crate) async fn list(context: &Context) -> Result<(), CliError> {
    let disks = match context.cluster().await {
        Ok(cluster) => ClusterView::new(&cluster)
            .nodes
            .into_iter()
            .flat_map(|node| node.disks)
            .collect(),
        // Engines that wait for a cluster know no others, but each knows its own disks.
        Err(error) if error.kind == Kind::Precondition => disks_of_each_engine(context).await?,
        Err(error) => return Err(error),
    };
    context.output.show(&DiskListView { disks })
}

/// The disks of all reachable engines. Errors from the others are printed to stderr; this fails only if all fail.
async fn disks_of_each_engine(context: &Context) -> Result<Vec<DiskView>, CliError> {
    let mut disks = Vec::new();
    let mut failures = Vec::new();
    for address in context.engines.addresses() {
        match node_at(&context.engines, address, "cannot list disks").await {
            Ok(node) => {
                let own = regions::disks(&node.disks).into_iter().filter(|disk| !is_gateway(disk));
                disks.extend(own.map(|disk| DiskView::new(&disk, &node.name, true)));
            }
            Err(error) => failures.push(error),
        }
    }
    if failures.len() == context.engines.addresses().len() {
        return Err(failures.swap_remove(0));
    }
    for failure in failures {
        remark(&report(&failure));
    }
    Ok(disks)
}

/// Resolves an ID, a prefix of an ID, or NODE:PATH to a disk's full ID.
pub(super) async fn resolve(context: &Context, name: &str) -> Result<String, CliError> {
    if let Ok(id) = name.parse::<DiskId>() {
        return Ok(id.to_string());
    }
    let mut pauses = Pauses::start();
    let mut missing = None;
    loop {
        let status: control::ClusterStatus = match (context.cluster().await, missing.take()) {
            (Err(_), Some(missing)) if context.engines.is_over() => return Err(missing),
            (status, _) => status?,
        };
        let cluster: ClusterView = ClusterView::new(&status);
        let mut disks: Vec<DiskView> = cluster.nodes.iter().flat_map(|node| node.disks.clone()).collect();
        for missing in disks.iter_mut().filter(|disk| disk.disk_id.is_empty()) {
            missing.disk_id = former(&status, &format!("{}:{}", missing.node, missing.path)).unwrap_or_default();
        }
        let picked: Result<String, CliError> = match pick(&Vec::from_iter(&disks), name) {
            Err(error) if error.kind == Kind::NotFound => former(&status, name).ok_or(error),
            picked => picked,
        };
        match picked {
            // During an election, a disk that was just added may not be known yet, so retry.
            Err(error) if error.kind == Kind::NotFound && is_electing(&cluster) => missing = Some(error),
            found => return found,
        }
        pauses.next().await;
    }
}

/// The id of a disk that is missing, or has left the cluster.
fn former(status: &control::ClusterStatus, name: &str) -> Option<String> {
    let is_place = |node: &str, path: &str| name.split_once(':') == Some((node, path));
    let infos = status.nodes.iter().flat_map(|node| &node.info);
    let missing = infos.flat_map(|info| {
        let disks = info.disks.iter().filter(|disk| is_place(&info.name, &disk.path));
        disks.map(|disk| &disk.expected_disk_id)
    });
    let left = status.former_nodes.iter().flat_map(|node| {
        node.disks
            .iter()
            .filter(|(_, path)| is_place(&node.name, path))
            .map(|(id, _)| id)
    });
    let replaced = status.replacements.iter().map(|known| &known.old_disk_id);
    let replaced: Vec<&String> = replaced
        .filter(|id| name.len() >= PREFIX_MIN && id.starts_with(&name.to_lowercase()))
        .collect();
    let only: Option<&String> = replaced.first().copied().filter(|_| replaced.len() == 1);
    missing.chain(left).chain(only).find(|id| !id.is_empty()).cloned()
}

/// Whether no leader of the meta group answers, although enough members do to elect one.
fn is_electing(cluster: &ClusterView) -> bool {
    let leads = |node: &&NodeView| node.reachable && Some(&node.name) == cluster.meta_leader.as_ref();
    let members = || cluster.nodes.iter().filter(|node| node.meta_member);
    !cluster.nodes.iter().any(|node| leads(&node))
        && members().filter(|node| node.reachable).count() * 2 > members().count()
}

/// The disk of this id, if a node of the cluster has it.
pub(super) async fn find(context: &Context, disk: &str) -> Option<DiskView> {
    let cluster = ClusterView::new(&context.cluster().await.ok()?);
    cluster
        .nodes
        .into_iter()
        .flat_map(|node| node.disks)
        .find(|own| own.disk_id == disk)
}

fn pick(disks: &[&DiskView], name: &str) -> Result<String, CliError> {
    let is_meant = |disk: &&&DiskView| {
        let is_beginning = name.len() >= PREFIX_MIN && disk.disk_id.starts_with(&name.to_lowercase());
        is_beginning || name == format!("{}:{}", disk.node, disk.path)
    };
    let meant: Vec<&&DiskView> = disks.iter().filter(is_meant).collect();
    let describe = |disk: &&&DiskView| format!("{} ({})", disk.disk_id, disk.state);
    match meant.as_slice() {
        [only] => Ok(only.disk_id.clone()),
        [] => Err(CliError::new(
            Kind::NotFound,
            format!("the cluster has no disk '{name}'"),
            format!(
                "`cairn disk list` shows those it has; give an id, at least its first {PREFIX_MIN} characters, or \
                 NODE:PATH"
            ),
        )),
        several => Err(CliError::new(
            Kind::Usage,
            format!(
                "'{name}' may be any of {} disks: {}",
                several.len(),
                Vec::from_iter(several.iter().map(describe)).join(", ")
            ),
            "give the full id",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(id: &str, node: &str) -> DiskView {
        let disk = control::Disk {
            disk_id: id.to_owned(),
            path: "/dev/sdb".to_owned(),
            ..control::Disk::default()
        };
        DiskView::new(&disk, node, true)
    }

    #[test]
    fn a_disk_is_found_by_the_beginning_of_its_id_or_by_its_place() {
        let disks = [disk("5f0c1d7e-aa", "a"), disk("5f0c99aa-bb", "b")];
        let disks: Vec<&DiskView> = disks.iter().collect();
        assert_eq!(pick(&disks, "5f0c1").unwrap(), "5f0c1d7e-aa");
        assert_eq!(pick(&disks, "5F0C9").unwrap(), "5f0c99aa-bb");
        assert_eq!(pick(&disks, "b:/dev/sdb").unwrap(), "5f0c99aa-bb");
        assert_eq!(pick(&disks, "5f0c").unwrap_err().kind, Kind::Usage);
        for unknown in ["5f0", "77aa", "c:/dev/sdb", ""] {
            assert_eq!(pick(&disks, unknown).unwrap_err().kind, Kind::NotFound, "{unknown}");
        }
    }
}
