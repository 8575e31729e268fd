//! A process's certificate, key and trusted CAs. They are reloaded when the files change, so renewal does not interrupt connections.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    SupportedCipherSuite,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use time::OffsetDateTime;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::dates::{self, time_of};
use crate::identity::{Identity, IdentityError, Role};
use crate::pem::{self, PemError};
use crate::validity::Validity;
use crate::watched::Watched;

/// The ALPN protocol ids of control connections (HTTP/2) and of data links between engines.
const PROTOCOL: &[u8] = b"h2";
const LINK_PROTOCOL: &[u8] = b"cairn-link";

/// The paths of a process's TLS files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Paths {
    /// The PEM file with this process's certificate, followed by any intermediate CAs.
    pub certificate: PathBuf,
    /// The PEM file with the certificate's private key.
    pub key: PathBuf,
    /// The PEM file with the CAs that are trusted for peers' certificates.
    pub authority: PathBuf,
}

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] PemError),
    /// The certificate has no valid identity.
    #[error("{}: {source}", file.display())]
    Identity {
        /// The certificate's file.
        file: PathBuf,
        /// Why the identity cannot be read.
        source: IdentityError,
    },
    /// The certificate and the key cannot be used together.
    #[error("{} and {} cannot be used together: {source}", certificate.display(), key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The error from rustls.
        source: rustls::Error,
    },
    /// The certificate is expired or not yet valid, so peers would reject it.
    #[error(
        "{} is valid from {begins} to {ends}, and this machine's clock says {now}: set the clock, or renew the certificate",
        file.display()
    )]
    Untimely {
        /// The certificate's file.
        file: PathBuf,
        /// The start of the certificate's validity.
        begins: OffsetDateTime,
        /// The end of the certificate's validity.
        ends: OffsetDateTime,
        /// The current time on this machine's clock.
        now: OffsetDateTime,
    },
    /// The trusted CA certificates cannot be used.
    #[error("{} cannot be used to check others: {reason}", file.display())]
    Authority {
        /// The file of CA certificates.
        file: PathBuf,
        /// Why the CA certificates were rejected.
        reason: String,
    },
}

/// The identity and the TLS configurations that were built from one version of the credential files.
#[derive(Debug)]
pub struct Current {
    /// The identity in this process's certificate.
    pub identity: Identity,
    /// When this process's certificate becomes valid, in seconds since 1970.
    pub begins_unix_s: i64,
    /// When this process's certificate expires, in seconds since 1970.
    pub ends_unix_s: i64,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) link_server: Arc<ServerConfig>,
    pub(crate) scrape_server: Arc<ServerConfig>,
    link_client: ClientConfig,
    engines: Engines,
}

/// A process's certificate, key and trusted CAs, which are reloaded when their files change.
#[derive(Debug)]
pub struct Credentials {
    paths: Paths,
    current: Mutex<Watched<Arc<Current>>>,
}

impl Paths {
    /// The files as `cairn authority issue` and `cairn login` name them.
    pub fn in_folder(folder: &Path) -> Self {
        Self {
            certificate: folder.join("certificate.pem"),
            key: folder.join("key.pem"),
            authority: folder.join("authority.pem"),
        }
    }

    /// Writes the three files, and creates their folder. The key comes first: an engine that reloads in between finds a
    /// mismatched pair, and keeps its current one.
    pub fn write(&self, certificate: &str, key: &str, authority: &str) -> io::Result<()> {
        if let Some(folder) = self.key.parent() {
            let made = fs::create_dir_all(folder);
            made.map_err(|error| io::Error::new(error.kind(), format!("cannot make {}: {error}", folder.display())))?;
        }
        pem::write_all_private(&[
            (&self.key, key),
            (&self.authority, authority),
            (&self.certificate, certificate),
        ])
    }
}

impl Credentials {
    /// Reads and checks the files.
    pub fn load(paths: Paths) -> Result<Self, CredentialsError> {
        let files = [&paths.certificate, &paths.key, &paths.authority].map(Clone::clone);
        let current = Watched::load(files.into(), || Current::load(&paths).map(Arc::new))?;
        Ok(Self {
            paths,
            current: Mutex::new(current),
        })
    }

