//! A volume's specification: every setting that a user chooses, in one type (`docs/internals/volume-model.md`).
//!
//! The same type holds all of a volume's settings, the ones that a request names, and the ones that a change sets. In requests and in
//! backups it is a map from names to text, so a release can carry or refuse a setting by name.

#[cfg(feature = "grpc")]
mod messages;
pub mod syntax;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::notes::OWN_PREFIX;
pub use table::{PLACEMENTS, SETTINGS, VolumeSpec};

/// The prefix that marks a label's key among the names of settings.
const LABEL_PREFIX: &str = "label:";

/// How a setting of an existing volume changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutability {
    /// It cannot be changed.
    Fixed,
    /// By an update, atomically with the others that it names.
    InPlace,
    /// Only by this command, which moves data or keys.
    By(&'static str),
}

/// Which volumes take a setting from their source. Clones and sleeping volumes take all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inheritance {
    /// Every restore, and a standby in every round.
    Always,
    /// The setting refers to a cluster's own pools, zones or keys. A restore or a standby takes it only if its cluster
    /// has them.
    Placement,
}

/// Where the catalogue keeps a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Storage {
    /// In a field of the volume's record, which released commands of the catalogue write.
    Record,
    /// As the label `cairn.storage/NAME`, which every release keeps. New settings are stored so. Programs read it typed, through
    /// [`VolumeSpec::from_labels`].
    Label,
}

/// A setting's StorageClass parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parameter {
    /// The setting has no parameter.
    Absent,
    /// It is read when the volume is created.
    Immutable(&'static str),
    /// Like `Immutable`, but the setting has no flag, because only the CSI driver acts on it.
    ClassOnly(&'static str),
    /// A VolumeAttributesClass can change it.
    Mutable(&'static str),
}

impl Parameter {
    /// The parameter's name in a StorageClass.
    pub const fn name(self) -> Option<&'static str> {
        match self {
            Self::Absent => None,
            Self::Immutable(name) | Self::ClassOnly(name) | Self::Mutable(name) => Some(name),
        }
    }
}

/// A row of [`SETTINGS`].
#[derive(Debug)]
pub struct Setting {
    /// Its name in requests and backups, and that of its flag.
    pub name: &'static str,
    /// The help text: the setting's effect and its valid values.
    pub help: &'static str,
    /// The placeholder for its value.
    pub value_name: &'static str,
    /// The value of a new volume that does not name it; `None` if it must be named.
    pub default: Option<&'static str>,
    /// Whether and how the setting changes on an existing volume.
    pub mutability: Mutability,
    /// Which restores and standbys inherit the setting.
    pub inheritance: Inheritance,
    /// Where the catalogue stores the setting.
    pub storage: Storage,
    /// The setting's StorageClass parameter.
    pub parameter: Parameter,
    /// The names of the settings that must be given together with this one.
    pub needs: &'static [&'static str],
    /// Its value in a specification, as text.
    pub get: fn(&VolumeSpec) -> Option<String>,
    /// Parses a value into a specification. The error says what is allowed.
    pub set: fn(&mut VolumeSpec, &str) -> Result<(), String>,
    copy: fn(&mut VolumeSpec, &VolumeSpec),
}

impl Setting {
    /// Whether commands have a flag for it.
    pub const fn has_flag(&self) -> bool {
        !matches!(self.parameter, Parameter::ClassOnly(_))
    }

    /// Whether it is independent of where and how the volume's blocks are stored, so that one command of the catalogue can set it.
    pub const fn is_metadata(&self) -> bool {
        matches!(self.mutability, Mutability::InPlace) || matches!(self.storage, Storage::Label)
    }

    /// The key of its label, if it is kept as one.
    pub fn label(&self) -> Option<String> {
        (self.storage == Storage::Label).then(|| format!("{OWN_PREFIX}{}", self.name))
    }
}

impl VolumeSpec {
    /// The settings of a volume for which nothing was chosen.
    pub fn defaults() -> Self {
        Self::read_known(
            SETTINGS
                .iter()
                .filter_map(|setting| Some((setting.name, setting.default?))),
        )
    }

