//! The clients of a scenario's volumes. After a crash, a rejection or a move they reconnect, possibly on another node.

use cairn_api::block::Tag;
use cairn_core::event::{Command, DeviceId};

use crate::cluster::{MICROSECOND, MILLISECOND, SECOND};
use crate::scenario::{ClientPlan, Move};

use super::ScenarioRun;
use super::agenda::Act;
use super::volume::{Pace, Volume};

/// Requests under way and microseconds between them in a burst.
const BURST: (usize, u64) = (16, 700);

/// How long a user that has gone away is busy: longer than any lease.
const AWAY: u64 = 2 * SECOND;

/// One user of a volume.
pub(super) struct Slot {
    pub(super) plan: ClientPlan,
    /// Where it is, or wants to be.
    pub(super) node: usize,
    pub(super) device: Option<DeviceId>,
    /// Counts openings, so that what was planned for an earlier one is told apart.
    opening: u64,
}

impl Slot {
    pub(super) fn new(plan: &ClientPlan) -> Self {
        Self {
            plan: plan.clone(),
            node: plan.node,
            device: None,
            opening: 0,
        }
    }
}

impl Volume {
    fn index_of(&self, device: DeviceId) -> Option<usize> {
        self.load.clients.iter().position(|client| client.device == device)
    }
}

