//! Asks an export whether it has any data, with NBD's block status. The volume's leader answers, so the answer includes every
//! acknowledged write, and what a clone shares with its source.

use std::io;

use bytes::{Buf as _, BytesMut};
use cairn_nbd::wire::{
    Agreement, Dialect, EXTENDED_REPLY_MAGIC, Request, allocation, chunk_type, command, command_flag,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::nbd::{self, broken};
use crate::tunnel::Socket;

/// A reply with one extent: the context, the count, the length and the flags.
const ONE_EXTENT_BYTES: u64 = 24;

/// The offset of the export's first byte that is not known to be zero. `stream` is a new connection.
///
/// # Errors
/// `PermissionDenied` if the engine refuses, with its reason; else what went wrong with the connection or a request.
pub async fn first_data(stream: &mut Socket, export: &str) -> io::Result<Option<u64>> {
    let agreement = Agreement {
        dialect: Dialect::Extended,
        allocation: true,
    };
    let size_bytes: u64 = nbd::enter_with(stream, export, agreement).await?;
    let mut offset: u64 = 0;
    while offset < size_bytes {
        let (length, flags): (u64, u64) = extent_at(stream, offset, size_bytes - offset).await?;
        if flags & u64::from(allocation::ZERO) == 0 {
            return Ok(Some(offset));
        }
        offset = offset.saturating_add(length);
    }
    Ok(None)
}

/// The length and the flags of the extent that begins at `offset`.
async fn extent_at(stream: &mut Socket, offset: u64, length: u64) -> io::Result<(u64, u64)> {
    let request = Request {
        flags: command_flag::REQ_ONE,
        command: command::BLOCK_STATUS,
        cookie: 0,
        offset,
        length,
    };
    let mut bytes = BytesMut::new();
    request.encode(Dialect::Extended, &mut bytes);
    stream.write_all(&bytes).await?;
    let mut header: [u8; 32] = [0; 32];
    stream.read_exact(&mut header).await?;
    let (magic, kind, payload): (u32, u16, u64) = (
        (&header[..]).get_u32(),
        (&header[6..]).get_u16(),
        (&header[24..]).get_u64(),
    );
    if (magic, kind, payload) != (EXTENDED_REPLY_MAGIC, chunk_type::BLOCK_STATUS_EXT, ONE_EXTENT_BYTES) {
        return Err(broken("the request for the block status has failed"));
    }
    let _context_and_count: u64 = stream.read_u64().await?;
    match (stream.read_u64().await?, stream.read_u64().await?) {
        (0, _) => Err(broken("an empty extent")),
        extent => Ok(extent),
    }
}
