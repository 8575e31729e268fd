//! The messages that share Raft's layout have the bytes that release 0.1.0 sends and expects.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_format::checksum::crc32c;
use cairn_format::error::FormatError;
use cairn_format::peer::{
    self, DiskBeat, Fitness, FrameHeader, HEADER_BYTES, Notice, PeerMessage, RaftKind, RaftMessage, ReachMessage,
    ReachStep, Receipt, WindowGrant,
};
use proptest::prelude::*;

/// A body in Raft's layout, without context and entries. The numbers are: group, from, to, term, log term, index,
/// commit, commit term, rejection hint, stamp, and free blocks before and after garbage collection.
fn body(kind: u8, reject: u8, numbers: [u64; 12]) -> Vec<u8> {
    let numbers = numbers.into_iter().flat_map(u64::to_le_bytes);
    [1, kind, reject, 0, 0, 0].into_iter().chain(numbers).collect()
}

fn decode(body: &[u8]) -> Result<Vec<PeerMessage>, FormatError> {
    let header = FrameHeader {
        body_len: body.len() as u32,
        payload_len: 0,
        message_count: 1,
        body_crc: crc32c(body),
    };
    peer::decode_body(&header, &Bytes::copy_from_slice(body), &Bytes::new())
}

#[track_caller]
fn check(message: PeerMessage, kind: u8, reject: u8, numbers: [u64; 12]) {
    let golden: Vec<u8> = body(kind, reject, numbers);
    assert_eq!(
        peer::encode(std::slice::from_ref(&message)).head[HEADER_BYTES..],
        golden[..]
    );
    assert_eq!((peer::body_bytes_estimate(&message), message.payload_bytes()), (102, 0));
    assert_eq!(message.digest_words(), Some([3, 5, 6, 9].map(|place| numbers[place])));
    assert_eq!(decode(&golden), Ok(vec![message]));
}

const FITNESS: Fitness = Fitness {
    avoids: false,
    is_stalled: false,
    recent_wait: Duration::from_micros(15),
    service_time: Duration::from_micros(16),
};

const fn raft(group: u64, kind: RaftKind) -> RaftMessage {
    RaftMessage {
        group: GroupId(group),
        kind,
        from: ReplicaId(2),
        to: ReplicaId(3),
        term: Term(4),
        log_term: Term(5),
        index: LogIndex(6),
        commit: LogIndex(7),
        commit_term: Term(8),
        reject: false,
        reject_hint: LogIndex(9),
        context: Bytes::new(),
        stamp_ns: 10,
        free_blocks: 11,
        room_blocks: 12,
        entries: Vec::new(),
    }
}

#[test]
fn a_beat_has_its_bytes() {
    for (set, from, term, log_term, reject) in [
        (0, 1, 0, 0, 0),
        (1, 2, 0, 0, 0),
        (2, 1, 1, 0, 0),
        (3, 1, 0, 1, 0),
        (4, 1, 0, 0, 1),
    ] {
        let beat = DiskBeat {
            session: 11,
            stamp_ns: 12,
            echoed_session: 13,
            echoed_stamp_ns: 14,
            is_about_to_fill: set == 1,
            wants_beats: set == 2,
            fitness: Fitness {
                is_stalled: set == 3,
                avoids: set == 4,
                ..FITNESS
            },
            free_blocks: 17,
            room_blocks: 18,
        };
        let numbers: [u64; 12] = [0, from, 13, term, log_term, 15, 14, 11, 16, 12, 17, 18];
        check(PeerMessage::Beat(beat), 8, reject, numbers);
    }
}

#[test]
fn a_notice_of_hibernation_has_its_bytes() {
    for (last, kind, index) in [(Some(LogIndex(6)), 7, 6), (Some(LogIndex(0)), 7, 0), (None, 13, 0)] {
        let notice = Notice {
            group: GroupId(9),
            from: ReplicaId(2),
            to: ReplicaId(3),
            term: Term(4),
            last,
        };
        let message = PeerMessage::Hibernation { session: 11, notice };
        check(message, kind, 0, [0, 2, 3, 4, 0, index, 9, 11, 0, 0, 0, 0]);
    }
}

#[test]
fn a_grant_has_its_bytes_and_announces_that_placeholders_are_taken() {
    for wants_answer in [false, true] {
        let grant = WindowGrant {
            window_bytes: 4096,
            wants_answer,
        };
        let numbers: [u64; 12] = [u64::MAX, 0, 0, 0, 0, 4096, 1, 0, 0, 0, 0, 0];
        check(PeerMessage::Grant(grant), 13, wants_answer.into(), numbers);
    }
}

