//! An NBD connection inside a call of the control API (`OpenNbd`). At both ends it is a unix socket, as those that engines serve.

use std::io;

use cairn_api::control::NbdBytes;
use futures::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tonic::{Status, Streaming};

use crate::Client;

/// About what a socket holds.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// A connection to the engine, which begins with its greeting.
///
/// # Errors
/// The engine's refusal.
pub async fn open(client: &mut Client) -> Result<UnixStream, Status> {
    let (near, far) = UnixStream::pair()?;
    let (reading, writing) = far.into_split();
    let incoming: Streaming<NbdBytes> = client.open_nbd(messages(reading)).await?.into_inner();
    tokio::spawn(deliver(incoming, writing));
    Ok(near)
}

/// What comes from a socket, until it ends.
pub fn messages(socket: OwnedReadHalf) -> impl Stream<Item = NbdBytes> + Send + 'static {
    futures::stream::unfold(socket, |mut socket: OwnedReadHalf| async move {
        let mut data: Vec<u8> = Vec::with_capacity(MESSAGE_BYTES_MAX);
        let count: usize = socket.read_buf(&mut data).await.ok()?;
        (count > 0).then_some((NbdBytes { data }, socket))
    })
}

/// Writes messages to a socket, and closes that when they end.
///
/// # Errors
/// If either breaks, which the socket's other end sees as well.
pub async fn deliver(mut messages: Streaming<NbdBytes>, mut socket: OwnedWriteHalf) -> io::Result<()> {
    while let Some(message) = messages.message().await.map_err(io::Error::other)? {
        socket.write_all(&message.data).await?;
    }
    Ok(())
}
