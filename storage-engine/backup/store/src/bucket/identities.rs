//! Sets up the providers of `object_store`, which fetch short-lived credentials and renew them before they expire.
//!
//! By default, that crate falls back on the machine's metadata service whenever variables are missing. Without such a
//! service, a command would hang; with one, it would act as the machine. So its builders get only the variables of the
//! identity that the target names, and only a complete set. They retry no request: the bucket's client does, within its
//! timeout.

use async_trait::async_trait;
use bytes::Bytes;
use cairn_backup_core::{Error, Result};
use hyper::{Request, Uri};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::azure::{AzureCredentialProvider, MicrosoftAzureBuilder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};

use super::credentials::{Identity, filled};
use super::partitions::aws_domain;
use super::proxy::is_loopback;
use super::renewal::{Expiry, renewing};
use super::token_service::TokenService;
use super::transfer::{AnyError, Pulse};
use super::transport::Transport;
use crate::task::now_unix_s;

/// A placeholder for the bucket name that the builders require, and that their credentials do not depend on.
const ANY: &str = "any";

/// The environment variables that an identity requires, and its optional ones.
type Variables = (&'static [&'static str], &'static [&'static str]);

/// Web identity (IRSA), ECS and EKS Pod Identity, in the order of Amazon's own clients.
const AWS_WORKLOADS: [Variables; 3] = [
    (
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"],
    ),
    (&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"], &[]),
    (
        &[
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ],
        &[],
    ),
];
const AZURE_WORKLOAD: Variables = (
    &["AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_ID", "AZURE_TENANT_ID"],
    &["AZURE_AUTHORITY_HOST"],
);
const AZURE_INSTANCE: Variables = (&[], &["AZURE_CLIENT_ID", "IDENTITY_ENDPOINT"]);
const AWS_METADATA: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
/// The address that `object_store` falls back on when Google's metadata host fails, even one that the user has named.
const GOOGLE_METADATA_IP: &str = "169.254.169.254";
/// Variables that are validated first, because `object_store` panics if one of them is not a URL.
const URLS: [&str; 5] = [
    AWS_METADATA,
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AZURE_AUTHORITY_HOST",
    "IDENTITY_ENDPOINT",
];

fn variable(name: &str) -> Result<Option<String>> {
    let value: Option<String> = filled(std::env::var(name).ok());
    match value {
        Some(url) if URLS.contains(&name) => match url.parse::<Uri>().is_ok_and(|uri| uri.scheme().is_some()) {
            true => Ok(Some(url.trim_end_matches('/').to_owned())),
            false => Err(Error::Invalid(format!(
                "{name} is '{}', which is not a URL: write https://HOST, or unset it",
                url.escape_debug()
            ))),
        },
        value => Ok(value),
    }
}

/// Reads the first of these sets of variables that is complete, as configuration keys of `object_store` with values.
fn settings<Key: std::str::FromStr<Err = object_store::Error>>(choices: &[Variables]) -> Result<Vec<(Key, String)>> {
    let is_set = |name: &&str| filled(std::env::var(name).ok()).is_some();
    let Some((needed, optional)) = choices.iter().find(|(needed, _)| needed.iter().all(is_set)) else {
        let all: Vec<String> = choices.iter().map(|(needed, _)| needed.join(" and ")).collect();
        return Err(Error::Invalid(format!(
            "the target uses a workload identity, and this process has none: it needs {}; give its service account an identity and restart its pod, or give the target a key",
            all.join(", or ")
        )));
    };
    let mut found: Vec<(Key, String)> = Vec::new();
    for name in needed.iter().chain(*optional) {
        if let Some(value) = variable(name)? {
            found.push((name.to_lowercase().parse().map_err(|error| unusable(&error))?, value));
        }
    }
    Ok(found)
}

fn unusable(error: &object_store::Error) -> Error {
    Error::Invalid(format!("the target's identity cannot be used: {error}"))
}

fn once() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

/// A builder with an explicit STS endpoint, since `object_store` would use `amazonaws.com` in every AWS partition.
fn aws_builder(region: &str) -> AmazonS3Builder {
    AmazonS3Builder::new()
        .with_bucket_name(ANY)
        .with_region(region)
        .with_retry(once())
        .with_config(
            AmazonS3ConfigKey::StsEndpoint,
            format!("https://sts.{region}.{}", aws_domain(region)),
        )
}

pub(super) fn aws(identity: Identity, region: &str, transport: &Transport) -> Result<AwsCredentialProvider> {
    // The region becomes part of the host name that the identity's token is sent to.
    if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(Error::Invalid(format!(
            "the target's region '{}' is not an AWS region: write it like eu-west-1",
            region.escape_debug()
        )));
    }
    let service: TokenService = match identity {
        Identity::Workload => TokenService::AwsWorkload,
        Identity::Instance => TokenService::Ec2Metadata,
    };
    let expiry = Expiry::default();
    let mut builder: AmazonS3Builder =
        aws_builder(region).with_http_connector(Service::new(transport, service, &expiry));
    if identity == Identity::Workload {
        for (key, value) in settings(&AWS_WORKLOADS)? {
            builder = builder.with_config(key, value);
        }
    } else if let Some(endpoint) = variable(AWS_METADATA)? {
        builder = builder.with_metadata_endpoint(endpoint);
    }
    Ok(renewing(
        builder.build().map_err(|error| unusable(&error))?.credentials(),
        expiry,
    ))
}

