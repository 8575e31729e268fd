//! Accepts links from peers. Another disk's core connects, names itself and the core that it wants, and is accepted or given the reason for
//! a refusal. The disk's thread then receives from the connection.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_format::peer::{HELLO_BYTES, Hello, HelloCode, HelloReply, WIRE_VERSION};
use cairn_listener::{Limits, RateLimit};
use cairn_tls::{Accepted, Identity, Role, accept_link};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::access::plain_from;
use crate::config::Listener;
use crate::disks::DiskThread;
use crate::meta::group::Meta;
use crate::peers::data_probe;
use crate::state::Engine;

/// How long a peer may take for each step of its handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough handshakes for all peers of a large cluster after a restart, and enough time for all steps of one.
const LIMITS: Limits = Limits::handshakes("data", 1024, HELLO_TIMEOUT.saturating_mul(4));

/// What was wrong with a connection.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("no greeting within {} s", HELLO_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the connection ended before the greeting was complete: {0}")]
    Broken(std::io::Error),
    #[error("{0}")]
    Stranger(std::io::Error),
    #[error("{0} is not an engine")]
    NoEngine(Identity),
    #[error("{0}")]
    Garbage(cairn_format::error::FormatError),
    #[error("disk {from} wants disk {to}: {}", .code.reason())]
    Verdict {
        from: cairn_api::ids::DiskId,
        to: cairn_api::ids::DiskId,
        code: HelloCode,
    },
}

/// Accepts until it is dropped. While the engine drains, replies to its clients may still need a new link.
pub async fn serve(engine: Arc<Engine>, listener: TcpListener) {
    let limit: Arc<RateLimit> = Arc::default();
    let refused: Arc<AtomicU64> = Arc::clone(&engine.metrics.links_refused);
    cairn_listener::serve_counting(listener, LIMITS, refused, move |(stream, remote), _| {
        let (engine, limit): (Arc<Engine>, Arc<RateLimit>) = (Arc::clone(&engine), Arc::clone(&limit));
        async move {
            if let Err(refused) = greet(&engine, stream).await {
                report(&engine, &limit, remote, &refused);
            }
        }
    })
    .await;
}

fn report(engine: &Engine, limit: &RateLimit, remote: SocketAddr, what: &Refused) {
    engine.metrics.links_refused.fetch_add(1, Ordering::Relaxed);
    if let Some(suppressed) = limit.allow() {
        tracing::warn!(%remote, suppressed, problem = %what, "refused a peer's connection");
    }
}

async fn greet(engine: &Engine, stream: TcpStream) -> Result<(), Refused> {
    let mut first: [u8; 1] = [0];
    // A load balancer's health check only connects.
    if in_time(async { Ok(stream.peek(&mut first).await.unwrap_or(0)) }).await? == 0 {
        return Ok(());
    }
    if first == [data_probe::FIRST_BYTE] {
        return in_time(async {
            data_probe::answer(engine.node(), stream)
                .await
                .map_err(Refused::Stranger)
        })
        .await;
    }
    let (mut link, hello) = in_time(hear(engine, stream)).await?;
    let verdict = judge(engine, &hello, link.peer().identity.as_ref());
    let code = verdict.as_ref().map_or_else(|code| *code, |_| HelloCode::Accepted);
    let reply = HelloReply::new(code).encode();
    in_time(async {
        link.write_all(&reply).await.map_err(Refused::Broken)?;
        link.flush().await.map_err(Refused::Broken)
    })
    .await?;
    let thread = match verdict {
        Ok(thread) => thread,
        // These are routine: all engines' cores keep dialling a recovering disk until it is online.
        Err(HelloCode::DiskNotReady | HelloCode::WantsTls) => return Ok(()),
        // Removed disks are dialled until the cluster forgets them. The dialling side logs that once.
        Err(HelloCode::UnknownDisk) => return Ok(()),
        Err(code) => {
            return Err(Refused::Verdict {
                from: hello.from_disk,
                to: hello.to_disk,
                code,
            });
        }
    };
    let (stream, tls) = link.into_parts();
    let socket = super::hand_over_tcp(stream).map_err(Refused::Broken)?;
    tracing::debug!(from = %hello.from_disk, to = %hello.to_disk, "a peer's link");
    thread.adopt_peer(socket, hello.from_disk, tls);
    Ok(())
}

async fn in_time<T>(step: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
    let done = tokio::time::timeout(HELLO_TIMEOUT, step).await;
    done.unwrap_or(Err(Refused::TimedOut))
}

/// Authenticates the peer, and reads its hello. Only a well-formed hello from an engine gets a reply, even a refusal.
async fn hear(engine: &Engine, stream: TcpStream) -> Result<(Accepted, Hello), Refused> {
    let plain = plain_from(engine.config.plain(Listener::Data), &stream);
    let accepted = accept_link(stream, engine.credentials.as_deref(), plain).await;
    let mut link = accepted.map_err(Refused::Stranger)?;
    if let Some(identity) = link.peer().identity.as_ref().filter(|who| who.role != Role::Engine) {
        return Err(Refused::NoEngine(identity.clone()));
    }
    let mut bytes = [0; HELLO_BYTES];
    link.read_exact(&mut bytes).await.map_err(Refused::Broken)?;
    let hello = Hello::decode(&bytes).map_err(Refused::Garbage)?;
    Ok((link, hello))
}

/// Whether the catalogue assigns the hello's disk or node to another engine than the certificate names. Unknown ones
/// are accepted, because the catalogue itself is replicated over these links.
fn is_anothers(meta: &Meta, hello: &Hello, identity: &Identity) -> bool {
    let view = meta.view();
    let mut nodes = view.nodes.values();
    nodes.any(|node| {
        let is_meant = node.id == hello.from_node || node.disks.iter().any(|disk| disk.id == hello.from_disk);
        is_meant && node.name != identity.name
    })
}

fn judge(engine: &Engine, hello: &Hello, identity: Option<&Identity>) -> Result<Arc<dyn DiskThread>, HelloCode> {
    if hello.wire_version != WIRE_VERSION {
        return Err(HelloCode::WrongVersion);
    }
    match engine.cluster() {
        // A node from a rival salvage of the cluster has the same volume and replica ids, and must not reach these
        // replicas.
        Some(cluster) if cluster == hello.cluster && !engine.rivals.contains(hello.from_node) => {}
        Some(_) => return Err(HelloCode::WrongCluster),
        // During a cluster's bootstrap, engines that are already members dial those that are not yet.
        None => return Err(HelloCode::DiskNotReady),
    }
    match identity {
        Some(identity) if is_anothers(&engine.meta, hello, identity) => return Err(HelloCode::NotItsDisk),
        None if hello.is_fallback && engine.credentials.is_some() => return Err(HelloCode::WantsTls),
        Some(_) | None => {}
    }

    if hello.from_disk == hello.to_disk {
        return Err(HelloCode::SameDisk);
    }
    let views = engine.disks.views();
    let view = views
        .iter()
        .find(|view| view.id() == Some(hello.to_disk))
        .ok_or(HelloCode::UnknownDisk)?;
    view.serving()
        .map(|(_, thread)| Arc::clone(thread))
        .ok_or(HelloCode::DiskNotReady)
}
