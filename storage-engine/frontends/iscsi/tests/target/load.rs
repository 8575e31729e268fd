//! Deep queues, slow links and a volume that makes writes wait.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, FrontendSession as _, ReadPiece, Tag};
use cairn_iscsi::Unit;
use cairn_iscsi::limits::{
    COMMANDS_MAX, EXPECTED_BYTES_MAX, LEASE_TICKS, OVERTAKING_TICKS, SEGMENT_BYTES_MAX, UNSENT_BYTES_MAX,
};
use cairn_iscsi::wire::{FINAL, Header, NO_TAG, Pdu, at, opcode};

use crate::initiator::{DISK_BYTES, Disk, Initiator, READS, WRITES, unit};

const WRITE: [u8; 5] = [0x0a, 0, 0, 0, 1];
const READ: [u8; 5] = [0x08, 0, 0, 0, 1];
/// WRITE (10) and READ (10) of the whole disk.
const WRITE_ALL: [u8; 9] = [0x2a, 0, 0, 0, 0, 0, 0, 8, 0];
const READ_ALL: [u8; 9] = [0x28, 0, 0, 0, 0, 0, 0, 8, 0];

/// An initiator whose session has read the table of reservations.
fn ready(unit: &Arc<Unit>, name: &str, disk: &mut Disk) -> Initiator {
    let mut initiator: Initiator = Initiator::new(unit, name, "").unwrap();
    initiator.command(1, READS, &READ, 512, &[]);
    initiator.settle(disk);
    initiator
}

fn pass(unit: &Unit, initiator: &mut Initiator, ticks: u64) -> Vec<Pdu> {
    let tick = |_| {
        unit.tick();
        initiator.output()
    };
    (0..ticks).flat_map(tick).collect()
}

fn write_acknowledging(initiator: &mut Initiator, status: &Pdu) {
    let header: Header = Header::new(opcode::COMMAND, WRITES, 1).with(at::EXPECTED_LENGTH, 512);
    let next: u32 = status.header.get(at::STAT_SN).wrapping_add(1);
    initiator.send(header.with(at::EXP_STAT_SN, next).with_bytes(32, &WRITE), &[1; 512]);
}

fn answer(initiator: &mut Initiator, r2t: &Header) {
    let header: Header = [at::TRANSFER_TAG, at::BUFFER_OFFSET]
        .into_iter()
        .fold(Header::new(opcode::DATA_OUT, FINAL, r2t.tag()), |header, field| {
            header.with(field, r2t.get(field))
        });
    initiator.send(header, &vec![1; r2t.get(at::DESIRED_LENGTH) as usize]);
}

fn opcodes(pdus: &[Pdu]) -> Vec<u8> {
    pdus.iter().map(|pdu| pdu.header.opcode()).collect()
}

#[test]
fn a_steady_writer_is_never_pinged_and_an_old_acknowledgement_renews_nothing() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut initiator: Initiator = ready(&unit, "a", &mut disk);
    initiator.command(1, WRITES, &WRITE, 512, &[1; 512]);
    let mut status: Pdu = initiator.settle(&mut disk).remove(0);
    for _ in 0..20 {
        assert_eq!(pass(&unit, &mut initiator, LEASE_TICKS / 2 - 1), []);
        write_acknowledging(&mut initiator, &status);
        let mut sent: Vec<Pdu> = initiator.settle(&mut disk);
        assert_eq!(opcodes(&sent), [opcode::RESPONSE]);
        status = sent.remove(0);
    }
    pass(&unit, &mut initiator, LEASE_TICKS);
    write_acknowledging(&mut initiator, &status);
    assert_eq!(opcodes(&initiator.settle(&mut disk)), [opcode::NOP_IN]);
}

