//! Races between sessions, aborts and failures, and the limits.

use std::sync::Arc;

use cairn_api::block::{BlockError, BlockOp, FrontendSession as _};
use cairn_iscsi::Unit;
use cairn_iscsi::limits::{COMMANDS_MAX, LEASE_TICKS, REGISTRATIONS_MAX, SESSIONS_MAX, SILENCE_TICKS_MAX};
use cairn_iscsi::wire::{FINAL, Header, NO_TAG, Pdu, at, opcode};

use crate::initiator::{Disk, Initiator, READS, WRITES, unit};

const WRITE: [u8; 5] = [0x0a, 0, 0, 0, 1];
const CONFLICT: u8 = 0x18;

fn statuses(pdus: &[Pdu]) -> Vec<u8> {
    pdus.iter().map(|pdu| pdu.header.0[3]).collect()
}

/// PERSISTENT RESERVE OUT, for a write exclusive reservation.
fn reserve_out(initiator: &mut Initiator, action: u8, key: u64, action_key: u64) {
    let list: Vec<u8> = [key, action_key, 0].map(u64::to_be_bytes).concat();
    initiator.command(9, WRITES, &[0x5f, action, 1, 0, 0, 0, 0, 0, 24], 24, &list);
}

/// Two registrants with the keys 1 and 2. The first holds the reservation.
fn reserved() -> (Arc<Unit>, Disk, [Initiator; 2]) {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut both: [Initiator; 2] = ["a", "b"].map(|name| Initiator::new(&unit, name, "").unwrap());
    for (index, action, key, action_key) in [(0, 0, 0, 1), (1, 0, 0, 2), (0, 1, 1, 0)] {
        reserve_out(&mut both[index], action, key, action_key);
        assert_eq!(statuses(&both[index].settle(&mut disk)), [0]);
    }
    (unit, disk, both)
}

#[test]
fn no_write_of_a_preempted_initiator_follows_the_preemption() {
    for is_answered in [true, false] {
        let (_, mut disk, [mut victim, mut winner]) = reserved();
        victim.command(1, WRITES, &WRITE, 512, &[]);
        let r2t: Header = victim.output()[0].header;
        reserve_out(&mut winner, 4, 2, 1);
        victim.command(2, WRITES, &WRITE, 512, &[1; 512]);
        assert_eq!(victim.requests, []);
        if is_answered {
            winner.settle(&mut disk);
        } else {
            disk.apply(&winner.requests[0].1);
            drop(winner);
        }
        victim.send(
            Header::new(opcode::DATA_OUT, FINAL, 1).with(at::TRANSFER_TAG, r2t.get(at::TRANSFER_TAG)),
            &[1; 512],
        );
        assert_eq!(statuses(&victim.settle(&mut disk)), [CONFLICT; 2]);
        assert_eq!(disk.0[0], 0);
    }
}

#[test]
fn reservations_hold_at_the_next_engine_and_end_with_their_export() {
    let (_, mut disk, _) = reserved();
    let later: Arc<Unit> = Unit::new(
        cairn_api::iscsi::Export {
            id: 2,
            ..Default::default()
        },
        1,
        || {},
    );
    for (unit, name, status) in [(unit(), "b", CONFLICT), (unit(), "a", 0), (later, "b", 0)] {
        let mut initiator: Initiator = Initiator::new(&unit, name, "").unwrap();
        initiator.command(1, WRITES, &WRITE, 512, &[1; 512]);
        assert_eq!(statuses(&initiator.settle(&mut disk)), [status]);
    }
}

#[test]
fn an_abort_is_confirmed_after_its_write_and_an_ordered_task_waits() {
    let (_, mut disk, [mut initiator, _other]) = reserved();
    initiator.command(1, WRITES, &WRITE, 512, &[1; 512]);
    initiator.command(2, WRITES | 2, &WRITE, 512, &[2; 512]);
    assert_eq!(initiator.requests.len(), 1);
    initiator.send(
        Header::new(opcode::TASK_REQUEST, FINAL | 1, 3).with(at::REFERENCED_TAG, 1),
        &[],
    );
    assert_eq!(initiator.output(), []);
    assert_eq!(
        Vec::from_iter(initiator.settle(&mut disk).iter().map(|pdu| pdu.header.tag())),
        [3, 2]
    );
}

