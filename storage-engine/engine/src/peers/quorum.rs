//! Tells a meta group that is electing a leader from one that has lost its quorum. Only the first is worth waiting for.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_catalogue::Catalogue;
use cairn_client::NO_QUORUM;
use cairn_core::event::Member;
use tokio::task::JoinHandle;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The pause before each check of the quorum. Most requests are answered sooner, and so cause none.
const PAUSE: Duration = Duration::from_millis(300);
/// How long a member may take to report its disks, one of which may hang.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Why the member cannot vote; `None` if it can, or soon will.
async fn trouble(engine: Arc<Engine>, member: Member, address: String) -> Option<String> {
    let asked = async {
        if member.node == engine.node() {
            return Some(super::node::info(&engine).await);
        }
        let mut client = engine.channels.client(&address).ok()?;
        Some(client.get_node(api::GetNodeRequest {}).await.ok()?.into_inner())
    };
    let info: Option<api::NodeInfo> = tokio::time::timeout(TIMEOUT, asked).await.ok().flatten();
    let Some(info) = info.filter(|info| info.node_id == member.node.to_string()) else {
        return Some("does not answer".to_owned());
    };
    match info.disks.iter().find(|disk| disk.disk_id == member.disk.to_string()) {
        None => Some("lacks its disk".to_owned()),
        Some(disk) if disk.has_failed() || disk.condition() == api::DiskCondition::Unresponsive => {
            Some(format!("has it on disk {}, which is {}", disk.path, disk.state))
        }
        Some(_) => None,
    }
}

/// If this engine cannot reach a quorum of the meta group: a message that names the missing members.
pub(crate) async fn missing(engine: &Arc<Engine>) -> Option<String> {
    let view: Arc<Catalogue> = engine.meta.view();
    let members: &[Member] = &view.cluster.as_ref()?.members;
    let ask = |member: &Member| {
        let address: String = view
            .nodes
            .get(&member.node)
            .map(|node| node.control_address.clone())
            .unwrap_or_default();
        (
            view.node_name(member.node),
            spawn_boxed(trouble(Arc::clone(engine), *member, address)),
        )
    };
    let asked: Vec<(String, JoinHandle<Option<String>>)> = members.iter().map(ask).collect();
    let mut missing: Vec<String> = Vec::new();
    for (name, answer) in asked {
        missing.extend(answer.await.ok().flatten().map(|why| format!("{name} {why}")));
    }
    missing.sort();
    (missing.len() * 2 >= members.len()).then(|| {
        format!(
            "the meta group has no quorum, with {} of {} members: {}",
            members.len() - missing.len(),
            members.len(),
            missing.join(", ")
        )
    })
}

/// An `UNAVAILABLE` status with the marker that tells a client not to wait for an election.
pub(crate) fn refusal(text: String) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(NO_QUORUM, MetadataValue::from_static("1"));
    Status::with_metadata(Code::Unavailable, text, metadata)
}

/// Ends when this engine knows of no leader and reaches no quorum.
pub(crate) async fn lost(engine: &Arc<Engine>) -> Status {
    loop {
        tokio::time::sleep(PAUSE).await;
        if !engine.meta.has_leader()
            && let Some(text) = missing(engine).await
            && !engine.meta.has_leader()
        {
            return refusal(text);
        }
    }
}

/// In a cluster of up to this many nodes, routine work simply asks every engine.
const ASKED_MAX: usize = 7;

/// Whether asking every engine is too expensive for routine work.
pub(crate) fn is_large(catalogue: &Catalogue) -> bool {
    catalogue.nodes.len() > ASKED_MAX
}
