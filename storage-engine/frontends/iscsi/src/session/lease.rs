//! Keeps a write that was delayed on an abandoned path from overwriting newer data.
//!
//! A write can wait in a network or in a forwarding engine while its initiator abandons that path, repeats the write on
//! another one, and continues. So a session writes only while it holds a lease. Any answer to something that the target
//! has sent proves that the initiator still used the connection after that was sent, and the lease runs from then:
//!
//! | the target has sent | the answer |
//! |---|---|
//! | a status, and one after it | an `ExpStatSN` beyond both, in any PDU |
//! | an R2T | its data |
//! | a ping | its echo |
//!
//! One status is not enough: libiscsi takes the number in an R2T for that of a status, and so acknowledges one that is yet to be sent.
//!
//! So a steady writer is never pinged. Without a lease, writes wait, and a ping goes out once no more data is expected. It is the last
//! resort, because libiscsi before 1.20 drops a connection on which it has to echo while it has data to send.
//!
//! This assumes that an initiator waits longer than the lease before it uses another path. Linux waits at least five seconds by default.

use std::collections::VecDeque;

use crate::limits::LEASE_TICKS;
use crate::wire::{FINAL, Header, NO_TAG, Writer, at, opcode};

/// A session's time-limited right to write. All times are in the unit's ticks.
pub(super) struct Lease {
    since: u64,
    pinged_at: u64,
    /// Recent ticks, each with the first StatSN that had not been sent by then.
    unsent: VecDeque<(u64, u32)>,
}

impl Lease {
    /// Starts with a valid lease, since the login has just shown that the initiator uses this connection.
    pub(super) fn new(now: u64, writer: &Writer) -> Self {
        Self {
            since: now,
            pinged_at: now,
            unsent: [(now, writer.stat_sn())].into(),
        }
    }

    pub(super) fn tick(&mut self, now: u64, writer: &Writer) {
        self.unsent.retain(|(time, _)| time + LEASE_TICKS > now);
        self.unsent.push_back((now, writer.stat_sn()));
    }

    /// Renews the lease: the initiator has answered a PDU that was sent at tick `sent` or later.
    pub(super) fn renew(&mut self, sent: u64) {
        self.since = self.since.max(sent);
    }

    /// Renews the lease if a received PDU acknowledges recent statuses or echoes a ping.
    pub(super) fn heard(&mut self, header: &Header, writer: &Writer) {
        // Numbers wrap, so they are compared by how many statuses have been sent since.
        let age = |stat_sn: u32| writer.stat_sn().wrapping_sub(stat_sn);
        let unacknowledged: u32 = age(header.get(at::EXP_STAT_SN)).saturating_add(1);
        if let Some((time, _)) = self.unsent.iter().rfind(|(_, first)| unacknowledged < age(*first)) {
            self.renew(*time);
        }
        let echoed: u64 = header.get(at::TRANSFER_TAG).into();
        if header.opcode() == opcode::NOP_OUT && echoed <= self.pinged_at {
            self.renew(echoed);
        }
    }

    /// Sends a NOP-In. Its transfer tag is the current tick, which fits 32 bits for 68 years.
    pub(super) fn ping(&mut self, now: u64, writer: &mut Writer) {
        self.pinged_at = now;
        let header = Header::new(opcode::NOP_IN, FINAL, NO_TAG);
        writer.send(
            header.with(at::TRANSFER_TAG, u32::try_from(now).unwrap_or(0)),
            [],
            false,
        );
    }

    /// Pings, unless the last ping may still be answered in time.
    pub(super) fn ask(&mut self, now: u64, writer: &mut Writer) {
        if now - self.pinged_at >= LEASE_TICKS / 2 {
            self.ping(now, writer);
        }
    }

    pub(super) const fn is_held(&self, now: u64) -> bool {
        now - self.since < LEASE_TICKS
    }
}
