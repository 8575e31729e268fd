//! Measures the space of volumes' backups, for quotas and usage reports. A pack counts once for each volume whose
//! backups reference it.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_api::notes::{CLAIM, POOL, TENANT, is_for_reports};
use cairn_api::quota::{BACKUP_SPACE, exceeded};
use cairn_api::reason::Reason;
use cairn_api::reserved::ASLEEP;
use cairn_backup_core::format::{BackupId, Manifest, Origin};
use cairn_backup_core::{Error, Repository, Result};

use crate::cluster::Cluster;

/// The volumes per report. With all their labels, this many fit in one catalogue command.
const PAGE_VOLUMES: usize = 100;

pub(crate) fn tenant_of(volume: &api::Volume) -> Option<&str> {
    Some(volume.terms.as_ref()?.tenant.as_str()).filter(|tenant| !tenant.is_empty())
}

impl Cluster {
    /// Reports to the engines how much space this cluster's backups take: those of one volume, or all.
    pub fn measure_space(&self, repository: &Repository, only: Option<&str>) -> Result<()> {
        let mut by_volume: BTreeMap<String, Vec<BackupId>> = BTreeMap::new();
        repository
            .backups(only)?
            .into_iter()
            .for_each(|id| by_volume.entry(id.volume.clone()).or_default().push(id));
        let mut all: Vec<Vec<api::BackupSpace>> = by_volume
            .values()
            .map(|ids| self.space_of(repository, ids))
            .collect::<Result<_>>()?;
        all.retain(|namesakes| !namesakes.is_empty());
        self.report_space(repository.key().id().to_string(), only, &all)
    }

    /// The space of the backups under one volume name, for each volume that has had the name. A volume's last backup
    /// decides its tenant.
    fn space_of(&self, repository: &Repository, ids: &[BackupId]) -> Result<Vec<api::BackupSpace>> {
        let mut volumes: BTreeMap<u64, (api::BackupSpace, BTreeMap<String, u64>)> = BTreeMap::new();
        for id in ids {
            let manifest: Manifest = match repository.manifest(id) {
                Ok(manifest) if manifest.subject.cluster == self.id() => manifest,
                Ok(_) | Err(Error::NotFound(_) | Error::Damaged { .. }) => continue,
                Err(error) => return Err(error),
            };
            let (space, packs) = volumes.entry(Origin::of(&manifest.subject).volume_id).or_default();
            packs.extend(manifest.pack_sizes());
            let labels: BTreeMap<String, String> = manifest.subject.labels;
            if let Some(owner) = [TENANT, CLAIM]
                .iter()
                .find_map(|note| note.text(&labels)?.split('/').next())
            {
                owner.clone_into(&mut space.tenant);
            }
            space.volume.clone_from(&id.volume);
            space.pool = POOL.text(&labels).map(str::to_owned).unwrap_or_default();
            space.labels = labels.into_iter().filter(|(key, _)| is_for_reports(key)).collect();
        }
        let measured = volumes.into_iter().map(|(volume_id, (space, packs))| api::BackupSpace {
            volume_id,
            bytes: packs.values().sum(),
            ..space
        });
        Ok(measured.filter(|space| space.bytes > 0).collect())
    }

    /// Sends the space of backups to the engines, in pages. `all` is grouped and sorted by volume name.
    pub(crate) fn report_space(
        &self,
        repository: String,
        only: Option<&str>,
        mut all: &[Vec<api::BackupSpace>],
    ) -> Result<()> {
        let mut request = api::ReportBackupsRequest {
            repository,
            last: only.unwrap_or_default().to_owned(),
            ..Default::default()
        };
        loop {
            // Pages overlap in one volume, so that their ranges leave no gap.
            let next: Option<&str> = all.get(PAGE_VOLUMES).map(|own| own[0].volume.as_str());
            request.first = std::mem::replace(&mut request.last, next.or(only).unwrap_or_default().to_owned());
            request.volumes = all.iter().take(PAGE_VOLUMES + 1).flatten().cloned().collect();
            self.call("cannot report the space of backups", async |client| {
                client.report_backups(request.clone()).await
            })?;
            if next.is_none() {
                return Ok(());
            }
            all = &all[PAGE_VOLUMES..];
        }
    }

    /// Updates a volume's backup space after a backup, but only with a quota or metering, since that reads all of its
    /// manifests. Otherwise the next garbage collection suffices.
    pub(crate) fn note_space(&self, repository: &Repository, volume: &str) -> Result<()> {
        if self.quota(volume)?.is_some() || self.is_metering()? {
            self.measure_space(repository, Some(volume))?;
        }
        Ok(())
    }

    fn is_metering(&self) -> Result<bool> {
        let without_rows = api::GetUsageRequest {
            month: 0,
            skip: u32::MAX,
        };
        let report: api::UsageReport = self.call("cannot ask whether usage is metered", async |client| {
            client.get_usage(without_rows).await
        })?;
        Ok(report.is_metering)
    }

    /// The volume's tenant, if it has one.
    pub(crate) fn tenant(&self, volume: &api::Volume) -> Result<Option<api::Tenant>> {
        let Some(name) = tenant_of(volume).map(str::to_owned) else {
            return Ok(None);
        };
        let request = api::ListTenantsRequest {
            name,
            without_space: true,
        };
        let listed: api::ListTenantsReply = self.call("cannot read the quota", async |client| {
            client.list_tenants(request.clone()).await
        })?;
        Ok(listed.tenants.into_iter().next())
    }

    /// The volume's tenant, the backup space that it uses, and its limit, if it has one.
    fn quota(&self, volume: &str) -> Result<Option<(String, u64, u64)>> {
        Ok(self.tenant(&self.volume(volume)?)?.and_then(|own| {
            Some((
                own.name,
                own.used.get(BACKUP_SPACE).copied().unwrap_or(0),
                *own.quota?.limits.get(BACKUP_SPACE)?,
            ))
        }))
    }

    /// Refuses a new backup of a tenant at its quota. A sleep's backup is exempt, since it frees more than it takes.
    pub(crate) fn admit_backup(&self, repository: &Repository, volume: &str, name: &str) -> Result<()> {
        let reached = || {
            self.quota(volume)
                .map(|quota| quota.filter(|(_, used, limit)| used >= limit))
        };
        if name.starts_with(ASLEEP) {
            let is_ordered: bool = self
                .plan_sleep(Some(volume))?
                .due
                .iter()
                .any(|order| order.backup == name);
            return is_ordered.then_some(()).ok_or_else(|| Error::Conflict(format!("names that begin with '{ASLEEP}' are reserved, and '{name}' is not the one under which volume '{volume}' can sleep now")));
        }
        if reached()?.is_none() {
            return Ok(());
        }
        // Measure again, since backups may have been deleted since the last report.
        self.measure_space(repository, None)?;
        reached()?.map_or(Ok(()), |(tenant, used, limit)| {
            Err(Error::Refused(
                Reason::QuotaExceeded,
                exceeded(&tenant, BACKUP_SPACE, used, None, limit),
            ))
        })
    }
}