    /// Reads the settings of a request. The error names the first that is unknown or invalid.
    pub fn parse(texts: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Result<Self, String> {
        let mut spec = Self::default();
        for (name, text) in texts {
            spec.set(name.as_ref(), text.as_ref())?;
        }
        Ok(spec)
    }

    /// Reads stored settings, without those that only a later release understands.
    pub fn read_known(texts: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        let mut spec = Self::default();
        for (name, text) in texts {
            let _ = spec.set(name.as_ref(), text.as_ref());
        }
        spec
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        if let Some(key) = name
            .strip_prefix(LABEL_PREFIX)
            .filter(|key| !key.starts_with(OWN_PREFIX))
        {
            self.labels.insert(key.to_owned(), text.to_owned());
            return Ok(());
        }
        let Some(setting) = SETTINGS.iter().find(|setting| setting.name == name) else {
            let names: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
            return Err(format!(
                "'{name:.80}' is not a setting of a volume: choose from {} and {LABEL_PREFIX}KEY",
                names.join(", ")
            ));
        };
        (setting.set)(self, text).map_err(|rule| format!("{name} is '{text:.80}': {rule:.200}"))
    }

    /// The name and text of each setting and label that is set.
    pub fn texts(&self) -> impl Iterator<Item = (String, String)> {
        let settings = SETTINGS
            .iter()
            .filter_map(|setting| Some((setting.name.to_owned(), (setting.get)(self)?)));
        let labels = self.labels.iter();
        settings.chain(labels.map(|(key, value)| (format!("{LABEL_PREFIX}{key}"), value.clone())))
    }

    /// Whether no setting and no label is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// A copy with all labels, and only the settings that `keep` accepts.
    #[must_use]
    pub fn only(&self, keep: impl Fn(&Setting) -> bool) -> Self {
        let mut kept = Self {
            labels: self.labels.clone(),
            ..Self::default()
        };
        for setting in SETTINGS.iter().filter(|setting| keep(setting)) {
            (setting.copy)(&mut kept, self);
        }
        kept
    }

    /// Splits the settings into those that every restore and standby inherits, and the placement, which they inherit
    /// only if their cluster allows it.
    pub fn by_inheritance(&self) -> (Self, Self) {
        let placement = Self {
            labels: BTreeMap::new(),
            ..self.only(|setting| setting.inheritance == Inheritance::Placement)
        };
        (
            self.only(|setting| setting.inheritance == Inheritance::Always),
            placement,
        )
    }

    /// Fills in the settings and labels that are not set from `base`.
    #[must_use]
    pub fn or(mut self, base: &Self) -> Self {
        for setting in SETTINGS {
            if (setting.get)(&self).is_none() {
                (setting.copy)(&mut self, base);
            }
        }
        self.labels = base.labels.clone().into_iter().chain(self.labels).collect();
        self
    }

    /// Adds to a user's change that an IOPS or bandwidth limit which it names stops scaling with the volume's size.
    #[must_use]
    pub fn with_fixed_limits(self) -> Self {
        Self {
            iops_per_gib: self.iops_per_gib.or(self.iops.map(|_| None)),
            bandwidth_per_gib: self.bandwidth_per_gib.or(self.bandwidth.map(|_| None)),
            ..self
        }
    }

    /// The settings and labels that are set here and have another value in `present`.
    #[must_use]
    pub fn changes_from(&self, present: &Self) -> Self {
        let mut changes: Self = self.only(|setting| (setting.get)(self) != (setting.get)(present));
        changes
            .labels
            .retain(|key, value| present.labels.get(key).map_or("", String::as_str) != value);
        changes
    }

    /// Its labels together with those that hold settings. A default has an empty value, which removes the label.
    pub fn stored_labels(&self) -> BTreeMap<String, String> {
        let settings = SETTINGS.iter().filter_map(|setting| {
            let text: String = (setting.get)(self)?;
            let is_default: bool = Some(text.as_str()) == setting.default;
            Some((setting.label()?, if is_default { String::new() } else { text }))
        });
        self.labels.clone().into_iter().chain(settings).collect()
    }

    /// The reverse of [`Self::stored_labels`]. Cairn's other labels are left out.
    pub fn from_labels<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        let mut spec: Self = Self::defaults().only(|setting| setting.storage == Storage::Label);
        for (key, value) in labels {
            match key.strip_prefix(OWN_PREFIX) {
                None => drop(spec.labels.insert(key.clone(), value.clone())),
                Some(name) => {
                    let is_meant = |setting: &&Setting| setting.storage == Storage::Label && setting.name == name;
                    let _ = SETTINGS
                        .iter()
                        .find(is_meant)
                        .map(|setting| (setting.set)(&mut spec, value));
                }
            }
        }
        spec
    }
}

impl std::fmt::Display for VolumeSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all: Vec<String> = self.texts().map(|(name, text)| format!("{name} '{text}'")).collect();
        f.write_str(&all.join(", "))
    }
}
