//! Tries master keys before they are needed. An open volume needs no key service, so a lost key would show only after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_catalogue::{Catalogue, ServiceKind, VolumeRecord, WrappedKey};
use cairn_crypto::Owner;

use super::Keyring;

/// The pause between checks: well within the five minutes for which a failed request keeps its alert active.
const PAUSE: Duration = Duration::from_secs(60);
/// Keys checked per pass, since key services charge for requests. With more key versions in use, they take turns.
const TRIES_MAX: usize = 8;

/// A wrapped key, with its owner and the name of its volume.
type Sample<'a> = (Owner, &'a WrappedKey, &'a str);

/// One wrapped key for each version of a master key that the selected volumes use.
fn samples(catalogue: &Catalogue, is_meant: impl Fn(&VolumeRecord) -> bool) -> Vec<Sample<'_>> {
    let mut all: BTreeMap<(ServiceKind, &str, u32), Sample<'_>> = BTreeMap::new();
    for volume in catalogue.volumes.values().filter(|own| !own.hidden && !own.deleting) {
        if let Some((cluster, key)) = catalogue.cluster.as_ref().zip(volume.encryption.as_ref())
            && !key.is_lost()
            && is_meant(volume)
        {
            let owner = Owner {
                cluster: cluster.id,
                volume: volume.group,
            };
            all.insert((key.service, &key.key_name, key.version), (owner, key, &volume.name));
        }
    }
    all.into_values().collect()
}

impl Keyring {
    /// Checks the master keys periodically, until it is dropped. A key that has failed is retried in each pass, so that
    /// its alert stays active.
    pub async fn keep_checking(&self, view: impl Fn() -> Arc<Catalogue>) {
        let (mut next, mut failing): (usize, Option<usize>) = (0, None);
        while !self.services().is_empty() {
            tokio::time::sleep(PAUSE).await;
            let catalogue: Arc<Catalogue> = view();
            let all: Vec<Sample<'_>> = samples(&catalogue, |_| true);
            let turns = (next..).take(all.len().min(TRIES_MAX)).chain(failing.take());
            next += TRIES_MAX;
            for index in BTreeSet::from_iter(turns.filter_map(|turn| turn.checked_rem(all.len()))) {
                let (owner, key, volume): Sample<'_> = all[index];
                if let Err(error) = self.data_key(owner, key).await {
                    tracing::warn!(volume, %error, "this engine could not open an encrypted volume now");
                    failing = Some(index);
                }
            }
        }
    }

    /// Why a volume that is open here could not be opened again. All keys are tried at once, so the answer takes `timeout` at most.
    pub async fn restart_obstacle(&self, catalogue: &Catalogue, timeout: Duration) -> Option<String> {
        let all: Vec<Sample<'_>> = samples(catalogue, |volume| self.is_open(volume.group));
        let tries: Vec<_> = all
            .iter()
            .map(|(owner, key, _)| tokio::time::timeout(timeout, self.data_key(*owner, key)))
            .collect();
        futures::future::join_all(tries)
            .await
            .into_iter()
            .zip(&all)
            .find_map(|(result, (.., volume))| {
                let why: String = match result {
                    Ok(unwrapped) => unwrapped.err()?.to_string(),
                    Err(_) => "the key service does not answer".to_owned(),
                };
                Some(format!(
                    "its engine could not open volume '{volume}' again after a restart: {why}"
                ))
            })
    }
}