#[test]
fn a_delayed_stream_that_acknowledges_one_status_too_many_renews_nothing() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut initiator: Initiator = ready(&unit, "a", &mut disk);
    initiator.command(1, WRITES, &WRITE, 512, &[]);
    let r2t: Header = initiator.output()[0].header;
    pass(&unit, &mut initiator, 4 * LEASE_TICKS);
    answer(&mut initiator, &r2t);
    for tag in 2..5 {
        let ping: Header = Header::new(opcode::NOP_OUT | 0x40, FINAL, tag).with(at::TRANSFER_TAG, NO_TAG);
        initiator.send(ping.with(at::EXP_STAT_SN, r2t.get(at::STAT_SN).wrapping_add(1)), &[]);
    }
    initiator.settle(&mut disk);
    assert_eq!(disk.0[0], 0);
}

#[test]
fn data_renews_the_lease_from_the_time_of_its_r2t() {
    for (delay, expected) in [(LEASE_TICKS - 1, opcode::RESPONSE), (LEASE_TICKS, opcode::NOP_IN)] {
        let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
        let mut initiator: Initiator = ready(&unit, "a", &mut disk);
        pass(&unit, &mut initiator, LEASE_TICKS);
        initiator.command(1, WRITES, &WRITE, 512, &[]);
        let r2t: Header = initiator.output()[0].header;
        assert_eq!(pass(&unit, &mut initiator, delay), []);
        answer(&mut initiator, &r2t);
        assert_eq!(opcodes(&initiator.settle(&mut disk)), [expected]);
    }
}

#[test]
fn no_ping_is_sent_while_data_is_expected() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut initiator: Initiator = ready(&unit, "a", &mut disk);
    initiator.command(1, WRITES, &WRITE, 512, &[]);
    let r2t: Header = initiator.output()[0].header;
    pass(&unit, &mut initiator, LEASE_TICKS);
    initiator.command(2, WRITES, &WRITE, 512, &[2; 512]);
    assert_eq!(initiator.settle(&mut disk), []);
    answer(&mut initiator, &r2t);
    assert_eq!(opcodes(&initiator.settle(&mut disk)), [opcode::NOP_IN]);
}

#[test]
fn a_full_window_of_large_writes_is_solicited_in_turn_and_none_is_refused() {
    for attribute in [0, 2] {
        let mut disk: Disk = Disk::new();
        let mut initiator: Initiator = ready(&unit(), "a", &mut disk);
        for tag in 0..COMMANDS_MAX {
            initiator.command(tag, WRITES | attribute, &WRITE_ALL, DISK_BYTES as u32, &[]);
        }
        let (mut sent, mut statuses): (VecDeque<Pdu>, Vec<u8>) = (initiator.output().into(), Vec::new());
        let asked = sent.iter().map(|pdu| pdu.header.get(at::DESIRED_LENGTH));
        assert_eq!(asked.sum::<u32>(), EXPECTED_BYTES_MAX);
        // The newest first, so that ordered tasks hold their data for as long as they can.
        while let Some(Pdu { header, .. }) = sent.pop_back() {
            match header.opcode() {
                opcode::R2T => answer(&mut initiator, &header),
                _ => statuses.push(header.0[3]),
            }
            sent.extend(initiator.settle(&mut disk));
        }
        assert_eq!(statuses, [0; COMMANDS_MAX as usize]);
    }
}

#[test]
fn under_a_limit_the_oldest_write_ends_before_the_others_have_begun() {
    let mut disk: Disk = Disk::new();
    let mut initiator: Initiator = ready(&unit(), "a", &mut disk);
    let first_burst: Vec<u8> = vec![1; 64 << 10];
    for tag in 0..COMMANDS_MAX {
        initiator.command(tag, WRITES, &WRITE_ALL, DISK_BYTES as u32, &first_burst);
    }
    let (mut written, mut statuses): (u64, Vec<u32>) = (0, Vec::new());
    while statuses.len() < 8 {
        for Pdu { header, .. } in initiator.output() {
            match header.opcode() {
                opcode::R2T => answer(&mut initiator, &header),
                _ => statuses.push(header.tag()),
            }
        }
        let (tag, op): (Tag, BlockOp) = initiator.requests.remove(0);
        written += op.payload_bytes();
        initiator.session.complete(tag, Ok(disk.apply(&op)));
    }
    // Those eight, and what was at the volume already.
    assert!(written <= 16 << 20, "{written}");
    assert_eq!(statuses, Vec::from_iter(0..8));
}

