//! The PVCs that a branch has created.

use serde::Serialize;

use super::{View, printable};

#[derive(Serialize, Debug)]
pub(crate) struct BranchView {
    pub(crate) namespace: String,
    pub(crate) claims: Vec<String>,
    /// The source's PVCs that were left out.
    pub(crate) skipped: Vec<String>,
}

impl View for BranchView {
    fn table(&self) -> String {
        let created = self
            .claims
            .iter()
            .map(|claim| format!("Created PVC {}/{claim}.", self.namespace));
        let skipped = self
            .skipped
            .iter()
            .map(|claim| format!("Skipped PVC {claim}: it is temporary, or has no Cairn volume."));
        Vec::from_iter(created.chain(skipped).map(|line| printable(&line))).join("\n")
    }
}
