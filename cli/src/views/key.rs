//! Output about encryption keys: which master key wraps a volume's data key, and the key services' status. It never
//! contains key material.

use cairn_api::control;
use serde::Serialize;

use super::table::{Table, properties};
use super::{View, non_empty, or_nothing};

/// How a volume is encrypted.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct EncryptionView {
    /// `aes-256-xts`.
    pub(crate) cipher: String,
    /// `file` or `vault`: what wrapped its data key.
    pub(crate) service: String,
    /// The master key.
    pub(crate) key_name: String,
    /// And its version.
    pub(crate) key_version: u32,
    /// Its key is gone: the volume is being deleted, or a salvage has lost the key.
    pub(crate) erased: bool,
}

impl EncryptionView {
    /// From the API's answer.
    pub(crate) fn new(encryption: &control::VolumeEncryption) -> Self {
        Self {
            cipher: encryption.cipher.clone(),
            service: encryption.service.clone(),
            key_name: encryption.key_name.clone(),
            key_version: encryption.key_version,
            erased: encryption.erased,
        }
    }

    /// The master key in a few words.
    pub(super) fn master(&self) -> String {
        match self.erased {
            true if self.key_name == cairn_api::reserved::LOST_KEY => "lost".to_owned(),
            true => "erased".to_owned(),
            false => format!("{} version {} ({})", self.key_name, self.key_version, self.service),
        }
    }
}

/// A volume whose key was to be rewrapped.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct RewrappedView {
    /// The volume.
    pub(crate) name: String,
    /// Whether its key was wrapped anew; if not, it was under the current version already.
    pub(crate) changed: bool,
    /// How it is encrypted now.
    pub(crate) encryption: Option<EncryptionView>,
}

impl RewrappedView {
    /// From the API's answer.
    pub(crate) fn new(name: &str, reply: &control::RewrapVolumeReply) -> Self {
        Self {
            name: name.to_owned(),
            changed: reply.changed,
            encryption: reply.encryption.as_ref().map(EncryptionView::new),
        }
    }
}

/// What a rewrapping did.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct RewrappedListView {
    /// In the order in which they were done.
    pub(crate) volumes: Vec<RewrappedView>,
}

impl View for RewrappedListView {
    fn table(&self) -> String {
        if self.volumes.is_empty() {
            return "No volume is encrypted.".to_owned();
        }
        Table::of(&self.volumes)
            .words("VOLUME", |volume| &volume.name)
            .words("MASTER KEY", |volume| {
                or_nothing(volume.encryption.as_ref().map(EncryptionView::master))
            })
            .words("REWRAPPED", |volume| if volume.changed { "now" } else { "was already" })
            .render()
    }
}

/// The key services of an engine, and what volumes depend on.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct KeyStatusView {
    /// Who says this.
    pub(crate) engine: String,
    /// The master key of volumes that name none; nothing if the engine has no key service.
    pub(crate) default_key: Option<String>,
    /// The one that wraps first.
    pub(crate) services: Vec<KeyServiceView>,
    /// Versions of master keys.
    pub(crate) keys: Vec<MasterKeyView>,
}

/// A key service.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct KeyServiceView {
    /// `file` or `vault`.
    pub(crate) kind: String,
    /// Where it is.
    pub(crate) description: String,
    /// It wraps; others only unwrap.
    pub(crate) wraps: bool,
}

/// A version of a master key that is current, or that volumes are wrapped under.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct MasterKeyView {
    /// `file` or `vault`; empty for the keys that a salvage has lost.
    pub(crate) service: String,
    /// Its name.
    pub(crate) key_name: String,
    /// Its version; nothing if the service does not tell.
    pub(crate) version: Option<u32>,
    /// Volumes that cannot be opened without it.
    pub(crate) volumes: u32,
    /// What is wrapped now is wrapped under it.
    pub(crate) current: bool,
    /// Why the engine cannot use the key now, if so.
    pub(crate) problem: Option<String>,
}

impl KeyStatusView {
    /// From the API's answer.
    pub(crate) fn new(status: &control::KeyStatus) -> Self {
        Self {
            engine: status.engine.clone(),
            default_key: non_empty(&status.default_key),
            services: status
                .services
                .iter()
                .map(|service| KeyServiceView {
                    kind: service.kind.clone(),
                    description: service.description.clone(),
                    wraps: service.wraps,
                })
                .collect(),
            keys: status
                .keys
                .iter()
                .map(|key| MasterKeyView {
                    service: key.service.clone(),
                    key_name: key.key_name.clone(),
                    version: (key.version > 0).then_some(key.version),
                    volumes: key.volumes,
                    current: key.current,
                    problem: non_empty(&key.problem),
                })
                .collect(),
        }
    }
}

impl MasterKeyView {
    fn state(&self) -> String {
        match (&self.problem, self.current) {
            (Some(problem), _) => problem.clone(),
            (None, true) => "current".to_owned(),
            (None, false) => "old: `cairn volume rewrap --all`".to_owned(),
        }
    }
}

impl View for KeyStatusView {
    fn table(&self) -> String {
        let services: Vec<&str> = self
            .services
            .iter()
            .map(|service| service.description.as_str())
            .collect();
        let services = match services.is_empty() {
            true => "none: the configuration has no [encryption]".to_owned(),
            false => services.join(", then "),
        };
        let head = properties(&[
            ("Engine", self.engine.clone()),
            ("Key service", services),
            ("Default key", or_nothing(self.default_key.as_deref())),
        ]);
        if self.keys.is_empty() {
            return head;
        }
        let keys: String = Table::of(&self.keys)
            .words("MASTER KEY", |key| &key.key_name)
            .words("SERVICE", |key| or_nothing(non_empty(&key.service)))
            .number("VERSION", |key| or_nothing(key.version))
            .number("VOLUMES", |key| key.volumes)
            .words("STATE", MasterKeyView::state)
            .render();
        format!("{head}\n\n{keys}")
    }
}
