//! The NBD client of FUSE and ublk devices. It keeps each request until it is answered, and resends it after a reconnect.
//!
//! Repeating a write is safe, because the engine closes a client's older connections before it serves a newer one.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use bytes::BytesMut;
use cairn_nbd::wire::{Dialect, ErrorCode, Request, SIMPLE_REPLY_MAGIC, command};

use super::Keeper;
use super::handshake::{broken, take};

/// A request's completion callback. It gets the data of a read, or an errno.
pub(super) type Done = Box<dyn FnOnce(Result<Vec<u8>, i32>) + Send>;

/// An NBD request without its cookie and payload.
#[derive(Debug, Clone, Copy)]
pub(super) struct EngineRequest {
    /// One of [`command`].
    pub(super) command: u16,
    pub(super) flags: u16,
    pub(super) offset: u64,
    pub(super) length: u32,
}

struct Waiting {
    /// The request as it is sent, payload included.
    message: Arc<BytesMut>,
    /// The length of the data that follows a successful reply.
    reads: usize,
    done: Done,
}

/// The sending half of the connection. The thread that reads replies must never wait for its lock, because the engine
/// may accept no more requests until some replies are read.
#[derive(Default)]
struct Sending {
    stream: Option<UnixStream>,
    last_cookie: u64,
    /// Whether requests fail at once instead of waiting for a connection.
    refuses: bool,
}

/// One device's requests in flight, and its current NBD connection.
#[derive(Default)]
pub(super) struct Link {
    sending: Mutex<Sending>,
    waiting: Mutex<BTreeMap<u64, Waiting>>,
}

