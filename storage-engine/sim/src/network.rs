//! Simulated links: one per ordered pair of cores, modelled as a TCP connection on which only the dialling end sends.
//!
//! A message passes through the driver's queue (bounded by the core) and the socket (bounded here), and arrives in order after a random
//! delay. A blocked link (a one-way or two-way partition) retains the socket's contents, and its connection breaks after a while. Those
//! messages are then lost, except for a prefix that may already be in the receiver's buffers. That prefix arrives late, even after
//! messages of a newer connection. A paused receiver stops draining its socket.
//!
//! With a network card, the links of a node share its bandwidth: it takes a slice from each socket in turn, and a parcel's delay begins
//! when its last byte has left.

use std::collections::VecDeque;

use cairn_core::time::Timestamp;
use cairn_core::{Arrivals, SEND_BYTES_MAX, SendQueue, message_bytes};
use cairn_format::peer::PeerMessage;
use cairn_history::rng::Rng;

use crate::wire::{self, Packet};

/// What fits between the two ends: two socket buffers.
const SOCKET_BYTES_MAX: usize = 512 << 10;
/// The same behind a network card, where only the card is to limit throughput.
const CARD_SOCKET_BYTES_MAX: usize = 4 << 20;
/// What a card sends of one link at a time.
const SLICE_BYTES: usize = 64 << 10;
/// A slow card sends shorter slices, so many a second.
const SLICES_PER_S_MIN: u64 = 80;

/// A frame under way.
pub struct Parcel {
    pub packet: Packet,
    pub arrives_at: u64,
}

#[derive(Default)]
pub struct Link {
    /// Dialled and accepted.
    pub is_up: bool,
    /// Nothing gets through, in this direction.
    pub is_blocked: bool,
    /// Nanoseconds more that everything takes, from and to: the link is clogged.
    pub clog: Option<(u64, u64)>,
    /// The next frame loses a bit; if so it says, the next one with payload.
    pub garbles_next: Option<bool>,
    /// A frame has lost a bit, some time.
    pub has_garbled: bool,
    /// Counts connections, so that what belongs to an older one is told apart.
    pub generation: u64,
    /// All bytes that have entered the socket.
    pub bytes_sent: u64,
    queue: SendQueue,
    /// As the core counts them.
    queued_bytes: usize,
    /// In the socket, with what the card still has to send of each.
    unsent: VecDeque<(Packet, usize)>,
    unsent_bytes: usize,
    socket: VecDeque<Parcel>,
    socket_bytes: usize,
    last_arrival: u64,
    progress: Arrivals,
    /// The receiver's driver finds the link slow when the last slice arrives.
    pub is_slow: bool,
    /// When the first parcel got stuck; the connection breaks some time after.
    pub stuck_since: Option<u64>,
}

impl Link {
    pub fn send(&mut self, message: PeerMessage) {
        self.queued_bytes += message_bytes(&message);
        self.queue.push(message);
    }

    /// Moves messages from the queue into the socket. Returns what the driver's queue shrank by.
    pub fn pump(&mut self, has_card: bool) -> usize {
        let before: usize = self.queued_bytes;
        while let Some(bytes) = self.queue.peek().map(message_bytes) {
            let fits: bool = if has_card {
                self.unsent_bytes < SEND_BYTES_MAX && self.socket_bytes < CARD_SOCKET_BYTES_MAX
            } else {
                self.socket_bytes == 0 || self.socket_bytes + bytes <= SOCKET_BYTES_MAX
            };
            if !fits {
                break;
            }
            let packet: Packet = wire::encode(&self.queue.pop().unwrap());
            let length: usize = packet.len();
            self.queued_bytes -= bytes;
            self.socket_bytes += length;
            self.unsent_bytes += length;
            self.bytes_sent += length as u64;
            self.unsent.push_back((packet, length));
        }
        before - self.queued_bytes
    }

    pub const fn has_unsent(&self) -> bool {
        self.unsent_bytes > 0
    }

    /// Sends a slice through a card of this rate, or everything without one. Returns when the card is free again, and the arrivals.
    pub fn transmit(
        &mut self,
        mut now: u64,
        card_bytes_per_s: Option<u64>,
        latency: (u64, u64),
        rng: &mut Rng,
    ) -> (u64, Vec<u64>) {
        let slice: usize = card_bytes_per_s.map_or(usize::MAX, |rate| {
            SLICE_BYTES.min((rate / SLICES_PER_S_MIN).try_into().unwrap())
        });
        let (mut left, mut arrivals): (usize, Vec<u64>) = (slice, Vec::new());
        while let Some((packet, unsent)) = self.unsent.pop_front() {
            let bytes: usize = unsent.min(left);
            left -= bytes;
            self.unsent_bytes -= bytes;
            now += card_bytes_per_s.map_or(0, |rate| bytes as u64 * 1_000_000_000 / rate);
            if bytes < unsent {
                self.unsent.push_front((packet, unsent - bytes));
                break;
            }
            // Without a card, a gigabyte a second beside the latency.
            let mut delay: u64 = rng.between(latency.0, latency.1) + card_bytes_per_s.map_or(bytes as u64, |_| 0);
            if let Some((from, to)) = self.clog {
                delay += rng.between(from, to);
            }
            self.last_arrival = self.last_arrival.max(now + delay);
            arrivals.push(self.last_arrival);
            self.socket.push_back(Parcel {
                packet,
                arrives_at: self.last_arrival,
            });
        }
        self.is_slow = self
            .progress
            .note(Timestamp::from_nanos(now), slice - left, self.has_unsent());
        (now, arrivals)
    }

    /// The next parcel, if it has arrived.
    pub fn receive(&mut self, now: u64) -> Option<Parcel> {
        if self.socket.front()?.arrives_at > now {
            return None;
        }
        let parcel = self.socket.pop_front()?;
        self.socket_bytes -= parcel.packet.len();
        Some(parcel)
    }

    /// What the driver still holds.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub fn has_parcels(&self) -> bool {
        self.socket_bytes > 0 || !self.queue.is_empty()
    }

    /// Breaks the connection. Returns the bytes dropped from the driver's queue, and the parcels that the receiver's
    /// buffers held already.
    pub fn break_off(&mut self, rng: &mut Rng) -> (usize, Vec<Parcel>) {
        self.is_up = false;
        self.generation += 1;
        self.stuck_since = None;
        self.last_arrival = 0;
        self.progress = Arrivals::default();
        self.socket_bytes = 0;
        (self.queue, self.unsent, self.unsent_bytes) = (SendQueue::default(), VecDeque::new(), 0);
        let dropped: usize = std::mem::take(&mut self.queued_bytes);
        let kept = if rng.chance(50) {
            rng.pick(self.socket.len() + 1)
        } else {
            0
        };
        let late = self.socket.drain(..).take(kept).collect();
        (dropped, late)
    }
}
