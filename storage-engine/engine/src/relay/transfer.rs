//! Passes a client's socket between engine and relay (`SCM_RIGHTS`). The two processes may be of adjacent releases.
//!
//! The sender connects to the receiver's Unix socket. It sends one version byte with the descriptor, then the route as JSON and the unread
//! bytes, each prefixed with its length (4 bytes, big-endian). A truncated transfer is dropped, which closes the client's connection.
//!
//! A client with simple replies is sent as version 1. Any other is version 2, which 0.1.0 drops instead of answering in the wrong dialect.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_api::block::REQUEST_BYTES_MAX;
use cairn_listener::Limits;
use cairn_nbd::wire::{Agreement, Dialect};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::sockets;
use crate::tasks::spawn_boxed;

const VERSION_SIMPLE: u8 = 1;
const VERSION: u8 = 2;
/// How long either side waits for the other.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a sender may take to begin.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Each transfer in progress may take a thread. A transfer is not repeated, and its client would be disconnected, so none is displaced.
const LIMITS: Limits = Limits {
    grace: BEGIN_TIMEOUT,
    ..Limits::handshakes("transfers", 64, BEGIN_TIMEOUT)
};
/// The size limit of each part of a transfer: enough for one request and the bytes received after it.
const PART_BYTES_MAX: u32 = 2 * REQUEST_BYTES_MAX;

/// The socket on which the relay receives connections.
pub(crate) fn of_relay(nbd_socket: &Path) -> PathBuf {
    beside(nbd_socket, ".relay")
}

/// The socket on which the engine gets connections back.
pub(crate) fn of_engine(nbd_socket: &Path) -> PathBuf {
    beside(nbd_socket, ".resume")
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut path: PathBuf = path.to_owned();
    path.as_mut_os_string().push(suffix);
    path
}

/// The export of a relayed connection, and the engines that can serve it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Route {
    pub(crate) export: String,
    /// Control addresses, the best first.
    pub(crate) engines: Vec<String>,
    /// What the client has negotiated.
    #[serde(default, with = "SentAgreement")]
    pub(crate) agreement: Agreement,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Agreement")]
struct SentAgreement {
    #[serde(with = "SentDialect")]
    dialect: Dialect,
    allocation: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Dialect")]
enum SentDialect {
    Simple,
    Structured,
    Extended,
}

/// A client's connection without outstanding requests.
pub(crate) struct Connection {
    pub(crate) socket: UnixStream,
    pub(crate) route: Route,
    /// Bytes that were received but not processed. They precede those still in the socket.
    pub(crate) unread: Vec<u8>,
}

impl Connection {
    /// Passes the connection to the process that listens at `to`. Blocks while that does not read.
    pub(crate) fn send(&self, to: &Path) -> io::Result<()> {
        let mut stream = UnixStream::connect(to)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let descriptors: [BorrowedFd<'_>; 1] = [self.socket.as_fd()];
        let mut space = [MaybeUninit::<u8>::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        let version: u8 = match self.route.agreement.dialect {
            Dialect::Simple => VERSION_SIMPLE,
            Dialect::Structured | Dialect::Extended => VERSION,
        };
        sendmsg(&stream, &[IoSlice::new(&[version])], &mut control, SendFlags::NOSIGNAL)?;
        for part in [&serde_json::to_vec(&self.route)?, &self.unread] {
            stream.write_all(&u32::try_from(part.len()).map_err(io::Error::other)?.to_be_bytes())?;
            stream.write_all(part)?;
        }
        Ok(())
    }

    fn receive(stream: &UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut version: [u8; 1] = [0];
        let mut space = [MaybeUninit::<u8>::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut version)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        let socket: Option<OwnedFd> = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) if matches!(version, [VERSION_SIMPLE | VERSION]) => {
                descriptors.next()
            }
            _ => None,
        });
        Ok(Self {
            socket: socket
                .ok_or_else(|| io::Error::other(format!("no descriptor of a version up to {VERSION}")))?
                .into(),
            route: serde_json::from_slice(&part(stream)?)?,
            unread: part(stream)?,
        })
    }
}

fn part(mut stream: &UnixStream) -> io::Result<Vec<u8>> {
    let mut length: [u8; 4] = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    if length > PART_BYTES_MAX {
        return Err(io::Error::other(format!("a part of {length} bytes")));
    }
    let mut bytes: Vec<u8> = vec![0; length as usize];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A Unix socket that receives client connections from the other process. Its file is removed on drop.
pub(crate) struct Inbox {
    received: mpsc::UnboundedReceiver<Connection>,
    accepting: JoinHandle<()>,
    path: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub(crate) struct InboxError {
    path: PathBuf,
    reason: sockets::BindError,
}

impl Inbox {
    pub(crate) fn open(path: PathBuf) -> Result<Self, InboxError> {
        let listener = match sockets::bind(&path) {
            Ok(listener) => listener,
            Err(reason) => return Err(InboxError { path, reason }),
        };
        // Its owner empties the channel without waiting for anything else.
        let (sender, received) = mpsc::unbounded_channel();
        let accepting = cairn_listener::serve(listener, LIMITS, move |stream, _| take(stream, sender.clone()));
        Ok(Self {
            received,
            accepting: spawn_boxed(accepting),
            path,
        })
    }

    /// Waits for the next connection that is transferred completely.
    pub(crate) async fn next(&mut self) -> Connection {
        match self.received.recv().await {
            Some(connection) => connection,
            None => std::future::pending().await,
        }
    }
}

/// Receives one transfer. Once it has begun, it is completed even if this future is dropped.
async fn take(stream: tokio::net::UnixStream, inbox: mpsc::UnboundedSender<Connection>) {
    // An error shows again in the first read.
    let _ = stream.readable().await;
    let receive = move || match stream.into_std().and_then(|stream| Connection::receive(&stream)) {
        Ok(connection) => drop(inbox.send(connection)),
        Err(error) => tracing::warn!(%error, "a connection was not taken over"),
    };
    drop(tokio::task::spawn_blocking(receive).await);
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.accepting.abort();
        // If the removal fails, the next listener replaces the stale file.
        let _ = std::fs::remove_file(&self.path);
    }
}
