//! NBD clients, over TCP and a unix socket: negotiation here, transmission on the thread of the disk that holds the volume's
//! local replica.
//!
//! A TCP client needs a certificate, unless it is root or the engine's user on this machine, or the network is declared trusted.
//! Whoever shows a certificate is judged by it, even if none was needed.

use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_api::block::{FrontendSession as _, Want};
use cairn_core::event::Machine;
use cairn_listener::{BURST_MAX, Busy, Limits, RateLimit, Slot, serve_counting};
use cairn_nbd::{ListedExport, LookupRefusal, Question, Session, TlsPolicy};
use cairn_tls::Identity;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::exports::{Lookups, Refusal, ServeError, Source};
use super::resume;
use super::sessions::Sessions;
use crate::access::is_own_user;
use crate::config::Listener;
use crate::control::Tunnelled;
use crate::sockets;
use crate::state::Engine;
use crate::state::nbd_tls::{ClientNames, ClientRefusal, NbdTls};
use crate::tasks::SpawnBoxed as _;

/// The time limit of a negotiation, not counting the engine's own lookups. A client that only lists exports disconnects
/// sooner.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes received at once during negotiation.
const RECEIVE_BYTES: usize = 64 << 10;

/// What a client must do before it may name an export.
struct Entry {
    tls: TlsPolicy,
    needs_certificate: bool,
    names: ClientNames,
}

impl Entry {
    /// The client's identity at this point of the negotiation, or why it is refused. An anonymous client may use all
    /// volumes.
    fn identify(&self, session: &Session) -> Result<Option<Identity>, ClientRefusal> {
        match session.client_certificate() {
            Some(certificate) => self.names.admit(Identity::of(certificate)),
            None if self.needs_certificate => Err(ClientRefusal::NoCertificate),
            None => Ok(None),
        }
    }
}

/// Why NBD cannot be served.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum NbdError {
    #[error("[nbd.tls] cannot be used: {0}")]
    Tls(#[from] cairn_nbd::TlsConfigError),
    #[error("nbd.socket {}: {reason}", path.display())]
    Socket { path: PathBuf, reason: sockets::BindError },
}

/// Why a connection ended before its transmission phase.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Client(#[from] ClientRefusal),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Protocol(String),
    #[error(transparent)]
    Serve(#[from] ServeError),
}

/// Listens on a unix socket.
pub fn bind_unix(path: &Path) -> Result<UnixListener, NbdError> {
    sockets::bind(path).map_err(|reason| NbdError::Socket {
        path: path.to_owned(),
        reason,
    })
}

/// Starts serving NBD on TCP, the Unix socket and the control API's tunnels. Returns the channel for tunnelled
/// connections.
pub fn spawn(
    engine: &Arc<Engine>,
    tasks: &mut JoinSet<()>,
    tcp: Option<(TcpListener, NbdTls)>,
    unix: Option<(UnixListener, PathBuf)>,
) -> mpsc::Sender<Tunnelled> {
    let shared = Arc::new(Shared {
        engine: Arc::clone(engine),
        sessions: Arc::new(sessions(engine.config.nbd.connections_max)),
        warnings: RateLimit::default(),
    });
    if let Some((listener, tls)) = tcp {
        tasks.spawn_boxed(serve_tcp(Arc::clone(&shared), listener, tls));
    }
    if let Some((listener, path)) = unix {
        tasks.spawn_boxed(resume::serve(Arc::clone(engine), Arc::clone(&shared.sessions), path));
        let (shared, limits): (Arc<Shared>, Limits) = (Arc::clone(&shared), shared.limits("nbd socket"));
        tasks.spawn_boxed(serve_counting(
            listener,
            limits,
            shared.refused(),
            move |stream, slot| start_admitted(Arc::clone(&shared), slot, stream, Source::Socket),
        ));
    }
    let (sender, tunnels) = mpsc::channel::<Tunnelled>(1);
    let (limits, refused): (Limits, Arc<AtomicU64>) = (shared.limits("nbd tunnel"), shared.refused());
    let start_tunnel = move |Tunnelled { socket, machine }: Tunnelled, slot: Slot| {
        start_admitted(Arc::clone(&shared), slot, socket, Source::Tunnel(machine))
    };
    tasks.spawn_boxed(serve_counting(Tunnels(tunnels), limits, refused, start_tunnel));
    sender
}

fn sessions(wanted: usize) -> Sessions {
    let sessions = Sessions::new(wanted);
    if sessions.cap() < wanted {
        tracing::warn!(
            wanted,
            connections_max = sessions.cap(),
            "this process may open too few files for `nbd.connections_max`, and takes fewer clients: raise its hard limit \
             (LimitNOFILE= of the service, or the container runtime's)"
        );
    }
    sessions
}

/// What the connections of all NBD listeners share.
struct Shared {
    engine: Arc<Engine>,
    sessions: Arc<Sessions>,
    warnings: RateLimit,
}