    /// The credentials for the next connection. The previous ones stay in use if the new files are unusable, or if the
    /// new certificate is outside its validity period while the previous one is not, since its issuer's clock may be
    /// wrong.
    pub fn current(&self) -> Arc<Current> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let before = Arc::clone(current.last());
        let renewed = current.get(|| {
            let renewed = Current::load(&self.paths)?;
            let now = OffsetDateTime::now_utc();
            if before.validity().is_valid_now() && !renewed.validity().is_valid_now() {
                return Err(CredentialsError::Untimely {
                    file: self.paths.certificate.clone(),
                    begins: time_of(renewed.begins_unix_s),
                    ends: time_of(renewed.ends_unix_s),
                    now,
                });
            }
            tracing::info!(identity = %renewed.identity, "reloaded the certificate");
            Ok::<_, CredentialsError>(Arc::new(renewed))
        });
        Arc::clone(renewed)
    }
}

impl Current {
    fn load(paths: &Paths) -> Result<Self, CredentialsError> {
        let chain = pem::certificates(&paths.certificate)?;
        let key = pem::private_key(&paths.key)?;
        let (identity, begins_unix_s, ends_unix_s) = own(&chain).map_err(|source| CredentialsError::Identity {
            file: paths.certificate.clone(),
            source,
        })?;
        let refuse = |reason: String| CredentialsError::Authority {
            file: paths.authority.clone(),
            reason,
        };
        let mut roots = RootCertStore::empty();
        for authority in pem::certificates(&paths.authority)? {
            roots.add(authority).map_err(|error| refuse(error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(provider());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| refuse(error.to_string()))?;
        let engines = Engines {
            trust: Trust::Authorities(roots),
            cluster: Some(identity.cluster.clone()),
            node: None,
            provider: Arc::clone(&provider),
        };
        let mismatch = |source| CredentialsError::Mismatch {
            certificate: paths.certificate.clone(),
            key: paths.key.clone(),
            source,
        };
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(mismatch)?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(mismatch)?;
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        // Disable session resumption, so that a returning client's certificate is checked again: it may have expired.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut link_server = server.clone();
        link_server.alpn_protocols = vec![LINK_PROTOCOL.to_vec()];
        // A disk's thread takes over the session keys and encrypts records itself, which avoids rustls's copies.
        link_server.enable_secret_extraction = true;
        let scrape_server = scrape_server(chain.clone(), key.clone_key()).map_err(mismatch)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(mismatch)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(engines.clone()))
            .with_client_auth_cert(chain, key)
            .map_err(mismatch)?;
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.resumption = Resumption::disabled();
        let mut link_client = client.clone();
        link_client.alpn_protocols = vec![LINK_PROTOCOL.to_vec()];
        link_client.enable_secret_extraction = true;
        Ok(Self {
            identity,
            begins_unix_s,
            ends_unix_s,
            server: Arc::new(server),
            client: Arc::new(client),
            link_server: Arc::new(link_server),
            scrape_server: Arc::new(scrape_server),
            link_client,
            engines,
        })
    }

    /// The validity period of this process's certificate.
    pub const fn validity(&self) -> Validity {
        Validity {
            begins_unix_s: self.begins_unix_s,
            ends_unix_s: self.ends_unix_s,
        }
    }

    /// Performs the client handshake of a data link to the engine on `node`.
    ///
    /// # Errors
    /// If the peer is not that node's engine, or refuses the handshake.
    pub async fn link(&self, node: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.link_config(node));
        connector.connect(any_engine(), stream).await.map_err(dates::dated)
    }

    /// Creates the client session of a data link, without any I/O. It accepts only the engine on `node`.
    pub fn link_to(&self, node: &str) -> Result<ClientConnection, rustls::Error> {
        ClientConnection::new(self.link_config(node), any_engine())
    }

    pub(crate) fn link_config(&self, node: &str) -> Arc<ClientConfig> {
        let engine = Engines {
            node: Some(node.to_owned()),
            ..self.engines.clone()
        };
        let mut config = self.link_client.clone();
        config.dangerous().set_certificate_verifier(Arc::new(engine));
        Arc::new(config)
    }
}

/// The server configuration for metrics scrapers, which present no certificate. It offers no ALPN protocol, so clients
/// use HTTP/1.1, and [`Current::link`] can test it.
fn scrape_server(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)
}

/// The identity and validity period of the chain's first certificate. Logs a warning if it expires soon.
fn own(chain: &[CertificateDer<'_>]) -> Result<(Identity, i64, i64), IdentityError> {
    let certificate = chain.first().ok_or(IdentityError::Nobody(0))?;
    let identity = Identity::of(certificate)?;
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|error| IdentityError::Damaged(error.to_string()))?;
    let begins_unix_s = parsed.validity().not_before.timestamp();
    let ends_unix_s = parsed.validity().not_after.timestamp();
    Validity {
        begins_unix_s,
        ends_unix_s,
    }
    .warn_if_expiring(&identity);
    Ok((identity, begins_unix_s, ends_unix_s))
}

