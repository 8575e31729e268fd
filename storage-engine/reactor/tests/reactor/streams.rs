//! Frontend connections: payload lands aligned, replies come back, buffers return, and a slow client is held back.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, ReadPiece, Tag};
use cairn_api::ids::GroupId;
use cairn_core::event::{Decryption, DeviceId, Effect, Event, IoId};
use cairn_reactor::{Machine, ReactorHandle};

use crate::common;
use crate::common::{Bench, Fake, HEAD, TinySession, opening, reply, request, spec, stop};

/// Keeps what was written in memory, by offset, and tells of what it was asked.
fn memory(events: mpsc::Sender<String>) -> impl Machine {
    let mut blocks: BTreeMap<u64, Bytes> = BTreeMap::new();
    Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device {
            device,
            tag,
            op: BlockOp::Write { offset, data },
        } => {
            let _ = events.send(format!(
                "write {} aligned {}",
                data.len(),
                (data.as_ptr() as usize).is_multiple_of(4096)
            ));
            blocks.insert(offset, data);
            effects.push(done(device, tag));
        }
        Event::Device {
            device,
            tag,
            op: BlockOp::Read { offset, length },
        } => {
            let data = blocks.get(&offset).map(|data| data.slice(..length as usize)).unwrap();
            let _ = events.send(format!("read {length}"));
            effects.push(Effect::DeviceReply {
                device,
                tag,
                result: Ok(BlockReply::Read(vec![ReadPiece::Data(data)])),
            });
        }
        Event::OpenDevice { device, .. } => drop(events.send(format!("open {}", device.0))),
        Event::CloseDevice(device) => {
            blocks.clear();
            drop(events.send(format!("close {}", device.0)));
        }
        Event::Command { id, .. } => {
            effects.push(Effect::CommandReply {
                id,
                result: Ok(cairn_core::event::CommandReply::Done),
            });
        }
        _ => {}
    })
}

fn done(device: DeviceId, tag: Tag) -> Effect {
    let result = Ok(BlockReply::Done);
    Effect::DeviceReply { device, tag, result }
}

fn connect(reactor: &ReactorHandle) -> UnixStream {
    let (near, far) = UnixStream::pair().unwrap();
    // As tokio hands sockets over.
    far.set_nonblocking(true).unwrap();
    near.set_read_timeout(Some(common::TIMEOUT)).unwrap();
    reactor
        .adopt_stream(far.into(), Box::<TinySession>::default(), opening())
        .unwrap();
    near
}

fn wait_for(events: &mpsc::Receiver<String>, wanted: &str) {
    while events.recv_timeout(common::TIMEOUT).unwrap() != wanted {}
}

#[test]
fn writes_land_aligned_reads_return_them_and_every_buffer_comes_back() {
    let bench = Bench::new();
    let (tell, events) = mpsc::channel();
    let (reactor, _) = bench.start("disk", memory(tell));
    let mut stream = connect(&reactor);
    wait_for(&events, "open 1");
    for (number, length) in [4096_usize, 1, 300_000, 4 << 20].into_iter().enumerate() {
        let data: Vec<u8> = (0..length).map(|at| (at * 3 + number) as u8).collect();
        stream.write_all(&request(1, number as u64, length)).unwrap();
        stream.write_all(&data).unwrap();
        assert_eq!(reply(&mut stream), (0, number as u64, Vec::new()));
        wait_for(&events, &format!("write {length} aligned true"));
        stream.write_all(&request(2, number as u64, length)).unwrap();
        let (status, tag, read) = reply(&mut stream);
        assert_eq!((status, tag), (0, number as u64));
        assert!(read == data);
    }
    // Many at once, in one piece.
    let mut batch = Vec::new();
    for tag in 100..200 {
        batch.extend(request(1, tag, 512));
        batch.extend([tag as u8; 512]);
    }
    stream.write_all(&batch).unwrap();
    for tag in 100..200 {
        assert_eq!(reply(&mut stream).1, tag);
    }
    stream.write_all(&request(3, 0, 0)).unwrap();
    assert_eq!(
        stream.read(&mut [0; 1]).unwrap(),
        0,
        "a session that is over ends its connection"
    );
    wait_for(&events, "close 1");
    stop(&reactor);
    assert_eq!(reactor.counters().streams_open.load(Ordering::Relaxed), 0);
    common::assert_buffers_returned(&reactor);
}

