//! `cairn-engine --check`: finds what would prevent a start, without starting. It writes nothing and keeps no lock, so it can run beside a
//! live engine. Only if no engine runs does it briefly bind the listeners' ports.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;

use cairn_api::ids::DiskId;
use cairn_reactor::disk;
use cairn_tls::{Credentials, Identity, Role};
use nix::fcntl::{Flock, FlockArg};

use crate::config::Config;
use crate::disks::DiskLabel;
use crate::identity;
use crate::keys::KeyFile;
use crate::state::nbd_tls::NbdTls;

/// Everything that would stop an engine with this configuration, or one of its disks, each with what to do.
pub fn problems(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    if let Err(error) = cairn_reactor::probe() {
        problems.push(error.to_string());
    }
    if let Err(error) = NbdTls::load(config.nbd.tls.clone()) {
        problems.push(format!("[nbd.tls] cannot be used: {error}"));
    }
    if let Some(tls) = &config.tls
        && let Err(error) = Credentials::load(tls.paths.clone())
    {
        problems.push(error.to_string());
    }
    problems.extend(config.replication_address().err().map(|error| error.to_string()));
    let token = config.metrics_token_file.as_deref().map(cairn_tls::pem::text);
    problems.extend(
        token
            .and_then(Result::err)
            .map(|error| format!("metrics.token_file: {error}")),
    );
    problems.extend(keys(config));
    problems.extend(disks(config));
    if !is_running(&config.data_dir) {
        problems.extend(ports(config));
    }
    problems
}

/// Problems with this configuration that would not prevent a start.
pub fn warnings(config: &Config) -> Vec<String> {
    let portal = config.portal_address().err();
    let portal: Option<String> = portal.map(|error| format!("this engine would serve no iSCSI: {error}"));
    portal
        .into_iter()
        .chain(foreign_certificate(config))
        .chain(config.name_warning())
        .collect()
}

/// Warns if the certificate does not name this engine. Peers would refuse it, but a single engine would still work.
fn foreign_certificate(config: &Config) -> Option<String> {
    let paths = &config.tls.as_ref()?.paths;
    let identity: Identity = Credentials::load(paths.clone()).ok()?.current().identity.clone();
    (identity.role != Role::Engine || identity.name != config.name).then(|| {
        format!(
            "other engines would refuse this one: {} is the certificate of {identity}. Issue one for engine/{}, or correct `name`",
            paths.certificate.display(),
            config.name
        )
    })
}

/// Checks the file of master keys, and Vault's token and CA files.
fn keys(config: &Config) -> Vec<String> {
    let Some(encryption) = &config.encryption else {
        return Vec::new();
    };
    let file = encryption.file.iter().cloned().map(KeyFile::new);
    let in_file = file.filter_map(|file| file.check(&encryption.key_name).err().map(|error| error.to_string()));
    let vault = encryption.vault.iter();
    let named = vault.flat_map(|vault| std::iter::once(&vault.token_file).chain(&vault.ca));
    let missing = named.filter_map(|path| {
        let error = File::open(path).err()?;
        Some(format!("{}: {error}: Vault cannot be asked without it", path.display()))
    });
    in_file.chain(missing).collect()
}

/// Finds configured disks that are not formatted, or that belong to another node.
fn disks(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    let mut labels = Vec::new();
    for disk in &config.disks {
        match disk::inspect(&disk.path) {
            Ok(superblock) => labels.push((disk.path.clone(), DiskLabel::of(&superblock))),
            Err(error) => problems.push(error.to_string()),
        }
    }
    let path_of = |wanted: DiskId| {
        let found = labels.iter().find(|(_, label)| label.disk == wanted);
        found.map_or_else(|| wanted.to_string(), |(path, _)| path.display().to_string())
    };
    let known = identity::load(&config.data_dir).and_then(|stored| identity::choose(stored, &labels));
    match known {
        Ok((_, strangers)) => {
            let refused = strangers.iter();
            problems.extend(refused.map(|stranger| format!("disk {}: {}", path_of(stranger.disk), stranger.reason)));
        }
        Err(error) => problems.push(error.to_string()),
    }
    problems
}

/// Whether a running engine has locked the data directory.
fn is_running(data_dir: &Path) -> bool {
    let lock = File::open(data_dir.join(identity::LOCK_FILE));
    lock.is_ok_and(|lock| Flock::lock(lock, FlockArg::LockSharedNonblock).is_err())
}

fn ports(config: &Config) -> Vec<String> {
    let tried = config.listeners().into_iter().filter_map(|(listener, address)| {
        let error = TcpListener::bind(address).err()?;
        Some(format!("cannot listen on {address} (`{}`): {error}", listener.key()))
    });
    tried.collect()
}
