//! Tenants' quotas and recorded usage. The large records are shared between copies of a catalogue.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::wire::{Backups, Meters, Month, Quota};

/// The tenants' quotas and recorded usage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Accounts {
    /// Each tenant's quota.
    pub quotas: BTreeMap<String, Arc<Quota>>,
    /// The volumes' meters as of the last usage sample, if there was one.
    pub meters: Option<Arc<Meters>>,
    /// The usage of each month, keyed like 202612.
    pub months: BTreeMap<u32, Arc<Month>>,
    /// The space that backups take in each repository.
    pub backups: BTreeMap<String, Arc<Backups>>,
}

/// One record of [`Accounts`]; `None` removes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Account {
    /// A tenant's quota.
    Quota(String, Option<Arc<Quota>>),
    /// The volumes' meters as of the last usage sample.
    Meters(Arc<Meters>),
    /// A month's usage.
    Month(u32, Option<Arc<Month>>),
    /// The space that backups take in a repository.
    Backups(String, Option<Arc<Backups>>),
}

impl Account {
    /// The key that identifies this record among all accounting records.
    pub fn key(&self) -> String {
        match self {
            Self::Quota(tenant, _) => format!("quota/{tenant}"),
            Self::Meters(_) => "meters".to_owned(),
            Self::Month(month, _) => format!("month/{month}"),
            Self::Backups(repository, _) => format!("backups/{repository}"),
        }
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

impl Accounts {
    /// Stores or removes a record.
    pub fn set(&mut self, account: Account) {
        match account {
            Account::Quota(tenant, quota) => set(&mut self.quotas, tenant, quota),
            Account::Meters(meters) => self.meters = Some(meters),
            Account::Month(month, usage) => set(&mut self.months, month, usage),
            Account::Backups(repository, backups) => set(&mut self.backups, repository, backups),
        }
    }

    /// All records.
    pub fn records(&self) -> impl Iterator<Item = Account> + use<> {
        let Self {
            quotas,
            meters,
            months,
            backups,
        } = self.clone();
        quotas
            .into_iter()
            .map(|(tenant, quota)| Account::Quota(tenant, Some(quota)))
            .chain(meters.map(Account::Meters))
            .chain(
                months
                    .into_iter()
                    .map(|(month, usage)| Account::Month(month, Some(usage))),
            )
            .chain(
                backups
                    .into_iter()
                    .map(|(repository, backups)| Account::Backups(repository, Some(backups))),
            )
    }

    /// The time of the last complete usage sample; 0 before the first.
    pub fn sampled_unix_s(&self) -> u64 {
        self.meters.as_ref().map_or(0, |meters| meters.unix_s)
    }
}
