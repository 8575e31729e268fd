//! A volume's iSCSI export.

use cairn_api::control::{IscsiPortal, IscsiSession, IscsiTarget, PortalState, Volume};
use cairn_client::words::printable;
use serde::Serialize;

use super::table::properties;
use super::{View, non_empty};

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct IscsiView {
    pub(crate) volume: String,
    /// The target's iSCSI name; absent once the export has ended.
    pub(crate) target: Option<String>,
    /// The addresses at which initiators connect.
    pub(crate) portals: Vec<String>,
    /// The initiators that may log in; empty if all may.
    pub(crate) initiators: Vec<String>,
    /// The CHAP user of initiators.
    pub(crate) chap_user: Option<String>,
    /// The CHAP user of the target.
    pub(crate) mutual_chap_user: Option<String>,
    /// Whether every portal accepts sessions, instead of redirecting to one.
    pub(crate) multipath: bool,
}

impl IscsiView {
    pub(crate) fn new(volume: &str, target: IscsiTarget) -> Self {
        Self {
            volume: volume.to_owned(),
            target: non_empty(&target.target),
            chap_user: non_empty(&target.chap_user),
            mutual_chap_user: non_empty(&target.mutual_chap_user),
            portals: target.portals,
            initiators: target.initiators,
            multipath: target.multipath,
        }
    }
}

impl View for IscsiView {
    fn table(&self) -> String {
        let Some(target) = &self.target else {
            return format!("Volume {} is not exported over iSCSI.", self.volume);
        };
        let chap: String = match (&self.chap_user, &self.mutual_chap_user) {
            (Some(user), Some(mutual)) => format!("user {user}, mutual as {mutual}"),
            (Some(user), None) => format!("user {user}"),
            (None, _) => {
                "none: only root and the engine's user can log in, over loopback, unless allow_insecure_network includes iscsi".to_owned()
            }
        };
        properties(&[
            ("Target", format!("{target}, LUN 0")),
            (
                "Sectors",
                "512 bytes; without --ignore-sector-size, an empty volume keeps that size".to_owned(),
            ),
            ("Portals", self.portals.join(", ")),
            ("Multipath", if self.multipath { "yes" } else { "no" }.to_owned()),
            (
                "Initiators",
                non_empty(&self.initiators.join(", ")).unwrap_or_else(|| "all".to_owned()),
            ),
            ("CHAP", chap),
        ])
    }
}

/// A portal of a multipath export.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PortalView {
    pub(crate) node: String,
    pub(crate) address: String,
    /// `listening`, `unreachable` or `dead`; absent if the portal's engine was not asked.
    pub(crate) state: Option<&'static str>,
}

impl PortalView {
    pub(super) fn new(portal: &IscsiPortal) -> Self {
        Self {
            node: portal.node.clone(),
            address: portal.address.clone(),
            state: match portal.state() {
                PortalState::Unspecified => None,
                PortalState::Listening => Some("listening"),
                PortalState::Unreachable => Some("unreachable"),
                PortalState::Dead => Some("dead"),
            },
        }
    }

    pub(super) fn line(&self) -> String {
        let state: String = self.state.map(|state| format!(", {state}")).unwrap_or_default();
        format!("{} on {}{state}", self.address, self.node)
    }
}

/// An initiator that is logged in.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SessionView {
    /// The initiator's iSCSI name.
    pub(crate) initiator: String,
    /// The node of the session's portal; absent without multipath.
    pub(crate) node: Option<String>,
}

impl SessionView {
    pub(super) fn all(volume: &Volume) -> Vec<Self> {
        let view = |session: &IscsiSession| Self {
            initiator: session.initiator.clone(),
            node: (volume.iscsi_portals.iter())
                .find(|portal| portal.port == session.port)
                .map(|portal| portal.node.clone()),
        };
        volume.iscsi_sessions.iter().map(view).collect()
    }

    pub(super) fn line(&self) -> String {
        let path: Option<String> = self.node.as_ref().map(|node| format!(" through {node}"));
        printable(&self.initiator) + &path.unwrap_or_default()
    }
}
