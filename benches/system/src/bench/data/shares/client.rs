//! As much of an NFS 4.1 client (RFC 8881) as a load needs. Debian's libnfs speaks only 4.0, which file servers do not offer.
//!
//! This program is not optimised, so nothing here touches a payload byte by byte: the client would be what is measured.

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::wait;

pub(super) const DEPTH_MAX: u32 = 16;
const LAST_FRAGMENT: u32 = 1 << 31;
const RECORD_BYTES_MAX: u32 = (1 << 20) + 4096;
const TIMEOUT: Duration = Duration::from_secs(120);

const CLOSE: u32 = 4;
const COMMIT: u32 = 5;
const GETFH: u32 = 10;
const LOOKUP: u32 = 15;
const OPEN: u32 = 18;
const PUTFH: u32 = 22;
const PUTROOTFH: u32 = 24;
const READ: u32 = 25;
const REMOVE: u32 = 28;
const WRITE: u32 = 38;
const EXCHANGE_ID: u32 = 42;
const CREATE_SESSION: u32 = 43;
const SEQUENCE: u32 = 53;
const RECLAIM_COMPLETE: u32 = 58;

// Positions in words of a reply without a tag.
const STATUS: usize = 6;
/// The first operation's result.
const FIRST: usize = 11;
/// The third operation's result, after SEQUENCE and PUTFH.
const THIRD: usize = FIRST + 13;

/// The operations of a call, in XDR.
#[derive(Default, Clone)]
pub(super) struct Operations {
    count: u32,
    bytes: Vec<u8>,
}

impl Operations {
    fn then(mut self, operation: u32) -> Self {
        self.count += 1;
        self.words(&[operation])
    }

    fn words(mut self, words: &[u32]) -> Self {
        for word in words {
            self.bytes.extend_from_slice(&word.to_be_bytes());
        }
        self
    }

