//! The driver's calls of the engines' control API. [`cairn_client::Engines::relay`] does the failover.

use std::time::Duration;

use cairn_api::control::{GetClusterRequest, GetVolumeRequest, NodeStatus, UpdateVolumeRequest, Volume};
use cairn_api::grpc::Reply;
use cairn_api::notes::Change;
pub(crate) use cairn_client::Client;
use cairn_tls::Credentials;
use tonic::{Response, Status};

/// A list of engines, any of which serves any request. Each request carries the trace context of the CSI call that makes it.
#[derive(Debug, Clone)]
pub(crate) struct Engines(cairn_client::Engines);

impl Engines {
    /// Engines at `addresses`, each `HOST:PORT` or `unix:PATH`. Unavailable ones are retried for `retry_time`, which must be
    /// shorter than the sidecars' timeouts, so that users are told a reason.
    pub(crate) fn new(addresses: &[String], retry_time: Duration) -> Self {
        Self(cairn_client::Engines::new(addresses.to_vec(), retry_time).intercepted_by(cairn_telemetry::asking))
    }

    /// Authenticates with these credentials. On a Unix socket, the socket's permissions decide instead.
    #[must_use]
    pub(crate) fn known_by(self, credentials: Option<Credentials>) -> Self {
        Self(self.0.known_by(credentials))
    }

    pub(crate) fn addresses(&self) -> &[String] {
        self.0.addresses()
    }

    /// A client of the same engines with one deadline for all its calls, as the backup library needs it.
    pub(crate) fn for_worker(&self, timeout: Duration) -> cairn_client::Engines {
        self.0.with_timeout(timeout)
    }

    /// The same engines, each tried only once for a request.
    pub(crate) fn without_retries(&self) -> Self {
        Self(self.0.with_timeout(Duration::ZERO))
    }

    /// Tries the engines until one serves or refuses the request. Every call of the control API may be repeated.
    ///
    /// # Errors
    /// The engine's own refusal, or `UNAVAILABLE` with each engine's problem.
    pub(crate) fn ask<T, F>(&self, request: impl Fn(Client) -> F) -> impl Future<Output = Result<T, Status>>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.0.relay(request)
    }

    /// Like [`Self::ask`], for one `method` of [`Client`] with the same request each time.
    pub(crate) async fn call<R: Clone, T>(
        &self,
        request: R,
        method: fn(&mut Client, R) -> Reply<'_, T>,
    ) -> Result<T, Status> {
        let send = |mut client: Client| {
            let request: R = request.clone();
            async move { method(&mut client, request).await }
        };
        self.ask(send).await
    }

    pub(crate) async fn volume(&self, name: &str) -> Result<Volume, Status> {
        let request = GetVolumeRequest { name: name.to_owned() };
        self.call(request, Client::get_volume).await
    }

    pub(crate) async fn nodes(&self) -> Result<Vec<NodeStatus>, Status> {
        let request = GetClusterRequest {
            nodes_only: true,
            without_volumes: true,
        };
        Ok(self.call(request, Client::get_cluster).await?.nodes)
    }

    /// Applies `change` to a volume's labels. Without a change, no engine is called.
    pub(crate) async fn label(&self, volume: &str, change: Option<Change>) -> Result<(), Status> {
        if change.is_none() {
            return Ok(());
        }
        let request: UpdateVolumeRequest = UpdateVolumeRequest::labelling(volume, change);
        self.call(request, Client::update_volume).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_api::control::GetNodeRequest;
    use cairn_api::reason::Reason;
    use tonic::Code;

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

    #[tokio::test]
    async fn a_request_outlasts_the_retry_time_and_its_refusal_is_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.sock");
        let _listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let engines = Engines::new(&[format!("unix:{}", path.display())], Duration::ZERO);
        let asked = engines.ask(|_| async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            Err::<Response<()>, Status>(Reason::NeedsForce.refusal("it would lose data"))
        });
        let status = asked.await.unwrap_err();
        assert_eq!(status.message(), "it would lose data");
        assert_eq!(Reason::of(&status), Some(Reason::NeedsForce));
    }
}
