//! The client's side of NBD, with simple replies.

use std::io;

use bytes::{BufMut as _, BytesMut};
use cairn_nbd::wire::{
    Agreement, Dialect, GREETING_MAGIC, OPTION_MAGIC, OPTION_REPLY_MAGIC, Request, SIMPLE_REPLY_MAGIC, allocation,
    client_flag, command, info, option_code, reply_code,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::tunnel::Socket;

/// The longest accepted reply to an NBD option, in bytes. Engines reply with one line of text at most.
const ANSWER_BYTES_MAX: u32 = 64 << 10;

/// Negotiates on a new connection, which is then ready for requests to `export`.
///
/// # Errors
/// `NotFound` if there is no such export, or `PermissionDenied` for another refusal, with its reason; else what went wrong with the
/// connection.
pub async fn enter(stream: &mut Socket, export: &str) -> io::Result<()> {
    enter_with(stream, export, Agreement::default()).await.map(drop)
}

/// Like [`enter`], for a caller that handles structured or extended replies itself. Returns the export's size in bytes.
pub async fn enter_with(stream: &mut Socket, export: &str, agreement: Agreement) -> io::Result<u64> {
    greet(stream).await?;
    match agreement.dialect {
        Dialect::Simple => {}
        Dialect::Structured => drop(ask(stream, option_code::STRUCTURED_REPLY, &[]).await?),
        Dialect::Extended => drop(ask(stream, option_code::EXTENDED_HEADERS, &[]).await?),
    }
    if agreement.allocation {
        let mut query: Vec<u8> = string(export)?;
        query.put_u32(1);
        query.extend(string(allocation::NAME)?);
        ask(stream, option_code::SET_META_CONTEXT, &query).await?;
    }
    go(stream, export).await
}

/// Answers the greeting with which a connection begins.
async fn greet(stream: &mut Socket) -> io::Result<()> {
    if (stream.read_u64().await?, stream.read_u64().await?) != (GREETING_MAGIC, OPTION_MAGIC) {
        return Err(broken("it does not speak NBD"));
    }
    let _flags: u16 = stream.read_u16().await?;
    stream
        .write_u32(client_flag::FIXED_NEWSTYLE | client_flag::NO_ZEROES)
        .await
}

/// Ends the negotiation, and returns the export's size in bytes.
async fn go(stream: &mut Socket, export: &str) -> io::Result<u64> {
    let mut body: Vec<u8> = string(export)?;
    body.put_u16(0);
    let answers: Vec<Vec<u8>> = ask(stream, option_code::GO, &body).await?;
    let size_of = |answer: &Vec<u8>| answer.strip_prefix(&info::EXPORT.to_be_bytes())?.first_chunk().copied();
    let size: Option<[u8; 8]> = answers.iter().find_map(size_of);
    size.map(u64::from_be_bytes)
        .ok_or_else(|| broken("an export without a size"))
}

/// Encodes a string for an NBD option, prefixed with its length.
fn string(text: &str) -> io::Result<Vec<u8>> {
    let length: u32 = u16::try_from(text.len()).map_err(io::Error::other)?.into();
    Ok([&length.to_be_bytes(), text.as_bytes()].concat())
}

/// Sends an option, and returns the answers that come before its acknowledgement.
async fn ask(stream: &mut Socket, option: u32, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut bytes = BytesMut::new();
    bytes.put_u64(OPTION_MAGIC);
    bytes.put_u32(option);
    bytes.put_u32(u32::try_from(body.len()).map_err(io::Error::other)?);
    bytes.put_slice(body);
    stream.write_all(&bytes).await?;
    let mut answers: Vec<Vec<u8>> = Vec::new();
    loop {
        let (magic, _option): (u64, u32) = (stream.read_u64().await?, stream.read_u32().await?);
        let (kind, length): (u32, u32) = (stream.read_u32().await?, stream.read_u32().await?);
        if magic != OPTION_REPLY_MAGIC || length > ANSWER_BYTES_MAX {
            return Err(broken("no answer to an option"));
        }
        let mut data: Vec<u8> = vec![0; length as usize];
        stream.read_exact(&mut data).await?;
        if kind == reply_code::ACK {
            return Ok(answers);
        }
        if kind & reply_code::ERROR != 0 {
            return Err(refusal(kind, &data));
        }
        answers.push(data);
    }
}

/// The error for an engine's refusal of an option, by its reply's type and text.
pub fn refusal(kind: u32, text: &[u8]) -> io::Error {
    let kind: io::ErrorKind = match kind {
        reply_code::ERR_UNKNOWN => io::ErrorKind::NotFound,
        _ => io::ErrorKind::PermissionDenied,
    };
    io::Error::new(kind, String::from_utf8_lossy(text))
}

/// Whether an engine has answered that the export does not exist. A missing socket does not count.
pub fn is_unknown(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound && error.raw_os_error().is_none()
}

/// Sends the header of a request.
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), request: &Request) -> io::Result<()> {
    let mut header = BytesMut::new();
    request.encode(Dialect::Simple, &mut header);
    stream.write_all(&header).await
}

/// The header of a reply. The data of a read follows if there is no error.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    /// The NBD error number, or 0 for success.
    pub error: u32,
    /// The cookie of the request that this reply answers.
    pub cookie: u64,
}

/// Receives the header of a reply.
pub async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Reply> {
    if stream.read_u32().await? != SIMPLE_REPLY_MAGIC {
        return Err(broken("no reply"));
    }
    Ok(Reply {
        error: stream.read_u32().await?,
        cookie: stream.read_u64().await?,
    })
}

/// Reads the first block, to see that the export serves.
pub async fn probe(stream: &mut Socket) -> io::Result<()> {
    let mut block: Vec<u8> = vec![0; 4096];
    let read = Request {
        flags: 0,
        command: command::READ,
        cookie: 0,
        offset: 0,
        length: block.len() as u64,
    };
    send(stream, &read).await?;
    match receive(stream).await?.error {
        0 => stream.read_exact(&mut block).await.map(|_| ()),
        error => Err(io::Error::other(format!("a read failed with error {error}"))),
    }
}

pub(crate) fn broken(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