pub(super) fn azure(identity: Identity, transport: &Transport) -> Result<AzureCredentialProvider> {
    let (kind, variables, service): (&str, Variables, TokenService) = match identity {
        Identity::Workload => ("workload_identity", AZURE_WORKLOAD, TokenService::Entra),
        Identity::Instance => ("managed_identity", AZURE_INSTANCE, TokenService::AzureMetadata),
    };
    let expiry = Expiry::default();
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(ANY)
        .with_container_name(ANY)
        .with_credential_type(kind)
        .with_retry(once())
        .with_http_connector(Service::new(transport, service, &expiry));
    for (key, value) in settings(&[variables])? {
        builder = builder.with_config(key, value);
    }
    Ok(renewing(
        builder.build().map_err(|error| unusable(&error))?.credentials(),
        expiry,
    ))
}

/// Without a key, Google's application default credentials: its metadata service answers for pods and for machines alike.
pub(super) fn google(key: Option<&str>, transport: &Transport) -> Result<GcpCredentialProvider> {
    let expiry = Expiry::default();
    let named_host: Option<String> = variable("GCE_METADATA_HOST")?.or(variable("GCE_METADATA_ROOT")?);
    let has_fallback: bool = variable("GCE_METADATA_IP")?.is_some();
    let service = Service {
        only_metadata_host: named_host.filter(|_| !has_fallback),
        ..Service::new(transport, TokenService::Google, &expiry)
    };
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(ANY)
        .with_retry(once())
        .with_http_connector(service);
    let built = match (key, variable("GOOGLE_APPLICATION_CREDENTIALS")?) {
        // Hide the error of `object_store`, which may quote the key.
        (Some(key), _) => builder.with_service_account_key(key).build().map_err(|_| {
            Error::Invalid(
                "GOOGLE_SERVICE_ACCOUNT_KEY is not a service account key: give it the content of the key's JSON file"
                    .to_owned(),
            )
        }),
        (None, Some(path)) => builder
            .with_application_credentials(path)
            .build()
            .map_err(|error| unusable(&error)),
        (None, None) => builder.build().map_err(|error| unusable(&error)),
    };
    Ok(renewing(built?.credentials(), expiry))
}

/// Sends a request for the standard metadata address to the named host instead, since the former may answer with another identity. A
/// refusal would hide the named host's error, and whether that is transient.
fn redirected(uri: Uri, only_metadata_host: Option<&str>) -> std::result::Result<Uri, AnyError> {
    match only_metadata_host {
        Some(host) if uri.host() == Some(GOOGLE_METADATA_IP) => {
            Ok(uri.to_string().replacen(GOOGLE_METADATA_IP, host, 1).parse::<Uri>()?)
        }
        _ => Ok(uri),
    }
}

/// The HTTP client for the token requests of `object_store`. Exactly the transient failures become an [`HttpError`].
#[derive(Clone, Debug)]
struct Service {
    transport: Transport,
    allows_plain: bool,
    /// Google's metadata host, if the user has named one and no fallback.
    only_metadata_host: Option<String>,
    kind: TokenService,
    expiry: Expiry,
}

impl Service {
    fn new(transport: &Transport, kind: TokenService, expiry: &Expiry) -> Self {
        Self {
            transport: transport.for_identities(),
            allows_plain: false,
            only_metadata_host: None,
            kind,
            expiry: expiry.clone(),
        }
    }

    async fn exchange(&self, request: HttpRequest) -> std::result::Result<HttpResponse, AnyError> {
        let (mut head, body) = request.into_parts();
        head.uri = redirected(head.uri, self.only_metadata_host.as_deref())?;
        if head.uri.scheme_str() != Some("https") && !self.allows_plain && !is_loopback(&head.uri) {
            let mut refusal = HttpResponse::new("its URL must begin with https://".to_owned().into());
            *refusal.status_mut() = hyper::StatusCode::FORBIDDEN;
            return Ok(refusal);
        }
        let body: Bytes = body.as_bytes().cloned().unwrap_or_default();
        let reply = self
            .transport
            .exchange(Request::from_parts(head, body), &Pulse::new())
            .await?;
        if reply.is_ok() {
            self.expiry.note(self.kind.lifetime(&reply, now_unix_s()));
        } else if let Some(error) = self.kind.transient_error(&reply) {
            return Err(error.into());
        }
        Ok(hyper::Response::builder()
            .status(reply.status)
            .body(reply.body.into())?)
    }
}

impl HttpConnector for Service {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Self {
            allows_plain: options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true"),
            ..self.clone()
        }))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        self.exchange(request)
            .await
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Unknown, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_metadata_host_is_not_replaced_by_the_standard_address() {
        let asked = |uri: &str, host: Option<&str>| redirected(uri.parse().unwrap(), host).unwrap().to_string();
        let (standard, oauth): (&str, &str) = ("http://169.254.169.254/token?a=b", "https://oauth.test/token");
        assert_eq!(asked(standard, Some("named.test:81")), "http://named.test:81/token?a=b");
        assert_eq!(asked(standard, None), standard);
        assert_eq!(asked(oauth, Some("named.test:81")), oauth);
    }

    #[test]
    fn sts_is_in_the_partition_of_its_region() {
        let endpoint: Option<String> = aws_builder("cn-north-1").get_config_value(&AmazonS3ConfigKey::StsEndpoint);
        assert_eq!(endpoint.unwrap(), "https://sts.cn-north-1.amazonaws.com.cn");
    }
}
