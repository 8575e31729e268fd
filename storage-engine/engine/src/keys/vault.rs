//! The key service for Vault's Transit secrets engine (the HTTP API at `/v1/transit`), or a compatible server.
//!
//! It calls `GET keys/NAME` for the current version, and `POST encrypt/NAME`, `decrypt/NAME` and `rewrap/NAME`. The token needs `read` on
//! `keys/NAME` and `update` on the other three. A master key is looked up before it is used, because `encrypt` creates a missing key if the
//! token allows that. Token renewal calls `GET auth/token/lookup-self` and `POST auth/token/renew-self`, which the `default` policy allows.
//!
//! The volume that a key belongs to is named inside the wrapped plaintext (`cairn_crypto::Envelope`), so nothing depends on which
//! associated data a version of Vault authenticates.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_backup_store::{DirectCall, HttpError};
use cairn_catalogue::{ServiceKind, WrappedKey};
use hyper::header::HeaderValue;
use hyper::{Method, Request, StatusCode};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::TokenLife;
use super::endpoint::Endpoint;
use super::service::{KeyError, KeyService};
use super::text::decode;

/// The number of attempts for a request that fails with a transient error.
const ATTEMPTS_MAX: u32 = 3;
/// The pause before the second attempt; it doubles.
const PAUSE: Duration = Duration::from_millis(200);
const TOKEN_BYTES_MAX: u64 = 8 << 10;
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The address of Vault, and the settings for requests to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VaultConfig {
    pub(crate) endpoint: Endpoint,
    /// Where the Transit engine is mounted.
    pub(crate) mount: String,
    /// The namespace, if any.
    pub(crate) namespace: Option<String>,
    /// The file with the token, read at each use: another one may be written there at any time.
    pub(crate) token_file: PathBuf,
    /// PEM file of the CA of Vault's certificate.
    pub(crate) ca: Option<PathBuf>,
    /// How long one request may take.
    pub(crate) timeout: Duration,
}

/// A key service that uses Vault's Transit engine.
#[derive(Clone, Debug)]
pub struct Vault {
    config: VaultConfig,
}

#[derive(Deserialize)]
struct VaultAnswer<T> {
    data: T,
}

#[derive(Deserialize)]
struct Key {
    latest_version: u32,
}

#[derive(Deserialize)]
struct Ciphertext {
    ciphertext: String,
}

#[derive(Deserialize)]
struct Plaintext {
    plaintext: Zeroizing<String>,
}

/// The response of `lookup-self`, in seconds. All are 0 for a token that never expires.
#[derive(Deserialize)]
struct Token {
    ttl: u64,
    #[serde(default)]
    creation_ttl: u64,
    #[serde(default)]
    period: u64,
    #[serde(default)]
    renewable: bool,
}

#[derive(Deserialize, Default)]
struct Refusals {
    #[serde(default)]
    errors: Vec<String>,
}

enum Attempt {
    Answered(Zeroizing<Vec<u8>>),
    /// The request failed for this reason, and may be retried.
    Transient(String),
}

impl Vault {
    /// Creates the service, without contacting Vault.
    pub const fn new(config: VaultConfig) -> Self {
        Self { config }
    }

    fn token(&self) -> Result<HeaderValue, KeyError> {
        let path = &self.config.token_file;
        let refuse = |reason: &str| self.refused(format!("token_file {}: {reason}", path.display()));
        let unreadable = |error: std::io::Error| refuse(&error.to_string());
        if std::fs::metadata(path).map_err(unreadable)?.len() > TOKEN_BYTES_MAX {
            return Err(refuse("longer than a token"));
        }
        let file = Zeroizing::new(std::fs::read(path).map_err(unreadable)?);
        let text: Zeroizing<String> = decode(&file);
        let token: &str = text.trim();
        let mut value: HeaderValue = HeaderValue::from_str(token)
            .ok()
            .filter(|_| token.is_ascii())
            .ok_or_else(|| refuse("not a token, which is one line of ASCII characters"))?;
        if value.is_empty() {
            return Err(refuse("it is empty"));
        }
        value.set_sensitive(true);
        Ok(value)
    }