impl Shared {
    /// The negotiation's own deadline comes first, and is logged.
    fn limits(&self, name: &'static str) -> Limits {
        Limits::handshakes(name, BURST_MAX, NEGOTIATION_TIMEOUT * 2)
            .with_proven(self.engine.config.nbd.connections_max.max(BURST_MAX))
    }

    fn refused(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.engine.metrics.nbd_refused)
    }
}

/// The connections that arrive through the control API.
struct Tunnels(mpsc::Receiver<Tunnelled>);

impl cairn_listener::Listener for Tunnels {
    type Accepted = Tunnelled;

    async fn next_connection(&mut self) -> std::io::Result<(Tunnelled, Option<IpAddr>)> {
        match self.0.recv().await {
            Some(tunnel) => Ok((tunnel, None)),
            None => std::future::pending().await,
        }
    }
}

async fn serve_tcp(shared: Arc<Shared>, listener: TcpListener, tls: NbdTls) {
    let engine: &Engine = &shared.engine;
    let tls: &NbdTls = engine.nbd_tls.get_or_init(|| tls);
    let is_trusted: bool = engine.config.unprotected.contains(&Listener::Nbd);
    serve_counting(
        listener,
        shared.limits("nbd"),
        shared.refused(),
        |(stream, remote), slot| {
            // Disables Nagle's algorithm for small requests. The connection works even if that fails.
            let _ = stream.set_nodelay(true);
            let entry = Entry {
                tls: tls.policy(),
                needs_certificate: !is_trusted && !is_own_user(&stream),
                names: tls.client_names(engine.credentials.as_deref()),
            };
            let machine: Machine = Machine::of(remote.ip(), stream.local_addr().ok().map(|own| own.ip()));
            let source = Source::Network(remote, machine);
            start(Arc::clone(&shared), slot, stream, source, entry, super::hand_over_tcp)
        },
    )
    .await;
}

/// Counts a connection from its acceptance until it is handed over or ends.
struct Negotiating {
    shared: Arc<Shared>,
    slot: Slot,
    /// Counts the client as a session while it is opening an export.
    opening: Option<Arc<()>>,
}

impl Negotiating {
    fn begin(shared: Arc<Shared>, slot: Slot) -> Self {
        shared.engine.metrics.nbd_negotiating.fetch_add(1, Ordering::Relaxed);
        Self {
            shared,
            slot,
            opening: None,
        }
    }

    /// Answers the pending question of an admitted client, if there is one.
    async fn answer<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        ahead: &mut Vec<u8>,
        session: &mut Session,
        lookups: &mut Lookups<'_>,
    ) -> std::io::Result<()> {
        let Some(question) = session.question().cloned() else {
            return Ok(());
        };
        let _busy: Busy = self.slot.busy();
        match question {
            Question::List => {
                let exports = while_connected(stream, ahead, lookups.list()).await?;
                let listed = exports
                    .into_iter()
                    .map(|(name, description)| ListedExport { name, description });
                session.answer_list(&Vec::from_iter(listed));
            }
            Question::Lookup(name) => {
                lookups.is_entering = session.is_entering();
                self.opening = None;
                if lookups.is_entering {
                    let begun = self.shared.sessions.begin(lookups.source.address(), &name);
                    self.opening = Some(begun.map_err(std::io::Error::other)?);
                }
                let found = while_connected(stream, ahead, lookups.lookup(&name)).await?;
                if found.is_err() {
                    self.opening = None;
                }
                session.answer_lookup(found.map_err(in_nbd_terms));
            }
        }
        Ok(())
    }
}

impl Drop for Negotiating {
    fn drop(&mut self) {
        self.shared
            .engine
            .metrics
            .nbd_negotiating
            .fetch_sub(1, Ordering::Relaxed);
    }
}

/// Serves a connection that the socket's file mode or the control API has already authorised.
async fn start_admitted(shared: Arc<Shared>, slot: Slot, stream: UnixStream, source: Source) {
    let entry = Entry {
        tls: TlsPolicy::Off,
        needs_certificate: false,
        names: ClientNames::default(),
    };
    start(shared, slot, stream, source, entry, super::hand_over_unix).await;
}

async fn start<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Arc<Shared>,
    slot: Slot,
    stream: S,
    remote: Source,
    entry: Entry,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) {
    let mut counted = Negotiating::begin(Arc::clone(&shared), slot);
    let served = Box::pin(serve_one(
        &shared.engine,
        &mut counted,
        stream,
        remote,
        entry,
        hand_over,
    ));
    let Err(problem) = served.await else { return };
    shared.engine.metrics.nbd_refused.fetch_add(1, Ordering::Relaxed);
    if let Some(suppressed) = shared.warnings.allow() {
        tracing::warn!(
            remote = remote.to_string(),
            suppressed,
            problem = problem.to_string(),
            "an NBD connection ended before its transmission"
        );
    }
}