#[test]
fn a_client_that_vanishes_and_a_volume_that_is_closed_end_their_devices() {
    let bench = Bench::new();
    let (tell, events) = mpsc::channel();
    let (reactor, _) = bench.start("disk", memory(tell));
    drop(connect(&reactor));
    wait_for(&events, "close 1");
    let mut stream = connect(&reactor);
    wait_for(&events, "open 2");
    reactor.close_streams_of(GroupId(8), false).unwrap();
    stream.write_all(&request(1, 0, 10)).unwrap();
    stream.write_all(&[1; 10]).unwrap();
    reply(&mut stream);
    reactor.close_streams_of(spec().group, false).unwrap();
    wait_for(&events, "close 2");
    assert_eq!(stream.read(&mut [0; 1]).unwrap(), 0);
    stop(&reactor);
}

#[test]
fn only_who_took_its_leave_is_waited_for() {
    let bench = Bench::new();
    let (tell, events) = mpsc::channel();
    let mut asked = Vec::new();
    // Replies to nothing before the fourth request.
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device { device, tag, .. } => {
            asked.push((device, tag));
            tell.send(format!("request {}", device.0)).unwrap();
            if asked.len() == 4 {
                effects.extend(asked.drain(..).map(|(device, tag)| done(device, tag)));
            }
        }
        Event::CloseDevice(device) => tell.send(format!("close {}", device.0)).unwrap(),
        _ => {}
    });
    let (reactor, _) = bench.start("disk", machine);
    let ask = |stream: &mut UnixStream, tag| {
        stream.write_all(&request(1, tag, 10)).unwrap();
        stream.write_all(&[1; 10]).unwrap();
    };
    let mut vanished = connect(&reactor);
    ask(&mut vanished, 7);
    wait_for(&events, "request 1");
    drop(vanished);
    wait_for(&events, "close 1");
    let mut orderly = connect(&reactor);
    ask(&mut orderly, 7);
    orderly.write_all(&request(3, 0, 0)).unwrap();
    orderly.shutdown(Shutdown::Write).unwrap();
    wait_for(&events, "request 2");
    let mut other = connect(&reactor);
    ask(&mut other, 7);
    wait_for(&events, "request 3");
    ask(&mut other, 8);
    assert_eq!(reply(&mut orderly).1, 7, "it waits for what it is owed");
    wait_for(&events, "close 2");
    stop(&reactor);
}

#[test]
fn while_a_read_is_decrypted_the_others_are_served() {
    if std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() == 1) {
        return cairn_skip::skip("with one CPU there is no other thread that decrypts");
    }
    let bench = Bench::new();
    let (go_on, waits) = mpsc::channel();
    let waits = Arc::new(Mutex::new(waits));
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device {
            device,
            tag,
            op: BlockOp::Read { length, .. },
        } => {
            let waits = Arc::clone(&waits);
            let read = Decryption::new(move || {
                waits.lock().unwrap().recv_timeout(common::TIMEOUT).unwrap();
                let data = Bytes::from(vec![9; length as usize]);
                Ok(BlockReply::Read(vec![ReadPiece::Data(data)]))
            });
            effects.push(Effect::Decrypt { device, tag, read });
        }
        Event::Device { device, tag, .. } => effects.push(done(device, tag)),
        _ => {}
    });
    let (reactor, _) = bench.start("disk", machine);
    let mut stream = connect(&reactor);
    stream.write_all(&request(2, 1, 5000)).unwrap();
    stream.write_all(&request(1, 2, 10)).unwrap();
    stream.write_all(&[1; 10]).unwrap();
    assert_eq!(
        reply(&mut stream).1,
        2,
        "the write is answered while the read is decrypted"
    );
    go_on.send(()).unwrap();
    assert_eq!(reply(&mut stream), (0, 1, vec![9; 5000]));
    // One whose decryption panics fails, and its client does not wait for ever.
    stream.write_all(&request(2, 3, 5000)).unwrap();
    drop(go_on);
    let (status, tag, _) = reply(&mut stream);
    assert_eq!((status != 0, tag), (true, 3));
    stop(&reactor);
}

