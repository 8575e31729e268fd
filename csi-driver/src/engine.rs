//! The driver's client of the engines' control API. It tries one address after the other until an engine responds.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::control_client::ControlClient;
use cairn_api::control::{GetVolumeRequest, UpdateVolumeRequest, Volume};
use cairn_api::notes::Change;
use cairn_tls::{Connector, Credentials};
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

/// The generated client over one connection. What is asked is a part of the call that is being answered.
pub(crate) type Client = ControlClient;

/// The longest wait for a connection: engines are in the same machine or the same cluster.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// How often an engine that was asked something is asked whether it is still there, and how long it may take to say so. A request itself has no time: one
/// that waits for replicas may take as long as the sidecar waits.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIME_MAX: Duration = Duration::from_secs(3);
/// The pause before engines that cannot answer now are asked again: an election takes about a second.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Engines, any of which answers any request.
#[derive(Debug, Clone)]
pub(crate) struct Engines {
    addresses: Vec<String>,
    connector: Connector,
    patience: Duration,
}

impl Engines {
    /// Engines at `addresses`, each `HOST:PORT` or `unix:PATH`. Those that cannot answer now are asked again for as long as `patience`
    /// says, which is to be shorter than the sidecars' time-outs: they want a reason, not silence.
    pub(crate) fn new(addresses: &[String], patience: Duration) -> Self {
        Self {
            addresses: addresses.to_vec(),
            connector: Connector::default(),
            patience,
        }
    }

    /// Proves to engines who asks, except to that of this machine, whose socket's permissions decide.
    #[must_use]
    pub(crate) fn known_by(mut self, credentials: Option<Credentials>) -> Self {
        self.connector = Connector::new(credentials.map(Arc::new), false);
        self
    }

    /// Where they are, for messages.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The same engines, as the worker of backups asks them.
    pub(crate) fn for_worker(&self, patience: Duration) -> cairn_client::Engines {
        cairn_client::Engines::new(self.addresses.clone(), patience).reached_by(self.connector.clone())
    }

    /// The same engines, asked again for another time.
    pub(crate) fn with_patience(&self, patience: Duration) -> Self {
        Self {
            patience,
            ..self.clone()
        }
    }

    /// Asks until an engine answers for good. Every call of the control API may be repeated.
    ///
    /// # Errors
    /// The engine's own refusal, or `UNAVAILABLE` with the last reason.
    pub(crate) async fn ask<T, F>(&self, request: impl Fn(Client) -> F + Send + Sync) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let deadline = Instant::now() + self.patience;
        loop {
            let mut reasons = Vec::new();
            for address in &self.addresses {
                let answer = match self.connect(address).await {
                    Ok(client) => request(client).await.map(Response::into_inner),
                    Err(reason) => Err(Status::unavailable(reason)),
                };
                match answer {
                    // A connection that breaks during a call is reported as `Unknown`.
                    Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled) => {
                        reasons.push(format!("{address}: {}", status.message()));
                    }
                    answer => return answer,
                }
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(Status::unavailable(format!(
                    "no engine can serve the request: {}",
                    reasons.join("; ")
                )));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// As [`Self::ask`], with the same request each time.
    pub(crate) async fn call<R, T, F>(
        &self,
        request: R,
        call: impl Fn(Client, R) -> F + Send + Sync,
    ) -> Result<T, Status>
    where
        R: Clone + Send + Sync,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.ask(|client| call(client, request.clone())).await
    }

    /// The volume of this name.
    pub(crate) async fn volume(&self, name: &str) -> Result<Volume, Status> {
        let request = GetVolumeRequest { name: name.to_owned() };
        self.call(request, |mut client, request| async move {
            client.get_volume(request).await
        })
        .await
    }

    /// Changes one of a volume's labels, if there is a change.
    pub(crate) async fn label(&self, volume: &str, change: Option<Change>) -> Result<(), Status> {
        if change.is_none() {
            return Ok(());
        }
        let request: UpdateVolumeRequest = UpdateVolumeRequest::labelling(volume, change);
        let update = |mut client: Client, request| async move { client.update_volume(request).await };
        self.call(request, update).await.map(drop)
    }

    async fn connect(&self, address: &str) -> Result<Client, String> {
        let is_local = address.starts_with("unix:");
        let url = if is_local {
            address.to_owned()
        } else {
            format!("http://{address}")
        };
        let endpoint = Endpoint::from_shared(url)
            .map_err(|error| format!("not an address: {error}"))?
            .connect_timeout(CONNECT_TIME_MAX)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIME_MAX)
            .tcp_nodelay(true);
        let connecting = async {
            match is_local {
                true => endpoint.connect().await,
                false => endpoint.connect_with_connector(self.connector.clone()).await,
            }
        };
        match tokio::time::timeout(CONNECT_TIME_MAX, connecting).await {
            Ok(Ok(channel)) => Ok(Client::with_interceptor(channel, cairn_telemetry::asking)
                .max_decoding_message_size(cairn_client::ANSWER_BYTES_MAX)),
            Ok(Err(error)) => Err(root_cause(&error)),
            Err(_) => Err(format!("no connection within {CONNECT_TIME_MAX:?}")),
        }
    }
}

/// The innermost cause: the outer ones only say "transport error".
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_api::control::GetNodeRequest;

    #[tokio::test]
    async fn what_is_not_there_is_named() {
        let engines = Engines::new(&["unix:/nowhere/control.sock".to_owned()], Duration::ZERO);
        let asked = engines.ask(|mut client| async move { client.get_node(GetNodeRequest {}).await });
        let status = asked.await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().contains("unix:/nowhere/control.sock: "), "{status}");
    }

    /// A connection that is accepted and then silent, as that of an engine that was stopped.
    #[tokio::test]
    async fn an_engine_that_stops_after_it_was_asked_holds_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.sock");
        // The kernel accepts for it.
        let _stopped = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let engines = Engines::new(&[format!("unix:{}", path.display())], Duration::ZERO);
        let asked = engines.ask(|mut client| async move { client.get_node(GetNodeRequest {}).await });
        let answer = tokio::time::timeout(Duration::from_secs(60), asked).await;
        let status = answer.expect("it is given up").unwrap_err();
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
}
