//! The two ends of an NFS connection between node plugins.
//!
//! Calls pass unchanged. Every reply waits for the [lease](super::lease), and one that reports an I/O error waits for a new write. So a
//! server that has lost its volume falls silent, and its clients resend to the next one instead of failing.
//!
//! Between replies the server sends heartbeats. TCP's own would be answered for a frozen process, or by a proxy.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter, split};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::lease::Lease;
use super::peers::{SILENCE_MAX, Stream};
use super::rpc::{EMPTY, Record};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// Ganesha counts as hung if it answers nothing on a connection for this long. Even during a long flush it answers the
/// forwarder's lease renewals.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// Small messages that have arrived together are passed on together, up to this size.
const BATCH_BYTES: usize = 64 << 10;

/// The calls of one connection that Ganesha has not answered yet.
#[derive(Default)]
struct Pending {
    /// When the first call after the last reply arrived.
    since: Option<Instant>,
    /// Whether each unanswered call is a stable write, by its RPC transaction id.
    calls: BTreeMap<u32, bool>,
}

/// Runs the client's end of the tunnel, until either connection ends or the server's heartbeats stop.
pub(super) async fn client(kernel: &mut TcpStream, server: impl Stream) -> io::Result<()> {
    let ((from_kernel, to_kernel), (mut from_server, to_server)) = (kernel.split(), split(server));
    let replies = async {
        let (mut to_kernel, mut reply) = (BufWriter::with_capacity(BATCH_BYTES, to_kernel), Record::default());
        loop {
            flushing(&mut to_kernel, reply.read_within(&mut from_server, SILENCE_MAX)).await??;
            if reply.bytes() != EMPTY {
                to_kernel.write_all(reply.bytes()).await?;
            }
        }
    };
    tokio::select! {
        ended = calls(from_kernel, to_server, |_| {}) => ended,
        ended = replies => ended,
    }
}

/// Runs the server's end of the tunnel, until either connection ends.
pub(super) async fn server(client: impl Stream, mut ganesha: TcpStream, lease: &Lease) -> io::Result<()> {
    let ((from_client, to_client), (from_ganesha, to_ganesha)) = (split(client), ganesha.split());
    let pending: Mutex<Pending> = Mutex::default();
    let pending = || -> MutexGuard<'_, Pending> { pending.lock().unwrap_or_else(PoisonError::into_inner) };
    let prepare = |call: &mut Record| {
        call.terminate_owner();
        pending().since.get_or_insert_with(Instant::now);
        pending().calls.insert(call.xid(), call.is_stable_write());
    };
    let replies = async {
        let mut from_ganesha = BufReader::with_capacity(BATCH_BYTES, from_ganesha);
        let (mut to_client, mut reply) = (BufWriter::with_capacity(BATCH_BYTES, to_client), Record::default());
        loop {
            let mut next = pin!(async {
                reply.read(&mut from_ganesha).await?;
                if reply.is_reply() {
                    pending().since = None;
                    if pending().calls.remove(&reply.xid()) == Some(true) {
                        reply.require_stable();
                    }
                    reply.base_change_on_ctime();
                    hold(&reply, lease).await;
                }
                io::Result::Ok(reply.bytes())
            });
            loop {
                if let Ok(bytes) = flushing(&mut to_client, timeout(HEARTBEAT, &mut next)).await? {
                    break to_client.write_all(bytes?).await?;
                }
                to_client.write_all(&EMPTY).await?;
                if pending().since.is_some_and(|since| since.elapsed() > ANSWER_TIME_MAX) {
                    lease.surrender();
                } else if !pending().calls.is_empty() {
                    lease.request_renewal();
                }
            }
        }
    };
    tokio::select! {
        ended = calls(from_client, to_ganesha, prepare) => ended,
        ended = replies => ended,
    }
}

async fn hold(reply: &Record, lease: &Lease) {
    if reply.needs_commit() {
        lease.commit().await;
    } else if reply.changes_directory() {
        lease.check_journal().await;
    } else {
        lease.confirm().await;
    }
}

async fn calls(
    from: impl AsyncRead + Unpin,
    to: impl AsyncWrite + Unpin,
    prepare: impl Fn(&mut Record),
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BATCH_BYTES, from);
    let (mut to, mut call) = (BufWriter::with_capacity(BATCH_BYTES, to), Record::default());
    loop {
        flushing(&mut to, call.read(&mut from)).await??;
        if !call.is_reply() {
            prepare(&mut call);
        }
        to.write_all(call.bytes()).await?;
    }
}

/// Awaits `next`, and flushes `to` first unless that succeeds at once. So no message waits in a buffer for a later one.
async fn flushing<T, E>(
    to: &mut (impl AsyncWrite + Unpin),
    next: impl Future<Output = Result<T, E>>,
) -> io::Result<Result<T, E>> {
    let mut next = pin!(next);
    match poll_fn(|context| Poll::Ready(next.as_mut().poll(context))).await {
        Poll::Ready(Ok(value)) => Ok(Ok(value)),
        Poll::Ready(failure) => to.flush().await.map(|()| failure),
        Poll::Pending => {
            to.flush().await?;
            Ok(next.await)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::net::TcpListener;

    use super::*;

    fn message(xid: u32, direction: u32) -> Vec<u8> {
        [0x8000_0008, xid, direction].map(u32::to_be_bytes).concat()
    }

    #[tokio::test]
    async fn a_call_that_hangs_has_the_lease_renewed_although_a_later_one_was_answered() -> io::Result<()> {
        let (listener, lease): (TcpListener, Lease) = (
            TcpListener::bind("127.0.0.1:0").await?,
            Lease::new(tempfile::tempfile()?),
        );
        let (to_ganesha, (mut client, tunnel)): (TcpStream, (DuplexStream, DuplexStream)) =
            (TcpStream::connect(listener.local_addr()?).await?, duplex(4096));
        let (mut ganesha, mut record): (TcpStream, Record) = (listener.accept().await?.0, Record::default());
        let test = async {
            client.write_all(&[message(1, 0), message(2, 0)].concat()).await?;
            record.read(&mut ganesha).await?;
            record.read(&mut ganesha).await?;
            ganesha.write_all(&message(2, 1)).await?;
            lease.wanted().await;
            lease.renew().await?;
            while !record.is_reply() {
                record.read(&mut client).await?;
            }
            // A request from before the reply may still be stored.
            lease.wanted().await;
            lease.wanted().await;
            Ok(())
        };
        tokio::select! {
            ended = server(tunnel, to_ganesha, &lease) => ended.and(Err(io::Error::other("the tunnel has ended"))),
            tested = timeout(ANSWER_TIME_MAX, test) => tested?,
        }
    }
}
