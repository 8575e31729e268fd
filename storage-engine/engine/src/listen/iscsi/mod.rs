//! The iSCSI listener (`docs/internals/shared-volumes.md`). One engine at a time serves a volume: the first at which an initiator logs in.
//!
//! Logins run on tokio ([`login`]). A session then goes to a disk's thread here ([`serve`]). If another engine serves the volume, it is
//! redirected, or with multipath forwarded there ([`forward`]).

mod forward;
mod login;
mod serve;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cairn_iscsi::Refusal;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::RateLimit;
use crate::control::Forwarded;
use crate::state::Engine;
use crate::tasks::{SpawnBoxed as _, spawn_boxed};

/// Logins and discovery sessions at a time. Further connections wait in the listener's backlog.
const LOGINS_MAX: usize = 512;
/// The share of logins for one address. Its further connections are closed, and initiators retry.
const LOGINS_PER_ADDRESS_MAX: usize = 64;

/// A failed login: the status for the initiator, and the reason for the log.
struct Failure(Refusal, String);

impl Failure {
    /// The status after which initiators retry. Most others are final for them.
    fn unavailable(reason: impl std::fmt::Display) -> Self {
        Self(Refusal::ServiceUnavailable, reason.to_string())
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        Self::unavailable(status.message())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::unavailable(error)
    }
}

/// Serves iSCSI if there is a listener. Returns where to send the sessions that other engines forward.
pub fn spawn(engine: &Arc<Engine>, tasks: &mut JoinSet<()>, listener: Option<TcpListener>) -> mpsc::Sender<Forwarded> {
    let (sender, forwarded) = mpsc::channel::<Forwarded>(1);
    if let Some(listener) = listener {
        tasks.spawn_boxed(accept(Arc::clone(engine), listener));
        tasks.spawn_boxed(forward::receive(Arc::clone(engine), forwarded));
        tasks.spawn_boxed(serve::supervise(Arc::clone(engine)));
    }
    sender
}

async fn accept(engine: Arc<Engine>, listener: TcpListener) {
    let (logins, limit): (Arc<Semaphore>, Arc<RateLimit>) =
        (Arc::new(Semaphore::new(LOGINS_MAX)), Arc::new(RateLimit::new()));
    let mut by_address: HashMap<IpAddr, Arc<Semaphore>> = HashMap::new();
    while let Ok(permit) = Arc::clone(&logins).acquire_owned().await {
        let (stream, remote) = super::next_connection(&listener, "iscsi").await;
        by_address.retain(|_, own| own.available_permits() < LOGINS_PER_ADDRESS_MAX);
        let own: &Arc<Semaphore> = by_address
            .entry(remote.ip())
            .or_insert_with(|| Arc::new(Semaphore::new(LOGINS_PER_ADDRESS_MAX)));
        let Ok(own) = Arc::clone(own).try_acquire_owned() else {
            continue;
        };
        let (engine, limit): (Arc<Engine>, Arc<RateLimit>) = (Arc::clone(&engine), Arc::clone(&limit));
        spawn_boxed(async move {
            if let Err(Failure(refusal, reason)) = Box::pin(login::run(&engine, stream)).await
                && let Some(suppressed) = limit.allow()
            {
                tracing::warn!(%remote, ?refusal, reason, suppressed, "an iSCSI login failed");
            }
            drop((permit, own));
        });
    }
}
