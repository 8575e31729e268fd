//! Tells a congested link from a peer that has failed, and measures by how much it delays messages (`docs/internals/flow-control.md`).
//!
//! Nothing overtakes a frame, or what a socket has taken. At 2 Mbit/s that keeps a heartbeat back for many election timeouts. Only the
//! receiver sees that bytes still arrive ([`Arrivals`]). It then sends *receipts*, and its peer does the same. A receipt is queued like a
//! heartbeat, and echoes the stamp of the last one received. So the age of the last echo is the link's *delay*: what was asked earlier
//! has been answered, if it ever will be. A timeout that waits for the peer is longer by that delay.
//!
//! The delay is zero once the link breaks, so a killed peer is noticed as on any link. A silence ends it too, but only after an election
//! timeout and up to [`PAUSE_MAX`] more, because TCP on a full link pauses to recover lost packets.
//! Leases are never extended, and no timer runs faster, so safety does not depend on any of this.

use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_format::peer::{PeerMessage, Receipt};

use crate::disk::DiskContext;
use crate::time::Timestamp;

/// No timeout is extended by more than this, which is enough to send a whole window at 1 Mbit/s.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(150);
/// A link below this rate is slow. A faster one carries a whole window within a gateway's request timeout.
const SLOW_BYTES_PER_MS: u128 = 8 << 10;
/// Arrivals are judged over at least this time, which is a small part of an election timeout.
const SAMPLE_TIME: Duration = Duration::from_millis(100);
/// A link counts as congested for this long after its last slow frame.
const CONGESTED_FOR: Duration = Duration::from_secs(3);
/// A congested link may be silent for as long as its delay, up to this limit. A leader that loses power is then still
/// replaced as fast as one whose disk hangs.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// On a slow link no receipt queues behind this much payload. A peer that sends more without one runs a release that
/// has no receipts.
const AHEAD_BYTES_MAX: usize = 4 << 20;

/// Watches an incoming link for frames that arrive slowly. Every driver keeps one for each link.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// When the sample began, with an incomplete frame.
    since: Option<Timestamp>,
    /// When bytes last arrived, if they left a frame incomplete.
    incomplete_at: Option<Timestamp>,
    waited: Duration,
    bytes: usize,
}

impl Arrivals {
    /// Records received bytes. Returns whether to send the core an [`Event::PeerSlow`](crate::event::Event::PeerSlow).
    pub fn note(&mut self, now: Timestamp, bytes: usize, is_incomplete: bool) -> bool {
        let mut is_slow: bool = false;
        if let Some(since) = self.since {
            self.waited += now.since(self.incomplete_at.take().unwrap_or(now));
            self.bytes += bytes;
            let time: Duration = now.since(since);
            if time >= SAMPLE_TIME {
                is_slow = self.waited >= time / 2 && (self.bytes as u128) < self.waited.as_millis() * SLOW_BYTES_PER_MS;
                *self = Self::default();
            }
        }
        if is_incomplete {
            (self.since, self.incomplete_at) = (self.since.or(Some(now)), Some(now));
        }
        is_slow
    }
}

/// A link that is congested in either direction.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// When either end last saw a slow frame, and whether this end has seen one since it last sent a receipt.
    slow_at: Timestamp,
    is_receiving: bool,
    /// When anything last arrived.
    heard: Timestamp,
    /// The last timestamp that the peer has echoed, and the peer's timestamp to echo back.
    echoed: Timestamp,
    stamp_ns: u64,
    /// Payload bytes received since the peer's last receipt.
    ahead_bytes: usize,
}

impl Congestion {
    fn delay(&self, at: Timestamp) -> Duration {
        at.since(self.echoed).min(DELAY_MAX)
    }
}

impl DiskContext {
    /// Records that a frame from this peer arrives slowly or, if `is_receiving` is false, that a frame to it does.
    pub(crate) fn note_congestion(&mut self, disk: DiskId, is_receiving: bool) {
        if !self.links.is_up(disk) {
            return;
        }
        let link: &mut Congestion = self.links.congested.entry(disk).or_insert(Congestion {
            echoed: self.now,
            ..Congestion::default()
        });
        (link.slow_at, link.heard) = (self.now, self.now);
        link.is_receiving |= is_receiving;
    }

