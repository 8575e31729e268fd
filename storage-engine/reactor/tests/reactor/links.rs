//! Links between cores: frames cross, what breaks is named, and a peer that stops reading harms only itself.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{DiskId, Epoch, GroupId, LogIndex};
use cairn_api::units::Lba;
use cairn_core::event::{Command, Effect, Event};
use cairn_format::peer::{
    GatewayOp, GatewayReply, GatewayRequest, GatewayResult, HELLO_BYTES, Hello, HelloCode, HelloReply, PeerMessage,
    encode,
};
use cairn_reactor::{Dialling, ReactorHandle};

use crate::common;
use crate::common::certified::{Certified, Short};
use crate::common::{Bench, Fake, accept_links, stop, until};

fn write_request(request: u64, payload: Bytes) -> PeerMessage {
    let block_crcs = payload.chunks(4096).map(cairn_format::checksum::crc32c).collect();
    let op = GatewayOp::Write {
        epoch: Epoch(1),
        lba: Lba(0),
        block_crcs,
        payload,
    };
    PeerMessage::Request(GatewayRequest {
        group: GroupId(9),
        request,
        revision: LogIndex(0),
        opened: None,
        op,
    })
}

/// A machine that tells of its events, and sends what commands ask for: `Propose` to `group` sends `data` as a write.
fn teller(events: mpsc::Sender<Event>, peers: Arc<Mutex<Vec<DiskId>>>) -> impl cairn_reactor::Machine {
    let mut request = 0;
    Fake(move |_, event: Event, effects: &mut Vec<Effect>| {
        if let Event::Command {
            command: Command::Propose { data, .. },
            id,
        } = &event
        {
            request += 1;
            for peer in peers.lock().unwrap().iter() {
                effects.push(Effect::Send {
                    to: *peer,
                    message: write_request(request, data.clone()),
                });
            }
            effects.push(Effect::CommandReply {
                id: *id,
                result: Ok(cairn_core::event::CommandReply::Done),
            });
        }
        let _ = events.send(event);
    })
}

fn next(events: &mpsc::Receiver<Event>, mut wanted: impl FnMut(&Event) -> bool) -> Event {
    loop {
        let event = events.recv_timeout(common::TIMEOUT).expect("the event comes in time");
        if wanted(&event) {
            return event;
        }
    }
}

fn wait_until_up(events: &mpsc::Receiver<Event>, peer: DiskId) {
    next(events, |event| matches!(event, Event::PeerUp(up) if *up == peer));
}

fn propose(reactor: &ReactorHandle, data: Bytes) {
    reactor.command(
        Command::Propose {
            group: GroupId(1),
            data,
        },
        Box::new(|_| ()),
    );
}

/// Where log lines of this test binary are kept.
fn log() -> &'static Mutex<Vec<u8>> {
    static LOG: OnceLock<Mutex<Vec<u8>>> = OnceLock::new();
    struct Sink;
    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            log().lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    LOG.get_or_init(|| {
        tracing_subscriber::fmt().with_ansi(false).with_writer(|| Sink).init();
        Mutex::default()
    })
}

/// A receiver that answers every write, over its own link, and passes on what arrived.
fn answer_writes(event: Event, effects: &mut Vec<Effect>, arrivals: &mpsc::Sender<(DiskId, Bytes)>) {
    let Event::Peer { from, messages } = event else { return };
    for message in messages {
        let PeerMessage::Request(GatewayRequest { group, request, op, .. }) = message else {
            continue;
        };
        let GatewayOp::Write { payload, .. } = op else { continue };
        let result = GatewayResult::Done;
        let message = PeerMessage::Reply(GatewayReply { group, request, result });
        effects.push(Effect::Send { to: from, message });
        arrivals.send((from, payload)).unwrap();
    }
}

#[test]
fn a_frame_crosses_between_two_reactors_and_its_payload_lands_aligned() {
    cross(None);
}

#[test]
fn a_frame_crosses_encrypted_and_its_payload_lands_aligned() {
    cross(Some(&Certified::new()));
}