impl Link {
    /// Sends a request now or as soon as there is a connection. `done` is called once, from any thread.
    pub(super) fn ask(&self, asked: EngineRequest, payload: &[u8], done: Done) {
        let mut sending = lock(&self.sending);
        if sending.refuses {
            drop(sending);
            return done(Err(nix::libc::EIO));
        }
        sending.last_cookie += 1;
        let cookie = sending.last_cookie;
        let request = Request {
            flags: asked.flags,
            command: asked.command,
            cookie,
            offset: asked.offset,
            length: u64::from(asked.length),
        };
        let mut message = BytesMut::with_capacity(32 + payload.len());
        request.encode(Dialect::Simple, &mut message);
        message.extend_from_slice(payload);
        let message = Arc::new(message);
        let reads = if asked.command == command::READ {
            asked.length
        } else {
            0
        };
        let waiting = Waiting {
            message: Arc::clone(&message),
            reads: usize::try_from(reads).unwrap_or(usize::MAX),
            done,
        };
        lock(&self.waiting).insert(cookie, waiting);
        if let Some(stream) = &mut sending.stream
            && stream.write_all(&message).is_err()
        {
            // The shutdown wakes the thread that reads replies, which leads to a reconnection.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Serves all requests, reconnecting as needed, until this node is fenced. From then on they fail.
    pub(super) fn serve(&self, keeper: &Keeper) {
        let mut is_first = true;
        while let Some(exports) = keeper.connect(is_first, 1, || self.refuse()) {
            is_first = false;
            for export in &exports {
                let ended = self.carry(&export.stream);
                tracing::info!(reason = %ended, "the connection ended");
            }
        }
        self.refuse();
    }

    /// Resends the unanswered requests over `stream`, and serves new ones until it breaks. Returns the reason.
    pub(super) fn carry(&self, stream: &UnixStream) -> io::Error {
        thread::scope(|scope| {
            let reader = scope.spawn(|| self.receive(stream));
            if self.resend(stream).is_err() {
                let _ = stream.shutdown(Shutdown::Both);
            }
            let ended = reader.join().unwrap_or_else(|_| Err(broken("the reader failed")));
            // The shutdown also unblocks a thread that holds the lock while it writes.
            let _ = stream.shutdown(Shutdown::Both);
            lock(&self.sending).stream = None;
            ended.err().unwrap_or_else(|| broken("the connection ended"))
        })
    }

    fn resend(&self, stream: &UnixStream) -> io::Result<()> {
        let mut sending = lock(&self.sending);
        let mut own = stream.try_clone()?;
        let messages: Vec<_> = lock(&self.waiting)
            .values()
            .map(|waiting| Arc::clone(&waiting.message))
            .collect();
        for message in messages {
            own.write_all(&message)?;
        }
        sending.refuses = false;
        sending.stream = Some(own);
        Ok(())
    }

    fn receive(&self, stream: &UnixStream) -> io::Result<()> {
        let mut stream = BufReader::with_capacity(64 << 10, stream);
        loop {
            if u32::from_be_bytes(take(&mut stream)?) != SIMPLE_REPLY_MAGIC {
                return Err(broken("no reply"));
            }
            let error = u32::from_be_bytes(take(&mut stream)?);
            let cookie = u64::from_be_bytes(take(&mut stream)?);
            if [ErrorCode::Shutdown.number(), ErrorCode::NotPermitted.number()].contains(&error) {
                // The engine is stopping, or this node is fenced: reconnecting shows which. The request stays queued.
                return Err(io::Error::other("the engine serves this connection no more"));
            }
            let reads = lock(&self.waiting).get(&cookie).map(|waiting| waiting.reads);
            let reads = reads.ok_or_else(|| broken("a reply to no request"))?;
            let mut data = vec![0; if error == 0 { reads } else { 0 }];
            stream.read_exact(&mut data)?;
            let answered = lock(&self.waiting).remove(&cookie);
            if let Some(waiting) = answered {
                (waiting.done)(if error == 0 { Ok(data) } else { Err(errno(error)) });
            }
        }
    }

    /// Fails pending and new requests with `EIO` until there is a connection again. A process whose I/O hangs cannot
    /// even be killed.
    pub(super) fn refuse(&self) {
        lock(&self.sending).refuses = true;
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        for waiting in waiting.into_values() {
            (waiting.done)(Err(nix::libc::EIO));
        }
    }
}

fn errno(error: u32) -> i32 {
    if error == ErrorCode::NoSpace.number() {
        nix::libc::ENOSPC
    } else {
        nix::libc::EIO
    }
}

/// Locks a mutex and ignores poisoning: no change of the guarded data can be left half done.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};
    use std::time::Duration;

    use super::*;

    fn ask(link: &Link, command: u16, offset: u64, payload: &[u8]) -> Receiver<Result<Vec<u8>, i32>> {
        let (sender, receiver) = channel();
        let asked = EngineRequest {
            command,
            flags: 0,
            offset,
            length: 4,
        };
        // A test that has ended listens no more.
        let done = move |answer| drop(sender.send(answer));
        link.ask(asked, payload, Box::new(done));
        receiver
    }

    fn request(engine: &mut UnixStream, payload: usize) -> (u64, Vec<u8>) {
        let header: [u8; 28] = take(engine).unwrap();
        let mut data = vec![0; payload];
        engine.read_exact(&mut data).unwrap();
        let cookie = Request::decode(&header, Dialect::Simple).unwrap().cookie;
        (cookie, data)
    }

    fn reply(engine: &mut UnixStream, error: u32, cookie: u64, data: &[u8]) {
        let mut bytes = BytesMut::new();
        cairn_nbd::wire::encode_simple_reply(&mut bytes, error, cookie);
        bytes.extend_from_slice(data);
        engine.write_all(&bytes).unwrap();
    }

    #[test]
    fn what_a_broken_connection_leaves_the_next_one_carries() {
        let link = Arc::new(Link::default());
        let early = ask(&link, command::READ, 0, &[]);
        let carry = |stream: UnixStream| {
            let link = Arc::clone(&link);
            thread::spawn(move || link.carry(&stream).to_string())
        };
        let (ours, mut engine) = UnixStream::pair().unwrap();
        let first = carry(ours);
        let (read, _) = request(&mut engine, 0);
        let write = ask(&link, command::WRITE, 4096, b"data");
        let (written, _) = request(&mut engine, 4);
        reply(&mut engine, 0, read, b"read");
        assert_eq!(early.recv().unwrap(), Ok(b"read".to_vec()));
        // An engine that is about to stop refuses; the device hears nothing of it.
        reply(&mut engine, ErrorCode::Shutdown.number(), written, &[]);
        assert!(first.join().unwrap().contains("no more"));
        let later = ask(&link, command::FLUSH, 0, &[]);

        let (ours, mut engine) = UnixStream::pair().unwrap();
        let second = carry(ours);
        assert_eq!(request(&mut engine, 4), (written, b"data".to_vec()));
        let (flush, _) = request(&mut engine, 0);
        reply(&mut engine, 0, flush, &[]);
        reply(&mut engine, ErrorCode::NoSpace.number(), written, &[]);
        assert_eq!(later.recv().unwrap(), Ok(Vec::new()));
        assert_eq!(write.recv().unwrap(), Err(nix::libc::ENOSPC));
        drop(engine);
        second.join().unwrap();
    }

    #[test]
    fn nothing_hangs_once_requests_are_refused() {
        let link = Link::default();
        let before = ask(&link, command::WRITE, 0, b"data");
        assert!(before.recv_timeout(Duration::from_millis(20)).is_err());
        link.refuse();
        assert_eq!(before.recv().unwrap(), Err(nix::libc::EIO));
        assert_eq!(ask(&link, command::READ, 0, &[]).recv().unwrap(), Err(nix::libc::EIO));
    }
}
