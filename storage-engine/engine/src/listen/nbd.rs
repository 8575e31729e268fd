//! NBD clients, over TCP and a unix socket: negotiation here, transmission on the thread of the disk that holds the volume's
//! local replica.
//!
//! A TCP client needs a certificate, unless it is root or the engine's user on this machine, or the network is declared trusted.
//! Whoever shows a certificate is judged by it, even if none was needed.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::block::{FrontendSession as _, Want};
use cairn_core::event::Machine;
use cairn_nbd::{ListedExport, LookupRefusal, Question, Session, TlsPolicy};
use cairn_tls::Identity;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::exports::{Lookups, Refusal, ServeError, Source};
use super::{RateLimit, resume};
use crate::access::is_own_user;
use crate::config::Listener;
use crate::control::Tunnelled;
use crate::metrics::Metrics;
use crate::sockets;
use crate::state::Engine;
use crate::state::nbd_tls::{ClientNames, ClientRefusal, NbdTls};
use crate::tasks::{SpawnBoxed as _, spawn_boxed};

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
    if let Some((listener, tls)) = tcp {
        tasks.spawn_boxed(serve_tcp(Arc::clone(engine), listener, tls));
    }
    if let Some((listener, path)) = unix {
        tasks.spawn_boxed(serve_unix(Arc::clone(engine), listener));
        tasks.spawn_boxed(resume::serve(Arc::clone(engine), path));
    }
    let (sender, mut tunnels) = mpsc::channel::<Tunnelled>(1);
    let (engine, limit) = (Arc::clone(engine), Arc::new(RateLimit::new()));
    tasks.spawn_boxed(async move {
        while let Some(Tunnelled { socket, machine }) = tunnels.recv().await {
            start_admitted(&engine, &limit, socket, Source::Tunnel(machine));
        }
    });
    sender
}

/// Accepts on TCP until the engine drains.
async fn serve_tcp(engine: Arc<Engine>, listener: TcpListener, tls: NbdTls) {
    let tls: &NbdTls = engine.nbd_tls.get_or_init(|| tls);
    let is_trusted: bool = engine.config.unprotected.contains(&Listener::Nbd);
    let limit = Arc::new(RateLimit::new());
    while !engine.signals.is_draining() {
        match listener.accept().await {
            Ok((stream, remote)) => {
                // Disables Nagle's algorithm for small requests. The connection works even if that fails.
                let _ = stream.set_nodelay(true);
                let entry = Entry {
                    tls: tls.policy(),
                    needs_certificate: !is_trusted && !is_own_user(&stream),
                    names: tls.client_names(engine.credentials.as_deref()),
                };
                let machine: Machine = Machine::of(remote.ip(), stream.local_addr().ok().map(|own| own.ip()));
                start(
                    &engine,
                    &limit,
                    stream,
                    Source::Network(remote, machine),
                    entry,
                    super::hand_over_tcp,
                );
            }
            Err(error) => super::pause_after(&error, "nbd").await,
        }
    }
}

/// Accepts on a unix socket until the engine drains. No TLS there: the file's permissions guard it.
async fn serve_unix(engine: Arc<Engine>, listener: UnixListener) {
    let limit = Arc::new(RateLimit::new());
    while !engine.signals.is_draining() {
        match listener.accept().await {
            Ok((stream, _)) => start_admitted(&engine, &limit, stream, Source::Socket),
            Err(error) => super::pause_after(&error, "nbd socket").await,
        }
    }
}

/// Counts a connection from its acceptance until it is handed over or ends.
struct Negotiating(Arc<Engine>);

impl Negotiating {
    fn begin(engine: &Arc<Engine>) -> Option<Self> {
        let negotiating = engine.metrics.nbd_negotiating.fetch_add(1, Ordering::Relaxed) + 1;
        let this = Self(Arc::clone(engine));
        let served: u64 = engine
            .disks
            .serving()
            .iter()
            .map(|(_, thread)| thread.stats().streams)
            .sum();
        (negotiating + served <= engine.config.nbd.connections_max as u64).then_some(this)
    }
}

impl Drop for Negotiating {
    fn drop(&mut self) {
        self.0.metrics.nbd_negotiating.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Starts a connection that the socket's file mode or the control API has already authorised.
fn start_admitted(engine: &Arc<Engine>, limit: &Arc<RateLimit>, stream: UnixStream, source: Source) {
    let entry = Entry {
        tls: TlsPolicy::Off,
        needs_certificate: false,
        names: ClientNames::default(),
    };
    start(engine, limit, stream, source, entry, super::hand_over_unix);
}

fn start<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    engine: &Arc<Engine>,
    limit: &Arc<RateLimit>,
    stream: S,
    remote: Source,
    entry: Entry,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) {
    let Some(counted) = Negotiating::begin(engine) else {
        report(
            &engine.metrics,
            limit,
            remote,
            &format!("{} connections are open already", engine.config.nbd.connections_max),
        );
        return;
    };
    let (engine, limit) = (Arc::clone(engine), Arc::clone(limit));
    spawn_boxed(async move {
        if let Err(problem) = serve_one(&engine, stream, remote, entry, hand_over).await {
            report(&engine.metrics, &limit, remote, &problem.to_string());
        }
        drop(counted);
    });
}

fn report(metrics: &Metrics, limit: &RateLimit, remote: Source, problem: &str) {
    metrics.nbd_refused.fetch_add(1, Ordering::Relaxed);
    if let Some(suppressed) = limit.allow() {
        tracing::warn!(
            remote = remote.to_string(),
            suppressed,
            problem,
            "an NBD connection ended before its transmission"
        );
    }
}

async fn serve_one<S: AsyncRead + AsyncWrite + Unpin>(
    engine: &Arc<Engine>,
    mut stream: S,
    remote: Source,
    entry: Entry,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) -> Result<(), ConnectionError> {
    let mut session = Session::new(entry.tls.clone());
    let mut lookups = Lookups::new(engine, remote);
    let negotiation = negotiate(&mut stream, &mut session, &mut lookups, &entry).await;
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
    Ok(span.in_scope(|| lookups.serve(socket, session, info))?)
}

async fn negotiate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
    lookups: &mut Lookups<'_>,
    entry: &Entry,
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
        match session.question().cloned() {
            Some(Question::List) => {
                let exports = while_connected(stream, &mut ahead, lookups.list()).await?;
                let listed = exports
                    .into_iter()
                    .map(|(name, description)| ListedExport { name, description });
                session.answer_list(&Vec::from_iter(listed));
            }
            Some(Question::Lookup(name)) => {
                lookups.is_entering = session.is_entering();
                let found = while_connected(stream, &mut ahead, lookups.lookup(&name)).await?;
                session.answer_lookup(found.map_err(in_nbd_terms));
            }
            None => {}
        }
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