/// Sends writes from one reactor to another, which answers each.
fn cross(certified: Option<&Certified>) {
    let bench = Bench::new();
    let peers = Arc::new(Mutex::new(Vec::new()));
    let (events, sender_events) = mpsc::channel();
    let (sender, sender_id) = bench.start("sender", teller(events, Arc::clone(&peers)));

    let (arrivals, received) = mpsc::channel();
    let echo = Fake(move |_, event: Event, effects: &mut Vec<Effect>| answer_writes(event, effects, &arrivals));
    let (receiver, receiver_id) = bench.start("receiver", echo);

    let (to_sender, to_receiver) = (sender.clone(), receiver.clone());
    let (sender_address, receiver_address) = match certified {
        None => (
            accept_links(move |socket, from| to_sender.adopt_peer(socket, from, None).unwrap()),
            accept_links(move |socket, from| to_receiver.adopt_peer(socket, from, None).unwrap()),
        ),
        Some(certified) => (certified.accept("a", to_sender), certified.accept("b", to_receiver)),
    };
    peers.lock().unwrap().push(receiver_id);
    let tls = |from, to| certified.map(|certified| certified.link(from, to, false));
    receiver
        .set_peer(sender_id, sender_address, tls("b", "a"), Dialling::Always)
        .unwrap();
    sender
        .set_peer(receiver_id, receiver_address, tls("a", "b"), Dialling::Always)
        .unwrap();
    wait_until_up(&sender_events, receiver_id);
    until("the link back stands", || {
        receiver
            .counters()
            .links()
            .iter()
            .any(|(_, link)| link.up.load(Ordering::Relaxed) == 1)
    });

    for length in [4096, 1 << 20, 12_288] {
        let data = Bytes::from((0..length).map(|at: usize| (at / 5) as u8).collect::<Vec<_>>());
        propose(&sender, data.clone());
        let (from, payload) = received.recv_timeout(common::TIMEOUT).unwrap();
        assert_eq!(from, sender_id);
        assert!(payload == data);
        assert_eq!(payload.as_ptr() as usize % 4096, 0, "the payload lands page-aligned");
        next(&sender_events, |event| {
            matches!(event, Event::Peer { from, messages } if *from == receiver_id
                && matches!(messages[0], PeerMessage::Reply(GatewayReply { result: GatewayResult::Done, .. })))
        });
    }
    for reactor in [&sender, &receiver] {
        stop(reactor);
        common::assert_buffers_returned(reactor);
    }
}

#[test]
fn a_link_whose_keys_have_encrypted_enough_reconnects() {
    let (bench, certified) = (Bench::new(), Certified::new());
    let (events, sent) = mpsc::channel();
    let peers = Arc::new(Mutex::new(Vec::new()));
    let (sender, _) = bench.start("sender", teller(events, Arc::clone(&peers)));
    let (arrivals, received) = mpsc::channel();
    let taker = Fake(move |_, event: Event, effects: &mut Vec<Effect>| answer_writes(event, effects, &arrivals));
    let (receiver, receiver_id) = bench.start("receiver", taker);
    peers.lock().unwrap().push(receiver_id);
    let address = certified.accept("b", receiver.clone());
    let short = Short(certified.link("a", "b", false), 3 << 20);
    sender
        .set_peer(receiver_id, address, Some(Arc::new(short)), Dialling::Always)
        .unwrap();
    for _ in 0..3 {
        next(&sent, |event| matches!(event, Event::PeerUp(_)));
        for _ in 0..3 {
            propose(&sender, Bytes::from(vec![5; 1 << 20]));
            received.recv_timeout(common::TIMEOUT).unwrap();
        }
        propose(&sender, Bytes::from(vec![5; 4096]));
        next(&sent, |event| matches!(event, Event::PeerDown(_)));
    }
    stop(&sender);
    stop(&receiver);
}

#[test]
fn a_peer_that_goes_comes_back_when_it_can_be_dialled_again() {
    let bench = Bench::new();
    let (events, sender_events) = mpsc::channel();
    let (sender, _) = bench.start("disk", teller(events, Arc::default()));
    let peer = DiskId::random();
    let (sockets, accepted) = mpsc::channel();
    let address = accept_links(move |socket, _| sockets.send(socket).unwrap());
    sender.set_peer(peer, address, None, Dialling::Always).unwrap();
    for _ in 0..3 {
        wait_until_up(&sender_events, peer);
        drop(accepted.recv().unwrap());
        next(
            &sender_events,
            |event| matches!(event, Event::PeerDown(down) if *down == peer),
        );
    }
    wait_until_up(&sender_events, peer);
    stop(&sender);
}

#[test]
fn only_the_engine_that_has_the_disk_is_linked_with() {
    log();
    let (bench, certified) = (Bench::new(), Certified::new());
    let (reactor, _) = bench.start("disk", teller(mpsc::channel().0, Arc::default()));
    let address = certified.accept("b", reactor.clone());
    reactor
        .set_peer(
            DiskId::random(),
            address,
            Some(certified.link("a", "c", true)),
            Dialling::Always,
        )
        .unwrap();
    until("the impostor is named", || {
        String::from_utf8_lossy(&log().lock().unwrap()).contains("it is prod/engine/b, not engine c of cluster prod")
    });
    stop(&reactor);
}

