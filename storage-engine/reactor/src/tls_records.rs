//! The TLS 1.3 record layer of established links.
//!
//! rustls performs the handshake. This module then takes over the traffic keys, so that a payload is copied once when it is sent and
//! once when it is received, into memory that is already allocated. A rustls connection would copy it three times, each time into fresh
//! memory that the kernel has to provide first.
//!
//! There is no key update: when a key reaches its usage limit, the link reconnects.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use ring::error::Unspecified;
use rustls::crypto::cipher::{AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, Nonce, make_tls13_aad};
use rustls::{ClientConnection, ConnectionTrafficSecrets, ContentType, ProtocolVersion, ServerConnection};

use crate::buffers::{BufferPool, BufferPurpose};

/// The most plaintext in one TLS record (RFC 8446, 5.1).
const RECORD_BYTES_MAX: usize = 16 << 10;
/// The most that encryption may add to a record (RFC 8446, 5.2).
const EXPANSION_BYTES_MAX: usize = 256;
/// A record's type, version and length.
const HEADER_BYTES: usize = 5;
/// The end of a record: one byte of inner content type, and the 16-byte authentication tag.
const TRAILER_BYTES: usize = 17;
/// The TLS content type of application data.
const APPLICATION_DATA: u8 = 23;

/// What AES-GCM may encrypt with one key: 2^24 full records, of the 2^24.5 that RFC 8446, 5.5 allows.
pub(crate) const KEY_BYTES_MAX: u64 = 256 << 30;

/// Encrypts what is sent.
pub(crate) struct Sealer {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
    /// How many more bytes the key may encrypt.
    left: u64,
}

/// Decrypts received TLS records in place.
pub(crate) struct Opener {
    decrypter: Box<dyn MessageDecrypter>,
    sequence: u64,
    /// The offset in the receive buffer up to which records are decrypted.
    opened: usize,
    /// The range of the receive buffer with plaintext that has not been consumed.
    plain: Range<usize>,
}

impl Sealer {
    /// Takes over the sending key from a finished handshake. The key may encrypt `bytes_max` bytes.
    pub(crate) fn new(connection: ClientConnection, bytes_max: u64) -> io::Result<Self> {
        let secrets = connection.dangerous_extract_secrets().map_err(io::Error::other)?;
        let (sequence, secrets) = secrets.tx;
        let (algorithm, key, iv) = keys(secrets)?;
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(unsealed)?;
        Ok(Self {
            key: LessSafeKey::new(key),
            iv,
            sequence,
            left: bytes_max,
        })
    }

    /// Whether the key has encrypted as much as it may.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.left == 0
    }

    /// Encrypts `buffers` into consecutive TLS records, in one buffer from the pool.
    pub(crate) fn seal(&mut self, pool: &BufferPool, buffers: &[Bytes]) -> io::Result<Bytes> {
        let carried: usize = buffers.iter().map(Bytes::len).sum();
        let length = carried + carried.div_ceil(RECORD_BYTES_MAX) * (HEADER_BYTES + TRAILER_BYTES);
        if length == 0 {
            return Ok(Bytes::new());
        }
        let sealed = pool.allocate(length, BufferPurpose::Core);
        let mut sealed = sealed.ok_or_else(|| io::Error::from(io::ErrorKind::OutOfMemory))?;
        let mut source = Source {
            buffers: buffers.iter(),
            piece: &[],
        };
        for record in sealed
            .as_mut_slice()
            .chunks_mut(HEADER_BYTES + RECORD_BYTES_MAX + TRAILER_BYTES)
        {
            self.record(record, &mut source)?;
        }
        self.left = self.left.saturating_sub(length as u64);
        Ok(sealed.into_bytes())
    }

    /// Fills `record` with the next plaintext from `source`, and encrypts it in place.
    fn record(&mut self, record: &mut [u8], source: &mut Source<'_>) -> io::Result<()> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let (content, tag) = body.split_at_mut(body.len() + 1 - TRAILER_BYTES);
        if let Some((kind, carried)) = content.split_last_mut() {
            source.copy(carried);
            *kind = APPLICATION_DATA;
        }
        // The record's header is the additional authenticated data.
        let described = make_tls13_aad(content.len() + tag.len());
        header.copy_from_slice(&described);
        let nonce = aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, self.sequence).0);
        let made = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(described), content);
        tag.copy_from_slice(made.map_err(unsealed)?.as_ref());
        self.sequence += 1;
        Ok(())
    }
}

