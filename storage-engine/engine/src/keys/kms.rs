//! The key service for AWS KMS. It calls `Encrypt` with the alias `alias/NAME`, and `Decrypt`.
//!
//! KMS hides the rotations of a key, and keeps all its versions. What can change is the key behind an alias, so the version of a master
//! key is the start of that key's id.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_backup_store::{AwsCall, Credentials, Identity, Provider};
use cairn_catalogue::{ServiceKind, WrappedKey};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::name::is_key_name;
use super::service::{KeyError, KeyService};
use super::text::decode;

const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSES_MS: [u64; 3] = [0, 200, 400];

/// AWS KMS in one region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kms {
    pub(crate) region: String,
    pub(crate) endpoint: String,
    /// `instance`, `workload`, or the path of a file.
    pub(crate) credentials: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Answer {
    key_id: String,
    ciphertext_blob: String,
    plaintext: Zeroizing<String>,
    #[serde(rename = "__type")]
    error: String,
    #[serde(alias = "message")]
    message: String,
}

/// Reads a credentials file of the AWS CLI, or lines of variables. Of several profiles it takes `default`.
fn parse_credentials(file: &[u8]) -> Option<Credentials> {
    let text: Zeroizing<String> = decode(file);
    let (mut profiles, mut profile): (BTreeMap<&str, BTreeMap<String, &str>>, &str) = (BTreeMap::new(), "[default]");
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if line.starts_with('[') {
            profile = line;
        } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
            profiles
                .entry(profile)
                .or_default()
                .insert(name.trim().to_uppercase(), value.trim().trim_matches(['"', '\'']));
        }
    }
    let values: &BTreeMap<String, &str> = profiles
        .get("[default]")
        .or(profiles.values().next().filter(|_| profiles.len() == 1))?;
    Credentials::find(Provider::S3, |name| values.get(name).map(|value| (*value).to_owned()))
}

impl Kms {
    async fn credentials(&self) -> Result<Credentials, KeyError> {
        match self.credentials.as_str() {
            "instance" => Ok(Identity::Instance.into()),
            "workload" => Ok(Identity::Workload.into()),
            path => {
                let file: Zeroizing<Vec<u8>> = tokio::fs::read(path)
                    .await
                    .map_err(|error| self.refused(format!("{path}: {error}")))?
                    .into();
                parse_credentials(&file).ok_or_else(|| self.refused(format!("{path} needs aws_access_key_id and aws_secret_access_key, in the profile [default] if it has several")))
            }
        }
    }

    /// Calls a KMS action, with retries. `data` is sent in the JSON field `field`, after the literal fields in
    /// `others`.
    async fn ask(&self, action: &str, others: &str, field: &str, data: &[u8]) -> Result<Answer, KeyError> {
        let encoded: Zeroizing<String> = STANDARD.encode(data).into();
        let parts: [&str; 7] = [
            r#"{"EncryptionContext":{"application":"cairn"},"#,
            others,
            "\"",
            field,
            "\":\"",
            &encoded,
            "\"}",
        ];
        let body: Bytes = Bytes::from_owner(Zeroizing::new(parts.concat().into_bytes()));
        let call = AwsCall {
            service: "kms",
            region: &self.region,
            endpoint: &self.endpoint,
            target: &format!("TrentService.{action}"),
        };
        let mut reason = String::new();
        for pause_ms in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            reason = match tokio::time::timeout(TIMEOUT, call.send(self.credentials().await?, body.clone())).await {
                Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
                Ok(Err(problem)) => problem,
                Ok(Ok((status, body))) => {
                    let answer: Answer = serde_json::from_slice(&Zeroizing::new(Vec::from(body))).unwrap_or_default();
                    let words = format!("{action}: status {status}, {} {}", answer.error, answer.message);
                    match status {
                        200 if !answer.key_id.is_empty() => return Ok(answer),
                        _ if status >= 500 || answer.error.contains("Throttling") => words,
                        _ => return Err(self.refused(words)),
                    }
                }
            };
        }
        Err(KeyError::Unavailable {
            service: self.describe(),
            reason,
        })
    }

    fn decode(&self, text: &str) -> Result<Vec<u8>, KeyError> {
        STANDARD
            .decode(text)
            .ok()
            .filter(|bytes| !bytes.is_empty())
            .ok_or_else(|| self.refused("its answer is not as documented"))
    }
}

#[tonic::async_trait]
impl KeyService for Kms {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Kms
    }

    fn describe(&self) -> String {
        format!("AWS KMS at {}", self.endpoint)
    }

    async fn current_version(&self, key_name: &str) -> Result<u32, KeyError> {
        Ok(self.wrap(key_name, b"probe").await?.version)
    }

    async fn wrap(&self, key_name: &str, secret: &[u8]) -> Result<WrappedKey, KeyError> {
        if !is_key_name(key_name) || key_name.contains('.') {
            return Err(KeyError::Invalid(format!(
                "'{key_name:.80}' cannot be an alias in KMS: use letters, digits, '-' and '_'"
            )));
        }
        let answer: Answer = self
            .ask(
                "Encrypt",
                &format!(r#""KeyId":"alias/{key_name}","#),
                "Plaintext",
                secret,
            )
            .await?;
        let id: &str = answer
            .key_id
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .trim_start_matches("mrk-");
        let version: u32 = u32::from_str_radix(&format!("{id:.8}"), 16)
            .map_err(|_| self.refused(format!("'{id}' is not a key's id")))?;
        let wrapped = WrappedKey {
            service: ServiceKind::Kms,
            key_name: key_name.to_owned(),
            version: version.max(1),
            bytes: self.decode(&answer.ciphertext_blob)?,
        };
        // An IAM policy may allow `Encrypt` but not `Decrypt`, which must show before the key is used.
        self.unwrap(&wrapped).await?;
        Ok(wrapped)
    }

    async fn unwrap(&self, wrapped: &WrappedKey) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        self.decode(
            &self
                .ask("Decrypt", "", "CiphertextBlob", &wrapped.bytes)
                .await?
                .plaintext,
        )
        .map(Zeroizing::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_the_aws_cli_and_shells_save_them() {
        let plain = "aws_access_key_id = A\naws_secret_access_key = b=\n";
        let expected: Option<Credentials> = parse_credentials(plain.as_bytes());
        assert!(expected.is_some());
        let utf16: Vec<u8> = format!("\u{feff}{plain}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert!(parse_credentials(&utf16) == expected);
        for text in [
            format!("\u{feff}[default]\n{plain}[other]\naws_access_key_id = X\n").replace('\n', "\r\n"),
            format!("# a = b\n[cairn]\n{plain}"),
            "export AWS_ACCESS_KEY_ID=\"A\"\nexport AWS_SECRET_ACCESS_KEY='b='".to_owned(),
        ] {
            assert!(parse_credentials(text.as_bytes()) == expected, "{text}");
        }
        assert!(parse_credentials(format!("[a]\n{plain}[b]\n{plain}").as_bytes()).is_none());
    }
}
