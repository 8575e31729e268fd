//! The keyring: generates and wraps data keys for new volumes, unwraps them for gateways, and rewraps them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use cairn_api::ids::GroupId;
use cairn_catalogue::{ServiceKind, WrappedKey};
use cairn_crypto::{DataKey, Envelope, Owner, VolumeCipher, WeakKey};

use super::random::fill_random;
use super::service::{KeyError, KeyService};
use super::{KeyFile, Vault};
use crate::keys::EncryptionConfig;
use crate::mutex::locked;

impl From<WeakKey> for KeyError {
    fn from(weak: WeakKey) -> Self {
        Self::Invalid(weak.to_string())
    }
}

fn refuse_erased(wrapped: &WrappedKey) -> Result<(), KeyError> {
    if wrapped.is_erased() {
        let text: &str = if wrapped.is_lost() {
            "the volume may be encrypted with a key that a salvage has lost: see `cairn disk export`"
        } else {
            "the volume is being deleted: its key is erased"
        };
        return Err(KeyError::Invalid(text.to_owned()));
    }
    Ok(())
}

/// The result of rewrapping a data key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rewrapped {
    /// The key is already wrapped under the requested master key and version.
    Unchanged,
    /// The new wrapped key, which is to replace the old one.
    Changed(WrappedKey),
}

/// The key services of an engine, and the master key of volumes that name none.
#[derive(Debug, Default)]
pub struct Keyring {
    services: Vec<Arc<dyn KeyService>>,
    /// The service that wraps new keys.
    preferred: Option<ServiceKind>,
    key_name: String,
    /// The ciphers of open volumes. A client that reconnects needs no key service while any connection still has the
    /// volume's cipher.
    opened: Mutex<BTreeMap<GroupId, Weak<VolumeCipher>>>,
    done: AtomicU64,
    failed: AtomicU64,
    /// The earliest expiry among the services' tokens.
    pub(super) token_end: Mutex<Option<super::TokenEnd>>,
}

impl Keyring {
    /// Creates the configured services, without contacting them.
    pub fn new(config: Option<&EncryptionConfig>) -> Self {
        let Some(config) = config else { return Self::default() };
        let mut services: Vec<Arc<dyn KeyService>> = Vec::new();
        if let Some(path) = &config.file {
            services.push(Arc::new(KeyFile::new(path.clone())));
        }
        if let Some(vault) = &config.vault {
            services.push(Arc::new(Vault::new(vault.clone())));
        }
        if let Some(kms) = &config.kms {
            services.push(Arc::new(kms.clone()));
        }
        Self::with(services, config.service, config.key_name.clone())
    }

    /// Creates a keyring with these services, of which `preferred` wraps new keys.
    pub fn with(services: Vec<Arc<dyn KeyService>>, preferred: ServiceKind, key_name: String) -> Self {
        Self {
            services,
            preferred: Some(preferred),
            key_name,
            ..Self::default()
        }
    }

    /// The master key of volumes that name none.
    pub fn default_key(&self) -> &str {
        &self.key_name
    }

    /// All services, beginning with the one that wraps new keys.
    pub fn services(&self) -> Vec<Arc<dyn KeyService>> {
        let mut services = self.services.clone();
        services.sort_by_key(|service| Some(service.kind()) != self.preferred);
        services
    }

