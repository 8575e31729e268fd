//! Proxies NBD requests and replies between a client and an engine. It stops only where another process can take over: between two
//! requests, with no reply outstanding. For that reason it never reads beyond the client's current request.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;

use bytes::Buf as _;
use cairn_nbd::wire::{
    Dialect, EXTENDED_REPLY_MAGIC, ErrorCode, REPLY_FLAG_DONE, Request, SIMPLE_REPLY_MAGIC, STRUCTURED_REPLY_MAGIC,
    chunk_type, command,
};
use cairn_reactor::has_peer_left;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::watch;

/// Bytes of payload that are copied at once.
const PIECE_BYTES: usize = 128 << 10;

/// The outstanding requests by cookie, each with the payload length of its simple reply.
type Owed = watch::Sender<BTreeMap<u64, u64>>;

/// Proxies `unread` and then the client's requests until `stop` ends. After an error, the connection is unusable.
pub(super) async fn until(
    client: &mut UnixStream,
    unread: &[u8],
    mut engine: UnixStream,
    dialect: Dialect,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let owed: Owed = watch::Sender::default();
    let ((from_client, to_client), (from_engine, to_engine)) = (client.split(), engine.split());
    let asking = async {
        requests(unread, from_client, to_engine, dialect, &owed, stop).await?;
        owed.subscribe()
            .wait_for(BTreeMap::is_empty)
            .await
            .map(|_| ())
            .map_err(io::Error::other)
    };
    tokio::select! {
        stopped = asking => stopped,
        broken = replies(from_engine, to_client, &owed) => broken,
    }
}

async fn requests(
    unread: &[u8],
    client: ReadHalf<'_>,
    mut engine: WriteHalf<'_>,
    dialect: Dialect,
    owed: &Owed,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let (mut client, mut stop) = (tokio::io::AsyncReadExt::chain(unread, client), pin!(stop));
    let mut header: Vec<u8> = vec![0; dialect.request_header_bytes()];
    loop {
        let may_stop: bool = client.get_ref().0.is_empty();
        let begun: usize = tokio::select! {
            biased;
            () = &mut stop, if may_stop => return Ok(()),
            read = client.read(&mut header) => read?,
        };
        client.read_exact(&mut header[begun..]).await?;
        let request = Request::decode(&header, dialect).map_err(io::Error::other)?;
        // Requests that a disconnected client has left in the socket must not overwrite what it has written elsewhere
        // since.
        if has_peer_left(client.get_ref().1.as_ref()) {
            return Err(io::Error::other("the client has left"));
        }
        let read_bytes: u64 = if request.command == command::READ {
            request.length
        } else {
            0
        };
        if !owed.send_if_modified(|owed| owed.insert(request.cookie, read_bytes).is_none()) {
            return Err(io::Error::other("the client used one cookie for two requests"));
        }
        engine.write_all(&header).await?;
        copy(&mut client, &mut engine, request.payload_bytes(dialect)).await?;
    }
}

/// The beginning of a simple reply or of a chunk, up to and including any error number.
struct Head {
    bytes: Vec<u8>,
    cookie: u64,
    error: u32,
    /// The length of the remaining payload; `None` for a simple reply, whose header has no length.
    rest_bytes: Option<u64>,
    is_last: bool,
}

impl Head {
    async fn receive(engine: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut bytes: Vec<u8> = Vec::new();
        let mut start: &[u8] = read_more(engine, &mut bytes, 16).await?;
        let (magic, word, cookie): (u32, u32, u64) = (start.get_u32(), start.get_u32(), start.get_u64());
        let mut rest_bytes: Option<u64> = match magic {
            SIMPLE_REPLY_MAGIC => None,
            STRUCTURED_REPLY_MAGIC => Some(read_more(engine, &mut bytes, 4).await?.get_u32().into()),
            EXTENDED_REPLY_MAGIC => Some((&read_more(engine, &mut bytes, 16).await?[8..]).get_u64()),
            _ => return Err(io::Error::other("no reply")),
        };
        // In a chunk, the word is its flags and its type.
        let mut halves: &[u8] = &word.to_be_bytes();
        let (flags, kind): (u16, u16) = (halves.get_u16(), halves.get_u16());
        let error: u32 = match &mut rest_bytes {
            None => word,
            Some(rest @ 4..) if kind == chunk_type::ERROR => {
                *rest -= 4;
                read_more(engine, &mut bytes, 4).await?.get_u32()
            }
            Some(_) => 0,
        };
        Ok(Self {
            bytes,
            cookie,
            error,
            rest_bytes,
            is_last: rest_bytes.is_none() || flags & REPLY_FLAG_DONE != 0,
        })
    }
}

