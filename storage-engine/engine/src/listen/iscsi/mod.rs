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
use cairn_listener::{BURST_MAX, Limits, RateLimit};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::sessions::Sessions;
use crate::control::Forwarded;
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// Enough time for all steps of a login or a discovery session. A login is proven while it waits for its volume.
const LIMITS: Limits = Limits::handshakes("iscsi", BURST_MAX, LOGIN_TIME_MAX.saturating_mul(4)).with_proven(BURST_MAX);
/// The sessions that this engine serves or forwards: four paths to each of a thousand volumes.
const ALL_SESSIONS_MAX: usize = 4096;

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
        let sessions: Arc<Sessions> = Arc::new(Sessions::new(ALL_SESSIONS_MAX));
        tasks.spawn_boxed(accept(Arc::clone(engine), Arc::clone(&sessions), listener));
        tasks.spawn_boxed(forward::receive(Arc::clone(engine), sessions, forwarded));
        tasks.spawn_boxed(serve::supervise(Arc::clone(engine)));
    }
    sender
}

async fn accept(engine: Arc<Engine>, sessions: Arc<Sessions>, listener: TcpListener) {
    let limit: Arc<RateLimit> = Arc::default();
    cairn_listener::serve(listener, LIMITS, move |(stream, remote), slot| {
        let (engine, limit): (Arc<Engine>, Arc<RateLimit>) = (Arc::clone(&engine), Arc::clone(&limit));
        let sessions: Arc<Sessions> = Arc::clone(&sessions);
        async move {
            if let Err(Failure(refusal, reason)) = Box::pin(login::run(&engine, &sessions, &slot, stream)).await
                && let Some(suppressed) = limit.allow()
            {
                tracing::warn!(%remote, ?refusal, reason, suppressed, "an iSCSI login failed");
            }
        }
    })
    .await;
}
