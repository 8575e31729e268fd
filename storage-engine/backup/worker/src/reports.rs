//! Writes the labels of [`cairn_client::reports`].

use cairn_api::features::Feature;
use cairn_backup_core::Result;

use crate::cluster::{Cluster, labelling};

impl Cluster {
    /// Whether Cairn's labels have their own limit. Until then a report could take the slot that a failover or a user needs.
    pub(crate) fn takes_reports(&self) -> bool {
        self.engine_without(Feature::Spec) == Ok(None)
    }

    /// Writes a report if the cluster takes them.
    pub(crate) fn report(&self, volume: &str, key: &str, value: &str) {
        if self.takes_reports() {
            self.write_report(volume, key, value);
        }
    }

    /// A failure is only logged: it must not stop the work that is reported.
    pub(crate) fn write_report(&self, volume: &str, key: &str, value: &str) {
        let written: Result<_> = self.call_once("cannot write a report", async |client| {
            client.update_volume(labelling(volume, [(key, value)])).await
        });
        if let Err(error) = written {
            tracing::warn!(volume, %error, "`cairn status` may show an earlier state");
        }
    }
}