/// Reads `count` more bytes into `bytes`, and returns the new part.
async fn read_more<'a>(
    from: &mut (impl AsyncRead + Unpin),
    bytes: &'a mut Vec<u8>,
    count: usize,
) -> io::Result<&'a [u8]> {
    let before: usize = bytes.len();
    bytes.resize(before + count, 0);
    from.read_exact(&mut bytes[before..]).await?;
    Ok(&bytes[before..])
}

/// Proxies the engine's replies to the client. It returns only with an error.
async fn replies(engine: ReadHalf<'_>, mut client: WriteHalf<'_>, owed: &Owed) -> io::Result<()> {
    let mut engine = BufReader::new(engine);
    loop {
        let head: Head = Head::receive(&mut engine).await?;
        if head.error == ErrorCode::Shutdown.number() {
            return Err(io::Error::other(
                "the client was fenced, or the other engine stops, too",
            ));
        }
        let read_bytes: u64 = *owed
            .borrow()
            .get(&head.cookie)
            .ok_or_else(|| io::Error::other("a reply to no request"))?;
        client.write_all(&head.bytes).await?;
        let rest_bytes: u64 = head.rest_bytes.unwrap_or(if head.error == 0 { read_bytes } else { 0 });
        copy(&mut engine, &mut client, rest_bytes).await?;
        owed.send_if_modified(|owed| head.is_last && owed.remove(&head.cookie).is_some());
    }
}

async fn copy(from: &mut (impl AsyncRead + Unpin), to: &mut WriteHalf<'_>, length: u64) -> io::Result<()> {
    let mut left: usize = usize::try_from(length).map_err(io::Error::other)?;
    let mut buffer: Vec<u8> = vec![0; left.min(PIECE_BYTES)];
    while left > 0 {
        let piece: &mut [u8] = &mut buffer[..left.min(PIECE_BYTES)];
        left -= from.read_exact(piece).await?;
        to.write_all(piece).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, BytesMut};
    use cairn_nbd::wire::{Chunk, encode_error_chunk, encode_hole_chunk, encode_offset_data_header};

    use super::*;

    /// Relays one read, which is answered with a hole, and then with data or an error. Returns the result, and whether all arrived.
    async fn relay_read(dialect: Dialect, error: Option<ErrorCode>) -> (bool, bool) {
        let (cookie, offset): (u64, u64) = (7, 0);
        let chunk = |done: bool| Chunk {
            dialect,
            cookie,
            offset,
            done,
        };
        let (mut asked, mut answer): (BytesMut, BytesMut) = Default::default();
        let (flags, command, length): (u16, u16, u64) = (0, command::READ, 1024);
        Request {
            flags,
            command,
            cookie,
            offset,
            length,
        }
        .encode(dialect, &mut asked);
        encode_hole_chunk(&mut answer, chunk(false), 0, 512);
        if let Some(error) = error {
            encode_error_chunk(&mut answer, chunk(true), error, "why");
        } else {
            encode_offset_data_header(&mut answer, chunk(true), 512, 512);
            answer.put_bytes(3, 512);
        }
        let ((mut client, mut near), (far, mut engine)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
        let serve = async {
            let mut heard: Vec<u8> = vec![0; asked.len()];
            engine.read_exact(&mut heard).await.unwrap();
            assert_eq!(heard, asked);
            engine.write_all(&answer).await.unwrap();
        };
        let (result, ()) = tokio::join!(until(&mut near, &asked, far, dialect, async {}), serve);
        drop(near);
        let mut received: Vec<u8> = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        (result.is_ok(), received == answer)
    }

    #[tokio::test]
    async fn a_reply_in_chunks_is_carried_to_its_end_unless_it_says_that_the_engine_stops() {
        for dialect in [Dialect::Structured, Dialect::Extended] {
            assert_eq!(relay_read(dialect, None).await, (true, true));
            assert_eq!(relay_read(dialect, Some(ErrorCode::Invalid)).await, (true, true));
            assert_eq!(relay_read(dialect, Some(ErrorCode::Shutdown)).await, (false, false));
        }
    }
}