/// Six hosts share 2 MiB/s in order of arrival, each with a full window. The last comes late.
#[test]
fn hosts_that_share_a_limit_each_end_a_write_before_a_ping_times_out() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut hosts: [Initiator; 6] = ["a", "b", "c", "d", "e", "f"].map(|name| ready(&unit, name, &mut disk));
    let mut volume: VecDeque<(usize, Tag, BlockOp)> = VecDeque::new();
    let starts: [u64; 6] = [0, 0, 0, 0, 0, 20];
    let (mut ended, mut budget): ([u64; 6], u64) = (starts, 0);
    for tick in 0..80 {
        for (number, host) in hosts.iter_mut().enumerate() {
            for tag in (0..COMMANDS_MAX).filter(|_| tick == starts[number]) {
                host.command(tag, WRITES, &WRITE_ALL, DISK_BYTES as u32, &vec![1; 64 << 10]);
            }
            let mut sent: VecDeque<Pdu> = host.output().into();
            while let Some(Pdu { header, .. }) = sent.pop_front() {
                let pong: Header = Header::new(opcode::NOP_OUT | 0x40, FINAL, NO_TAG);
                match header.opcode() {
                    opcode::R2T => answer(host, &header),
                    opcode::NOP_IN => host.send(pong.with(at::TRANSFER_TAG, header.get(at::TRANSFER_TAG)), &[]),
                    _ => ended[number] = tick,
                }
                sent.extend(host.output());
            }
            volume.extend(host.requests.drain(..).map(|(tag, op)| (number, tag, op)));
            assert!(tick < ended[number] + 30, "host {number} has ended no write for 15 s");
        }
        budget += 1 << 20;
        while let Some((number, tag, op)) = volume.pop_front_if(|(_, _, op)| op.payload_bytes() <= budget) {
            budget -= op.payload_bytes();
            hosts[number].session.complete(tag, Ok(disk.apply(&op)));
        }
        unit.tick();
    }
}

#[test]
fn the_pipeline_of_reads_grows_on_a_fast_link_and_shrinks_on_a_slow_one() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut initiator: Initiator = ready(&unit, "a", &mut disk);
    for tag in 0..COMMANDS_MAX {
        initiator.command(tag, READS, &READ_ALL, DISK_BYTES as u32, &[]);
    }
    let mut complete = |initiator: &mut Initiator| {
        let (tag, op): (Tag, BlockOp) = initiator.requests.remove(0);
        initiator.session.complete(tag, Ok(disk.apply(&op)));
    };
    for _ in 0..20 {
        complete(&mut initiator);
        initiator.output();
        initiator.output();
    }
    assert_eq!(initiator.requests.len(), 7);
    complete(&mut initiator);
    for _ in 0..2 {
        unit.tick();
        initiator.session.take_requests(&mut initiator.requests);
    }
    while !initiator.requests.is_empty() {
        complete(&mut initiator);
    }
    initiator.output();
    initiator.output();
    assert_eq!(initiator.requests.len(), 1);
}

