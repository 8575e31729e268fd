//! Certificates and keys from PEM files.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_tls::pem::{self, PemError};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

/// The paths of the server's TLS certificate and key, and of the CAs for clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// PEM with the server's certificate first, then any intermediate CAs.
    pub certificate: PathBuf,
    /// PEM with the certificate's private key (PKCS#8, PKCS#1 or SEC1).
    pub key: PathBuf,
    /// PEM with the CAs that client certificates must chain to. Without it, a client needs no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Why the server's TLS files cannot be used. Each message names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] PemError),
    /// Certificate and key do not work together.
    #[error("{} and {} cannot be used together: {source}", certificate.display(), key.display())]
    Identity {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The error from rustls.
        source: rustls::Error,
    },
    /// The CAs for client certificates cannot be used.
    #[error("{} cannot be used to check clients: {reason}", file.display())]
    ClientAuthorities {
        /// The file with the CA certificates.
        file: PathBuf,
        /// Why the certificates were rejected.
        reason: String,
    },
}

/// The server's TLS configuration, which is cheap to clone.
#[derive(Clone, Debug)]
pub struct TlsServer(Arc<ServerConfig>);

impl TlsServer {
    /// Reads and checks the files.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsConfigError> {
        let chain = pem::certificates(&files.certificate)?;
        let key = pem::private_key(&files.key)?;
        let provider = Arc::new(cairn_tls::algorithms());
        let identity = |source| TlsConfigError::Identity {
            certificate: files.certificate.clone(),
            key: files.key.clone(),
            source,
        };
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(identity)?;
        let builder = match &files.client_ca {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let refuse = |reason| TlsConfigError::ClientAuthorities {
                    file: file.clone(),
                    reason,
                };
                let mut roots = RootCertStore::empty();
                for authority in pem::certificates(file)? {
                    roots.add(authority).map_err(|error| refuse(error.to_string()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
                    .build()
                    .map_err(|error| refuse(error.to_string()))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        builder
            .with_single_cert(chain, key)
            .map(|config| Self(Arc::new(config)))
            .map_err(identity)
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0)
    }
}
