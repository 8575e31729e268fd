//! A driver of sessions over blocking streams, one connection at a time.

use std::io::{self, Read, Write};
use std::sync::Mutex;

use bytes::Bytes;
use cairn_api::block::{BlockDevice, FrontendSession, Want};
use cairn_nbd::Session;

use super::client::answer;
use super::device::MemoryDevice;

/// Bytes received at once at most.
const RECEIVE_BYTES: usize = 64 << 10;

/// Serves one connection to its end. All connections share the device.
pub fn serve_connection<S: Read + Write>(
    stream: &mut S,
    session: &mut Session,
    device: &Mutex<MemoryDevice>,
) -> io::Result<()> {
    negotiate(stream, session, device)?;
    transmit(stream, session, device)
}

/// Drives the negotiation until an export was entered or the connection is to be closed, and all output is sent.
fn negotiate<S: Read + Write>(stream: &mut S, session: &mut Session, device: &Mutex<MemoryDevice>) -> io::Result<()> {
    loop {
        let export = device.lock().unwrap().info();
        answer(session, export, None);
        send(stream, session)?;
        if session.is_finished() || !session.is_negotiating() {
            return Ok(());
        }
        if session.question().is_none() {
            receive(stream, session)?;
        }
    }
}

/// Drives the transmission to the connection's end. The newest request completes first.
fn transmit<S: Read + Write>(stream: &mut S, session: &mut Session, device: &Mutex<MemoryDevice>) -> io::Result<()> {
    let (mut requests, mut ready) = (Vec::new(), Vec::new());
    loop {
        loop {
            session.take_requests(&mut requests);
            for (tag, op) in requests.drain(..) {
                ready.push((tag, device.lock().unwrap().carry_out(op)));
            }
            let Some((tag, result)) = ready.pop() else { break };
            session.complete(tag, result);
        }
        send(stream, session)?;
        if session.is_finished() {
            return Ok(());
        }
        receive(stream, session)?;
    }
}

fn send<S: Read + Write>(stream: &mut S, session: &mut Session) -> io::Result<()> {
    let mut output = Vec::new();
    session.take_output(&mut output);
    for piece in output {
        stream.write_all(&piece)?;
    }
    stream.flush()
}

fn receive<S: Read + Write>(stream: &mut S, session: &mut Session) -> io::Result<()> {
    match session.want() {
        Want::Bytes(count) => {
            let mut buffer = vec![0; count.min(RECEIVE_BYTES)];
            match stream.read(&mut buffer)? {
                0 => session.received_end(),
                count => session.received(&buffer[..count]),
            }
        }
        Want::Payload { length, .. } => match payload(stream, length)? {
            Some(payload) => session.received_payload(payload),
            None => session.received_end(),
        },
        Want::Nothing => {
            return Err(io::Error::other(
                "the device has completed nothing, and the session waits for it",
            ));
        }
    }
    Ok(())
}

/// So many bytes; `None` if the stream ends before.
fn payload<S: Read>(stream: &mut S, length: usize) -> io::Result<Option<Bytes>> {
    let mut payload = vec![0; length];
    match stream.read_exact(&mut payload) {
        Ok(()) => Ok(Some(payload.into())),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}
