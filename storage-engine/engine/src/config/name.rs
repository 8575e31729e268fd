//! Which name a node runs under.
//!
//! The package's unit passes the host name, which DHCP or a provider may change at any boot. A node that took it would no longer match its
//! certificate, and its peers would refuse it. So a member of a cluster keeps the name that it has stored, unless its new name is
//! deliberate: its certificate has that name, or it has no certificate and its configuration file has that name.
//!
//! The name has a file of its own, because earlier releases refuse a `node.toml` with other keys. Until that exists, the certificate has it.

use std::fs;
use std::io;
use std::path::Path;

use cairn_catalogue::names::{NODE_RULE, is_node_name};
use cairn_tls::{Identity, Role, pem};

use super::check::own_certificates;
use super::value::invalid;
use super::{Config, ConfigError, FileConfig, Overrides};
use crate::files::replace_file;

const FILE: &str = "name";

/// Decides the node's name, and stores it in `file`, which already has the `overrides`. `written` is the name from the
/// configuration file. Returns the requested name if the node keeps another one.
pub(super) fn settle(
    file: &mut FileConfig,
    written: Option<&str>,
    overrides: &Overrides,
) -> Result<Option<String>, ConfigError> {
    // Host names are case-insensitive.
    let passed: Option<String> = overrides.name.as_deref().map(str::to_ascii_lowercase);
    let Some(wanted) = passed.clone().or_else(|| written.map(str::to_owned)) else {
        return Ok(None);
    };
    let kept: Option<String> = kept(file, &wanted, written).filter(|kept| !overrides.is_enrolling && *kept != wanted);
    if kept.is_none() && passed.is_some() && !is_node_name(&wanted) {
        return Err(invalid("CAIRN_NODE_NAME or --name", wanted, NODE_RULE));
    }
    file.name = kept.clone().or_else(|| Some(wanted.clone()));
    Ok(kept.and(Some(wanted)))
}

/// The stored name of a cluster member, unless the change to `wanted` is deliberate.
fn kept(file: &FileConfig, wanted: &str, written: Option<&str>) -> Option<String> {
    let data_dir: &Path = file.data_dir.as_deref()?;
    let node: toml::Table = fs::read_to_string(data_dir.join("node.toml")).ok()?.parse().ok()?;
    node.get("cluster_id")?;
    let stored: Option<String> = fs::read_to_string(data_dir.join(FILE))
        .ok()
        .map(|text| text.trim().to_owned());
    let tls = own_certificates(file.tls.clone(), data_dir, wanted);
    let certified: Option<String> = tls.as_ref().and_then(|tls| {
        let identity: Identity = Identity::of(pem::certificates(&tls.paths.certificate).ok()?.first()?).ok()?;
        (identity.role == Role::Engine).then_some(identity.name)
    });
    let deliberate: Option<&str> = if tls.is_some() { certified.as_deref() } else { written };
    if deliberate == Some(wanted) {
        return None;
    }
    let is_passed: bool = written != Some(wanted);
    stored
        .or(certified.filter(|_| is_passed))
        .filter(|name| is_node_name(name))
}

impl Config {
    /// A warning if the node has kept its stored name instead of the one that was passed to it.
    pub(crate) fn name_warning(&self) -> Option<String> {
        let (name, other): (&str, &str) = (&self.name, self.refused_name.as_deref()?);
        let remedy: &str = if self.tls.is_some() {
            "give it a certificate for that name"
        } else {
            "write that `name` in its configuration"
        };
        Some(format!(
            "this node keeps its name {name}, and does not take {other:?}: to rename it, {remedy}"
        ))
    }

    /// Stores the node's name for the next start.
    pub(crate) fn store_name(&self) -> io::Result<()> {
        let path = self.data_dir.join(FILE);
        if fs::read_to_string(&path).is_ok_and(|stored| stored.trim() == self.name) {
            return Ok(());
        }
        replace_file(&path, &format!("{}\n", self.name))
    }
}

#[cfg(test)]
mod tests {
    use cairn_tls::{Authority, Paths};

    use super::*;
    use crate::fakes::certify;
    use crate::tests::assert_fails;

    #[test]
    fn a_member_is_renamed_only_by_its_certificate_or_else_its_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let start = |written: &str, host: Option<&str>| {
            let text = format!("name = {written:?}\ndata_dir = {:?}", folder.path());
            let overrides = Overrides {
                name: host.map(str::to_owned),
                ..Overrides::default()
            };
            let config = Config::parse(Path::new("engine.toml"), &text, &overrides)?;
            config.store_name().unwrap();
            Ok::<_, ConfigError>(config.name)
        };
        assert_fails(start("x", Some("my_host")), "CAIRN_NODE_NAME");
        assert_eq!(start("x", Some("first")).unwrap(), "first");
        assert_eq!(start("x", Some("Storage01")).unwrap(), "storage01");

        fs::write(folder.path().join("node.toml"), "cluster_id = '1'").unwrap();
        assert_eq!(start("x", Some("dhcp-17")).unwrap(), "storage01");
        assert_eq!(start("x", Some("my_host")).unwrap(), "storage01");
        assert_eq!(start("b", Some("b")).unwrap(), "b");

        let (authority, _) = Authority::create("prod").unwrap();
        let paths = Paths::in_folder(&folder.path().join("tls"));
        certify(&authority, "prod/engine/b", 1, &paths);
        assert_eq!(start("c", None).unwrap(), "b");
        fs::remove_file(folder.path().join(FILE)).unwrap();
        assert_eq!(start("x", Some("c")).unwrap(), "b");
        certify(&authority, "prod/engine/c", 1, &paths);
        assert_eq!(start("x", Some("c")).unwrap(), "c");
    }
}
