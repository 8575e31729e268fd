//! The cluster's network: message delivery, broken connections and partitions.

use cairn_api::ids::DiskId;
use cairn_core::event::Event;
use cairn_core::message_bytes;
use cairn_format::peer::PeerMessage;

use super::{Cluster, Happening, MICROSECOND, MILLISECOND, SECOND};
use crate::network::{Link, Parcel};
use crate::wire::{self, Packet};

impl Cluster {
    pub(super) fn send(&mut self, from: usize, to: DiskId, message: PeerMessage) {
        let to = self.number_of(to);
        assert_ne!(from, to, "a message to oneself");
        let is_ignored: bool = self.setup.ignores_grants && matches!(message, PeerMessage::Grant(_));
        self.check_sent(from, to, &message);
        match self.links.get_mut(&(from, to)).filter(|link| link.is_up) {
            None => {}
            Some(_) if is_ignored => self.deliver(
                from,
                Event::PeerDrained {
                    to: self.nodes[to].config.disk,
                    bytes: message_bytes(&message),
                },
            ),
            Some(link) => {
                link.send(message);
                self.pump(from, to);
            }
        }
    }

    /// Sends what a socket has, or the next slice of it. Returns when that has left.
    fn transmit(&mut self, from: usize, to: usize) -> u64 {
        let link: &mut Link = self.links.get_mut(&(from, to)).unwrap();
        let (left_at, arrivals): (u64, Vec<u64>) = link.transmit(
            self.now,
            self.setup.card_bytes_per_s,
            self.setup.link_latency,
            &mut self.rng,
        );
        let generation: u64 = link.generation;
        if link.is_slow && !link.is_blocked && !self.setup.ignores_grants {
            self.deliver(to, Event::PeerSlow(self.nodes[from].config.disk));
        }
        for at in arrivals {
            self.plan(at, Happening::Arrival { from, to, generation });
        }
        left_at
    }

    /// A node's card is free, and serves its next link from `first` on.
    pub(super) fn serve_card(&mut self, node: usize, first: usize) {
        let count: usize = self.nodes.len();
        let next: Option<usize> = (first..first + count)
            .map(|to| to % count)
            .find(|to| self.links.get(&(node, *to)).is_some_and(Link::has_unsent));
        self.nodes[node].is_card_busy = next.is_some();
        if let Some(to) = next {
            let free_at: u64 = self.transmit(node, to);
            self.plan(free_at, Happening::CardFree { node, next: to + 1 });
            self.pump(node, to);
        }
    }

    /// Bytes that `from` has sent to `to`.
    pub fn bytes_sent(&self, from: usize, to: usize) -> u64 {
        self.links.get(&(from, to)).map_or(0, |link| link.bytes_sent)
    }

    pub(super) fn pump(&mut self, from: usize, to: usize) {
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        let drained: usize = link.pump(self.setup.card_bytes_per_s.is_some());
        if self.setup.card_bytes_per_s.is_none() {
            self.transmit(from, to);
        } else if !self.nodes[from].is_card_busy {
            self.serve_card(from, to);
        }
        self.note_stuck(from, to);
        if drained > 0 {
            self.deliver(
                from,
                Event::PeerDrained {
                    to: self.nodes[to].config.disk,
                    bytes: drained,
                },
            );
        }
    }

    /// A connection that cannot deliver breaks after a while.
    pub(super) fn note_stuck(&mut self, from: usize, to: usize) {
        let now = self.now;
        let timeout = self.rng.between(800 * MILLISECOND, 4 * SECOND);
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        if link.is_up && link.is_blocked && link.has_parcels() && link.stuck_since.is_none() {
            link.stuck_since = Some(now);
            let generation = link.generation;
            self.plan(now + timeout, Happening::Break { from, to, generation });
        }
    }

    pub(super) fn arrive(&mut self, from: usize, to: usize, generation: u64) {
        let now = self.now;
        if self.nodes[to].paused_until > now {
            let resumed = self.nodes[to].paused_until;
            self.plan(resumed, Happening::Arrival { from, to, generation });
            return;
        }
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        if link.generation != generation || link.is_blocked {
            return;
        }
        let mut arrived: Vec<Parcel> = std::iter::from_fn(|| link.receive(now)).collect();
        if arrived.is_empty() {
            return;
        }
        if let Some(wants_payload) = link.garbles_next {
            let is_fit = |parcel: &&mut Parcel| !wants_payload || parcel.packet.has_payload();
            if let Some(parcel) = arrived.iter_mut().find(is_fit) {
                link.garbles_next = None;
                link.has_garbled = true;
                parcel.packet.garble(self.rng.pick(4096));
            }
        }
        for parcel in arrived {
            self.receive(from, to, &parcel.packet);
        }
        self.pump(from, to);
    }

