//! The iSCSI listener (`docs/internals/shared-volumes.md`). One engine at a time serves a volume: the first at which an initiator logs in.
//!
//! Logins run on tokio ([`login`]). A session then goes to a disk's thread here ([`serve`]). If another engine serves the volume, it is
//! redirected, or with multipath forwarded there ([`forward`]).

mod forward;
mod login;
mod serve;

use std::sync::Arc;

use cairn_iscsi::Refusal;
use cairn_iscsi::limits::LOGIN_TIME_MAX;
use cairn_listener::{Limits, RateLimit};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::control::Forwarded;
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// Logins and discovery sessions at a time, and enough time for all steps of one.
const LIMITS: Limits = Limits::handshakes("iscsi", 512, LOGIN_TIME_MAX.saturating_mul(4));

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
    let limit: Arc<RateLimit> = Arc::default();
    cairn_listener::serve(listener, LIMITS, move |(stream, remote), _| {
        let (engine, limit): (Arc<Engine>, Arc<RateLimit>) = (Arc::clone(&engine), Arc::clone(&limit));
        async move {
            if let Err(Failure(refusal, reason)) = Box::pin(login::run(&engine, stream)).await
                && let Some(suppressed) = limit.allow()
            {
                tracing::warn!(%remote, ?refusal, reason, suppressed, "an iSCSI login failed");
            }
        }
    })
    .await;
}