/// A cursor that copies from a list of buffers in order.
struct Source<'a> {
    buffers: std::slice::Iter<'a, Bytes>,
    piece: &'a [u8],
}

impl Source<'_> {
    fn copy(&mut self, mut place: &mut [u8]) {
        while !place.is_empty() {
            if self.piece.is_empty() {
                let Some(next) = self.buffers.next() else { return };
                self.piece = next;
            }
            let (now, later) = self.piece.split_at(self.piece.len().min(place.len()));
            let (filled, rest) = std::mem::take(&mut place).split_at_mut(now.len());
            filled.copy_from_slice(now);
            (self.piece, place) = (later, rest);
        }
    }
}

impl Opener {
    /// Takes over the receiving key from a finished handshake.
    pub(crate) fn new(connection: ServerConnection) -> io::Result<Self> {
        let suite = connection.negotiated_cipher_suite().and_then(|suite| suite.tls13());
        let suite = suite.ok_or_else(|| io::Error::other("links need TLS 1.3"))?;
        let secrets = connection.dangerous_extract_secrets().map_err(io::Error::other)?;
        let (sequence, secrets) = secrets.rx;
        let (_, key, iv) = keys(secrets)?;
        Ok(Self {
            decrypter: suite.aead_alg.decrypter(key, iv),
            sequence,
            opened: 0,
            plain: 0..0,
        })
    }

    /// Decrypts the next record of what was received. False if it is not complete.
    pub(crate) fn open(&mut self, received: &mut [u8]) -> io::Result<bool> {
        let Some((header, rest)) = received[self.opened..].split_first_chunk_mut::<HEADER_BYTES>() else {
            return Ok(false);
        };
        let [kind, _, _, high, low] = *header;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if ContentType::from(kind) != ContentType::ApplicationData || length > RECORD_BYTES_MAX + EXPANSION_BYTES_MAX {
            return Err(io::Error::other("the peer sent an invalid TLS 1.3 record"));
        }
        let Some(body) = rest.get_mut(..length) else {
            return Ok(false);
        };
        let sealed = InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, body);
        let opened = self.decrypter.decrypt(sealed, self.sequence);
        let opened = opened.map_err(|error| io::Error::other(format!("TLS: {error}")))?;
        match opened.typ {
            ContentType::ApplicationData => {}
            ContentType::Alert => return Err(io::Error::other("the peer has ended TLS")),
            _ => {
                return Err(io::Error::other(
                    "the peer wants other keys, which a new connection has",
                ));
            }
        }
        // Decrypted in place, a record's content is where the record began.
        let begin = self.opened + HEADER_BYTES;
        self.plain = begin..begin + opened.payload.len();
        self.opened = begin + length;
        self.sequence += 1;
        Ok(true)
    }

    /// Copies as much pending plaintext as fits into `place`, and returns the byte count.
    pub(crate) fn take(&mut self, received: &[u8], place: &mut [u8]) -> usize {
        let bytes = self.plain.len().min(place.len());
        place[..bytes].copy_from_slice(&received[self.plain.start..][..bytes]);
        self.plain.start += bytes;
        bytes
    }

    /// Moves the undecrypted rest to the front of the receive buffer, and returns its length.
    pub(crate) fn keep_rest(&mut self, received: &mut [u8]) -> usize {
        let rest = received.len() - self.opened;
        received.copy_within(self.opened.., 0);
        (self.opened, self.plain) = (0, 0..0);
        rest
    }
}

fn unsealed(_: Unspecified) -> io::Error {
    io::Error::other("a link's key does not encrypt")
}

