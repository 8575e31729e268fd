//! TLS for NBD clients: the files of `[nbd.tls]`, reloaded when they change. Established connections are not affected.
//!
//! A CA may serve several clusters and other purposes, so its signature alone admits nobody: see [`ClientNames`].

use std::sync::Mutex;

use anyhow::ensure;
use cairn_nbd::{TlsConfigError, TlsFiles, TlsPolicy, TlsServer};
use cairn_tls::{Credentials, Identity, IdentityError, Validity, Watched, pem};

use crate::config::TlsConfig;
use crate::mutex::locked;

/// The TLS settings of the NBD listener, with the loaded files. It is empty if TLS is off.
#[derive(Debug)]
pub struct NbdTls(Option<(TlsConfig, Mutex<Watched<Loaded>>)>);

#[derive(Clone, Debug)]
struct Loaded {
    policy: TlsPolicy,
    /// The certificate's validity period; `None` if its dates cannot be read.
    validity: Option<Validity>,
    /// The cluster that the server's certificate names.
    cluster: Option<String>,
}

/// Which names in client certificates are accepted. By default none is.
#[derive(Debug, Default)]
pub(crate) struct ClientNames {
    /// `None` if no certificate of this engine says which cluster it is in.
    cluster: Option<String>,
    allows_unnamed: bool,
}

/// Why an NBD client may not name an export.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ClientRefusal {
    #[error("without a client certificate, only root and the engine's user may connect over TCP: use nbd.socket")]
    NoCertificate,
    #[error("{0} is not of cluster {1}")]
    OtherCluster(Identity, String),
    #[error(
        "{0} is refused, because this engine does not know its cluster's name: configure [tls], or give [nbd.tls] a \
         certificate with a URI like spiffe://CLUSTER/engine/NAME"
    )]
    UnknownCluster(Identity),
    #[error(
        "the client's certificate has no name: issue one with `cairn authority issue volume/NAME`, or set \
         `allow_unnamed_clients` in [nbd.tls]"
    )]
    Unnamed,
    #[error(transparent)]
    Invalid(IdentityError),
}

impl ClientNames {
    /// Accepts or refuses the identity in a client's certificate. `None` is a client without a name, which may use all
    /// volumes.
    pub(crate) fn admit(&self, named: Result<Identity, IdentityError>) -> Result<Option<Identity>, ClientRefusal> {
        match (named, &self.cluster) {
            (Ok(identity), Some(own)) if identity.cluster == *own => Ok(Some(identity)),
            (Ok(identity), Some(own)) => Err(ClientRefusal::OtherCluster(identity, own.clone())),
            (Ok(identity), None) => Err(ClientRefusal::UnknownCluster(identity)),
            (Err(IdentityError::Nobody(0)), _) if self.allows_unnamed => Ok(None),
            (Err(IdentityError::Nobody(0)), _) => Err(ClientRefusal::Unnamed),
            (Err(error), _) => Err(ClientRefusal::Invalid(error)),
        }
    }
}

impl NbdTls {
    /// Loads the certificate, key and client CA.
    pub fn load(config: Option<TlsConfig>) -> Result<Self, TlsConfigError> {
        let Some(config) = config else { return Ok(Self(None)) };
        let files = [&config.certificate, &config.key].into_iter().chain(&config.client_ca);
        let loaded: Watched<Loaded> = Watched::load(files.cloned().collect(), || read(&config))?;
        Ok(Self(Some((config, Mutex::new(loaded)))))
    }

    /// The TLS policy for the next client, from the current files.
    pub(crate) fn policy(&self) -> TlsPolicy {
        self.current().map_or(TlsPolicy::Off, |loaded| loaded.policy)
    }

    /// The names that the next client may have. The cluster is that of the engine's `own` certificate, or else of the server's.
    pub(crate) fn client_names(&self, own: Option<&Credentials>) -> ClientNames {
        let cluster: Option<String> = own.map(|own| own.current().identity.cluster.clone());
        ClientNames {
            cluster: cluster.or_else(|| self.current()?.cluster),
            allows_unnamed: self.0.as_ref().is_some_and(|(config, _)| config.allow_unnamed_clients),
        }
    }

    /// When the certificate that clients are shown expires.
    pub(crate) fn ends_unix_s(&self) -> Option<i64> {
        Some(self.current()?.validity?.ends_unix_s)
    }

    /// Reloads the files if they have changed. The previous ones stay in force if the new ones are unusable, or would
    /// replace a valid certificate with an invalid one.
    fn current(&self) -> Option<Loaded> {
        let (config, watched) = self.0.as_ref()?;
        let mut watched = locked(watched);
        let is_valid = |loaded: &Loaded| loaded.validity.is_some_and(Validity::is_valid_now);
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
    let chain = pem::certificates(&config.certificate)?;
    let cluster: Option<String> = chain.first().and_then(|own| Some(Identity::of(own).ok()?.cluster));
    let validity: Option<Validity> = chain.first().and_then(Validity::of);
    if let Some(validity) = validity {
        validity.warn_if_expiring(&config.certificate.display());
    }
    let policy: TlsPolicy = if config.required {
        TlsPolicy::Required(server)
    } else {
        TlsPolicy::Optional(server)
    };
    Ok(Loaded {
        policy,
        validity,
        cluster,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_tls::{Authority, Paths};

    use super::*;
    use crate::fakes::certify;

    #[test]
    fn a_client_must_name_this_cluster_or_be_allowed_to_name_nothing() {
        let own: Identity = "prod/volume/data".parse().unwrap();
        for allows_unnamed in [false, true] {
            let mut names = ClientNames {
                cluster: Some("prod".to_owned()),
                allows_unnamed,
            };
            assert_eq!(names.admit(Ok(own.clone())), Ok(Some(own.clone())));
            let unnamed = names.admit(Err(IdentityError::Nobody(0)));
            assert_eq!(unnamed.ok(), allows_unnamed.then_some(None));
            for named in [
                "staging/administrator/x".parse::<Identity>(),
                "prod/volumes/data".parse::<Identity>(),
                Err(IdentityError::Nobody(2)),
                Err(IdentityError::Damaged("cut off".to_owned())),
            ] {
                assert!(names.admit(named.clone()).is_err(), "{named:?}");
            }
            names.cluster = None;
            assert!(names.admit(Ok(own.clone())).is_err(), "no cluster to compare with");
        }
    }

    #[test]
    fn the_certificate_in_use_is_reported_and_an_expired_one_does_not_replace_it() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::in_folder(folder.path());
        let (authority, _) = Authority::create("prod").unwrap();
        let issue = |days: u32| {
            certify(&authority, "prod/engine/a", days, &paths);
            let chain = pem::certificates(&paths.certificate).unwrap();
            Validity::of(&chain[0]).map(|validity| validity.ends_unix_s)
        };
        let first = issue(3);
        let tls = NbdTls::load(Some(TlsConfig {
            certificate: paths.certificate.clone(),
            key: paths.key.clone(),
            client_ca: None,
            allow_unnamed_clients: false,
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
