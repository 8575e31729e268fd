//! A volume's iSCSI export.

use cairn_api::control::IscsiTarget;
use serde::Serialize;

use super::table::properties;
use super::{View, non_empty};

/// See the module.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub struct IscsiView {
    /// The volume.
    pub volume: String,
    /// The target's iSCSI name; absent once the export has ended.
    pub target: Option<String>,
    /// Where initiators connect.
    pub portals: Vec<String>,
    /// Who may log in; empty for all.
    pub initiators: Vec<String>,
    /// The CHAP user of initiators.
    pub chap_user: Option<String>,
    /// The CHAP user of the target.
    pub mutual_chap_user: Option<String>,
    /// Whether every portal accepts sessions, instead of redirecting to one.
    pub multipath: bool,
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
            (None, _) => "none: other machines cannot log in, unless allow_insecure_network includes iscsi".to_owned(),
        };
        properties(&[
            ("Target", format!("{target}, LUN 0")),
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
