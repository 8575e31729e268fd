//! Connecting to an export: the client's side of the NBD protocol up to the transmission phase ("Newstyle negotiation").

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use cairn_nbd::wire::{GREETING_MAGIC, OPTION_MAGIC, OPTION_REPLY_MAGIC, client_flag, info, option_code, reply_code};

/// The timeout of each handshake reply. An engine that takes longer is assumed to be stopped.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest option reply that is accepted, in bytes. The engine's are at most a line of text.
const ANSWER_BYTES_MAX: u32 = 64 << 10;

/// An NBD connection in the transmission phase, with simple replies.
#[derive(Debug)]
pub(super) struct Export {
    pub(super) stream: UnixStream,
    pub(super) size_bytes: u64,
    /// The NBD transmission flags that the engine has sent.
    pub(super) flags: u16,
    /// The export's canonical name, as the engine reports it.
    pub(super) name: String,
}

/// Connects to the export `name` of the engine that listens on `socket`.
///
/// # Errors
/// A [refusal](cairn_client::nbd::refusal) with its reason; else what went wrong with the connection.
pub(super) fn connect(socket: &Path, name: &str) -> io::Result<Export> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
    let greeting: [u8; 18] = take(&mut stream)?;
    if greeting[..8] != GREETING_MAGIC.to_be_bytes() || greeting[8..16] != OPTION_MAGIC.to_be_bytes() {
        return Err(broken("it does not speak NBD"));
    }
    let mut hello = (client_flag::FIXED_NEWSTYLE | client_flag::NO_ZEROES)
        .to_be_bytes()
        .to_vec();
    hello.extend(go(name)?);
    stream.write_all(&hello)?;
    let (mut size_bytes, mut flags, mut name) = (0, 0, name.to_owned());
    loop {
        let (kind, data) = answer(&mut stream)?;
        match kind {
            reply_code::ACK => break,
            reply_code::INFO if data.starts_with(&info::EXPORT.to_be_bytes()) && data.len() == 12 => {
                size_bytes = data[2..10].iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
                flags = u16::from_be_bytes([data[10], data[11]]);
            }
            reply_code::INFO if data.starts_with(&info::NAME.to_be_bytes()) => {
                name = String::from_utf8_lossy(&data[2..]).into_owned();
            }
            reply_code::INFO => {}
            kind if kind & reply_code::ERROR != 0 => return Err(cairn_client::nbd::refusal(kind, &data)),
            kind => return Err(broken(&format!("an answer of type {kind}"))),
        }
    }
    // I/O requests have no read timeout.
    stream.set_read_timeout(None)?;
    Ok(Export {
        stream,
        size_bytes,
        flags,
        name,
    })
}

/// `NBD_OPT_GO` with a request for the export's canonical name.
fn go(name: &str) -> io::Result<Vec<u8>> {
    let length = |bytes: usize| u32::try_from(bytes).map_err(|_| broken("a name without end"));
    let mut option = OPTION_MAGIC.to_be_bytes().to_vec();
    option.extend(option_code::GO.to_be_bytes());
    option.extend(length(4 + name.len() + 4)?.to_be_bytes());
    option.extend(length(name.len())?.to_be_bytes());
    option.extend(name.as_bytes());
    option.extend(1u16.to_be_bytes());
    option.extend(info::NAME.to_be_bytes());
    Ok(option)
}

fn answer(stream: &mut UnixStream) -> io::Result<(u32, Vec<u8>)> {
    if take::<8>(stream)? != OPTION_REPLY_MAGIC.to_be_bytes() {
        return Err(broken("no answer to an option"));
    }
    let _option: [u8; 4] = take(stream)?;
    let kind = u32::from_be_bytes(take(stream)?);
    let length = u32::from_be_bytes(take(stream)?);
    if length > ANSWER_BYTES_MAX {
        return Err(broken(&format!("an answer of {length} bytes")));
    }
    let mut data = vec![0; usize::try_from(length).unwrap_or(0)];
    stream.read_exact(&mut data)?;
    Ok((kind, data))
}

/// Reads exactly `N` bytes.
pub(super) fn take<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The error for a violation of the NBD protocol.
pub(super) fn broken(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
