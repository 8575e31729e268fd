//! Permanent disk damage, as far as the fault atlas permits it.

use crate::atlas::WRITES_TO_VOUCH;
use crate::cluster::MICROSECOND;
use crate::disk::Lie;
use crate::scenario::Fault;

use super::super::ScenarioRun;

impl ScenarioRun<'_> {
    /// Damages a disk, if it may be and anything comes of it.
    pub(super) fn damage(&mut self, fault: &Fault) -> Option<()> {
        match *fault {
            Fault::Rot {
                node,
                headers,
                ref places,
            } => self.spoil(self.resolve(node)?, headers, places, false),
            Fault::BadSectors {
                node,
                headers,
                ref places,
            } => self.spoil(self.resolve(node)?, headers, places, true),
            Fault::Phantom { node } => self.lie(self.running(node)?, Lie::Phantom),
            Fault::Misdirected { node, by } => self.lie(self.running(node)?, Lie::Misdirected(by)),
            Fault::Wipe { node } => self.wipe(self.resolve(node)?),
            Fault::Shrink { node, down_us } => self.shrink(self.resolve(node)?, down_us * MICROSECOND),
            _ => None,
        }
    }

    fn spoil(&mut self, node: usize, headers: bool, places: &[u64], unreadable: bool) -> Option<()> {
        let disk = &self.cluster.nodes[node].disk;
        let pages: Vec<u64> = places
            .iter()
            .filter_map(|place| disk.old_page(*place, headers, WRITES_TO_VOUCH))
            .collect();
        if pages.is_empty() || !self.may_damage(node) {
            return None;
        }
        let disk = &mut self.cluster.nodes[node].disk;
        for page in pages {
            if unreadable {
                disk.spoil(page);
            } else {
                disk.rot(page);
            }
        }
        Some(())
    }

    fn lie(&mut self, node: usize, lie: Lie) -> Option<()> {
        if !self.may_damage(node) {
            return None;
        }
        self.cluster.nodes[node].disk.lie_next = Some(lie);
        self.liars.insert(node);
        self.count_liars();
        Some(())
    }

    /// Whether a disk may be damaged, which it then counts as.
    pub(in super::super) fn may_damage(&mut self, node: usize) -> bool {
        let may_have_one_copy: bool =
            self.scenario.has_small_disks() && self.scenario.volumes.iter().any(|plan| plan.witness);
        !self.lost.contains(&node) && self.scenario.planner.is_none() && !may_have_one_copy && self.atlas.damage(node)
    }

    fn wipe(&mut self, node: usize) -> Option<()> {
        (self.may_damage(node) || self.order_successor(node)).then(|| {
            self.lose(node);
            self.power_off(node);
        })
    }

    /// Recovery refuses a disk that is too short, so that it may lose power even if it has lied.
    fn shrink(&mut self, node: usize, down: u64) -> Option<()> {
        if !self.may_damage(node) {
            return None;
        }
        self.power_off(node);
        self.start_later(node, down);
        self.cluster.nodes[node].disk.shrink();
        Some(())
    }

    /// Whether a node must not lose power now: its disk has lied, and nothing vouches for what it lied about.
    pub(in super::super) fn must_keep_power(&self, node: usize) -> bool {
        self.cluster.nodes[node].disk.has_an_undetectable_lie()
    }
}