async fn serve_one<S: AsyncRead + AsyncWrite + Unpin>(
    engine: &Arc<Engine>,
    counted: &mut Negotiating,
    mut stream: S,
    remote: Source,
    entry: Entry,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) -> Result<(), ConnectionError> {
    let mut session = Session::new(entry.tls.clone());
    let mut lookups = Lookups::new(engine, remote);
    let negotiation = negotiate(&mut stream, &mut session, &mut lookups, &entry, counted).await;
    // Most clients do not show the reason for a refusal, so the log has it.
    if session.client_certificate().is_some() {
        entry.identify(&session)?;
    }
    negotiation?;
    let Some(info) = session.export().cloned() else {
        return match session.close_reason() {
            Some(reason) if reason.is_fault() => Err(ConnectionError::Protocol(reason.to_string())),
            _ => Ok(()),
        };
    };
    let socket: OwnedFd = hand_over(stream)?;
    let span = tracing::info_span!("nbd", tls = session.is_encrypted());
    Ok(span.in_scope(|| lookups.serve(socket, session, info, counted.opening.take()))?)
}

async fn negotiate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
    lookups: &mut Lookups<'_>,
    entry: &Entry,
    counted: &mut Negotiating,
) -> std::io::Result<()> {
    let mut deadline = Instant::now() + NEGOTIATION_TIMEOUT;
    // What the client sent while it waited for an answer.
    let mut ahead = Vec::new();
    let mut output = Vec::new();
    loop {
        let asked = Instant::now();
        match entry.identify(session) {
            Ok(identity) => lookups.identity = identity,
            Err(refusal) => refuse(session, &refusal.to_string()),
        }
        counted.answer(stream, &mut ahead, session, lookups).await?;
        deadline += asked.elapsed();
        session.take_output(&mut output);
        let sent = async {
            for piece in output.drain(..) {
                stream.write_all(&piece).await?;
            }
            stream.flush().await
        };
        in_time(deadline, sent).await?;
        if session.is_finished() {
            return Ok(());
        }
        if !session.is_negotiating() {
            return if ahead.is_empty() {
                Ok(())
            } else {
                Err(std::io::Error::other("the client sent requests before it was let in"))
            };
        }
        if session.question().is_some() {
            continue;
        }
        match session.want() {
            Want::Bytes(count) if !ahead.is_empty() => {
                let rest = ahead.split_off(count.min(ahead.len()));
                session.received(&ahead);
                ahead = rest;
            }
            Want::Bytes(count) => {
                let mut buffer = vec![0; count.min(RECEIVE_BYTES)];
                match in_time(deadline, stream.read(&mut buffer)).await? {
                    0 => session.received_end(),
                    count => session.received(&buffer[..count]),
                }
            }
            // The session wants no input only while a question or output is pending, and both were handled above.
            Want::Payload { .. } | Want::Nothing => {
                return Err(std::io::Error::other(
                    "the negotiation wants nothing and is not finished",
                ));
            }
        }
    }
}

/// Refuses all pending questions of an unauthorised client. Answering one may reveal another that it has pipelined.
fn refuse(session: &mut Session, reason: &str) {
    while let Some(question) = session.question() {
        match question {
            Question::List => session.answer_list(&[]),
            Question::Lookup(_) => session.answer_lookup(Err(LookupRefusal::Refused(reason.to_owned()))),
        }
    }
}

fn in_nbd_terms(refusal: Refusal) -> LookupRefusal {
    match refusal {
        Refusal::Unknown => LookupRefusal::Unknown,
        Refusal::ShuttingDown => LookupRefusal::ShuttingDown,
        Refusal::Refused(reason) => LookupRefusal::Refused(reason),
    }
}

/// Runs a read or write of the negotiation, and fails at the negotiation's deadline.
async fn in_time<T>(deadline: Instant, step: impl Future<Output = std::io::Result<T>>) -> std::io::Result<T> {
    tokio::time::timeout_at(deadline, step).await.unwrap_or_else(|_| {
        let seconds = NEGOTIATION_TIMEOUT.as_secs();
        Err(std::io::Error::other(format!(
            "the client took more than {seconds} s to negotiate"
        )))
    })
}

/// Waits for `answer`, and fails if the client disconnects first. What the client sends meanwhile is kept in `ahead`.
async fn while_connected<S: AsyncRead + Unpin, T>(
    stream: &mut S,
    ahead: &mut Vec<u8>,
    answer: impl Future<Output = T>,
) -> std::io::Result<T> {
    let mut answer = std::pin::pin!(answer);
    let mut buffer = [0; 4096];
    loop {
        tokio::select! {
            biased;
            answer = &mut answer => return Ok(answer),
            received = stream.read(&mut buffer), if ahead.len() < RECEIVE_BYTES => match received? {
                0 => return Err(std::io::Error::other("the client left before it could be served")),
                count => ahead.extend_from_slice(&buffer[..count]),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::assert_fails;

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_or_a_file_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/nbd.sock");
        let first = bind_unix(&path).unwrap();
        assert_fails(bind_unix(&path), "another process listens");
        drop(first);
        drop(bind_unix(&path).unwrap());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "data").unwrap();
        assert!(bind_unix(&path).unwrap_err().to_string().contains("not a socket"));
        assert_eq!(std::fs::read(&path).unwrap(), b"data");
    }
}