/// The crypto provider, with AES-128-GCM preferred: it costs a third less than AES-256, and is secure enough.
pub(crate) fn provider() -> CryptoProvider {
    let mut provider = crate::algorithms();
    let is_slower = |suite: &SupportedCipherSuite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(is_slower);
    provider
}

/// A placeholder server name for the handshake. Engines are verified by the identity in their certificate, not by host
/// name.
pub(crate) fn any_engine() -> ServerName<'static> {
    ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

/// The SHA-256 hash of the bytes. For a certificate, this is its fingerprint.
pub(crate) fn hash(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// The trust roots for a server's certificate.
#[derive(Clone, Debug)]
enum Trust {
    /// Any of these CAs.
    Authorities(Arc<RootCertStore>),
    /// The CA with this fingerprint, whose certificate the server sends in its chain.
    Fingerprint([u8; 32]),
}

/// The client configuration for redeeming a join token, which trusts only the CA with the token's fingerprint.
pub(crate) fn token_client(authority: [u8; 32], protocol: &[u8]) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(provider());
    let engines = Engines {
        trust: Trust::Fingerprint(authority),
        cluster: None,
        node: None,
        provider: Arc::clone(&provider),
    };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(engines))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(config)
}

/// A verifier that accepts only engines of the expected cluster. It ignores the server's address, which is not part of
/// an identity.
#[derive(Clone, Debug)]
struct Engines {
    trust: Trust,
    /// The only cluster whose engine may answer; `None` accepts any cluster of the CA.
    cluster: Option<String>,
    /// The only node whose engine may answer; any if absent.
    node: Option<String>,
    provider: Arc<CryptoProvider>,
}

impl Engines {
    fn roots(&self, between: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, rustls::Error> {
        let fingerprint = match &self.trust {
            Trust::Authorities(roots) => return Ok(Arc::clone(roots)),
            Trust::Fingerprint(fingerprint) => fingerprint,
        };
        let named = between.iter().find(|authority| hash(authority) == *fingerprint);
        let named = named.ok_or_else(|| {
            rustls::Error::General("the server's CA is not the one that the token is from".to_owned())
        })?;
        let mut roots = RootCertStore::empty();
        roots.add(named.clone().into_owned())?;
        Ok(Arc::new(roots))
    }
}

impl ServerCertVerifier for Engines {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _revocation: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &*self.roots(between)?, between, now, algorithms)?;
        let identity = Identity::of(certificate).map_err(|error| rustls::Error::General(error.to_string()))?;
        let is_wanted = self.node.as_ref().is_none_or(|node| *node == identity.name);
        let is_own = self.cluster.as_ref().is_none_or(|cluster| *cluster == identity.cluster);
        if identity.role == Role::Engine && is_own && is_wanted {
            return Ok(ServerCertVerified::assertion());
        }
        let wanted = self.node.as_ref().map(|node| format!("engine {node}"));
        let wanted = wanted.as_deref().unwrap_or("an engine");
        Err(rustls::Error::General(format!(
            "it is {identity}, not {wanted} of cluster {}",
            self.cluster.as_deref().unwrap_or_default()
        )))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Authority;

    #[test]
    fn a_certificate_that_does_not_hold_yet_replaces_none_that_does() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::in_folder(dir.path());
        let authority = Authority::create("prod").unwrap().0;
        let now = OffsetDateTime::now_utc();
        let issue = |day: i64| {
            let time = now + time::Duration::days(day);
            let issued = authority
                .issue_from(&"prod/engine/a".parse().unwrap(), 90, &[], time)
                .unwrap();
            paths
                .write(&issued.certificate, &issued.key, authority.certificate())
                .unwrap();
            std::thread::sleep(Duration::from_millis(1100));
        };
        issue(-10);
        let credentials = Credentials::load(paths.clone()).unwrap();
        let ends_in_days = || (credentials.current().ends_unix_s - now.unix_timestamp()) / 86_400;
        assert_eq!(ends_in_days(), 80);
        issue(60);
        assert_eq!(ends_in_days(), 80, "it begins in two months");
        issue(0);
        assert_eq!(ends_in_days(), 90);
    }
}
