//! Keeps a write that was delayed on an abandoned path from overwriting newer data.
//!
//! A write can wait in a network or in a forwarding engine while its initiator gives up on that path, repeats it on another one, and
//! goes on. So a session writes only while it holds a lease. The echo of a ping proves that the initiator still used the connection
//! after the ping was sent, and the lease runs from then. Without one, writes wait for the next echo.
//!
//! This assumes that an initiator waits longer than the lease before it uses another path. Linux waits at least five seconds by default.

use crate::limits::LEASE_TICKS;
use crate::wire::{FINAL, Header, NO_TAG, Writer, at, opcode};

/// All times are the unit's ticks.
pub(super) struct Lease {
    since: u64,
    pinged_at: u64,
}

impl Lease {
    /// A login is as good as an echo.
    pub(super) const fn new(now: u64) -> Self {
        Self {
            since: now,
            pinged_at: now,
        }
    }

    /// The transfer tag is the time, which fits for 68 years.
    pub(super) fn ping(&mut self, now: u64, writer: &mut Writer) {
        self.pinged_at = now;
        let header: Header = Header::new(opcode::NOP_IN, FINAL, NO_TAG);
        writer.send(
            header.with(at::TRANSFER_TAG, u32::try_from(now).unwrap_or(0)),
            [],
            false,
        );
    }

    /// Takes a NOP-Out.
    pub(super) fn echoed(&mut self, header: &Header) {
        let sent: u64 = header.get(at::TRANSFER_TAG).into();
        if sent <= self.pinged_at {
            self.since = self.since.max(sent);
        }
    }

    /// Whether the session may write. It asks for a renewal early enough that a steady writer never waits.
    pub(super) fn permits(&mut self, now: u64, writer: &mut Writer) -> bool {
        if now - self.pinged_at >= LEASE_TICKS / 2 {
            self.ping(now, writer);
        }
        now - self.since < LEASE_TICKS
    }
}
