//! Repairs the lost blocks of a copy's volumes from this cluster's last round. Later rounds would not fix them, since
//! they write only blocks that have changed.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use cairn_backup_core::format::Manifest;
use cairn_backup_core::replication::{Round, Site as _};
use cairn_backup_core::{Error, Result};

use super::CopyWorker;
use crate::repair::Repaired;

impl CopyWorker {
    /// Runs a replication step, with a repair before and after it. Both use the previous round: the new round may be
    /// the first to meet a lost block, and then lacks it.
    pub fn step_with_repairs(&self) -> Result<()> {
        drop(self.report_lost_role());
        let before: Option<Round> = self.own_round();
        self.repair_from(before.as_ref());
        self.step_noting_obstacle(true)?;
        self.repair_from(before.as_ref());
        Ok(())
    }

    /// Runs a replication step, and records a lasting failure for the primary. Outages, conflicts with other workers
    /// and corrupt objects are not recorded, since a later round overcomes them.
    pub(super) fn step_noting_obstacle(&self, is_due: bool) -> Result<()> {
        self.replicator().step(is_due).inspect_err(|error| {
            if !matches!(
                error,
                Error::Unavailable(_) | Error::Conflict(_) | Error::Damaged { .. }
            ) {
                drop(self.replicator().note_obstacle(&error.to_string()));
            }
        })
    }

    /// Repairs lost blocks from the last round. A failure is only logged: it must not delay a round or a failover.
    pub fn repair(&self) {
        self.repair_from(self.own_round().as_ref());
    }

    fn own_round(&self) -> Option<Round> {
        self.journal.rounds().ok()?.remove(self.site.id())
    }

    fn repair_from(&self, round: Option<&Round>) {
        if let Some(Err(error)) = round.map(|own| self.try_to_repair(own)) {
            tracing::warn!(copy = self.journal.name, %error, "lost blocks were not repaired from the last round");
        }
    }

    fn try_to_repair(&self, Round { members, .. }: &Round) -> Result<()> {
        let mut left = self.unrepaired.lock().unwrap_or_else(PoisonError::into_inner);
        let lost: BTreeMap<String, u64> = self.cluster.lost_bytes(members.keys());
        left.retain(|volume, bytes| lost.get(volume) == Some(bytes));
        for volume in lost.into_keys() {
            if !left.contains_key(&volume) {
                let manifest: Manifest = self.journal.repository.manifest(&members[&volume].id()?)?;
                let repaired: Repaired = self.cluster.repair(&self.journal.repository, &manifest, &volume)?;
                left.extend(repaired.lost.map(|own| (volume, own.volume_bytes)));
            }
        }
        Ok(())
    }
}
