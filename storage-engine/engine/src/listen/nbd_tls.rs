//! TLS for NBD clients: the files of `[nbd.tls]`, reloaded when they change. Established connections are not affected.

use cairn_nbd::{TlsConfigError, TlsFiles, TlsPolicy, TlsServer};
use cairn_tls::Watched;

use crate::config::TlsConfig;

/// `None` without TLS.
#[derive(Debug)]
pub struct NbdTls(Option<(TlsConfig, Watched<TlsPolicy>)>);

impl NbdTls {
    /// Reads the files.
    ///
    /// # Errors
    /// Which cannot be used, and why.
    pub fn load(config: Option<TlsConfig>) -> Result<Self, TlsConfigError> {
        let Some(config) = config else { return Ok(Self(None)) };
        let files = [&config.certificate, &config.key].into_iter().chain(&config.client_ca);
        let policy = Watched::load(files.cloned().collect(), || read(&config))?;
        Ok(Self(Some((config, policy))))
    }

    /// What counts for the next client. Files that cannot be used leave those before them in force.
    pub(super) fn policy(&mut self) -> TlsPolicy {
        let Some((config, policy)) = &mut self.0 else {
            return TlsPolicy::Off;
        };
        let renewed = policy.get(|| {
            let renewed = read(config)?;
            tracing::info!("reloaded the certificate for NBD clients");
            Ok::<_, TlsConfigError>(renewed)
        });
        renewed.clone()
    }
}

fn read(config: &TlsConfig) -> Result<TlsPolicy, TlsConfigError> {
    let server = TlsServer::load(&TlsFiles {
        certificate: config.certificate.clone(),
        key: config.key.clone(),
        client_ca: config.client_ca.clone(),
    })?;
    Ok(if config.required {
        TlsPolicy::Required(server)
    } else {
        TlsPolicy::Optional(server)
    })
}