#[test]
fn an_engine_that_does_not_speak_tls_is_linked_with_plainly_only_where_that_is_allowed() {
    let (bench, certified) = (Bench::new(), Certified::new());
    let (events, sent) = mpsc::channel();
    let (reactor, _) = bench.start("disk", teller(events, Arc::default()));
    let (greetings, greeted) = mpsc::channel();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    // As an engine without TLS does: what is no greeting ends the connection.
    std::thread::spawn(move || {
        let mut held = Vec::new();
        for mut socket in listener.incoming().flatten() {
            let mut bytes = [0; HELLO_BYTES];
            socket.read_exact(&mut bytes).unwrap();
            let hello = Hello::decode(&bytes).ok();
            if hello.is_some() {
                let reply = HelloReply::new(HelloCode::Accepted).encode();
                socket.write_all(&reply).unwrap();
                held.push(socket);
            }
            greetings.send(hello.map(|hello| hello.is_fallback)).unwrap();
        }
    });
    let peer = DiskId::random();
    reactor
        .set_peer(peer, address, Some(certified.link("a", "b", false)), Dialling::Always)
        .unwrap();
    for _ in 0..4 {
        assert_eq!(greeted.recv_timeout(common::TIMEOUT).unwrap(), None);
    }

    reactor
        .set_peer(peer, address, Some(certified.link("a", "b", true)), Dialling::Always)
        .unwrap();
    wait_until_up(&sent, peer);
    // The acceptor tells of a greeting only after it has answered it.
    let first = greeted.iter().flatten().take(1);
    let said: Vec<bool> = first.chain(greeted.try_iter().flatten()).collect();
    assert_eq!(said, [true], "it says that it has tried");
    stop(&reactor);
}

