//! The result of a salvage.

use cairn_api::control;
use serde::Serialize;

use super::View;

/// The result of forcing a quorum for a volume or the meta group from one node's replica.
#[derive(Serialize, Debug)]
pub(crate) struct SalvageView {
    /// The volume; none for the meta group.
    pub(crate) volume: Option<String>,
    /// The node whose replica was used.
    pub(crate) node: String,
    /// Sentences that describe what may have been lost.
    pub(crate) consequences: Vec<String>,
}

impl SalvageView {
    pub(crate) fn new(volume: Option<&str>, reply: control::SalvageReply) -> Self {
        Self {
            volume: volume.map(str::to_owned),
            node: reply.node,
            consequences: reply.consequences,
        }
    }
}

impl View for SalvageView {
    fn table(&self) -> String {
        let node: &str = &self.node;
        match &self.volume {
            Some(volume) => format!(
                "Volume '{volume}' is salvaged from {node}. It has one replica until the others are rebuilt. Restart its clients."
            ),
            None => format!(
                "The meta group runs again, on {node}, and grows as nodes allow. Next, salvage the volumes that `cairn status` shows \
                 as unavailable, and remove the lost nodes."
            ),
        }
    }
}