    fn request(&self, method: Method, path: &str, body: Zeroizing<Vec<u8>>) -> Result<Request<Bytes>, KeyError> {
        let scheme: &str = if self.config.endpoint.is_tls { "https" } else { "http" };
        let authority: String = self.config.endpoint.authority();
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{scheme}://{authority}{path}"))
            .header("host", authority)
            .header("x-vault-token", self.token()?)
            .header("x-vault-request", "true")
            .header("content-type", "application/json");
        if let Some(namespace) = &self.config.namespace {
            let namespace = HeaderValue::from_str(namespace).map_err(|_| self.refused("the namespace is no header"))?;
            request = request.header("x-vault-namespace", namespace);
        }
        request
            .body(Bytes::from_owner(body))
            .map_err(|error| self.refused(error.to_string()))
    }

    /// Calls an operation of the Transit engine.
    async fn ask(
        &self,
        method: Method,
        operation: &str,
        key_name: &str,
        body: Zeroizing<Vec<u8>>,
    ) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let path = format!("/v1/{}/{operation}/{key_name}", self.config.mount);
        self.ask_at(method, &path, body).await
    }

    /// Sends a request, and retries transient failures with backoff.
    async fn ask_at(
        &self,
        method: Method,
        path: &str,
        body: Zeroizing<Vec<u8>>,
    ) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let mut attempt: u32 = 1;
        loop {
            match self.ask_once(method.clone(), path, body.clone()).await? {
                Attempt::Answered(answer) => return Ok(answer),
                Attempt::Transient(problem) if attempt >= ATTEMPTS_MAX => {
                    return Err(KeyError::Unavailable {
                        service: self.describe(),
                        reason: format!("{problem} ({ATTEMPTS_MAX} attempts)"),
                    });
                }
                Attempt::Transient(_) => tokio::time::sleep(PAUSE * (1_u32 << (attempt - 1))).await,
            }
            attempt += 1;
        }
    }

    /// Sends one request. An error is permanent.
    async fn ask_once(&self, method: Method, path: &str, body: Zeroizing<Vec<u8>>) -> Result<Attempt, KeyError> {
        let call = DirectCall {
            ca: self.config.ca.as_deref().filter(|_| self.config.endpoint.is_tls),
            timeout: self.config.timeout,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let request: Request<Bytes> = self.request(method, path, body)?;
        let sent: Result<(StatusCode, Bytes), HttpError> = call.send(request).await;
        match sent.map(|(status, answer)| (status, Zeroizing::new(Vec::from(answer)))) {
            Ok((StatusCode::OK, answer)) => Ok(Attempt::Answered(answer)),
            // The token is sent to no other address. Behind a load balancer, a retry may reach the active node.
            Ok((status, _)) if status.is_redirection() => Ok(Attempt::Transient(format!(
                "{status}, which is not followed: give the address of Vault's active node, or let standbys forward requests"
            ))),
            Ok((status, answer)) => {
                let refusals: Refusals = serde_json::from_slice(&answer).unwrap_or_default();
                // Vault formats several errors as a list, with line breaks and tabs.
                let errors: String = Vec::from_iter(refusals.errors.join("; ").split_whitespace()).join(" ");
                let words = match errors.is_empty() {
                    true => status.to_string(),
                    false => format!("{status}: {errors}"),
                };
                if is_transient(status) {
                    return Ok(Attempt::Transient(words));
                }
                Err(self.refused(format!("{path}: {words}")))
            }
            Err(HttpError::Transient(problem)) => Ok(Attempt::Transient(problem)),
            Err(HttpError::Lasting(problem)) => Err(self.refused(problem)),
        }
    }

    fn decode<'a, T: Deserialize<'a>>(&self, answer: &'a [u8]) -> Result<T, KeyError> {
        // The error does not quote the response, which may contain a secret.
        let decoded: Result<VaultAnswer<T>, _> = serde_json::from_slice(answer);
        let answer = decoded.map_err(|_| self.refused("its answer is not as documented for the Transit engine"))?;
        Ok(answer.data)
    }

    async fn lookup_token(&self) -> Result<(Option<TokenLife>, bool), KeyError> {
        let answer = self
            .ask_at(Method::GET, "/v1/auth/token/lookup-self", Zeroizing::default())
            .await?;
        let token: Token = self.decode(&answer)?;
        let full = if token.period > 0 {
            token.period
        } else {
            token.creation_ttl
        };
        let life = TokenLife {
            left: Duration::from_secs(token.ttl),
            full: Duration::from_secs(full.max(token.ttl)),
        };
        Ok((Some(life).filter(|life| !life.full.is_zero()), token.renewable))
    }

    /// Takes the wrapped key from a response. The ciphertext's prefix has the master key's version: `vault:v3:…`.
    fn wrapped(&self, key_name: &str, answer: &[u8]) -> Result<WrappedKey, KeyError> {
        let Ciphertext { ciphertext } = self.decode(answer)?;
        let version = ciphertext
            .strip_prefix("vault:v")
            .and_then(|rest| rest.split_once(':'))
            .and_then(|(version, _)| version.parse().ok());
        Ok(WrappedKey {
            service: ServiceKind::Vault,
            key_name: key_name.to_owned(),
            version: version.ok_or_else(|| self.refused("its ciphertext does not begin with vault:vN:"))?,
            bytes: ciphertext.into_bytes(),
        })
    }

    /// The request body `{"ciphertext": …}` for a wrapped key.
    fn ciphertext_of(&self, wrapped: &WrappedKey) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let text = std::str::from_utf8(&wrapped.bytes).map_err(|_| self.refused("the wrapped key is not text"))?;
        Ok(Zeroizing::new(
            serde_json::json!({ "ciphertext": text }).to_string().into_bytes(),
        ))
    }
}

