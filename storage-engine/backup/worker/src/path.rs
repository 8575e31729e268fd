//! Backup paths: `TARGET[/VOLUME[@NAME]]`.

use std::fmt;
use std::str::FromStr;

use cairn_backup_core::format::{BackupId, check_name};
use cairn_backup_core::{Error, Filter, Repository, Result};

/// A path of the form `TARGET[/VOLUME[@NAME]]`, which selects backups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupPath {
    /// The target's name.
    pub target: String,
    /// The volume's name.
    pub volume: Option<String>,
    /// The backup's name.
    pub name: Option<String>,
}

impl BackupPath {
    /// The backup that the path names, or the volume's newest if the path has no backup name.
    pub fn find(&self, repository: &Repository) -> Result<BackupId> {
        self.choose(repository, &Filter::default())
    }

    /// Like [`Self::find`], among the backups that match a filter.
    pub fn choose(&self, repository: &Repository, filter: &Filter) -> Result<BackupId> {
        repository.choose(self.named_volume()?, &self.narrow(filter))
    }

    /// The volume's name. Fails if the path has none.
    pub fn named_volume(&self) -> Result<&str> {
        self.volume
            .as_deref()
            .ok_or_else(|| Error::Invalid(format!("'{self}' names no volume: write TARGET/VOLUME[@NAME]")))
    }

    /// Adds the path's backup name to a filter.
    pub fn narrow(&self, filter: &Filter) -> Filter {
        Filter {
            name: self.name.clone(),
            ..filter.clone()
        }
    }
}

impl FromStr for BackupPath {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let checked = |what: &str, name: &str| check_name(what, name).map(|()| name.to_owned());
        let (target, rest) = text.split_once('/').unwrap_or((text, ""));
        let mut parts = rest.splitn(2, '@').filter(|_| !rest.is_empty());
        Ok(Self {
            target: checked("target", target)?,
            volume: parts.next().map(|volume| checked("volume", volume)).transpose()?,
            name: parts.next().map(|name| checked("backup", name)).transpose()?,
        })
    }
}

impl fmt::Display for BackupPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.target)?;
        self.volume
            .iter()
            .try_for_each(|volume| write!(formatter, "/{volume}"))?;
        self.name.iter().try_for_each(|name| write!(formatter, "@{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_reads_as_it_is_written_and_leads_out_of_no_folder() {
        for text in ["s3", "s3/data", "s3/data@monday"] {
            assert_eq!(text.parse::<BackupPath>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "/data",
            "s3/@a",
            "s3/data@",
            "s3/a/b",
            "../x",
            "s3/..",
            "s3/a@b@c",
            "data@monday",
        ] {
            assert!(text.parse::<BackupPath>().is_err(), "{text}");
        }
    }
}
