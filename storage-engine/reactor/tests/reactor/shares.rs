//! Blocked volumes and stalled or departed clients leave memory to everybody else.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, ReadPiece};
use cairn_api::ids::GroupId;
use cairn_core::event::{Effect, Event};
use cairn_reactor::ReactorHandle;

use crate::common;
use crate::common::{Bench, Fake, HEAD, TinySession, opening, reply, request, stop};

const MIB: usize = 1 << 20;
/// The writes of 1 MiB that a lone volume may hold with an arena of 8 MiB: its floor, and two thirds of 12 MiB.
const SHARE: usize = 9;
/// Writes with this tag or a higher one are never answered.
const BLOCKED: u64 = 1 << 32;

/// Starts a machine that answers all other requests at once. The channel keeps the blocked writes, and gets each close.
fn start(bench: &Bench) -> (ReactorHandle, mpsc::Receiver<Event>) {
    let (tell, events) = mpsc::channel();
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device { device, tag, op } if tag.0 < BLOCKED => {
            let result = Ok(match op {
                BlockOp::Read { length, .. } => {
                    BlockReply::Read(vec![ReadPiece::Data(Bytes::from(vec![3; length as usize]))])
                }
                _ => BlockReply::Done,
            });
            effects.push(Effect::DeviceReply { device, tag, result });
        }
        Event::Device { .. } | Event::CloseDevice(_) => drop(tell.send(event)),
        _ => {}
    });
    (bench.start("disk", machine).0, events)
}

fn connect(reactor: &ReactorHandle, volume: u64) -> UnixStream {
    let (near, far) = UnixStream::pair().unwrap();
    near.set_read_timeout(Some(common::TIMEOUT)).unwrap();
    near.set_write_timeout(Some(common::TIMEOUT)).unwrap();
    let mut opening = opening();
    opening.spec.group = GroupId(volume);
    reactor
        .adopt_stream(far.into(), Box::<TinySession>::default(), opening)
        .unwrap();
    near
}

fn write(stream: &mut UnixStream, tag: u64, length: usize) {
    stream
        .write_all(&[request(1, tag, length), vec![1; length]].concat())
        .unwrap();
}

/// Uses up a lone volume's share with writes that are never answered.
fn block(stream: &mut UnixStream) {
    for tag in (BLOCKED..).take(SHARE) {
        write(stream, tag, MIB);
    }
}

/// Sends the beginning of a write that is longer than the stalled part. A socket holds less, so the write is admitted.
fn pause(stream: &mut UnixStream) {
    stream
        .write_all(&[request(1, 1, 32 * MIB), vec![1; MIB]].concat())
        .unwrap();
}

fn resume(stream: &mut UnixStream) {
    stream.write_all(&vec![1; 31 * MIB]).unwrap();
    assert_eq!(reply(stream), (0, 1, Vec::new()));
}

/// Takes only the header of a reply that is longer than the stalled part.
fn pause_reading(reactor: &ReactorHandle, volume: u64) -> UnixStream {
    let mut stream = connect(reactor, volume);
    stream.write_all(&request(2, 2, 32 * MIB)).unwrap();
    stream.read_exact(&mut [0; HEAD]).unwrap();
    stream
}

fn resume_reading(stream: &mut UnixStream) {
    stream.read_exact(&mut vec![0; 32 * MIB]).unwrap();
}

fn assert_served(stream: &mut UnixStream) {
    for length in [512, MIB, 32 * MIB] {
        write(stream, 1, length);
        assert_eq!(reply(stream), (0, 1, Vec::new()));
        stream.write_all(&request(2, 2, length)).unwrap();
        assert_eq!(reply(stream).2.len(), length);
    }
}

#[test]
fn a_volume_is_served_beside_more_blocked_volumes_than_the_budget_has_space_for() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let mut blocked: Vec<UnixStream> = (1..=40).map(|volume| connect(&reactor, volume)).collect();
    block(&mut blocked[0]);
    for stream in &mut blocked[1..] {
        write(stream, BLOCKED, MIB);
    }
    assert_served(&mut connect(&reactor, 100));
    stop(&reactor);
}

#[test]
fn reads_go_on_behind_writes_that_have_used_up_the_share() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let mut stream = connect(&reactor, 1);
    block(&mut stream);
    stream.write_all(&request(2, 2, 32 * MIB)).unwrap();
    assert_eq!(reply(&mut stream).2.len(), 32 * MIB);
    stop(&reactor);
}

#[test]
fn a_client_that_hangs_up_while_it_is_held_back_is_closed_and_its_unread_write_dropped() {
    let bench = Bench::new();
    let (reactor, events) = start(&bench);
    let mut stream = connect(&reactor, 1);
    block(&mut stream);
    write(&mut stream, 2 * BLOCKED, 4096);
    for _ in 0..SHARE {
        assert!(matches!(events.recv_timeout(common::TIMEOUT), Ok(Event::Device { .. })));
    }
    drop(stream);
    assert!(matches!(
        events.recv_timeout(common::TIMEOUT),
        Ok(Event::CloseDevice(_))
    ));
    assert_served(&mut connect(&reactor, 1));
    stop(&reactor);
}

#[test]
fn paused_clients_do_not_stop_their_own_volume_and_may_resume() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let (mut writer, mut reader) = (connect(&reactor, 1), connect(&reactor, 1));
    pause(&mut writer);
    reader.write_all(&request(2, 2, 32 * MIB)).unwrap();
    common::until("the reply has begun", || {
        reactor.counters().stream_bytes_sent.load(Ordering::Relaxed) > 0
    });
    assert_served(&mut connect(&reactor, 1));
    resume(&mut writer);
    assert_eq!(reply(&mut reader).2.len(), 32 * MIB);
    stop(&reactor);
}

