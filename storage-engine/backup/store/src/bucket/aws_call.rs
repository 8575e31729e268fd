//! One request to a JSON service of AWS, with the credentials, proxies and CA certificates that buckets use.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Request;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;

use super::credentials::{Credentials, Secret};
use super::identities;
use super::proxy::Routes;
use super::reply::{Reply, one_line};
use super::transfer::{AnyError, Pulse, root_cause};
use super::transport::Transport;

/// The destination of a request to an AWS service.
#[derive(Debug)]
pub struct AwsCall<'a> {
    /// The service's name in signatures.
    pub service: &'a str,
    /// The service's region.
    pub region: &'a str,
    /// The service's URL.
    pub endpoint: &'a str,
    /// The action, for the `X-Amz-Target` header.
    pub target: &'a str,
}

impl AwsCall<'_> {
    /// Sends the request. Returns the response's status and body, or why there is no response.
    pub async fn send(&self, credentials: Credentials, body: Bytes) -> Result<(u16, Bytes), String> {
        match self.exchange(credentials, body).await {
            Ok(reply) => Ok((reply.status, reply.body)),
            Err(error) => Err(one_line(&root_cause(&*error))),
        }
    }

    async fn exchange(&self, credentials: Credentials, body: Bytes) -> Result<Reply, AnyError> {
        let transport = Transport::new(
            Routes::find(|name| std::env::var(name).ok()),
            self.endpoint.starts_with("https:") || credentials.is_identity(),
        )?;
        let key: Arc<AwsCredential> = match credentials.0 {
            Secret::AccessKey { key_id, secret, token } => Arc::new(AwsCredential {
                key_id,
                secret_key: secret,
                token,
            }),
            Secret::None { identity } => {
                identities::aws(identity, self.region, &transport)?
                    .get_credential()
                    .await?
            }
            _ => return Err("the credentials are not for AWS".into()),
        };
        if key
            .token
            .iter()
            .chain([&key.key_id])
            .any(|text| text.contains(char::is_control))
        {
            return Err("the credentials have a control character: remove it".into());
        }
        let mut request: HttpRequest = Request::post(self.endpoint)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", self.target)
            .body(body.clone().into())?;
        AwsAuthorizer::new(&key, self.service, self.region).try_authorize(&mut request, None)?;
        transport.exchange(request.map(|_| body), &Pulse::new()).await
    }
}