#[test]
fn a_receipt_has_its_bytes() {
    for is_receiving in [false, true] {
        let receipt = Receipt {
            stamp_ns: 12,
            echoed_stamp_ns: 14,
            is_receiving,
        };
        let numbers: [u64; 12] = [u64::MAX - 1, 0, 0, 0, 0, 0, 14, 0, 0, 12, 0, 0];
        check(PeerMessage::Receipt(receipt), 13, is_receiving.into(), numbers);
    }
}

#[test]
fn a_message_about_reach_has_its_bytes() {
    for (step, reject, hint) in [
        (ReachStep::Probe, 0, 0),
        (ReachStep::Request, 1, 0),
        (ReachStep::Grant, 1, 1),
    ] {
        let message = ReachMessage {
            group: GroupId(9),
            from: ReplicaId(2),
            to: ReplicaId(3),
            term: Term(4),
            step,
            about: ReplicaId(5),
            stamp_ns: 12,
        };
        check(
            PeerMessage::Reach(message),
            13,
            reject,
            [9, 2, 3, 4, 0, 5, 0, 0, hint, 12, 0, 0],
        );
    }
}

#[test]
fn a_heartbeat_of_a_group_stays_a_raft_message() {
    for group in [1, 2, u64::MAX - 2] {
        let beat = PeerMessage::Raft(raft(group, RaftKind::Heartbeat));
        check(beat, 7, 0, [group, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
        let mut answer: RaftMessage = raft(group, RaftKind::HeartbeatResponse);
        let fitness = Fitness {
            avoids: true,
            ..FITNESS
        };
        fitness.write(&mut answer);
        assert_eq!(Fitness::read(&answer), fitness);
        check(
            PeerMessage::Raft(answer),
            8,
            1,
            [group, 2, 3, 4, 0, 15, 7, 8, 16, 10, 11, 12],
        );
    }
}

#[test]
#[should_panic(expected = "a group that can exist")]
fn a_raft_message_of_a_reserved_group_is_not_sent() {
    peer::encode(&[PeerMessage::Raft(raft(0, RaftKind::Heartbeat))]);
}

#[test]
fn what_no_release_sends_is_refused() {
    let of_group = |group: u64, kind: u8| body(kind, 0, [group, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    for (group, kind) in [(0, 1), (u64::MAX, 7), (u64::MAX - 1, 8), (2, 14)] {
        assert!(decode(&of_group(group, kind)).is_err(), "kind {kind} of group {group}");
    }
    for place_of_length in 3..6 {
        let mut bytes: Vec<u8> = of_group(2, 13);
        bytes[place_of_length] = 1;
        assert!(decode(&bytes).is_err());
    }
    assert!((0..102).all(|length| decode(&of_group(2, 13)[..length]).is_err()));
}

fn beat() -> impl Strategy<Value = PeerMessage> {
    any::<([u64; 8], [bool; 4])>().prop_map(|(numbers, flags)| {
        PeerMessage::Beat(DiskBeat {
            session: numbers[0],
            stamp_ns: numbers[1],
            echoed_session: numbers[2],
            echoed_stamp_ns: numbers[3],
            is_about_to_fill: flags[0],
            wants_beats: flags[1],
            fitness: Fitness {
                avoids: flags[2],
                is_stalled: flags[3],
                recent_wait: Duration::from_micros(numbers[4]),
                service_time: Duration::from_micros(numbers[5]),
            },
            free_blocks: numbers[6],
            room_blocks: numbers[7],
        })
    })
}

/// Any message that shares Raft's layout without being Raft's.
pub(crate) fn signal() -> impl Strategy<Value = PeerMessage> {
    let step = proptest::sample::select(vec![ReachStep::Probe, ReachStep::Request, ReachStep::Grant]);
    prop_oneof![
        beat(),
        any::<([u64; 5], Option<u64>)>().prop_map(|([session, group, from, to, term], last)| {
            let notice = Notice {
                group: GroupId(group),
                from: ReplicaId(from),
                to: ReplicaId(to),
                term: Term(term),
                last: last.map(LogIndex),
            };
            PeerMessage::Hibernation { session, notice }
        }),
        any::<(u64, bool)>().prop_map(|(window_bytes, wants_answer)| {
            PeerMessage::Grant(WindowGrant {
                window_bytes,
                wants_answer,
            })
        }),
        any::<(u64, u64, bool)>().prop_map(|(stamp_ns, echoed_stamp_ns, is_receiving)| {
            PeerMessage::Receipt(Receipt {
                stamp_ns,
                echoed_stamp_ns,
                is_receiving,
            })
        }),
        (1..u64::MAX - 1, any::<[u64; 5]>(), step).prop_map(|(group, [from, to, term, about, stamp_ns], step)| {
            PeerMessage::Reach(ReachMessage {
                group: GroupId(group),
                from: ReplicaId(from),
                to: ReplicaId(to),
                term: Term(term),
                step,
                about: ReplicaId(about),
                stamp_ns,
            })
        }),
    ]
}