fn keys(secrets: ConnectionTrafficSecrets) -> io::Result<(&'static aead::Algorithm, AeadKey, Iv)> {
    match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => Ok((&aead::AES_128_GCM, key, iv)),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => Ok((&aead::AES_256_GCM, key, iv)),
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Ok((&aead::CHACHA20_POLY1305, key, iv)),
        _ => Err(io::Error::other("links know no such encryption")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::crypto::ring::cipher_suite::TLS13_AES_256_GCM_SHA384;

    use super::*;
    use crate::counters::Counters;
    use crate::wake::Waker;

    fn pool() -> BufferPool {
        BufferPool::new(1 << 20, Arc::new(Waker::new().unwrap()), Arc::new(Counters::default())).unwrap()
    }

    fn pair(bytes_max: u64) -> (Sealer, Opener) {
        let key = UnboundKey::new(&aead::AES_256_GCM, &[7; 32]).unwrap();
        let sealer = Sealer {
            key: LessSafeKey::new(key),
            iv: Iv::from([9; 12]),
            sequence: 1,
            left: bytes_max,
        };
        let suite = TLS13_AES_256_GCM_SHA384.tls13().unwrap();
        let opener = Opener {
            decrypter: suite.aead_alg.decrypter(AeadKey::from([7; 32]), Iv::from([9; 12])),
            sequence: 1,
            opened: 0,
            plain: 0..0,
        };
        (sealer, opener)
    }

    /// What arrives when the socket brings `bytes` in pieces of this length.
    fn open(opener: &mut Opener, bytes: &[u8], piece: usize) -> io::Result<Vec<u8>> {
        let (mut received, mut filled, mut arrived) = (vec![0; 40_000], 0, Vec::new());
        for piece in bytes.chunks(piece) {
            received[filled..][..piece.len()].copy_from_slice(piece);
            filled += piece.len();
            while opener.open(&mut received[..filled])? {
                let mut place = [0; 1000];
                loop {
                    let taken = opener.take(&received[..filled], &mut place);
                    arrived.extend_from_slice(&place[..taken]);
                    if taken == 0 {
                        break;
                    }
                }
            }
            filled = opener.keep_rest(&mut received[..filled]);
        }
        assert_eq!(filled, 0, "nothing is left over");
        Ok(arrived)
    }

    #[test]
    fn what_is_sealed_arrives_however_the_socket_cuts_it() {
        let data: Vec<u8> = (0..70_000_u32).map(|at| (at % 251) as u8).collect();
        let whole = Bytes::from(data.clone());
        let buffers = [
            whole.slice(..300),
            Bytes::new(),
            whole.slice(300..40_000),
            whole.slice(40_000..),
        ];
        for piece in [1, 4, 5, 1000, 16_406, 20_000] {
            let (mut sealer, mut opener) = pair(KEY_BYTES_MAX);
            let records = sealer.seal(&pool(), &buffers).unwrap();
            assert_eq!(records.len(), 70_000 + 5 * 22, "full records, and the rest");
            assert!(open(&mut opener, &records, piece).unwrap() == data);
        }
    }

    #[test]
    fn a_changed_or_repeated_record_ends_the_link() {
        let (mut sealer, mut opener) = pair(KEY_BYTES_MAX);
        let sealed = sealer.seal(&pool(), &[Bytes::from_static(b"a frame")]);
        let mut record = sealed.unwrap().to_vec();
        assert_eq!(open(&mut opener, &record, record.len()).unwrap(), b"a frame");
        assert!(open(&mut opener, &record, record.len()).is_err(), "repeated");
        let (_, mut opener) = pair(KEY_BYTES_MAX);
        record[HEADER_BYTES] ^= 1;
        assert!(open(&mut opener, &record, record.len()).is_err(), "changed");
        let (_, mut opener) = pair(KEY_BYTES_MAX);
        assert!(open(&mut opener, b"CAIR plain", 10).is_err(), "no record");
    }

    #[test]
    fn a_key_is_worn_after_as_much_as_it_may_encrypt() {
        let (mut sealer, _) = pair(10_000);
        sealer.seal(&pool(), &[Bytes::from(vec![0; 9000])]).unwrap();
        assert!(!sealer.is_exhausted());
        sealer.seal(&pool(), &[Bytes::from(vec![0; 1000])]).unwrap();
        assert!(sealer.is_exhausted());
    }
}