    fn fixed(mut self, bytes: &[u8]) -> Self {
        self.bytes.extend_from_slice(bytes);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    fn opaque(self, bytes: &[u8]) -> Self {
        self.words(&[length(bytes)]).fixed(bytes)
    }
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

/// An open file.
pub(super) struct File {
    handle: Vec<u8>,
    state: Vec<u8>,
}

impl File {
    fn access(&self, operation: u32, offset: u64) -> Operations {
        let file: Operations = Operations::default().then(PUTFH).opaque(&self.handle);
        file.then(operation).fixed(&self.state).fixed(&offset.to_be_bytes())
    }

    pub(super) fn read(&self, offset: u64, bytes: u32) -> Operations {
        self.access(READ, offset).words(&[bytes])
    }

    pub(super) fn write(&self, offset: u64, data: &[u8], is_stable: bool) -> Operations {
        self.access(WRITE, offset)
            .words(&[2 * u32::from(is_stable)])
            .opaque(data)
    }

    pub(super) fn commit(&self) -> Operations {
        let file: Operations = Operations::default().then(PUTFH).opaque(&self.handle);
        file.then(COMMIT).words(&[0; 3])
    }
}

/// One session on one connection. Any status but success is an error.
pub(super) struct Client {
    stream: BufReader<TcpStream>,
    /// The last reply is in the first `reply_bytes` of this buffer.
    reply: Vec<u8>,
    reply_bytes: usize,
    session: Vec<u8>,
    /// The sequence number of each slot.
    sequences: [u32; DEPTH_MAX as usize],
    xid_last: u32,
    root: Vec<u8>,
}

impl Client {
    pub(super) fn new(stream: TcpStream, name: &str) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut client: Self = Self {
            stream: BufReader::new(stream),
            reply: vec![0; RECORD_BYTES_MAX as usize],
            reply_bytes: 0,
            session: Vec::new(),
            sequences: Default::default(),
            xid_last: 0,
            root: Vec::new(),
        };
        let exchange: Operations = Operations::default().then(EXCHANGE_ID).words(&[0, 1]);
        client.call(&exchange.opaque(name.as_bytes()).words(&[0; 3]))?;
        let channel: [u32; 7] = [0, RECORD_BYTES_MAX, RECORD_BYTES_MAX, 4096, 8, DEPTH_MAX, 0];
        // The client id and its sequence, no flags, both channels, and callbacks without authentication.
        let create: Operations = Operations::default().then(CREATE_SESSION);
        let create: Operations = create.fixed(client.field(FIRST, 12)?).words(&[0]);
        client.call(&create.words(&channel).words(&channel).words(&[0, 1, 0]))?;
        client.session = client.field(FIRST, 16)?.into();
        client.call(&Operations::default().then(RECLAIM_COMPLETE).words(&[0]))?;
        client.call(&Operations::default().then(PUTROOTFH).then(GETFH))?;
        client.root = client.opaque(THIRD)?.into();
        Ok(client)
    }

    fn in_root(&self, operation: u32) -> Operations {
        Operations::default().then(PUTFH).opaque(&self.root).then(operation)
    }

    /// For reading and writing without a delegation. A file that is missing is created with mode 0644.
    fn opening(&self, name: &str) -> Operations {
        let owner: Operations = self.in_root(OPEN).words(&[0, 0x403, 0, 0, 0]).opaque(b"load");
        owner.words(&[1, 0, 2, 0, 2, 4, 0o644, 0]).opaque(name.as_bytes())
    }

    pub(super) fn open(&mut self, name: &str) -> Result<File> {
        let opening: Operations = self.opening(name);
        wait::until("the grace period has ended", TIMEOUT, || self.call(&opening))?;
        let state: Vec<u8> = self.field(THIRD, 16)?.into();
        self.call(&self.in_root(LOOKUP).opaque(name.as_bytes()).then(GETFH))?;
        let handle: Vec<u8> = self.opaque(THIRD + 2)?.into();
        Ok(File { handle, state })
    }

    /// It is closed by the current state id.
    pub(super) fn create(&self, name: &str) -> Operations {
        self.opening(name).then(CLOSE).words(&[0, 1, 0, 0, 0])
    }

    pub(super) fn remove(&self, name: &str) -> Operations {
        self.in_root(REMOVE).opaque(name.as_bytes())
    }

    pub(super) fn call(&mut self, operations: &Operations) -> Result<()> {
        self.send(0, operations)?;
        self.receive().map(drop)
    }

    /// Makes `count` calls, `depth` of them at a time. Returns the bytes of their replies.
    pub(super) fn run(&mut self, count: u32, depth: u32, call: impl Fn(&Self, u32) -> Operations) -> Result<usize> {
        for slot in 0..depth.min(count) {
            self.send(slot, &call(self, slot))?;
        }
        let mut bytes: usize = 0;
        for next in depth..count + depth {
            let slot: u32 = self.receive()?;
            bytes += self.reply_bytes;
            if next < count {
                self.send(slot, &call(self, next))?;
            }
        }
        Ok(bytes)
    }

    /// The slot is the remainder of the call's xid.
    fn send(&mut self, slot: u32, operations: &Operations) -> Result<()> {
        self.xid_last += DEPTH_MAX;
        // COMPOUND of NFS 4, as root by AUTH_SYS, without a tag, in minor version 1.
        let header: [u32; 17] = [
            self.xid_last + slot,
            0,
            2,
            100_003,
            4,
            1,
            1,
            20,
            0,
            0,
            0,
            0,
            0,
            0,
            0,
            0,
            1,
        ];
        let count: u32 = operations.count + u32::from(!self.session.is_empty());
        let mut call: Operations = Operations::default().words(&[0]).words(&header).words(&[count]);
        if !self.session.is_empty() {
            self.sequences[slot as usize] += 1;
            let position: [u32; 4] = [self.sequences[slot as usize], slot, DEPTH_MAX - 1, 0];
            call = call.words(&[SEQUENCE]).fixed(&self.session).words(&position);
        }
        let mut record: Vec<u8> = call.fixed(&operations.bytes).bytes;
        let mark: u32 = LAST_FRAGMENT | length(&record[4..]);
        record[..4].copy_from_slice(&mark.to_be_bytes());
        Ok(self.stream.get_mut().write_all(&record)?)
    }

    /// Returns the slot of the reply.
    fn receive(&mut self) -> Result<u32> {
        self.reply_bytes = 0;
        let mut mark: u32 = 0;
        while mark & LAST_FRAGMENT == 0 {
            let mut bytes: [u8; 4] = [0; 4];
            self.stream.read_exact(&mut bytes)?;
            mark = u32::from_be_bytes(bytes);
            let start: usize = self.reply_bytes;
            self.reply_bytes += (mark & !LAST_FRAGMENT) as usize;
            let fragment: Option<&mut [u8]> = self.reply.get_mut(start..self.reply_bytes);
            self.stream.read_exact(fragment.context("a reply is too long")?)?;
        }
        let status: u32 = self.word(STATUS)?;
        ensure!(status == 0, "the file server answered with status {status}");
        Ok(self.word(0)? % DEPTH_MAX)
    }

    fn field(&self, word: usize, bytes: usize) -> Result<&[u8]> {
        let found: Option<&[u8]> = self.reply[..self.reply_bytes].get(word * 4..word * 4 + bytes);
        found.context("the file server's reply is too short")
    }

    fn word(&self, word: usize) -> Result<u32> {
        Ok(u32::from_be_bytes(self.field(word, 4)?.try_into()?))
    }

    fn opaque(&self, word: usize) -> Result<&[u8]> {
        self.field(word + 1, self.word(word)? as usize)
    }
}