    /// The numbers of successful and of failed requests to key services.
    pub fn requests(&self) -> (u64, u64) {
        (self.done.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }

    fn counted<T>(&self, result: Result<T, KeyError>) -> Result<T, KeyError> {
        let counter = if result.is_ok() { &self.done } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Counts a request, unless it was refused for a master key that a user `asked` for. That is no fault of the
    /// engine, and the keys that volumes use are checked regularly anyway.
    fn counted_for<T>(&self, asked: Option<&str>, result: Result<T, KeyError>) -> Result<T, KeyError> {
        if asked.is_some_and(|name| name != self.key_name) && matches!(result, Err(KeyError::Refused { .. })) {
            return result;
        }
        self.counted(result)
    }

    fn of_kind(&self, kind: ServiceKind) -> Result<&Arc<dyn KeyService>, KeyError> {
        let found = self.services.iter().find(|service| service.kind() == kind);
        found.ok_or_else(|| {
            KeyError::NotConfigured(format!(
                "this engine's configuration has no [encryption.{}], and that service wrapped the volume's key: every \
                 engine that uses encrypted volumes needs it",
                kind.name()
            ))
        })
    }

    fn preferred(&self) -> Result<&Arc<dyn KeyService>, KeyError> {
        let kind = self.preferred.ok_or_else(|| {
            let text = "this engine's configuration has no [encryption] section: give every engine one, with the same \
                        key service, to use encrypted volumes (on Kubernetes: spec.encryption of the StorageCluster)";
            KeyError::NotConfigured(text.to_owned())
        })?;
        self.of_kind(kind)
    }

    /// Generates a volume's data key, and wraps it under `key_name` or the default master key.
    pub async fn create(&self, owner: Owner, key_name: Option<&str>) -> Result<WrappedKey, KeyError> {
        let service = self.preferred()?;
        let key = DataKey::generate(fill_random)?;
        let envelope = Envelope::new(owner, &key);
        let wrapped = service
            .wrap(key_name.unwrap_or(&self.key_name), envelope.expose())
            .await;
        self.counted_for(key_name, wrapped)
    }

    pub(super) async fn data_key(&self, owner: Owner, wrapped: &WrappedKey) -> Result<DataKey, KeyError> {
        let secret = self.of_kind(wrapped.service)?.unwrap(wrapped).await;
        let envelope = Envelope::from_bytes(self.counted(secret)?);
        envelope
            .open(owner)
            .map_err(|error| KeyError::Invalid(error.to_string()))
    }

    /// Unwraps a volume's data key, and returns the cipher for its gateway.
    pub async fn open(&self, owner: Owner, wrapped: &WrappedKey) -> Result<Arc<VolumeCipher>, KeyError> {
        refuse_erased(wrapped)?;
        if let Some(cipher) = locked(&self.opened).get(&owner.volume).and_then(Weak::upgrade) {
            return Ok(cipher);
        }
        let key = self.data_key(owner, wrapped).await?;
        let cipher = Arc::new(VolumeCipher::new(&key));
        let mut opened = locked(&self.opened);
        opened.retain(|_, cipher| cipher.strong_count() > 0);
        opened.insert(owner.volume, Arc::downgrade(&cipher));
        Ok(cipher)
    }

    pub(super) fn is_open(&self, volume: GroupId) -> bool {
        locked(&self.opened)
            .get(&volume)
            .is_some_and(|cipher| cipher.strong_count() > 0)
    }

    /// Wraps the data key of `source` for its clone, which shares its blocks, under `key_name` or the source's master
    /// key. Each wrapped key is valid only for its own volume, and is rewrapped and erased separately.
    pub async fn share(
        &self,
        source: Owner,
        wrapped: &WrappedKey,
        owner: Owner,
        key_name: Option<&str>,
    ) -> Result<WrappedKey, KeyError> {
        refuse_erased(wrapped)?;
        let service = self.preferred()?;
        let key = self.data_key(source, wrapped).await?;
        let envelope = Envelope::new(owner, &key);
        let shared = service
            .wrap(key_name.unwrap_or(&wrapped.key_name), envelope.expose())
            .await;
        self.counted_for(key_name, shared)
    }

    /// Wraps a volume's key under the current version of `key_name`, or of its present master key, with the preferred
    /// service. The result is unwrapped and compared first, because the old wrapped key is gone once it is committed.
    pub async fn rewrap(
        &self,
        owner: Owner,
        wrapped: &WrappedKey,
        key_name: Option<&str>,
    ) -> Result<Rewrapped, KeyError> {
        refuse_erased(wrapped)?;
        let service = self.preferred()?;
        let asked: Option<&str> = key_name;
        let key_name = asked.unwrap_or(&wrapped.key_name);
        let is_same_master = (wrapped.service, wrapped.key_name.as_str()) == (service.kind(), key_name);
        if is_same_master && self.counted(service.current_version(key_name).await)? == wrapped.version {
            return Ok(Rewrapped::Unchanged);
        }
        let key = self.data_key(owner, wrapped).await?;
        let rewrapped = if is_same_master {
            service.rewrap(wrapped).await
        } else {
            service.wrap(key_name, Envelope::new(owner, &key).expose()).await
        };
        let rewrapped = self.counted_for(asked, rewrapped)?;
        if !self.data_key(owner, &rewrapped).await?.is_same(&key) {
            let text = format!(
                "what {} rewrapped is another key: nothing was changed",
                service.describe()
            );
            return Err(KeyError::Invalid(text));
        }
        Ok(Rewrapped::Changed(rewrapped))
    }
}