#[test]
fn a_refused_greeting_is_logged_with_its_reason() {
    log();
    let bench = Bench::new();
    let (events, _sender_events) = mpsc::channel();
    let (sender, _) = bench.start("disk", teller(events, Arc::default()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    sender
        .set_peer(DiskId::random(), listener.local_addr().unwrap(), None, Dialling::Always)
        .unwrap();
    let (mut socket, _) = listener.accept().unwrap();
    socket.read_exact(&mut [0; HELLO_BYTES]).unwrap();
    socket
        .write_all(&HelloReply::new(HelloCode::WrongCluster).encode())
        .unwrap();
    until("the refusal is logged", || {
        String::from_utf8_lossy(&log().lock().unwrap()).contains("it belongs to another cluster")
    });
    stop(&sender);
}

/// A pair of connected TCP sockets.
fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (near, listener.accept().unwrap().0)
}

#[test]
fn garbage_from_a_peer_closes_its_link_only_and_names_peer_and_field() {
    log();
    let bench = Bench::new();
    let (events, received) = mpsc::channel();
    let (reactor, _) = bench.start("disk", teller(events, Arc::default()));
    let good = DiskId::random();
    let (mut good_near, good_far) = pair();
    reactor.adopt_peer(good_far.into(), good, None).unwrap();

    let frame = encode(&[write_request(1, Bytes::from(vec![5; 8192]))]);
    let mut valid = frame.head.to_vec();
    frame.payload.iter().for_each(|part| valid.extend_from_slice(part));
    let flipped = |at: usize| {
        let mut bytes = valid.clone();
        bytes[at] ^= 1;
        bytes
    };
    let cases = [
        (vec![b'G'; 4096], "magic"),
        (flipped(70), "checksum"),
        (flipped(20), "checksum"),
    ];
    for (garbage, word) in cases {
        let peer = DiskId::random();
        let (mut near, far) = pair();
        reactor.adopt_peer(far.into(), peer, None).unwrap();
        near.write_all(&garbage).unwrap();
        near.set_read_timeout(Some(common::TIMEOUT)).unwrap();
        // A reset tells as much as an end: unread garbage makes it one.
        assert_eq!(near.read(&mut [0; 1]).unwrap_or(0), 0, "the link is closed");
        let lines = || String::from_utf8_lossy(&log().lock().unwrap()).into_owned();
        until("the log names the peer", || lines().contains(&peer.to_string()));
        let lines = lines();
        let line = lines.lines().find(|line| line.contains(&peer.to_string())).unwrap();
        assert!(line.contains("an invalid frame") && line.contains(word), "{line}");
    }
    good_near.write_all(&valid).unwrap();
    next(
        &received,
        |event| matches!(event, Event::Peer { from, .. } if *from == good),
    );
    stop(&reactor);
}

#[test]
fn a_newer_connection_of_a_peer_replaces_the_older() {
    let bench = Bench::new();
    let (events, received) = mpsc::channel();
    let (reactor, _) = bench.start("disk", teller(events, Arc::default()));
    let peer = DiskId::random();
    let ((mut old_near, old_far), (mut new_near, new_far)) = (pair(), pair());
    reactor.adopt_peer(old_far.into(), peer, None).unwrap();
    reactor.adopt_peer(new_far.into(), peer, None).unwrap();
    old_near.set_read_timeout(Some(common::TIMEOUT)).unwrap();
    assert_eq!(old_near.read(&mut [0; 1]).unwrap_or(0), 0);
    let frame = encode(&[write_request(1, Bytes::from(vec![5; 4096]))]);
    // In small pieces, as a slow network delivers them.
    let whole: Vec<u8> = frame
        .head
        .iter()
        .chain(frame.payload.iter().flatten())
        .copied()
        .collect();
    for piece in [&whole[..30], &whole[30..100], &whole[100..3000], &whole[3000..]] {
        new_near.write_all(piece).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    next(
        &received,
        |event| matches!(event, Event::Peer { from, .. } if *from == peer),
    );
    stop(&reactor);
}

#[test]
fn a_peer_that_stops_reading_fills_its_own_bound_only() {
    let bench = Bench::new();
    let peers = Arc::new(Mutex::new(Vec::new()));
    let (events, sent) = mpsc::channel();
    let (reactor, _) = bench.start("disk", teller(events, Arc::clone(&peers)));
    let (sockets, stalled) = mpsc::channel();
    let stalled_address = accept_links(move |socket, _| sockets.send(socket).unwrap());
    let healthy_address: SocketAddr = accept_links(|socket, _| {
        std::thread::spawn(move || std::io::copy(&mut TcpStream::from(socket), &mut std::io::sink()));
    });
    let (stalled_peer, healthy_peer) = (DiskId::random(), DiskId::random());
    for (peer, address) in [(stalled_peer, stalled_address), (healthy_peer, healthy_address)] {
        reactor.set_peer(peer, address, None, Dialling::Always).unwrap();
        wait_until_up(&sent, peer);
        peers.lock().unwrap().push(peer);
    }
    let _held = stalled.recv().unwrap();
    let data = Bytes::from(vec![3; 1 << 20]);
    let link = |peer: DiskId| {
        let links = reactor.counters().links();
        links.into_iter().find(|(disk, _)| *disk == peer).unwrap().1
    };
    let mut queued_most = 0;
    for _ in 0..200 {
        propose(&reactor, data.clone());
        next(
            &sent,
            |event| matches!(event, Event::PeerDrained { to, .. } if *to == healthy_peer),
        );
        queued_most = queued_most.max(link(stalled_peer).bytes_queued.load(Ordering::Relaxed));
    }
    assert!(
        (84 << 20..=98 << 20).contains(&queued_most),
        "{queued_most} bytes were queued for the stalled peer"
    );
    assert!(
        link(stalled_peer).breaks.load(Ordering::Relaxed) >= 1,
        "the link was given up"
    );
    assert_eq!(link(healthy_peer).breaks.load(Ordering::Relaxed), 0);
    assert!(link(healthy_peer).bytes_sent.load(Ordering::Relaxed) >= 200 << 20);
    stop(&reactor);
}

/// Whether the next news of a link is that it is up.
fn is_up_next(events: &mpsc::Receiver<Event>) -> bool {
    matches!(
        next(events, |event| matches!(event, Event::PeerUp(_) | Event::PeerDown(_))),
        Event::PeerUp(_)
    )
}

#[test]
fn a_dormant_link_delivers_its_first_messages_in_order_and_is_closed_when_idle() {
    let (bench, peer): (Bench, DiskId) = (Bench::new(), DiskId::random());
    let ((events, seen), (arrivals, arrived)) = (mpsc::channel(), mpsc::channel());
    let (sender, _) = bench.start("a", teller(events, Arc::new(Mutex::new(vec![peer]))));
    let (receiver, _) = bench.start(
        "b",
        Fake(move |_, event: Event, effects: &mut Vec<Effect>| answer_writes(event, effects, &arrivals)),
    );
    let (adopting, (dials, dialled)) = (receiver.clone(), mpsc::channel());
    let address: SocketAddr = accept_links(move |socket, from| {
        dials.send(()).unwrap();
        adopting.adopt_peer(socket, from, None).unwrap();
    });
    let close_after = |seconds: u64| {
        sender
            .set_peer(peer, address, None, Dialling::OnDemand(Duration::from_secs(seconds)))
            .unwrap();
    };
    close_after(3600);
    assert!(is_up_next(&seen) && sender.counters().links().is_empty());
    for _ in 0..2 {
        (0..3).for_each(|byte| propose(&sender, vec![byte; 4096].into()));
        (0..3).for_each(|byte| assert_eq!(arrived.recv_timeout(common::TIMEOUT).unwrap().1, vec![byte; 4096]));
        assert_eq!(dialled.try_iter().count(), 1);
        close_after(0);
        assert_eq!([is_up_next(&seen), is_up_next(&seen)], [false, true]);
        close_after(3600);
    }
    stop(&sender);
    stop(&receiver);
}

#[test]
fn a_dormant_link_that_fails_is_down_and_a_peer_that_has_left_is_forgotten() {
    let (bench, peer, (events, seen)) = (Bench::new(), DiskId::random(), mpsc::channel());
    let (sender, _) = bench.start("a", teller(events, Arc::new(Mutex::new(vec![peer]))));
    let listener: TcpListener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let set = |dialling: Dialling| {
        sender
            .set_peer(peer, listener.local_addr().unwrap(), None, dialling)
            .unwrap();
    };
    set(Dialling::OnDemand(Duration::MAX));
    propose(&sender, vec![1; 4096].into());
    drop(listener.accept().unwrap());
    assert_eq!([is_up_next(&seen), is_up_next(&seen)], [true, false]);
    let (mut next_attempt, _) = listener.accept().unwrap();
    set(Dialling::Never);
    next_attempt.read_to_end(&mut Vec::new()).unwrap();
    until("the link is closed", || {
        !sender.counters().links()[0].1.is_open.load(Ordering::Relaxed)
    });
    // Nobody answers there, so only a peer that is new again can count as up.
    set(Dialling::OnDemand(Duration::MAX));
    assert!(is_up_next(&seen));
    stop(&sender);
}

#[test]
fn a_dormant_link_keeps_its_first_message_across_the_fallback_from_tls() {
    let (bench, peer, (events, _seen)) = (Bench::new(), DiskId::random(), mpsc::channel());
    let (sender, _) = bench.start("a", teller(events, Arc::new(Mutex::new(vec![peer]))));
    let (listener, certified): (TcpListener, Certified) =
        (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(), Certified::new());
    sender
        .set_peer(
            peer,
            listener.local_addr().unwrap(),
            Some(certified.link("a", "b", true)),
            Dialling::OnDemand(Duration::MAX),
        )
        .unwrap();
    propose(&sender, vec![7; 4096].into());
    listener.accept().unwrap().0.read_exact(&mut [0; HELLO_BYTES]).unwrap();
    let (mut plain, _) = listener.accept().unwrap();
    plain.set_read_timeout(Some(common::TIMEOUT)).unwrap();
    plain.read_exact(&mut [0; HELLO_BYTES]).unwrap();
    plain.write_all(&HelloReply::new(HelloCode::Accepted).encode()).unwrap();
    let mut frame: [u8; 4096] = [0; 4096];
    plain.read_exact(&mut frame).unwrap();
    assert!(frame.ends_with(&[7; 1024]));
    stop(&sender);
}

#[test]
fn a_frame_that_arrives_slowly_is_reported_before_it_is_complete() {
    let bench: Bench = Bench::new();
    let (events, told): (mpsc::Sender<Event>, mpsc::Receiver<Event>) = mpsc::channel();
    let (receiver, _): (ReactorHandle, DiskId) = bench.start("receiver", teller(events, Arc::default()));
    let (mut stream, far) = pair();
    let peer: DiskId = DiskId::random();
    receiver.adopt_peer(far.into(), peer, None).unwrap();
    stream
        .write_all(&encode(&[write_request(1, vec![0; 1 << 20].into())]).head)
        .unwrap();
    until("the core is told", || {
        stream.write_all(&[0]).unwrap();
        told.try_iter()
            .any(|event| matches!(event, Event::PeerSlow(from) if from == peer))
    });
    stop(&receiver);
}
