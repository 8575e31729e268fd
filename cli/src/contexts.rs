//! The user's contexts, as in a kubeconfig: each cluster's engine addresses, and the user's credentials for it. They are stored in
//! `$CAIRN_CONFIG`, or else in `cairn/config.toml` under `$XDG_CONFIG_HOME` or `~/.config`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_tls::{Credentials, Paths, pem};
use serde::{Deserialize, Serialize};

use crate::error::{CliError, Kind};

/// One cluster's engine addresses, and the user's credentials for it.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct ContextRecord {
    /// Control addresses of its engines.
    pub(crate) engines: Vec<String>,
    /// The directory with the user's certificate and key, and the CA's certificate.
    pub(crate) identity: PathBuf,
}

/// The content of the configuration file.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Default, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context that commands use unless they name another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, ContextRecord>,
}

/// The path of the user's configuration file.
pub(crate) fn path() -> Result<PathBuf, CliError> {
    if let Some(path) = std::env::var_os("CAIRN_CONFIG") {
        return Ok(path.into());
    }
    let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let folder = folder.or_else(|| Some(std::env::home_dir()?.join(".config")));
    let folder = folder.ok_or_else(|| {
        let what = "cannot locate this user's configuration file";
        CliError::failed(what, "set HOME, or CAIRN_CONFIG to a file")
    })?;
    Ok(folder.join("cairn").join("config.toml"))
}

/// Loads the certificate, key and CA certificate in `folder`.
pub(crate) fn credentials(folder: &Path) -> Result<Credentials, CliError> {
    Credentials::load(Paths::in_folder(folder)).map_err(|error| {
        let remedy = "`cairn authority issue` makes the files, and `cairn login` takes them";
        CliError::failed(error.to_string(), remedy)
    })
}

/// Creates or replaces a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<(), CliError> {
    pem::write_private(path, text).map_err(|error| CliError::failed(error.to_string(), ""))
}

pub(crate) fn make_folder(folder: &Path) -> Result<(), CliError> {
    fs::create_dir_all(folder)
        .map_err(|error| CliError::failed(format!("cannot make {}: {error}", folder.display()), ""))
}

impl Contexts {
    /// Loads this user's contexts. A user without a home directory has none.
    pub(crate) fn of_user() -> Result<Self, CliError> {
        path().map_or_else(|_| Ok(Self::default()), |path| Self::load(&path))
    }