impl ScenarioRun<'_> {
    /// The clients ask for as much as they may, for so many microseconds.
    pub(super) fn burst(&mut self, volume: usize, for_us: u64) {
        if self.volumes[volume].pace == Pace::Usual {
            self.volumes[volume].pace = Pace::Burst;
            self.after_us(for_us, Act::Calm(volume));
        }
    }

    /// The clients come back after the faults are over.
    pub(super) fn resume_users(&mut self, volume: usize) {
        self.volumes[volume].pace = Pace::Usual;
        self.close_users(volume);
    }

    /// Closes all devices of a volume. Its users come back if they may.
    pub(super) fn close_users(&mut self, volume: usize) {
        self.volumes[volume].load.close_all(&mut self.cluster);
        for slot in 0..self.volumes[volume].slots.len() {
            self.leave(volume, slot, MILLISECOND);
        }
    }

    /// Opens the volume where the user wants it, now or when that node serves.
    pub(super) fn reopen(&mut self, volume: usize, slot: usize) {
        let own = &self.volumes[volume];
        if own.pace == Pace::Over || own.slots.get(slot).is_none_or(|slot| slot.device.is_some()) {
            return;
        }
        if self.lost.contains(&own.slots[slot].node) || self.stranded.contains(&own.slots[slot].node) {
            self.volumes[volume].slots[slot].node = self.rng.pick(self.nodes());
        }
        let node = self.volumes[volume].slots[slot].node;
        if self.volumes[volume].snapshots.holds_clients() {
            return self.within_ms(2, Act::Reopen { volume, slot });
        }
        if self.cluster.nodes[node].recovered.is_none() {
            return self.within_ms(300, Act::Reopen { volume, slot });
        }
        self.open(volume, node);
        let own = &mut self.volumes[volume];
        let state = &mut own.slots[slot];
        if let Some(client) = own.load.clients.last_mut() {
            client.may_write = state.plan.writes;
            client.depth = state.plan.depth;
            state.device = Some(client.device);
        }
        state.opening += 1;
        let opening = state.opening;
        self.agenda
            .plan(self.cluster.now, Act::Submit { volume, slot, opening });
    }

    /// A user asks for something, and plans when to ask again.
    pub(super) fn submit(&mut self, volume: usize, slot: usize, opening: u64) {
        let is_in_use: bool = self.is_in_use(volume);
        let own = &mut self.volumes[volume];
        let is_current = |slot: &&Slot| own.pace != Pace::Over && slot.opening == opening;
        let Some(device) = own.slots.get(slot).filter(is_current).and_then(|slot| slot.device) else {
            return;
        };
        let Some(index) = own.index_of(device) else { return };
        let plan = &own.slots[slot].plan;
        if own.pace == Pace::Flood && own.load.sweep.is_empty() {
            own.load.sweep = 0..own.load.window_blocks;
        }
        let (depth, gap_us) = match own.pace {
            _ if plan.writes && !own.load.sweep.is_empty() => (BURST.0, 20_000),
            Pace::Burst => BURST,
            _ => (plan.depth, plan.gap_us),
        };
        if own.load.clients[index].refused.is_some() {
            let pause = self.rng.between(10 * MILLISECOND, 2 * SECOND);
            self.leave(volume, slot, pause);
            return;
        }
        if is_in_use && own.load.clients[index].under_way() < depth {
            own.load.submit_one(&mut self.cluster, index);
        }
        let at = self.cluster.now + self.rng.between(1, 2 * gap_us * MICROSECOND);
        self.agenda.plan(at, Act::Submit { volume, slot, opening });
    }

    /// A user closes its device, and comes back after a pause.
    pub(super) fn leave(&mut self, volume: usize, slot: usize, pause: u64) {
        let own = &mut self.volumes[volume];
        if let Some(device) = own.slots[slot].device.take()
            && let Some(index) = own.index_of(device)
        {
            own.load.close(&mut self.cluster, index);
        }
        self.agenda.plan(self.cluster.now + pause, Act::Reopen { volume, slot });
    }

    /// A user goes on at another node.
    pub(super) fn relocate(&mut self, volume: usize, slot: usize, to: usize, how: Move) {
        let now = self.cluster.now;
        let own = &mut self.volumes[volume];
        own.slots[slot].node = to;
        if how == Move::Orderly {
            let pause = self.rng.between(MILLISECOND, 100 * MILLISECOND);
            return self.leave(volume, slot, pause);
        }
        // What it leaves behind goes on for a while, as the requests of a node do that does not know yet.
        if let Some(device) = own.slots[slot].device.take() {
            let at = now + self.rng.between(10 * MILLISECOND, 3 * SECOND);
            self.agenda.plan(at, Act::CloseStray { volume, device });
            self.stray(volume, device);
        }
        if how != Move::Contending && self.cluster.nodes[to].recovered.is_some() {
            let spec = self.volumes[volume].load.spec.clone();
            let force = how == Move::Forced;
            self.cluster.start_command(to, Command::Detach { spec, force });
        }
        let at = now + self.rng.below(100 * MILLISECOND);
        self.agenda.plan(at, Act::Reopen { volume, slot });
    }

    /// The first user goes on at another node, if it is on this one, and is busy: what it leaves behind goes on reading there,
    /// while others see it write elsewhere.
    pub(super) fn move_away(&mut self, volume: usize, node: usize) {
        self.burst(volume, AWAY / MICROSECOND);
        if self.volumes[volume].slots.first().is_none_or(|slot| slot.node != node) {
            return;
        }
        let to = (node + 1 + self.rng.pick(self.nodes() - 1)) % self.nodes();
        self.relocate(volume, 0, to, Move::Forced);
    }

    /// What is left behind keeps asking, too, until it is closed or refused.
    pub(super) fn stray(&mut self, volume: usize, device: DeviceId) {
        let own = &mut self.volumes[volume];
        let Some(index) = own.index_of(device).filter(|_| own.pace != Pace::Over) else {
            return;
        };
        if own.load.clients[index].refused.is_none() && own.load.clients[index].under_way() < 8 {
            own.load.submit_one(&mut self.cluster, index);
        }
        let at = self.cluster.now + self.rng.between(MILLISECOND, 40 * MILLISECOND);
        self.agenda.plan(at, Act::Stray { volume, device });
    }

    pub(super) fn close_stray(&mut self, volume: usize, device: DeviceId) {
        let own = &mut self.volumes[volume];
        if let Some(index) = own.index_of(device) {
            own.load.close(&mut self.cluster, index);
        }
    }

    pub(super) fn on_reply(&mut self, node: usize, device: DeviceId, tag: Tag) {
        if let Some(volume) = self.devices.get(&device) {
            self.volumes[*volume]
                .load
                .on_reply(&mut self.cluster, node, device, tag);
        }
    }

    /// A node's process has ended: its clients are gone, and come back when it does, or elsewhere.
    pub(super) fn process_ended(&mut self, node: usize, life: u64) {
        let now = self.cluster.now;
        self.engine_ended(node);
        for volume in 0..self.volumes.len() {
            self.volumes[volume].load.node_died(now, node, life);
            for slot in 0..self.volumes[volume].slots.len() {
                let own = &mut self.volumes[volume];
                let is_gone = own.slots[slot]
                    .device
                    .is_some_and(|device| own.index_of(device).is_none());
                if !is_gone {
                    continue;
                }
                own.slots[slot].device = None;
                if self.rng.chance(50) {
                    self.volumes[volume].slots[slot].node = self.rng.pick(self.nodes());
                }
                let at = now + self.rng.between(10 * MILLISECOND, SECOND);
                self.agenda.plan(at, Act::Reopen { volume, slot });
            }
        }
    }
}
