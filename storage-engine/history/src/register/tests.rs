//! Tests of which histories the consistency checker accepts and which it rejects.

use super::*;

fn writer(client: u64, process: u64) -> Writer {
    Writer {
        client,
        process,
        is_device: false,
    }
}

fn device(client: u64, process: u64) -> Writer {
    Writer {
        is_device: true,
        ..writer(client, process)
    }
}

/// A write that begins at `at`, and is acknowledged one tick later.
fn write_acknowledged(history: &mut History, at: u64, writer: impl Into<Writer>, sectors: Range<u64>, stamp: u64) {
    let write = history.begin_write(at, writer, sectors, stamp);
    history.acknowledge(at + 1, write);
}

/// A read by client 2 that begins at `at`, and returns `value` one tick later.
fn read_sector_0(history: &mut History, at: u64, value: u64) {
    let read = history.begin_read(at, 0..1);
    history.end_read(at + 1, read, 2, &[value]);
}

#[test]
fn an_acknowledged_value_must_be_read() {
    let mut history = History::default();
    write_acknowledged(&mut history, 1, 1, 0..2, 5);
    let read = history.begin_read(3, 0..2);
    history.end_read(4, read, 1, &[5, 6]);
}

#[test]
#[should_panic(expected = "sector 0 read as 0")]
fn a_lost_write_is_noticed() {
    let mut history = History::default();
    write_acknowledged(&mut history, 1, 1, 0..1, 5);
    let read = history.begin_read(3, 0..1);
    history.end_read(4, read, 1, &[0]);
}

