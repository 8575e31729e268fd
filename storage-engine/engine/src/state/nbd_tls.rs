//! TLS for NBD clients: the files of `[nbd.tls]`, reloaded when they change. Established connections are not affected.

use std::sync::{Mutex, PoisonError};

use anyhow::ensure;
use cairn_nbd::{TlsConfigError, TlsFiles, TlsPolicy, TlsServer};
use cairn_tls::{Validity, Watched, pem};

use crate::config::TlsConfig;

/// `None` without TLS.
#[derive(Debug)]
pub struct NbdTls(Option<(TlsConfig, Mutex<Watched<Loaded>>)>);

#[derive(Clone, Debug)]
struct Loaded {
    policy: TlsPolicy,
    /// `None` if the dates cannot be read.
    validity: Option<Validity>,
}

impl NbdTls {
    /// Reads the files.
    ///
    /// # Errors
    /// Which cannot be used, and why.
    pub fn load(config: Option<TlsConfig>) -> Result<Self, TlsConfigError> {
        let Some(config) = config else { return Ok(Self(None)) };
        let files = [&config.certificate, &config.key].into_iter().chain(&config.client_ca);
        let loaded: Watched<Loaded> = Watched::load(files.cloned().collect(), || read(&config))?;
        Ok(Self(Some((config, Mutex::new(loaded)))))
    }

    /// What counts for the next client.
    pub(crate) fn policy(&self) -> TlsPolicy {
        self.current().map_or(TlsPolicy::Off, |loaded| loaded.policy)
    }

    /// When the certificate that clients are shown expires.
    pub(crate) fn ends_unix_s(&self) -> Option<i64> {
        Some(self.current()?.validity?.ends_unix_s)
    }

    /// Files that cannot be used leave those before them in force, and so does a certificate that is not valid now while they are.
    fn current(&self) -> Option<Loaded> {
        let (config, watched) = self.0.as_ref()?;
        let mut watched = watched.lock().unwrap_or_else(PoisonError::into_inner);
        let is_valid = |loaded: &Loaded| loaded.validity.is_some_and(Validity::holds_now);
        let was_valid: bool = is_valid(watched.last());
        let renewed: &Loaded = watched.get(|| {
            let renewed: Loaded = read(config)?;
            let file = config.certificate.display();
            ensure!(
                is_valid(&renewed) || !was_valid,
                "{file} is not valid by this machine's clock"
            );
            tracing::info!("reloaded the certificate for NBD clients");
            Ok(renewed)
        });
        Some(renewed.clone())
    }
}

fn read(config: &TlsConfig) -> Result<Loaded, TlsConfigError> {
    let server = TlsServer::load(&TlsFiles {
        certificate: config.certificate.clone(),
        key: config.key.clone(),
        client_ca: config.client_ca.clone(),
    })?;
    let validity: Option<Validity> = pem::certificates(&config.certificate)?.first().and_then(Validity::of);
    if let Some(validity) = validity {
        validity.warn_of_end(&config.certificate.display());
    }
    let policy: TlsPolicy = if config.required {
        TlsPolicy::Required(server)
    } else {
        TlsPolicy::Optional(server)
    };
    Ok(Loaded { policy, validity })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_tls::{Authority, Paths};

    use super::*;

    #[test]
    fn the_certificate_in_use_is_reported_and_an_expired_one_does_not_replace_it() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::in_folder(folder.path());
        let (authority, _) = Authority::create("prod").unwrap();
        let issue = |days: u32| {
            let issued = authority.issue(&"prod/engine/a".parse().unwrap(), days).unwrap();
            paths
                .write(&issued.certificate, &issued.key, authority.certificate())
                .unwrap();
            let chain = pem::certificates(&paths.certificate).unwrap();
            Validity::of(&chain[0]).map(|validity| validity.ends_unix_s)
        };
        let first = issue(3);
        let tls = NbdTls::load(Some(TlsConfig {
            certificate: paths.certificate.clone(),
            key: paths.key.clone(),
            client_ca: None,
            required: true,
        }))
        .unwrap();
        let after_a_poll = || {
            std::thread::sleep(Duration::from_millis(1100));
            tls.ends_unix_s()
        };
        issue(0);
        assert_eq!(after_a_poll(), first);
        let renewed = issue(90);
        assert_eq!(after_a_poll(), renewed);
    }
}
