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

/// What is spoken within on control connections, HTTP/2, and on links between engines.
const PROTOCOL: &[u8] = b"h2";
const LINK_PROTOCOL: &[u8] = b"cairn-link";

/// Where the files are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Paths {
    /// PEM with the own certificate first, then the authorities between it and the root.
    pub certificate: PathBuf,
    /// PEM with its private key.
    pub key: PathBuf,
    /// PEM with the authorities that others' certificates must come from.
    pub authority: PathBuf,
}

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] PemError),
    /// The certificate names nobody.
    #[error("{}: {source}", file.display())]
    Identity {
        /// The certificate's file.
        file: PathBuf,
        /// Why not.
        source: IdentityError,
    },
    /// The files do not work together.
    #[error("{} and {} cannot be used together: {source}", certificate.display(), key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// Why not.
        source: rustls::Error,
    },
    /// The certificate does not hold now, as others will find, too.
    #[error(
        "{} is valid from {begins} to {ends}, and this machine's clock says {now}: set the clock, or renew the certificate",
        file.display()
    )]
    Untimely {
        /// The certificate's file.
        file: PathBuf,
        /// From when it holds.
        begins: OffsetDateTime,
        /// Until when.
        ends: OffsetDateTime,
        /// The time now.
        now: OffsetDateTime,
    },
    /// The authorities cannot be used.
    #[error("{} cannot be used to check others: {reason}", file.display())]
    Authority {
        /// The file.
        file: PathBuf,
        /// Why not.
        reason: String,
    },
}

/// What is in the files now, ready for use.
#[derive(Debug)]
pub struct Current {
    /// Whom the own certificate names.
    pub identity: Identity,
    /// When the own certificate begins to hold, in seconds since 1970.
    pub begins_unix_s: i64,
    /// When it ends.
    pub ends_unix_s: i64,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) link_server: Arc<ServerConfig>,
    pub(crate) scrape_server: Arc<ServerConfig>,
    link_client: ClientConfig,
    engines: Engines,
}

/// See the module.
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

    /// Writes the three files, and makes their folder. The key comes first: an engine that looks in between finds a pair that does not fit, and
    /// stays with the one it has.
    ///
    /// # Errors
    /// What cannot be written, and why.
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
    ///
    /// # Errors
    /// Which cannot be used, and why.
    pub fn load(paths: Paths) -> Result<Self, CredentialsError> {
        let files = [&paths.certificate, &paths.key, &paths.authority].map(Clone::clone);
        let current = Watched::load(files.into(), || Current::load(&paths).map(Arc::new))?;
        Ok(Self {
            paths,
            current: Mutex::new(current),
        })
    }

    /// What is to be used for the next connection. Files that cannot be used leave those before them in force, and so does a certificate that
    /// does not hold now, while the one before it does: whoever issued it may have a wrong clock.
    pub fn current(&self) -> Arc<Current> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let before = Arc::clone(current.last());
        let renewed = current.get(|| {
            let renewed = Current::load(&self.paths)?;
            let now = OffsetDateTime::now_utc();
            if before.validity().holds_now() && !renewed.validity().holds_now() {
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
        // Who comes again shows his certificate again: it may have expired since.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut link_server = server.clone();
        link_server.alpn_protocols = vec![LINK_PROTOCOL.to_vec()];
        // A disk's thread goes on with the keys, and without the library's copies.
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

    /// The own certificate's dates.
    pub const fn validity(&self) -> Validity {
        Validity {
            begins_unix_s: self.begins_unix_s,
            ends_unix_s: self.ends_unix_s,
        }
    }

    /// Makes a connection to the data listener of the node's engine a link.
    ///
    /// # Errors
    /// If another answers, or this one refuses.
    pub async fn link(&self, node: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.link_config(node));
        connector.connect(any_engine(), stream).await.map_err(dates::dated)
    }

    /// Begins a link to the engine of the node of this name, and of no other.
    ///
    /// # Errors
    /// If the connection cannot be made.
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

/// For scrapers, which show no certificate. It agrees on no protocol, so clients use HTTP/1.1, and [`Current::link`] can test it.
fn scrape_server(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)
}

/// Whom the first certificate names, and from when to when it holds. One that ends soon is warned of.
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
    .warn_of_end(&identity);
    Ok((identity, begins_unix_s, ends_unix_s))
}

/// What encrypts: the shorter key first, which costs a third less and is as safe.
pub(crate) fn provider() -> CryptoProvider {
    let mut provider = crate::algorithms();
    let is_slower = |suite: &SupportedCipherSuite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(is_slower);
    provider
}

/// Whom a connection asks for: nobody by name, because which engine answers is told by its certificate alone.
pub(crate) fn any_engine() -> ServerName<'static> {
    ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

/// SHA-256. That of a certificate is its fingerprint.
pub(crate) fn hash(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// What certificates must come from.
#[derive(Clone, Debug)]
enum Trust {
    /// One of these authorities.
    Authorities(Arc<RootCertStore>),
    /// The authority with this fingerprint, whose certificate comes along.
    Fingerprint([u8; 32]),
}

/// For who has a token, and with it the fingerprint of the authority.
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

/// Whoever answers must be an engine of the own cluster, wherever it is: addresses are in no certificate.
#[derive(Clone, Debug)]
struct Engines {
    trust: Trust,
    /// The only cluster whose engine may answer; any of the authority's if absent.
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