/// This takes the 30 s for which a client may be silent.
#[test]
fn a_paused_client_is_disconnected_only_if_another_of_its_volume_waits_for_its_memory() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    // A paused connection that waits for memory is no reason to disconnect another.
    let mut starved = connect(&reactor, 4);
    starved.write_all(&request(2, 2, 4 * MIB)).unwrap();
    starved.read_exact(&mut [0; HEAD]).unwrap();
    let mut reader = pause_reading(&reactor, 4);
    starved.write_all(&request(2, 3, 4 * MIB)).unwrap();
    // The first client of each volume fits into the stalled part, and the second stays in the volume's share.
    let mut clients = [2, 2, 3, 3].map(|volume| connect(&reactor, volume));
    for client in &mut clients {
        pause(client);
    }
    let [mut first, mut harmless, mut spared, mut obstacle] = clients;
    let mut waiting = connect(&reactor, 3);
    waiting.set_read_timeout(Some(2 * common::TIMEOUT)).unwrap();
    assert_served(&mut waiting);
    assert_eq!(obstacle.read(&mut [0; 1]).unwrap(), 0);
    resume(&mut harmless);
    resume(&mut first);
    resume(&mut spared);
    resume_reading(&mut reader);
    drop(starved);
    stop(&reactor);
}

#[test]
fn paused_readers_stop_neither_another_volume_nor_short_reads_of_their_own() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let mut paused = Vec::from([1, 1, 2].map(|volume| pause_reading(&reactor, volume)));
    assert_served(&mut connect(&reactor, 2));
    let mut short = connect(&reactor, 1);
    short.write_all(&request(2, 2, 4096)).unwrap();
    assert_eq!(reply(&mut short).2.len(), 4096);
    for reader in &mut paused {
        resume_reading(reader);
    }
    stop(&reactor);
}

#[test]
fn a_client_that_has_left_a_blocked_volume_cleanly_keeps_no_session_and_its_write_is_carried_out() {
    let bench = Bench::new();
    let (tell, events) = mpsc::channel();
    let mut blocked = Vec::new();
    // A request with the tag 0 unblocks the volume.
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device { tag, .. } if tag.0 == 0 => {
            effects.extend(blocked.drain(..).map(|(device, tag)| Effect::DeviceReply {
                device,
                tag,
                result: Ok(BlockReply::Done),
            }));
        }
        Event::Device { device, tag, .. } => {
            blocked.push((device, tag));
            drop(tell.send(event));
        }
        Event::CloseDevice(_) => drop(tell.send(event)),
        _ => {}
    });
    let (reactor, _) = bench.start("disk", machine);
    let sessions = Arc::new(());
    let [writer, reader] = [[request(1, 1, 512), vec![1; 512]].concat(), request(2, 1, 512)].map(|bytes| {
        let (mut near, far) = UnixStream::pair().unwrap();
        let mut opening = opening();
        opening.counted = Some(Arc::clone(&sessions));
        reactor
            .adopt_stream(far.into(), Box::<TinySession>::default(), opening)
            .unwrap();
        near.write_all(&bytes).unwrap();
        let Ok(Event::Device { device, .. }) = events.recv_timeout(common::TIMEOUT) else {
            panic!("the request must come before any close");
        };
        near.write_all(&request(3, 0, 0)).unwrap();
        drop(near);
        common::until("the session has ended", || Arc::strong_count(&sessions) == 1);
        device
    });
    assert!(matches!(events.recv_timeout(common::TIMEOUT), Ok(Event::CloseDevice(device)) if device == reader));
    assert_eq!(reactor.counters().streams_open.load(Ordering::Relaxed), 0);
    let mut last = connect(&reactor, 1);
    last.write_all(&request(2, 0, 512)).unwrap();
    assert!(matches!(events.recv_timeout(common::TIMEOUT), Ok(Event::CloseDevice(device)) if device == writer));
    drop(last);
    stop(&reactor);
}

/// libnbd disconnects in this way.
#[test]
fn a_client_that_disconnects_cleanly_while_it_is_held_back_gets_its_reply() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let mut stream = connect(&reactor, 1);
    stream.write_all(&request(2, 2, 32 * MIB)).unwrap();
    common::until("the reply has begun", || {
        reactor.counters().stream_bytes_sent.load(Ordering::Relaxed) > 0
    });
    stream.write_all(&request(3, 0, 0)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(reply(&mut stream).2.len(), 32 * MIB);
    stop(&reactor);
}

#[test]
fn a_write_that_no_successor_could_finish_is_answered_before_the_handover() {
    let bench = Bench::new();
    let (reactor, _events) = start(&bench);
    let (tell, handed) = mpsc::channel();
    let [mut writer, _idle] = [1, 2].map(|number: u8| {
        let (near, far) = UnixStream::pair().unwrap();
        near.set_read_timeout(Some(common::TIMEOUT)).unwrap();
        let (tell, mut opening) = (tell.clone(), opening());
        opening.successor = Some(Box::new(move |_, unread| tell.send((number, unread)).unwrap()));
        reactor
            .adopt_stream(far.into(), Box::<TinySession>::default(), opening)
            .unwrap();
        near
    });
    writer.write_all(&request(1, 1, 4096)).unwrap();
    common::until("the header is received", || {
        reactor.counters().stream_bytes_received.load(Ordering::Relaxed) > 0
    });
    reactor.stop();
    assert_eq!(handed.recv_timeout(common::TIMEOUT).unwrap(), (2, Vec::new()));
    writer.write_all(&[1; 4096]).unwrap();
    assert_eq!(reply(&mut writer), (0, 1, Vec::new()));
    assert_eq!(handed.recv_timeout(common::TIMEOUT).unwrap(), (1, Vec::new()));
    reactor.join().unwrap();
}
