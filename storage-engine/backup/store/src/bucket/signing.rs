//! Signs requests in their headers, so that no token gets into a URL or an access log. Only Azure's SAS tokens belong there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::{Error, Result};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use object_store::StaticCredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential, AzureCredentialProvider, split_sas};
use object_store::client::{HttpError, HttpRequest};
use object_store::gcp::{GcpCredential, GcpCredentialProvider};

use super::credentials::{Credentials, Secret};
use super::identities;
use super::provider::Provider;
use super::reply::one_line;
use super::settings::Bucket;
use super::transfer::{AnyError, causes, root_cause};
use super::transport::Transport;

/// Where the credentials for each request come from.
pub(super) enum Signer {
    Aws(AwsCredentialProvider),
    Google(GcpCredentialProvider),
    Azure(AzureCredentialProvider),
}

/// Credentials that are valid now.
pub(super) enum Current {
    Aws(Arc<AwsCredential>),
    Google(Arc<GcpCredential>),
    Azure(Arc<AzureCredential>),
}

impl Signer {
    /// Sets up the source of credentials, without any network request.
    pub(super) fn new(bucket: &Bucket, Credentials(secret): Credentials, transport: &Transport) -> Result<Self> {
        let azure = |made: Option<AzureCredential>, refusal: &str| match made {
            Some(credential) => Ok(Self::Azure(Arc::new(StaticCredentialProvider::new(credential)))),
            None => Err(Error::Invalid(refusal.to_owned())),
        };
        match (bucket.provider, secret) {
            (Provider::S3, Secret::AccessKey { key_id, secret, token }) => {
                Ok(Self::Aws(Arc::new(StaticCredentialProvider::new(AwsCredential {
                    key_id,
                    secret_key: secret,
                    token,
                }))))
            }
            (Provider::S3, Secret::None { identity }) => {
                identities::aws(identity, &bucket.region, transport).map(Self::Aws)
            }
            (Provider::Google, Secret::ServiceAccount { service_account }) => {
                identities::google(Some(&service_account), transport).map(Self::Google)
            }
            (Provider::Google, Secret::None { .. }) => identities::google(None, transport).map(Self::Google),
            (Provider::Azure, Secret::AccountKey { account_key }) => azure(
                AzureAccessKey::try_new(&account_key)
                    .ok()
                    .map(AzureCredential::AccessKey),
                "AZURE_STORAGE_KEY is not Base64: give it one of the storage account's access keys",
            ),
            (Provider::Azure, Secret::SasToken { sas_token }) => azure(
                split_sas(&sas_token)
                    .ok()
                    .filter(|pairs| pairs.iter().any(|(name, _)| name == "sig") && !sas_token.contains("://"))
                    .map(AzureCredential::SASToken),
                "AZURE_STORAGE_SAS_TOKEN is not a SAS token: give it what follows the '?' of a signed URL",
            ),
            (Provider::Azure, Secret::None { identity }) => identities::azure(identity, transport).map(Self::Azure),
            (provider, _) => Err(Error::Invalid(format!(
                "the credentials for {bucket} are for another kind of store: give {}",
                provider.variables()
            ))),
        }
    }

    /// Gets valid credentials. Fails with [`Error::Unavailable`] and the bare reason if a retry may succeed.
    pub(super) async fn current(&self, bucket: &Bucket, time_max: Duration) -> Result<Current> {
        let fetch = async {
            match self {
                Self::Aws(provider) => provider.get_credential().await.map(Current::Aws),
                Self::Google(provider) => provider.get_credential().await.map(Current::Google),
                Self::Azure(provider) => provider.get_credential().await.map(Current::Azure),
            }
        };
        let away = |why: &str| Error::Unavailable(format!("the service that gives the target's identity fails: {why}"));
        let error: object_store::Error = match tokio::time::timeout(time_max, fetch).await {
            Ok(Ok(current)) if current.fits_in_headers(bucket) => return Ok(current),
            Ok(Ok(_)) => {
                return Err(Error::Invalid(format!(
                    "the credentials or the region for {bucket} have a line break or another control character: remove it"
                )));
            }
            Ok(Err(error)) => error,
            Err(_) => return Err(away("it does not answer")),
        };
        let why: String = one_line(&root_cause(&error));
        Err(match causes(&error).any(|cause| cause.is::<HttpError>()) {
            true => away(&why),
            false => Error::Failed(format!(
                "the target's identity gets no credentials for {bucket} ({why}): see that its role exists and trusts this service account or machine"
            )),
        })
    }
}

impl Current {
    /// Whether the credentials are valid in HTTP headers. Signing in `object_store` panics otherwise.
    fn fits_in_headers(&self, bucket: &Bucket) -> bool {
        let fits = |text: &String| !text.contains(char::is_control);
        match self {
            Self::Aws(key) => [&key.key_id, &bucket.region].into_iter().chain(&key.token).all(fits),
            Self::Google(token) => fits(&token.bearer),
            Self::Azure(credential) => !matches!(&**credential, AzureCredential::BearerToken(token) if !fits(token)),
        }
    }

    /// Signs a request. The body is covered by its MD5, which is among the signed headers.
    pub(super) fn sign(
        &self,
        bucket: &Bucket,
        request: Request<Bytes>,
    ) -> std::result::Result<Request<Bytes>, AnyError> {
        let body: Bytes = request.body().clone();
        let mut request: HttpRequest = request.map(Into::into);
        match self {
            Self::Aws(key) => AwsAuthorizer::new(key, "s3", &bucket.region)
                .with_sign_payload(false)
                .try_authorize(&mut request, None)?,
            Self::Google(token) => {
                request
                    .headers_mut()
                    .insert(AUTHORIZATION, format!("Bearer {}", token.bearer).parse()?);
            }
            Self::Azure(credential) => {
                AzureAuthorizer::new(credential, bucket.account()).try_authorize(&mut request)?;
            }
        }
        Ok(request.map(|_| body))
    }
}
