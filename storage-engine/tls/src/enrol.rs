//! Certificate enrolment with a single-use join token that an engine has issued.
//!
//! A token contains the engine's address, the SHA-256 fingerprint of the CA certificate, and a secret. The client generates a key pair,
//! connects to the engine, authenticates it by the fingerprint, and sends the secret and its public key. The engine replies with the
//! certificate. The exchange has its own ALPN protocol ([`PROTOCOL`]), so such a connection never reaches the control API.
//!
//! An enrolling engine also receives the CA's key, so that every engine can renew its own certificate and enrol others, whichever machines
//! are lost. An engine's certificate already permits everything.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, SubjectPublicKeyInfo};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_rustls::TlsConnector;

use crate::authority::{Authority, AuthorityError};
use crate::credentials::{any_engine, hash, provider, token_client};
use crate::dial::dial;
use crate::identity::{Identity, Role};
use crate::pem;

/// The ALPN protocol id of enrolment with a join token.
pub(crate) const PROTOCOL: &[u8] = b"cairn-enrol";
/// The prefix of a join token's text.
const PREFIX: &str = "cairn1.";
const SECRET_BYTES: usize = 16;
/// The longest enrolment request or reply, which must fit a certificate and a bundle of CAs.
const MESSAGE_BYTES_MAX: u64 = 256 << 10;
/// The most unused tokens that an engine keeps.
const TOKENS_MAX: usize = 10_000;
/// The lifetime of a certificate that is issued for a token, in days.
pub const DAYS: u32 = 365;

/// A single-use token that can be exchanged for a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinToken {
    /// The control address of the engine that issued the token.
    pub address: String,
    /// The SHA-256 fingerprint of the CA certificate, by which the client authenticates the engine.
    authority: [u8; 32],
    secret: [u8; SECRET_BYTES],
}

/// The error for a text that is not a join token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this is not a token from `cairn authority token`: one begins with {PREFIX} and ends with an engine's address")]
pub struct NoToken;

/// The credentials that enrolment yields, all as PEM.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Default)]
pub struct Enrolled {
    /// The client's new certificate.
    pub certificate: String,
    /// The certificate's private key, which never leaves the client's machine.
    #[serde(skip)]
    pub key: String,
    /// The CA certificates to trust.
    pub authority: String,
    /// The CA's private key, which only engines receive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority_key: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Question {
    secret: String,
    /// The identity that the client expects, as ROLE/NAME. A token for another identity is refused, and stays usable.
    who: Option<String>,
    public_key: String,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    #[serde(rename = "enrolled")]
    Enrolled(Enrolled),
    #[serde(rename = "refused")]
    Refused(String),
}

/// Issues join tokens, and certificates in exchange for them.
#[derive(Debug)]
pub struct Issuer {
    authority: PathBuf,
    key: PathBuf,
    waiting: Mutex<BTreeMap<[u8; 32], Waiting>>,
}

#[derive(Debug)]
struct Waiting {
    identity: Identity,
    until: Instant,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (authority, secret) = (
            URL_SAFE_NO_PAD.encode(self.authority),
            URL_SAFE_NO_PAD.encode(self.secret),
        );
        write!(formatter, "{PREFIX}{authority}.{secret}@{}", self.address)
    }
}

impl FromStr for JoinToken {
    type Err = NoToken;

    fn from_str(text: &str) -> Result<Self, NoToken> {
        let (secrets, address) = text.trim().split_once('@').ok_or(NoToken)?;
        let parts = secrets.strip_prefix(PREFIX).and_then(|parts| parts.split_once('.'));
        let (authority, secret) = parts.ok_or(NoToken)?;
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).map_err(|_| NoToken);
        if address.is_empty() {
            return Err(NoToken);
        }
        Ok(Self {
            address: address.to_owned(),
            authority: decode(authority)?.try_into().map_err(|_| NoToken)?,
            secret: decode(secret)?.try_into().map_err(|_| NoToken)?,
        })
    }
}

impl JoinToken {
    /// Whether the token is for a certificate from this CA.
    pub fn is_of(&self, authority: &CertificateDer<'_>) -> bool {
        hash(authority) == self.authority
    }

    /// Exchanges the token for a certificate, with the timeout `within`. If `who` (ROLE/NAME) is given, the token must
    /// be for that identity.
    ///
    /// # Errors
    /// If the engine is unreachable, has another CA, or refuses the token.
    pub async fn redeem(&self, who: Option<&str>, within: Duration) -> io::Result<Enrolled> {
        let enrolled = tokio::time::timeout(within, self.enrol(who)).await;
        let enrolled = enrolled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        enrolled
            .map_err(|error| io::Error::new(error.kind(), format!("{} gives no certificate: {error}", self.address)))
    }