#[test]
fn a_lost_attachment_closes_all_sessions_without_an_error() {
    let (unit, _, [mut writer, mut other]) = reserved();
    writer.command(1, WRITES, &WRITE, 512, &[1; 512]);
    writer
        .session
        .complete(writer.requests[0].0, Err(BlockError::Fenced { current: 2 }));
    for initiator in [&mut writer, &mut other] {
        assert!(initiator.output().is_empty() && initiator.session.is_finished());
    }
    assert!(Initiator::new(&unit, "c", "").is_none());
}

#[test]
fn a_replaced_session_writes_nothing_and_a_silent_one_is_pinged_and_closed() {
    let (unit, _, [mut old, mut silent]) = reserved();
    let _new: Initiator = Initiator::new(&unit, "a", "").unwrap();
    old.command(1, WRITES, &WRITE, 512, &[1; 512]);
    assert!(old.requests.is_empty() && old.session.is_finished());
    let mut sent: Vec<u8> = Vec::new();
    for _ in 0..SILENCE_TICKS_MAX {
        assert!(!silent.session.is_finished());
        unit.tick();
        sent.extend(silent.output().iter().map(|pdu| pdu.header.opcode()));
    }
    assert!(sent == [opcode::NOP_IN] && silent.session.is_finished());
}

#[test]
fn commands_sessions_and_registrations_beyond_their_limits_are_refused() {
    let (unit, mut disk, [mut initiator, _other]) = reserved();
    for tag in 1..=COMMANDS_MAX + 1 {
        initiator.command(tag, WRITES, &WRITE, 512, &[1; 512]);
    }
    initiator.send(Header::new(opcode::COMMAND | 0x40, FINAL, 0), &[]);
    assert_eq!(
        (statuses(&initiator.output()), initiator.requests.len()),
        (vec![0x28], COMMANDS_MAX as usize)
    );
    for number in 2..=REGISTRATIONS_MAX {
        let mut next: Initiator = Initiator::new(&unit, &number.to_string(), "").unwrap();
        reserve_out(&mut next, 0, 0, 7);
        assert_eq!(
            next.settle(&mut disk)[0].data.get(14..16),
            (number == REGISTRATIONS_MAX).then_some(&[0x55, 4][..])
        );
    }
    let more: Vec<Initiator> = (0..100)
        .map_while(|number| Initiator::new(&unit, &number.to_string(), ""))
        .collect();
    assert_eq!(more.len() + 2, SESSIONS_MAX);
}

#[test]
fn a_delayed_write_waits_for_a_recent_echo() {
    let (unit, _, [mut initiator, _other]) = reserved();
    let wait = || (0..LEASE_TICKS).for_each(|_| _ = unit.tick());
    let echo = |ping: &Pdu| {
        Header::new(opcode::NOP_OUT | 0x40, FINAL, NO_TAG).with(at::TRANSFER_TAG, ping.header.get(at::TRANSFER_TAG))
    };
    wait();
    initiator.command(1, WRITES, &WRITE, 512, &[1; 512]);
    let stale: Header = echo(&initiator.output()[0]);
    wait();
    initiator.send(stale, &[]);
    let recent: Header = echo(&initiator.output()[0]);
    assert_eq!(initiator.requests, []);
    initiator.send(recent, &[]);
    assert!(matches!(initiator.requests[..], [(_, BlockOp::Write { .. })]));
}

#[test]
fn no_read_overtakes_the_write_of_a_session_that_has_ended() {
    let (_, _, [mut writer, mut reader]) = reserved();
    writer.command(1, WRITES, &WRITE, 512, &[1; 512]);
    drop(writer);
    reader.command(1, READS, &[0x08, 0, 0, 0, 1], 512, &[]);
    assert!(matches!(
        reader.requests[..],
        [(_, BlockOp::Reservations { replace: None })]
    ));
}

#[test]
fn a_write_in_tiny_segments_is_few_operations_that_halve_no_page() {
    let (_, _, [mut initiator, _other]) = reserved();
    initiator.command(1, WRITES & !FINAL, &[0x0a, 0, 0, 1, 0], 256 * 512, &[]);
    for number in 0..256 {
        let header: Header = Header::new(opcode::DATA_OUT, 0, 1).with(at::TRANSFER_TAG, NO_TAG);
        initiator.send(
            header.with(at::DATA_SN, number).with(at::BUFFER_OFFSET, number * 512),
            &[1; 512],
        );
    }
    assert_eq!(
        Vec::from_iter(initiator.requests.iter().map(|(_, op)| op.payload_bytes() / 512)),
        [127, 96, 33]
    );
}