#[test]
fn a_client_that_does_not_read_its_replies_is_held_back() {
    let bench = Bench::new();
    let (tell, events) = mpsc::channel();
    let (reactor, _) = bench.start("disk", memory(tell));
    let mut stream = connect(&reactor);
    const LENGTH: usize = 1 << 20;
    stream.write_all(&request(1, 0, LENGTH)).unwrap();
    stream.write_all(&vec![7; LENGTH]).unwrap();
    reply(&mut stream);
    const READS: usize = 1000;
    let mut writer = stream.try_clone().unwrap();
    let asking = std::thread::spawn(move || {
        for number in 1..=READS {
            writer.write_all(&request(2, (number as u64) << 32, LENGTH)).unwrap();
        }
    });
    wait_for(&events, &format!("read {LENGTH}"));
    std::thread::sleep(Duration::from_millis(300));
    let taken = 1 + events.try_iter().count();
    assert!(
        taken <= 80,
        "{taken} reads of 1 MiB were taken from a client that reads nothing"
    );
    for _ in 0..READS {
        assert_eq!(reply(&mut stream).2.len(), LENGTH);
    }
    asking.join().unwrap();
    stop(&reactor);
}

#[test]
fn readers_that_take_no_replies_leave_the_buffers_to_a_writer() {
    let (bench, (tell, events)) = (Bench::new(), mpsc::channel());
    let mut reads: BTreeMap<IoId, (DeviceId, Tag)> = BTreeMap::new();
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device {
            device,
            tag,
            op: BlockOp::Read { offset, length },
        } => {
            reads.insert(IoId(device.0), (device, tag));
            effects.push(Effect::Read {
                io: IoId(device.0),
                offset,
                length,
            });
        }
        Event::Read { io, result } => {
            let ((device, tag), data) = (reads[&io], ReadPiece::Data(result.unwrap()));
            effects.push(Effect::DeviceReply {
                device,
                tag,
                result: Ok(BlockReply::Read(vec![data])),
            });
            tell.send(()).unwrap();
        }
        Event::Device { device, tag, .. } => effects.push(done(device, tag)),
        _ => {}
    });
    let (reactor, _) = bench.start("disk", machine);
    let length: usize = 2 << 20;
    let mut writer: UnixStream = connect(&reactor);
    let mut write = |tag: u64| {
        writer.set_write_timeout(Some(common::TIMEOUT)).unwrap();
        writer
            .write_all(&[&request(1, tag, length)[..], &vec![1; length]].concat())
            .unwrap();
        assert_eq!(reply(&mut writer), (0, tag, Vec::new()));
    };
    write(1);
    // They ask for the whole budget.
    let count: u64 = 2 * reactor.counters().arena_bytes.load(Ordering::Relaxed) / length as u64;
    let read = |_| {
        let mut reader: UnixStream = connect(&reactor);
        reader.write_all(&request(2, 0, length)).unwrap();
        events.recv_timeout(common::TIMEOUT).unwrap();
        reader
    };
    let readers: Vec<UnixStream> = (0..count).map(read).collect();
    write(2);
    drop(readers);
    stop(&reactor);
}

#[test]
fn a_client_that_fills_the_memory_waits_until_some_comes_back() {
    let bench = Bench::new();
    let (hold, held) = mpsc::channel();
    let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| {
        if let Event::Device {
            device,
            tag,
            op: BlockOp::Write { data, .. },
        } = event
        {
            hold.send(data).unwrap();
            effects.push(done(device, tag));
        }
    });
    let (reactor, _) = bench.start("disk", machine);
    let mut stream = connect(&reactor);
    const LENGTH: usize = 1 << 20;
    const WRITES: u64 = 64;
    let mut writer = stream.try_clone().unwrap();
    let writing = std::thread::spawn(move || {
        for tag in 0..WRITES {
            writer.write_all(&request(1, tag, LENGTH)).unwrap();
            writer.write_all(&vec![tag as u8; LENGTH]).unwrap();
        }
    });
    let mut kept: Vec<Bytes> = (0..17).map(|_| held.recv_timeout(common::TIMEOUT).unwrap()).collect();
    std::thread::sleep(Duration::from_millis(300));
    kept.extend(held.try_iter());
    // Answered writes may keep the budget of 16 MiB. Beside that, the volume has its share for unanswered ones.
    assert!(kept.len() <= 28, "{} writes were taken", kept.len());
    drop(kept);
    for tag in 0..WRITES {
        assert_eq!(reply(&mut stream).1, tag);
        held.try_iter().for_each(drop);
    }
    writing.join().unwrap();
    stop(&reactor);
}