    async fn enrol(&self, who: Option<&str>) -> io::Result<Enrolled> {
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let stream = dial(&self.address).await?;
        let connector = TlsConnector::from(Arc::new(
            token_client(self.authority, PROTOCOL).map_err(io::Error::other)?,
        ));
        let mut stream = connector.connect(any_engine(), stream).await?;
        let question = Question {
            secret: URL_SAFE_NO_PAD.encode(self.secret),
            who: who.map(str::to_owned),
            public_key: key.public_key_pem(),
        };
        write(&mut stream, &question).await?;
        match read(&mut stream).await? {
            Answer::Enrolled(enrolled) => Ok(Enrolled {
                key: key.serialize_pem(),
                ..enrolled
            }),
            Answer::Refused(reason) => Err(io::Error::other(reason)),
        }
    }
}

impl Issuer {
    /// An issuer for the CA whose certificate and key are in these files. They are read on each use, so a new CA takes
    /// effect at once.
    pub fn new(authority: PathBuf, key: PathBuf) -> Self {
        Self {
            authority,
            key,
            waiting: Mutex::default(),
        }
    }

    fn load(&self) -> Result<Authority, AuthorityError> {
        Authority::load(&self.authority, &self.key)
    }

    /// Issues a single-use token for `identity`, which the engine at the control `address` accepts until `valid` has
    /// elapsed.
    ///
    /// # Errors
    /// If the CA cannot be loaded, or there are too many unused tokens.
    pub fn token(&self, identity: Identity, address: &str, valid: Duration) -> io::Result<JoinToken> {
        let authority = self.load().map_err(io::Error::other)?;
        let mut secret = [0; SECRET_BYTES];
        let filled = SystemRandom::new().fill(&mut secret);
        filled.map_err(|_| io::Error::other("cannot get random numbers from the system"))?;
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, waiting| waiting.until > Instant::now());
        if waiting.len() >= TOKENS_MAX {
            return Err(io::Error::other(format!("{TOKENS_MAX} unused tokens exist already")));
        }
        let until = Instant::now() + valid;
        waiting.insert(hash(&secret), Waiting { identity, until });
        Ok(JoinToken {
            address: address.to_owned(),
            authority: hash(authority.own()),
            secret,
        })
    }

    /// The server configuration for enrolment. Its chain includes the CA certificate, because the client knows only the
    /// fingerprint.
    pub(crate) fn server(&self, engine: &Identity) -> io::Result<Arc<ServerConfig>> {
        let authority = self.load().map_err(io::Error::other)?;
        let issued = authority.issue(engine, 1).map_err(io::Error::other)?;
        let own: CertificateDer<'static> =
            CertificateDer::from_pem_slice(issued.certificate.as_bytes()).map_err(io::Error::other)?;
        let chain: Vec<CertificateDer<'static>> = vec![own, authority.own().clone()];
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).map_err(io::Error::other)?;
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .map_err(io::Error::other)?;
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Answers one enrolment request with a certificate or a refusal.
    pub(crate) async fn enrol(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let question: Question = read(&mut stream).await?;
        let answer = match self.certify(&question) {
            Ok(enrolled) => Answer::Enrolled(enrolled),
            Err(reason) => {
                tracing::warn!(reason, "a request with a token got no certificate");
                Answer::Refused(reason)
            }
        };
        write(&mut stream, &answer).await?;
        stream.shutdown().await
    }

    fn certify(&self, question: &Question) -> Result<Enrolled, String> {
        // Everything that can fail is loaded first, so that a failure does not use up the token.
        let public_key = SubjectPublicKeyInfo::from_pem(&question.public_key).map_err(|error| error.to_string())?;
        let authority = self.load().map_err(|error| error.to_string())?;
        let key = pem::text(&self.key).map_err(|error| error.to_string())?;
        let identity = self.take(question)?;
        let certificate = authority.certify(&identity, DAYS, &public_key);
        let certificate = certificate.map_err(|error| error.to_string())?;
        tracing::info!(%identity, "issued a certificate for a token");
        Ok(Enrolled {
            certificate,
            key: String::new(),
            authority: authority.certificate().to_owned(),
            authority_key: (identity.role == Role::Engine).then_some(key),
        })
    }

    /// Consumes the request's token, and returns the identity that it was issued for.
    fn take(&self, question: &Question) -> Result<Identity, String> {
        let secret = URL_SAFE_NO_PAD.decode(&question.secret).unwrap_or_default();
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, waiting| waiting.until > Instant::now());
        let known = waiting.get(&hash(&secret)).map(|waiting| waiting.identity.clone());
        let identity = known.ok_or(
            "this engine knows no such token: it was used, has expired, or was made before the engine started. `cairn authority token` makes \
             another one",
        )?;
        let meant = format!("{}/{}", identity.role.word(), identity.name);
        if let Some(who) = question.who.as_ref().filter(|who| **who != meant) {
            return Err(format!("the token is for {meant}, not for {who}"));
        }
        waiting.remove(&hash(&secret));
        Ok(identity)
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

async fn read<T: for<'de> Deserialize<'de>>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MESSAGE_BYTES_MAX))
        .read_until(b'\n', &mut line)
        .await?;
    Ok(serde_json::from_slice(&line)?)
}