#[test]
fn data_yields_to_a_backlog_of_requests_until_a_round_trip_brings_none() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut initiator: Initiator = ready(&unit, "a", &mut disk);
    pass(&unit, &mut initiator, OVERTAKING_TICKS);
    let mut r2ts = |initiator: &mut Initiator| -> Vec<Header> {
        let sent = initiator.settle(&mut disk).into_iter().map(|pdu| pdu.header);
        sent.filter(|header| header.opcode() == opcode::R2T).collect()
    };
    initiator.command(0, WRITES, &WRITE_ALL, DISK_BYTES as u32, &[]);
    for tag in 1..=20 {
        let asked: Vec<Header> = r2ts(&mut initiator);
        assert!(asked.len() == 1 && asked[0].get(at::DESIRED_LENGTH) <= SEGMENT_BYTES_MAX);
        if tag < 20 {
            initiator.command(tag, WRITES, &WRITE_ALL, DISK_BYTES as u32, &[]);
        }
        answer(&mut initiator, &asked[0]);
    }
    assert!(r2ts(&mut initiator).len() >= 8);
}

#[test]
fn reads_wait_while_their_data_is_not_sent() {
    let mut initiator: Initiator = ready(&unit(), "a", &mut Disk::new());
    for tag in 0..COMMANDS_MAX {
        initiator.command(tag, READS, &READ_ALL, DISK_BYTES as u32, &[]);
    }
    let mut completed: usize = 0;
    while completed < COMMANDS_MAX as usize {
        let before: usize = completed;
        while let Some((tag, _)) = initiator.requests.pop() {
            let zeros: BlockReply = BlockReply::Read(vec![ReadPiece::Zeros(DISK_BYTES as u64)]);
            initiator.session.complete(tag, Ok(zeros));
            initiator.session.take_requests(&mut initiator.requests);
            completed += 1;
        }
        assert!((1..=UNSENT_BYTES_MAX / DISK_BYTES + 7).contains(&(completed - before)));
        initiator.session.take_output(&mut Vec::<Bytes>::new());
        initiator.session.take_requests(&mut initiator.requests);
    }
}

#[test]
fn a_waiting_write_holds_up_no_host_that_logs_in_or_out() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let mut writer: Initiator = ready(&unit, "a", &mut disk);
    writer.command(1, WRITES, &WRITE, 512, &[1; 512]);
    for _ in 0..2 {
        let mut reader: Initiator = Initiator::new(&unit, "b", "").unwrap();
        reader.command(1, READS, &READ, 512, &[]);
        assert!(matches!(reader.requests[..], [(_, BlockOp::Read { .. })]));
    }
    let mut successor: Initiator = Initiator::new(&unit, "a", "").unwrap();
    successor.command(1, READS, &READ, 512, &[]);
    assert!(matches!(
        successor.requests[..],
        [(_, BlockOp::Reservations { replace: None })]
    ));
}

#[test]
fn a_waiting_write_is_no_stall_while_the_volume_can_be_read() {
    for (is_readable, is_stalled) in [(true, false), (false, true)] {
        let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
        let mut writer: Initiator = ready(&unit, "a", &mut disk);
        writer.command(1, WRITES, &WRITE, 512, &[1; 512]);
        writer.requests.clear();
        let mut longest: u64 = 0;
        for _ in 0..200 {
            longest = longest.max(unit.tick());
            assert_eq!(writer.output(), []);
            if is_readable {
                let probes: Vec<(Tag, BlockOp)> = std::mem::take(&mut writer.requests);
                probes
                    .iter()
                    .for_each(|(tag, op)| writer.session.complete(*tag, Ok(disk.apply(op))));
            }
        }
        assert_eq!(
            (longest >= LEASE_TICKS, writer.requests.len()),
            (is_stalled, is_stalled.into())
        );
    }
}

#[test]
fn a_session_that_waits_behind_another_is_no_stall() {
    let (unit, mut disk): (Arc<Unit>, Disk) = (unit(), Disk::new());
    let [mut waiting, mut served]: [Initiator; 2] = ["a", "b"].map(|name| ready(&unit, name, &mut disk));
    waiting.command(1, READS, &READ, 512, &[]);
    for _ in 0..100 {
        served.command(1, READS, &READ, 512, &[]);
        served.settle(&mut disk);
        waiting.output();
        assert!(unit.tick() < LEASE_TICKS);
    }
}
