//! The accept loop. Each connection gets a task, and is closed by dropping that task's future.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::log_limit::RateLimit;
use crate::slots::{Limits, Slot, State, Table, must_close};

/// The pause after `accept` has failed for lack of descriptors or memory.
const FAILURE_PAUSE: Duration = Duration::from_millis(200);
/// How often a full listener is checked for a free slot, during [`Limits::grace`].
const GRACE_PAUSE: Duration = Duration::from_millis(2);

/// A source of connections.
pub trait Listener {
    /// A connection.
    type Accepted;

    /// Waits for a connection. Returns it with its source address, if it has one.
    fn next_connection(&mut self) -> impl Future<Output = io::Result<(Self::Accepted, Option<IpAddr>)>> + Send;
}

impl Listener for TcpListener {
    type Accepted = (TcpStream, SocketAddr);

    async fn next_connection(&mut self) -> io::Result<(Self::Accepted, Option<IpAddr>)> {
        let (stream, remote): (TcpStream, SocketAddr) = self.accept().await?;
        Ok(((stream, remote), Some(remote.ip().to_canonical())))
    }
}

#[cfg(unix)]
impl Listener for tokio::net::UnixListener {
    type Accepted = tokio::net::UnixStream;

    async fn next_connection(&mut self) -> io::Result<(Self::Accepted, Option<IpAddr>)> {
        Ok((self.accept().await?.0, None))
    }
}

/// Accepts connections, and runs `handle` for each in a task of its own. It never returns. When it is dropped, the listener is closed
/// and the tasks run on.
pub async fn serve<L, H, F>(listener: L, limits: Limits, handle: H)
where
    L: Listener,
    H: FnMut(L::Accepted, Slot) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    serve_counting(listener, limits, Arc::default(), handle).await;
}

/// Like [`serve`], and counts in `closed` the connections that are displaced or miss a deadline. Their handlers cannot: they are dropped.
pub async fn serve_counting<L, H, F>(mut listener: L, limits: Limits, closed: Arc<AtomicU64>, mut handle: H)
where
    L: Listener,
    H: FnMut(L::Accepted, Slot) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let (table, failures): (Arc<Table>, RateLimit) = (Table::new(limits), RateLimit::default());
    loop {
        while table.is_full_of_younger_than(limits.grace) {
            sleep(GRACE_PAUSE).await;
        }
        let (accepted, source) = match listener.next_connection().await {
            Ok(connection) => connection,
            Err(error) if concerns_one_connection(&error) => continue,
            Err(error) => {
                if let Some(suppressed) = failures.allow() {
                    tracing::error!(%error, listener = limits.name, suppressed, "cannot accept connections now");
                }
                sleep(FAILURE_PAUSE).await;
                continue;
            }
        };
        let (slot, state, displaced) = table.admit(source);
        spawn(Box::pin(handle(accepted, slot)), state, limits, Arc::clone(&closed));
        // The cap is one on descriptors, so these are closed before another is opened.
        for connection in displaced {
            connection.ended().await;
        }
    }
}

/// `work` is boxed so that tokio's task harness is compiled once for all listeners.
fn spawn(
    work: Pin<Box<dyn Future<Output = ()> + Send>>,
    mut state: watch::Receiver<State>,
    limits: Limits,
    closed: Arc<AtomicU64>,
) {
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = must_close(&mut state, limits) => {
                closed.fetch_add(1, Ordering::Relaxed);
            }
            () = work => {}
        }
    });
}

/// Whether the next `accept` needs no pause after this error.
fn concerns_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}
