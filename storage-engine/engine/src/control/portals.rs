//! The present state of an iSCSI export: which of its portals listen, and who is logged in.

use cairn_api::control::{self as api, PortalState};
use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, VolumeRecord};
use futures::future::join_all;

use crate::peers::portal;
use crate::state::Engine;

/// Serves `GetPortal`: this engine's iSCSI address, and its sessions for the volume.
pub(super) fn own(engine: &Engine, group: GroupId) -> api::GetPortalReply {
    let mut reply = api::GetPortalReply {
        address: engine.addresses.iscsi.clone(),
        ..api::GetPortalReply::default()
    };
    if let Some((unit, service)) = engine.targets.get(group) {
        let session = |(initiator, port): (String, u8)| api::IscsiSession {
            initiator,
            port: port.into(),
        };
        reply.generation = service.generation;
        reply.sessions = unit.sessions().into_iter().map(session).collect();
    }
    reply
}

/// The replies of an export's engines, by node name; `None` for an unreachable one.
pub(super) struct Answers(Vec<(String, Option<api::GetPortalReply>)>);

impl Answers {
    /// Asks the portals and the serving engine.
    pub(super) async fn ask(engine: &Engine, catalogue: &Catalogue, volume: &VolumeRecord) -> Self {
        let Some(export) = &volume.sharing.iscsi else {
            return Self(Vec::new());
        };
        let mut names: Vec<String> = export.portals.iter().map(|portal| portal.node.clone()).collect();
        let serving: Option<String> = volume.sharing.writer.as_ref().map(|writer| writer.name.clone());
        names.extend(serving.filter(|name| !names.contains(name)));
        let ask = |name: String| async move {
            let reply: Option<api::GetPortalReply> = portal::ask(engine, catalogue, &name, volume.group).await;
            (name, reply)
        };
        Self(join_all(names.into_iter().map(ask)).await)
    }

    pub(super) fn add_to(self, volume: &mut api::Volume) {
        for (name, reply) in self.0 {
            if let Some(portal) = volume.iscsi_portals.iter_mut().find(|portal| portal.node == name) {
                let state: PortalState = match &reply {
                    None => PortalState::Unreachable,
                    Some(reply) if reply.address.is_empty() => PortalState::Dead,
                    Some(reply) => {
                        portal.address.clone_from(&reply.address);
                        PortalState::Listening
                    }
                };
                portal.set_state(state);
            }
            volume.iscsi_sessions.extend(reply.unwrap_or_default().sessions);
        }
    }
}