    /// Reads the file at `path`. A missing or inaccessible file means that there are no contexts.
    pub(crate) fn load(path: &Path) -> Result<Self, CliError> {
        use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let refuse = |reason: String| {
            let what = format!("cannot use {}: {reason}", path.display());
            CliError::new(Kind::Usage, what, "fix the file, or remove it and `cairn login` again")
        };
        match fs::read_to_string(path) {
            Ok(text) => toml::from_str(&text).map_err(|error| refuse(error.to_string())),
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied | NotADirectory) => Ok(Self::default()),
            Err(error) => Err(refuse(error.to_string())),
        }
    }

    pub(crate) fn save(&self, path: &Path) -> Result<(), CliError> {
        let text = toml::to_string(self)
            .map_err(|error| CliError::failed(format!("the contexts cannot be written: {error}"), ""))?;
        write_private(path, &text)
    }

    /// The context that has one of `engines`. A user may have several roles in one cluster, so the current context is
    /// tried first.
    fn name_with_engine(&self, engines: &[String]) -> Option<&str> {
        let current = self.current.as_ref().and_then(|name| self.contexts.get_key_value(name));
        let mut contexts = current.into_iter().chain(&self.contexts);
        let (name, _) = contexts.find(|(_, context)| context.engines.iter().any(|engine| engines.contains(engine)))?;
        Some(name)
    }

    /// The context called `name`, else the one that has one of `engines`. If neither is given, the current context.
    pub(crate) fn in_use(&self, name: Option<&str>, engines: &[String]) -> Result<Option<&ContextRecord>, CliError> {
        self.name_in_use(name, engines).map(|name| self.named(name)).transpose()
    }

    fn name_in_use<'a>(&'a self, name: Option<&'a str>, engines: &[String]) -> Option<&'a str> {
        match name {
            None if !engines.is_empty() => self.name_with_engine(engines),
            name => name.or(self.current.as_deref()),
        }
    }

    /// Adds engines to the context that is [in use](Self::in_use). Returns whether any was new.
    pub(crate) fn learn(&mut self, name: Option<&str>, named: &[String], engines: &[String]) -> bool {
        let used: Option<String> = self.name_in_use(name, named).map(str::to_owned);
        let Some(context) = used.and_then(|used| self.contexts.get_mut(&used)) else {
            return false;
        };
        let new: Vec<String> = Vec::from_iter(engines.iter().filter(|one| !context.engines.contains(one)).cloned());
        context.engines.extend_from_slice(&new);
        !new.is_empty()
    }

    pub(crate) fn named(&self, name: &str) -> Result<&ContextRecord, CliError> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = if known.is_empty() {
                "none".to_owned()
            } else {
                known.join(", ")
            };
            CliError::new(
                Kind::NotFound,
                format!("there is no context '{name}': there are {known}"),
                "`cairn login NAME` makes one",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_the_context_in_use_learns_new_engines() {
        let record = |engine: &str| ContextRecord {
            engines: vec![engine.to_owned()],
            identity: PathBuf::new(),
        };
        let mut known: Contexts = Contexts {
            current: None,
            contexts: BTreeMap::from([("prod".to_owned(), record("b")), ("test".to_owned(), record("x"))]),
        };
        let members: [String; 3] = ["a", "b", "c"].map(str::to_owned);
        let mut learn = |name: Option<&str>| known.learn(name, &members, &members);
        assert!(learn(None) && !learn(None));
        assert_eq!(known.contexts["prod"].engines, ["b", "a", "c"]);
        assert_eq!(known.contexts["test"].engines, ["x"]);
        assert!(known.learn(Some("test"), &members, &["y".to_owned()]));
        assert_eq!(known.contexts["prod"].engines, ["b", "a", "c"]);
        assert_eq!(known.contexts["test"].engines, ["x", "y"]);
        known.contexts.insert("twin".to_owned(), known.contexts["test"].clone());
        assert!(known.learn(Some("twin"), &[], &["z".to_owned()]));
        assert_eq!(known.contexts["test"].engines, ["x", "y"]);
    }

    #[test]
    fn of_two_contexts_with_an_engine_the_current_one_is_used() {
        let engines: [String; 1] = ["a".to_owned()];
        let record: ContextRecord = ContextRecord {
            engines: engines.to_vec(),
            identity: PathBuf::new(),
        };
        let known: Contexts = Contexts {
            current: Some("viewer".to_owned()),
            contexts: BTreeMap::from([("admin".to_owned(), record.clone()), ("viewer".to_owned(), record)]),
        };
        assert_eq!(known.name_in_use(None, &engines), Some("viewer"));
    }

    #[test]
    fn contexts_come_back_as_they_were_saved_and_are_for_their_owner_only() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());
        let record = ContextRecord {
            engines: vec!["10.0.0.1:7400".to_owned()],
            identity: "/home/x/.config/cairn/prod".into(),
        };
        let contexts = Contexts {
            current: Some("prod".to_owned()),
            contexts: BTreeMap::from([("prod".to_owned(), record.clone())]),
        };
        contexts.save(&path).unwrap();
        assert_eq!(Contexts::load(&path).unwrap(), contexts);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(contexts.in_use(None, &[]).unwrap(), Some(&record));
        let error = contexts.in_use(Some("lab"), &[]).unwrap_err();
        assert_eq!(
            (error.kind, error.what.contains("there are prod")),
            (Kind::NotFound, true)
        );
        assert_eq!(contexts.in_use(None, &["lab:7400".to_owned()]).unwrap(), None);
        assert_eq!(contexts.in_use(None, &record.engines).unwrap(), Some(&record));
        assert_eq!(Contexts::default().in_use(None, &[]).unwrap(), None);
        fs::write(&path, "currant = 1\n").unwrap();
        assert!(Contexts::load(&path).unwrap_err().what.contains("currant"));
    }
}
