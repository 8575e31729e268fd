//! Fault injection: dispatches each fault of the scenario when it is due.
//!
//! A fault may be inapplicable: a node that is down cannot crash. Only faults that took effect are counted.

mod ambush;
mod changes;
mod damage;
mod disks;
mod network;
mod nodes;

use cairn_api::ids::GroupId;

use crate::scenario::{Fault, Kind, Target};
use crate::workload::Mix;

use super::ScenarioRun;
use super::agenda::Act;

pub(super) use ambush::Ambushes;

impl ScenarioRun<'_> {
    pub(super) fn inject(&mut self, fault: &Fault) {
        self.cluster.trace.say(self.cluster.now, format_args!("=== {fault:?}"));
        // Each of these ignores the faults of the others.
        let injectors: [fn(&mut Self, &Fault) -> Option<()>; 7] = [
            Self::disturb_node,
            Self::disturb_network,
            Self::disturb_disk,
            Self::damage,
            Self::lay_ambush,
            Self::ask,
            Self::administer_planned,
        ];
        if injectors.iter().any(|injector| injector(self, fault).is_some()) {
            self.count(Kind::from(fault));
        }
    }

    /// The volume that a fault names.
    fn named(&self, volume: usize) -> usize {
        volume % self.volumes.len()
    }

    /// Who that is now, if anybody.
    pub(super) fn resolve(&self, target: Target) -> Option<usize> {
        match target {
            Target::Node(node) => Some(node),
            Target::Leader(volume) => self.cluster.leader(self.group_of(self.named(volume))),
            Target::MetaLeader => self.cluster.leader(GroupId::META),
            Target::User(volume) => self.volumes[self.named(volume)].slots.first().map(|slot| slot.node),
        }
    }

    /// The same, if it runs.
    pub(super) fn running(&self, target: Target) -> Option<usize> {
        self.resolve(target)
            .filter(|node| self.cluster.nodes[*node].is_running())
    }

    /// What users and the control plane ask for at a bad moment.
    fn ask(&mut self, fault: &Fault) -> Option<()> {
        match *fault {
            Fault::Transfer { volume, to } => self.transfer(self.named(volume), to)?,
            Fault::Replace { volume, node, to } => self.replace(self.named(volume), self.resolve(node)?, to)?,
            Fault::Grow { volume, blocks } => self.grow(self.named(volume), blocks)?,
            Fault::Burst { volume, for_us } => self.burst(self.named(volume), for_us),
            Fault::TrimStorm { volume, for_us } => {
                let volume: usize = self.named(volume);
                self.volumes[volume].load.mix = Mix {
                    write: 20,
                    unaligned: 10,
                    trim: 30,
                    zero: 25,
                    flush: 1,
                };
                self.after_us(for_us, Act::Calm(volume));
            }
            Fault::Rewrite { volume } => {
                let volume: usize = self.named(volume);
                self.volumes[volume].load.sweep = 0..self.volumes[volume].load.window_blocks;
            }
            Fault::Move {
                volume,
                client,
                to,
                how,
            } => {
                let volume: usize = self.named(volume);
                self.relocate(volume, client.checked_rem(self.volumes[volume].slots.len())?, to, how);
            }
            Fault::Lose {
                volume,
                first,
                blocks,
                spared,
                is_unreadable,
            } => {
                let spared: Option<usize> = spared.and_then(|node| self.resolve(node));
                self.lose_blocks(self.named(volume), (first, blocks), spared, is_unreadable)?;
            }
            // It is counted when it begins.
            Fault::Revert { volume, .. } => {
                let volume: usize = self.named(volume);
                let place: Option<usize> = self.scenario.faults.iter().position(|planned| planned.fault == *fault);
                self.volumes[volume].snapshots.points.revert = place.filter(|_| self.volumes[volume].plan.snapshots);
                return None;
            }
            _ => return None,
        }
        Some(())
    }
}