    /// A frame has arrived. One whose checksums do not hold ends the connection.
    pub(super) fn receive(&mut self, from: usize, to: usize, packet: &Packet) {
        if !self.nodes[to].is_running() {
            return;
        }
        match wire::decode(packet, self.setup.mutant) {
            Ok(messages) => {
                let from = self.nodes[from].config.disk;
                self.deliver(to, Event::Peer { from, messages });
            }
            Err(error) => {
                let garbled = self.links.get_mut(&(from, to)).is_some_and(|link| link.has_garbled);
                assert!(
                    garbled,
                    "[error] node {to} cannot decode what node {from} sent: {error}"
                );
                self.break_link(from, to);
            }
        }
    }

    /// The next frame on its way loses a bit, or the next one with payload.
    pub fn garble(&mut self, from: usize, to: usize, wants_payload: bool) {
        if let Some(link) = self.links.get_mut(&(from, to)) {
            link.garbles_next = Some(wants_payload);
        }
    }

    pub(super) fn plan_arrivals(&mut self, from: usize, to: usize) {
        let Some(link) = self.links.get(&(from, to)) else {
            return;
        };
        // Everything that has arrived meanwhile is taken at once; what is still under way has its own arrival planned.
        let generation = link.generation;
        self.plan(self.now + MICROSECOND, Happening::Arrival { from, to, generation });
    }

    pub(super) fn plan_dial(&mut self, from: usize, to: usize) {
        let delay = self.rng.between(MILLISECOND, 150 * MILLISECOND);
        self.plan(self.now + delay, Happening::Dial { from, to });
    }

    pub(super) fn dial(&mut self, from: usize, to: usize) {
        let running = self.nodes[from].is_running() && self.nodes[to].is_running();
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        if link.is_up || !running {
            return;
        }
        if link.is_blocked || self.nodes[from].recovered.is_none() || self.nodes[to].recovered.is_none() {
            self.plan_dial(from, to);
            return;
        }
        link.is_up = true;
        // Nothing waits for this event, so it needs no turn of its own.
        let connected: Event = Event::PeerConnected(self.nodes[from].config.disk);
        self.nodes[to].inbox.push(connected);
        self.deliver(from, Event::PeerUp(self.nodes[to].config.disk));
    }

    pub fn break_link(&mut self, from: usize, to: usize) {
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        if !link.is_up {
            return;
        }
        let (dropped, late) = link.break_off(&mut self.rng);
        let life = self.nodes[to].life;
        let delay = self.rng.below(800 * MILLISECOND);
        for (i, parcel) in (0..).zip(late) {
            let at = self.now + delay + i * MICROSECOND;
            self.plan(
                at,
                Happening::Late {
                    from,
                    to,
                    life,
                    packet: parcel.packet,
                },
            );
        }
        let drained = Event::PeerDrained {
            to: self.nodes[to].config.disk,
            bytes: dropped,
        };
        let down = Event::PeerDown(self.nodes[to].config.disk);
        if self.rng.chance(50) {
            self.deliver(from, drained);
            self.deliver(from, down);
        } else {
            self.deliver(from, down);
            self.deliver(from, drained);
        }
        self.plan_dial(from, to);
    }

    /// Parcels of broken connections that are still to come.
    pub fn late_parcels(&self) -> usize {
        self.agenda
            .iter()
            .filter(|planned| matches!(planned.happening, Happening::Late { .. }))
            .count()
    }

    /// Everything that `from` sends to `to` takes so much longer from here on; `None` for no longer.
    pub fn clog(&mut self, from: usize, to: usize, clog: Option<(u64, u64)>) {
        if let Some(link) = self.links.get_mut(&(from, to)) {
            link.clog = clog;
        }
    }

    /// Stops what `from` sends to `to`, in this direction only.
    pub fn block(&mut self, from: usize, to: usize) {
        if let Some(link) = self.links.get_mut(&(from, to)) {
            link.is_blocked = true;
        }
        self.note_stuck(from, to);
    }

    pub fn unblock(&mut self, from: usize, to: usize) {
        if let Some(link) = self.links.get_mut(&(from, to)) {
            if !link.is_blocked {
                return;
            }
            link.is_blocked = false;
            link.stuck_since = None;
        }
        self.plan_arrivals(from, to);
        self.plan_dial(from, to);
    }

    /// Cuts two nodes off from each other, both ways.
    pub fn block_between(&mut self, one: usize, other: usize) {
        self.block(one, other);
        self.block(other, one);
    }

    /// Cuts a node off from all others, both ways.
    pub fn isolate(&mut self, number: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != number) {
            self.block_between(number, other);
        }
    }

    /// Two nodes hear each other again.
    pub fn heal_between(&mut self, one: usize, other: usize) {
        self.unblock(one, other);
        self.unblock(other, one);
    }

    /// Bytes that the driver of `from` holds for `to`.
    pub fn queued_bytes(&self, from: usize, to: usize) -> usize {
        self.links[&(from, to)].queued_bytes()
    }

    /// Every link works again.
    pub fn heal(&mut self) {
        let pairs: Vec<(usize, usize)> = self.links.keys().copied().collect();
        for (from, to) in pairs {
            self.unblock(from, to);
        }
    }

    pub fn number_of(&self, disk: DiskId) -> usize {
        self.nodes
            .iter()
            .position(|node| node.config.disk == disk)
            .unwrap_or_else(|| panic!("no {disk:?} here"))
    }
}
