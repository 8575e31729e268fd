//! Reads the replies of token services: which errors are transient, and how long a token lasts.

use std::time::Duration;

use serde_json::Value;

use super::reply::{Reply, one_line, unix_s};

/// The service that issues an identity's tokens.
#[derive(Clone, Copy, Debug)]
pub(super) enum TokenService {
    /// STS, or the agent of ECS or EKS Pod Identity. The agents signal transient errors by the HTTP status alone.
    AwsWorkload,
    Ec2Metadata,
    Entra,
    AzureMetadata,
    /// Google's OAuth endpoint, or its metadata service, which signals transient errors by the HTTP status alone.
    Google,
}

/// A member of a JSON object, or an XML element at any depth.
fn field(reply: &Reply, name: &str) -> Option<String> {
    if let Some(document) = reply.document() {
        return document
            .descendants()
            .find(|node| node.has_tag_name(name))?
            .text()
            .map(str::to_owned);
    }
    match serde_json::from_slice::<Value>(&reply.body).ok()?.get(name)? {
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

impl TokenService {
    /// The status and code of an error that the service wants retried.
    pub(super) fn transient_error(self, reply: &Reply) -> Option<String> {
        let code: String = field(reply, "Code")
            .or_else(|| field(reply, "error"))
            .unwrap_or_default();
        let is_transient: bool = match self {
            _ if matches!(reply.status, 408 | 429 | 500..=599) => true,
            // STS also calls a token invalid when it cannot fetch the issuer's keys, so Amazon's own clients retry that.
            Self::AwsWorkload => [
                "IDPCommunicationError",
                "InvalidIdentityToken",
                "RequestLimitExceeded",
                "RequestTimeout",
                "Throttling",
                "ThrottlingException",
            ]
            .contains(&code.as_str()),
            // The metadata session has expired, and the next attempt opens another.
            Self::Ec2Metadata => reply.status == 401,
            Self::Entra => ["server_error", "temporarily_unavailable"].contains(&code.as_str()),
            // The metadata service is being updated, which takes up to 70 s.
            Self::AzureMetadata => matches!(reply.status, 404 | 410),
            Self::Google => field(reply, "error_description")
                .iter()
                .chain([&code])
                .any(|text| ["internal_failure", "server_error", "temporarily_unavailable"].contains(&text.as_str())),
        };
        is_transient.then(|| one_line(&format!("{} {code}", reply.status)))
    }

    /// For how much longer the token in a reply is valid, if there is one.
    pub(super) fn lifetime(self, reply: &Reply, now_unix_s: u64) -> Option<Duration> {
        let number = |name: &str| field(reply, name)?.parse::<u64>().ok();
        Some(Duration::from_secs(match self {
            Self::AwsWorkload | Self::Ec2Metadata => unix_s(&field(reply, "Expiration")?)?.saturating_sub(now_unix_s),
            // This service caches tokens, and its `expires_in` counts from when they were issued.
            Self::AzureMetadata => number("expires_on")?.saturating_sub(now_unix_s),
            Self::Entra | Self::Google => number("expires_in")?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::TokenService::{AwsWorkload, AzureMetadata, Ec2Metadata, Entra, Google};
    use super::*;

    fn reply(status: u16, body: &str) -> Reply {
        Reply {
            status,
            headers: hyper::HeaderMap::new(),
            body: body.to_owned().into(),
        }
    }

    #[test]
    fn each_service_has_its_own_transient_errors() {
        let sts = |code: &str| format!(r#"<Response xmlns="sts"><Error><Code>{code}</Code></Error></Response>"#);
        assert_eq!(
            AwsWorkload
                .transient_error(&reply(400, &sts("InvalidIdentityToken")))
                .unwrap(),
            "400 InvalidIdentityToken"
        );
        for (service, status, body, is_transient) in [
            (AwsWorkload, 403, sts("AccessDenied").as_str(), false),
            (AwsWorkload, 429, "", true),
            (AwsWorkload, 401, "", false),
            (Ec2Metadata, 401, "", true),
            (Ec2Metadata, 404, "", false),
            (AzureMetadata, 404, "", true),
            (AzureMetadata, 400, "", false),
            (Entra, 400, r#"{"error": "temporarily_unavailable"}"#, true),
            (Entra, 401, r#"{"error": "invalid_client"}"#, false),
            (Google, 400, r#"{"error_description": "internal_failure"}"#, true),
            (Google, 400, r#"{"error": "invalid_grant"}"#, false),
            (Google, 503, "", true),
        ] {
            let found: Option<String> = service.transient_error(&reply(status, body));
            assert_eq!(found.is_some(), is_transient, "{service:?} {status} {body}");
        }
    }

    #[test]
    fn each_service_says_how_long_its_token_lasts() {
        for (service, body) in [
            (
                AwsWorkload,
                "<A><B><Expiration>1970-01-01T00:02:00Z</Expiration></B></A>",
            ),
            (Ec2Metadata, r#"{"Expiration": "1970-01-01T00:02:00Z"}"#),
            (AzureMetadata, r#"{"expires_in": "3599", "expires_on": "120"}"#),
            (Entra, r#"{"expires_in": 100}"#),
        ] {
            assert_eq!(
                service.lifetime(&reply(200, body), 20).unwrap().as_secs(),
                100,
                "{body}"
            );
        }
    }
}