#[test]
#[should_panic(expected = "sector 0 read as 0")]
fn what_was_seen_stays_seen() {
    let mut history = History::default();
    history.begin_write(1, 1, 0..1, 5);
    read_sector_0(&mut history, 2, 5);
    read_sector_0(&mut history, 4, 0);
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn a_dead_clients_write_may_not_land_after_the_next_attachment_was_seen_to_rule() {
    let mut history = History::default();
    history.begin_write(1, 1, 0..1, 5);
    history.died(2, 1);
    write_acknowledged(&mut history, 3, 2, 7..8, 9);
    read_sector_0(&mut history, 5, 0);
    read_sector_0(&mut history, 7, 5);
}

#[test]
fn a_dead_clients_write_may_have_landed_before() {
    let mut history = History::default();
    history.begin_write(1, 1, 0..1, 5);
    history.died(2, 1);
    write_acknowledged(&mut history, 3, 2, 7..8, 9);
    read_sector_0(&mut history, 5, 5);
}

#[test]
fn a_write_whose_client_left_may_land_as_long_as_only_its_process_writes() {
    let mut history = History::default();
    history.begin_write(1, writer(1, 10), 0..1, 5);
    history.left(2, 1);
    for began in [3, 5] {
        let write = history.begin_write(began, writer(2, 10), 7..8, 9);
        history.acknowledge(began + 1, write);
    }
    read_sector_0(&mut history, 7, 0);
    read_sector_0(&mut history, 9, 5);
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn it_may_not_land_where_its_process_has_written_since() {
    let mut history = History::default();
    history.begin_write(1, writer(1, 10), 0..1, 5);
    history.left(2, 1);
    write_acknowledged(&mut history, 3, writer(2, 10), 0..1, 9);
    read_sector_0(&mut history, 5, 5);
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn until_another_process_does() {
    let mut history = History::default();
    history.begin_write(1, writer(1, 10), 0..1, 5);
    history.left(2, 1);
    write_acknowledged(&mut history, 4, writer(2, 20), 0..1, 9);
    read_sector_0(&mut history, 6, 5);
}

#[test]
fn a_lost_connections_write_is_not_shut_out_by_its_own_client() {
    let mut history = History::default();
    let lost = history.begin_write(1, 1, 0..1, 5);
    history.lost(2, lost, true);
    write_acknowledged(&mut history, 3, 1, 0..1, 9);
    for value in [9, 5] {
        read_sector_0(&mut history, 5, value);
    }
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn a_lost_connections_write_is_shut_out_by_another_client() {
    let mut history = History::default();
    let lost = history.begin_write(1, 1, 0..1, 5);
    history.lost(2, lost, true);
    write_acknowledged(&mut history, 3, 2, 0..1, 9);
    read_sector_0(&mut history, 5, 5);
}

#[test]
fn what_never_held_the_attachment_may_take_it_late() {
    let mut history = History::default();
    let lost = history.begin_write(1, 1, 0..1, 5);
    history.lost(2, lost, false);
    write_acknowledged(&mut history, 3, 2, 0..1, 9);
    read_sector_0(&mut history, 5, 5);
}

#[test]
fn a_slow_read_of_something_older_decides_nothing() {
    let mut history = History::default();
    history.begin_write(1, 1, 0..1, 5);
    let slow = history.begin_read(2, 0..1);
    history.left(3, 1);
    write_acknowledged(&mut history, 4, 2, 0..1, 9);
    history.end_read(6, slow, 3, &[5]);
    read_sector_0(&mut history, 7, 9);
}

#[test]
fn a_read_may_return_what_was_written_while_it_ran() {
    let mut history = History::default();
    let read = history.begin_read(1, 0..3);
    write_acknowledged(&mut history, 2, 1, 1..2, 5);
    history.end_read(4, read, 2, &[0, 5, 0]);
    assert!(history.may_hold(1, 5) && !history.may_hold(1, 0) && history.may_hold(2, 0));
}

/// A device that has been served, and has a write under way when another process is served.
fn overtaken(history: &mut History) -> OpId {
    write_acknowledged(history, 1, device(1, 10), 5..6, 3);
    let under_way = history.begin_write(3, device(1, 10), 0..1, 5);
    write_acknowledged(history, 4, device(2, 20), 7..8, 9);
    under_way
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn a_served_device_cannot_write_once_another_process_was_served() {
    let mut history = History::default();
    overtaken(&mut history);
    read_sector_0(&mut history, 6, 0);
    read_sector_0(&mut history, 8, 5);
}

#[test]
#[should_panic(expected = "though it never landed")]
fn what_was_shut_out_and_is_not_there_cannot_be_acknowledged() {
    let mut history = History::default();
    let under_way = overtaken(&mut history);
    read_sector_0(&mut history, 6, 0);
    history.acknowledge(8, under_way);
}

#[test]
fn it_may_have_landed_before_and_be_told_late() {
    let mut history = History::default();
    let under_way = overtaken(&mut history);
    read_sector_0(&mut history, 6, 5);
    history.acknowledge(8, under_way);
}

#[test]
fn a_device_that_was_never_served_may_still_be() {
    let mut history = History::default();
    let waiting = history.begin_write(1, device(1, 10), 0..1, 5);
    write_acknowledged(&mut history, 2, device(2, 20), 7..8, 9);
    read_sector_0(&mut history, 4, 0);
    history.acknowledge(6, waiting);
    assert!(history.may_hold(0, 5) && !history.may_hold(0, 0));
}

#[test]
fn of_two_processes_writes_at_once_either_may_be_the_later_until_one_is_read() {
    let mut history = History::default();
    let one = history.begin_write(1, 1, 0..1, 5);
    let other = history.begin_write(2, 2, 0..1, 9);
    history.acknowledge(3, one);
    history.acknowledge(4, other);
    assert!(history.may_hold(0, 5) && history.may_hold(0, 9) && !history.may_hold(0, 0));
    let read = history.begin_read(5, 0..1);
    history.end_read(6, read, 3, &[5]);
    assert!(history.may_hold(0, 5) && !history.may_hold(0, 9));
}

#[test]
#[should_panic(expected = "sector 0 read as 5")]
fn what_a_shut_out_write_left_is_gone_where_the_other_wrote() {
    let mut history = History::default();
    write_acknowledged(&mut history, 1, device(1, 10), 5..6, 3);
    history.begin_write(3, device(1, 10), 0..1, 5);
    write_acknowledged(&mut history, 4, device(2, 20), 0..1, 9);
    read_sector_0(&mut history, 6, 5);
}
