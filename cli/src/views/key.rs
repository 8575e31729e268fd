//! Output about encryption keys: which master key wraps a volume's data key, and the key services' status. It never
//! contains key material.

use cairn_api::control;
use serde::Serialize;

use super::table::{Table, properties};
use super::{View, non_empty, or_nothing};

/// How a volume is encrypted.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct EncryptionView {
    /// Always `aes-256-xts`.
    pub(crate) cipher: String,
    /// The key service that has wrapped the volume's data key: `file` or `vault`.
    pub(crate) service: String,
    /// The name of the master key.
    pub(crate) key_name: String,
    pub(crate) key_version: u32,
    /// Whether the data key is gone, because the volume is being deleted or a salvage has lost the key.
    pub(crate) erased: bool,
}

impl EncryptionView {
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

/// The result of rewrapping one volume's data key.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct RewrappedView {
    pub(crate) name: String,
    /// False if the data key was already wrapped with the master key's current version.
    pub(crate) changed: bool,
    pub(crate) encryption: Option<EncryptionView>,
}

impl RewrappedView {
    pub(crate) fn new(name: &str, reply: &control::RewrapVolumeReply) -> Self {
        Self {
            name: name.to_owned(),
            changed: reply.changed,
            encryption: reply.encryption.as_ref().map(EncryptionView::new),
        }
    }
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct RewrappedListView {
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

/// An engine's key services, and the master keys that volumes depend on.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct KeyStatusView {
    /// The name of the engine that has answered.
    pub(crate) engine: String,
    /// The master key of volumes that name none; absent if the engine has no key service.
    pub(crate) default_key: Option<String>,
    /// The service that wraps new keys comes first.
    pub(crate) services: Vec<KeyServiceView>,
    pub(crate) keys: Vec<MasterKeyView>,
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct KeyServiceView {
    /// `file` or `vault`.
    pub(crate) kind: String,
    /// The service's location, for display.
    pub(crate) description: String,
    /// Whether this service wraps new keys. The others only unwrap.
    pub(crate) wraps: bool,
}

/// A version of a master key that is current, or that volumes are wrapped under.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct MasterKeyView {
    /// `file` or `vault`; empty for keys that were lost in a salvage.
    pub(crate) service: String,
    pub(crate) key_name: String,
    /// Absent if the key service does not report versions.
    pub(crate) version: Option<u32>,
    /// The number of volumes that cannot be opened without this version.
    pub(crate) volumes: u32,
    /// Whether new data keys are wrapped with this version.
    pub(crate) current: bool,
    /// Why the engine cannot use the key now, if so.
    pub(crate) problem: Option<String>,
}

impl KeyStatusView {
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