/// Whether a retry may succeed: Vault is a standby, has not caught up, is sealed, or has an internal error.
fn is_transient(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::PRECONDITION_FAILED | StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT
    ) || status.is_server_error()
}

#[tonic::async_trait]
impl KeyService for Vault {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Vault
    }

    fn describe(&self) -> String {
        let Endpoint { host, port, .. } = &self.config.endpoint;
        format!("vault {host}:{port}")
    }

    async fn current_version(&self, key_name: &str) -> Result<u32, KeyError> {
        let answer = self.ask(Method::GET, "keys", key_name, Zeroizing::default()).await?;
        let Key { latest_version } = self.decode(&answer)?;
        Ok(latest_version)
    }

    async fn wrap(&self, key_name: &str, secret: &[u8]) -> Result<WrappedKey, KeyError> {
        self.current_version(key_name).await?;
        let encoded = Zeroizing::new(STANDARD.encode(secret));
        // The alphabet of base64 needs no escapes; building a JSON value would leave a copy behind.
        let body = Zeroizing::new([b"{\"plaintext\":\"", encoded.as_bytes(), b"\"}"].concat());
        let answer = self.ask(Method::POST, "encrypt", key_name, body).await?;
        self.wrapped(key_name, &answer)
    }

    async fn unwrap(&self, wrapped: &WrappedKey) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let body = self.ciphertext_of(wrapped)?;
        let answer = self.ask(Method::POST, "decrypt", &wrapped.key_name, body).await?;
        let Plaintext { plaintext } = self.decode(&answer)?;
        let secret = STANDARD.decode(plaintext.as_bytes());
        secret
            .map(Zeroizing::new)
            .map_err(|_| self.refused("its plaintext is not base64"))
    }

    async fn rewrap(&self, wrapped: &WrappedKey) -> Result<WrappedKey, KeyError> {
        let body = self.ciphertext_of(wrapped)?;
        let answer = self.ask(Method::POST, "rewrap", &wrapped.key_name, body).await?;
        self.wrapped(&wrapped.key_name, &answer)
    }

    async fn keep_token(&self) -> Result<Option<TokenLife>, KeyError> {
        let (life, is_renewable) = self.lookup_token().await?;
        let Some(due) = life.filter(|life| is_renewable && life.is_due()) else {
            return Ok(life);
        };
        let request = serde_json::json!({ "increment": format!("{}s", due.full.as_secs()) });
        let body = Zeroizing::new(request.to_string().into_bytes());
        self.ask_at(Method::POST, "/v1/auth/token/renew-self", body).await?;
        Ok(self.lookup_token().await?.0)
    }
}
