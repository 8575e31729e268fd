//! Handles volumes that a salvage has rolled back to an older state than their roles and marks describe.
//!
//! A salvage keeps the surviving replica's fence. If that replica stopped during a download, it has a half-applied
//! round, although the cluster may have been promoted or released since. Only the volume's own log can tell. A
//! promotion ends with a snapshot after its last write, and a primary takes snapshots only afterwards. So a volume that
//! has one of those snapshots is consistent, and any other stays fenced.

use super::Replicator;
use super::records::{PARTIAL, Record, Role, number_of};
use super::site::Site;
use crate::error::{Error, Result};
use crate::mutation::Mutation;

impl Replicator<'_> {
    /// Fails if a primary's fenced volume may contain a half-applied round. The result is valid as long as the caller's
    /// fencing token is.
    pub(super) fn require_whole(self, role: &Role, volume: &str) -> Result<()> {
        let Some(generation) = self.site.unchecked_salvage(volume)? else {
            return Ok(());
        };
        let was_standby: bool = role
            .round
            .as_ref()
            .is_some_and(|round| round.members.contains_key(volume));
        let own: Record = self.own_record(role)?;
        let is_of_primary = |name: &String| number_of(name).is_some_and(|(epoch, _)| epoch > role.since);
        if was_standby
            && self.held(&own, volume)?.is_none()
            && !self.site.snapshots(volume)?.keys().any(is_of_primary)
            && !Mutation::SalvageIgnored.is_on()
        {
            let here: String = match last_complete(self.site, volume)? {
                Some(_) => format!("`cairn copy release {volume}` here for the last round that it has"),
                None => format!("`cairn volume clone {volume} NAME --force` here for its present content"),
            };
            return Err(Error::Locked(format!(
                "volume '{volume}' was salvaged from a replica that a copy's worker had fenced, and may hold half a round, so it stays fenced: run `cairn copy promote --force` in the other cluster, or {here}"
            )));
        }
        self.site.note_whole(volume, generation)
    }
}

/// The newest snapshot of a volume that holds a complete round.
pub(super) fn last_complete(site: &dyn Site, volume: &str) -> Result<Option<String>> {
    let complete = site
        .snapshots(volume)?
        .into_keys()
        .filter(|name| !name.ends_with(PARTIAL));
    let numbered = complete.filter_map(|name| Some((number_of(&name)?, name)));
    Ok(numbered.max().map(|(_, name)| name))
}
