//! An NBD connection tunnelled through a call of the control API (`OpenNbd`). Both ends are Unix sockets, like those that engines serve.

use std::io;

use cairn_api::control::NbdBytes;
use futures::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tonic::{Status, Streaming};

use crate::Client;

/// The largest tunnel message, which is about the size of a socket's buffer.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The client's end of a tunnel.
#[cfg(unix)]
pub type Socket = tokio::net::UnixStream;
/// The client's end of a tunnel.
#[cfg(not(unix))]
pub type Socket = tokio::io::DuplexStream;

/// Opens an NBD connection to the engine. The first bytes on it are the engine's greeting.
pub async fn open(client: &mut Client) -> Result<Socket, Status> {
    #[cfg(unix)]
    let (near, far) = Socket::pair()?;
    #[cfg(not(unix))]
    let (near, far) = tokio::io::duplex(MESSAGE_BYTES_MAX);
    let (reading, writing) = tokio::io::split(far);
    let incoming: Streaming<NbdBytes> = client.open_nbd(messages(reading)).await?.into_inner();
    tokio::spawn(deliver(incoming, writing));
    Ok(near)
}

/// Streams the bytes from a socket as messages, until the socket is closed.
pub fn messages(socket: impl AsyncRead + Unpin + Send + 'static) -> impl Stream<Item = NbdBytes> + Send + 'static {
    futures::stream::unfold(socket, |mut socket| async move {
        let mut data: Vec<u8> = Vec::with_capacity(MESSAGE_BYTES_MAX);
        let count: usize = socket.read_buf(&mut data).await.ok()?;
        (count > 0).then_some((NbdBytes { data }, socket))
    })
}

/// Writes messages to a socket, and closes that when they end.
///
/// # Errors
/// If either breaks, which the socket's other end sees as well.
pub async fn deliver(mut messages: Streaming<NbdBytes>, mut socket: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied: io::Result<()> = async {
        while let Some(message) = messages.message().await.map_err(io::Error::other)? {
            socket.write_all(&message.data).await?;
        }
        Ok(())
    }
    .await;
    copied.and(socket.shutdown().await)
}