    /// Records that a complete frame with `bytes` of payload has arrived.
    pub(crate) fn note_frame(&mut self, from: DiskId, bytes: usize) {
        self.note_payload(from, bytes);
        if let Some(link) = self.links.congested.get_mut(&from) {
            link.heard = self.now;
            link.ahead_bytes += bytes;
            if link.ahead_bytes > AHEAD_BYTES_MAX {
                link.echoed = self.now;
            }
        }
    }

    #[cold]
    pub(crate) fn take_receipt(&mut self, from: DiskId, receipt: &Receipt) {
        if receipt.is_receiving {
            self.note_congestion(from, false);
        }
        if let Some(link) = self.links.congested.get_mut(&from) {
            // An echo from before a reboot may lie in the future.
            link.echoed = Timestamp::from_nanos(receipt.echoed_stamp_ns).clamp(link.echoed, self.now);
            (link.stamp_ns, link.ahead_bytes) = (receipt.stamp_ns, 0);
        }
    }

    /// Sends the receipts that are due with this tick.
    pub(crate) fn send_receipts(&mut self) {
        if !self.is_any_congested()
            || !self
                .beats
                .ticks()
                .is_multiple_of(self.config.timing.heartbeat_ticks.into())
        {
            return;
        }
        for (disk, mut link) in std::mem::take(&mut self.links.congested) {
            if link.heard.since(link.slow_at) < CONGESTED_FOR
                && self.now.since(link.heard)
                    < self.config.timing.election_timeout() + PAUSE_MAX + link.delay(link.heard)
            {
                let receipt = Receipt {
                    stamp_ns: self.now.as_nanos(),
                    echoed_stamp_ns: link.stamp_ns,
                    is_receiving: std::mem::take(&mut link.is_receiving),
                };
                self.send(disk, PeerMessage::Receipt(receipt));
                self.links.congested.insert(disk, link);
            }
        }
    }

    pub(crate) fn is_any_congested(&self) -> bool {
        !self.links.congested.is_empty()
    }

    fn congestion(&self, disk: DiskId) -> Option<&Congestion> {
        let link: &Congestion = self.links.congested.get(&disk)?;
        let pause: Duration = link.delay(link.heard).min(PAUSE_MAX);
        (self.now.since(link.heard) < self.config.timing.election_timeout() + pause).then_some(link)
    }

    /// Whether a peer is alive behind a congested link.
    pub(crate) fn is_congested(&self, disk: DiskId) -> bool {
        self.congestion(disk).is_some()
    }

    /// For how long congestion may have delayed a peer's answer to a message without payload.
    pub(crate) fn link_delay(&self, disk: DiskId) -> Duration {
        self.congestion(disk)
            .map_or(Duration::ZERO, |link| link.delay(self.now))
    }

    /// [`Self::link_delay`] in ticks.
    pub(crate) fn link_delay_ticks(&self, disk: DiskId) -> u64 {
        u64::try_from(self.link_delay(disk).as_nanos() / self.config.timing.tick.as_nanos()).unwrap_or(0)
    }

    /// The link delay that a leader allows for a follower. Unlike [`Self::link_delay`] it survives a long silence,
    /// because a follower's TCP stops sending while its acknowledgements wait behind the leader's payload in a deep
    /// network queue.
    pub(crate) fn follower_delay(&self, disk: DiskId) -> Duration {
        let link: Option<&Congestion> = self.links.congested.get(&disk);
        link.map_or(Duration::ZERO, |link| link.delay(self.now))
    }

    /// Whether `timeout`, extended by the delay of the link to `disk`, has passed since `since`.
    pub(crate) fn is_overdue(&self, disk: DiskId, since: Timestamp, timeout: Duration) -> bool {
        let age: Duration = self.now.since(since);
        age >= timeout && age >= timeout + self.link_delay(disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often a second of arrivals, one every 10 ms, is found slow.
    fn verdicts(bytes: usize, is_incomplete: fn(u64) -> bool) -> usize {
        let mut arrivals = Arrivals::default();
        let is_slow = |step: &u64| arrivals.note(Timestamp::from_nanos(step * 10_000_000), bytes, is_incomplete(*step));
        (0..=100).filter(is_slow).count()
    }

    #[test]
    fn a_link_is_slow_only_if_it_is_busy_and_carries_little() {
        assert_eq!(verdicts(2500, |_| true), 10);
        assert_eq!(verdicts(1 << 20, |_| true), 0);
        assert_eq!(verdicts(2500, |_| false), 0);
        assert_eq!(verdicts(2500, |step| step % 5 == 0), 0);
    }
}