/// While the write waited, another client may have written the same block and been acknowledged.
#[test]
fn a_write_that_waited_for_memory_is_dropped_if_its_client_has_left() {
    const LENGTH: usize = 1 << 20;
    // A short payload arrives in the same receive as its request; a long one stays in the socket.
    for late_length in [4096_usize, 64 << 10] {
        let bench: Bench = Bench::new();
        let (tell, events) = mpsc::channel::<Event>();
        let mut unanswered: Vec<Effect> = Vec::new();
        // Writes keep the volume's share until the request with tag 22.
        let machine = Fake(move |_, event: Event, effects: &mut Vec<Effect>| {
            if let Event::Device { device, tag, .. } = event {
                match tag.0 {
                    20 | 21 => effects.push(done(device, tag)),
                    22 => effects.append(&mut unanswered),
                    _ => unanswered.push(done(device, tag)),
                }
            }
            drop(tell.send(event));
        });
        let (reactor, _) = bench.start("disk", machine);
        let mut other: UnixStream = connect(&reactor);
        for tag in 0..9 {
            other
                .write_all(&[request(1, tag, LENGTH), vec![1; LENGTH]].concat())
                .unwrap();
        }
        other.write_all(&request(2, 20, 1)).unwrap();
        reply(&mut other);
        let received = || reactor.counters().stream_bytes_received.load(Ordering::Relaxed);
        let before: u64 = received();
        let mut leaving: UnixStream = connect(&reactor);
        leaving
            .write_all(&[request(1, 99, late_length), vec![2; late_length], request(3, 0, 0)].concat())
            .unwrap();
        leaving.shutdown(Shutdown::Write).unwrap();
        common::until("the request is received", || received() > before);
        // After two more answers, the turn that found no memory has ended.
        for tag in [20, 21] {
            other.write_all(&request(2, tag, 1)).unwrap();
            reply(&mut other);
        }
        other.write_all(&request(2, 22, 1)).unwrap();
        loop {
            match events.recv_timeout(common::TIMEOUT).unwrap() {
                Event::Device { tag, .. } => {
                    assert_ne!(tag.0, 99, "the late write of {late_length} bytes was executed");
                }
                Event::CloseDevice(_) => break,
                _ => {}
            }
        }
        stop(&reactor);
    }
}

/// Writes each request's payload to the disk and replies when it is durable: the shortest real path.
fn write_through() -> impl Machine {
    let mut owners = BTreeMap::new();
    let mut next = 0_u64;
    Fake(move |_, event: Event, effects: &mut Vec<Effect>| match event {
        Event::Device {
            device,
            tag,
            op: BlockOp::Write { data, .. },
        } => {
            next += 1;
            owners.insert(IoId(next), (device, tag));
            let offset = (1 << 20) + (next * 4096) % (8 << 20);
            effects.push(Effect::Write {
                io: IoId(next),
                offset,
                buffers: vec![data],
            });
        }
        Event::Written { io, result } => {
            result.unwrap();
            let (device, tag): (DeviceId, _) = owners.remove(&io).unwrap();
            effects.push(done(device, tag));
        }
        _ => {}
    })
}

#[test]
fn a_stop_answers_what_is_in_flight() {
    let bench = Bench::new();
    let (reactor, _) = bench.start("disk", write_through());
    let mut stream = connect(&reactor);
    for tag in 0..32 {
        stream.write_all(&request(1, tag, 4096)).unwrap();
        stream.write_all(&[1; 4096]).unwrap();
    }
    reply(&mut stream);
    stop(&reactor);
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    assert_eq!(rest.len() % HEAD, 0, "no reply is cut in two");
    assert_eq!(reactor.counters().arena_bytes_used.load(Ordering::Relaxed), 0);
}
