//! Destroys any one node at any step: during outages, slow disks and partitions, and in the middle of changes of the members.
//!
//! Each change promotes before it removes, so every set of members on the way has a quorum without any one node.

use cairn_api::ids::ReplicaId;
use cairn_core::event::{Command, CommandId, Member, MemberChange, MemberKind, Salvage};
use cairn_core::membership::Membership;
use cairn_history::rng::Rng;

use super::world::{GROUP, World};
use crate::check::Counts;
use crate::cluster::{MICROSECOND, MILLISECOND, SECOND, Setup, member};
use crate::mutant::Mutant;

/// Each new member gets a node of its own.
const NODES: usize = 6;

/// A member on its way out, and its successor.
struct Swap {
    old: Member,
    new: Member,
    /// The last command, and its node.
    asked: Option<(usize, CommandId)>,
}

struct Trial {
    world: World,
    rng: Rng,
    swap: Option<Swap>,
    /// The node of the next new member.
    spare: usize,
    counts: Counts,
}

fn choose<T: Copy>(rng: &mut Rng, options: &[T]) -> T {
    options[rng.pick(options.len())]
}

pub(super) fn run(seed: u64, is_printing: bool, mutant: Mutant) -> Counts {
    let mut rng: Rng = Rng::new(seed ^ 0x0DE5_7201);
    let mut setup: Setup = Setup {
        nodes: NODES,
        link_latency: (20 * MICROSECOND, choose(&mut rng, &[300, 300, 8_000]) * MICROSECOND),
        mutant,
        compares: true,
        ..Setup::new(seed).with_small_disks(256)
    };
    setup.limits.log_kept_max = choose(&mut rng, &[20, 20, 200, 65_536]);
    setup.limits.headers_kept_max = choose(&mut rng, &[32, 4096]);
    setup.limits.map_bytes_max = choose(&mut rng, &[0, 0, 1]);
    setup.limits.space.window_segments_max = choose(&mut rng, &[None, Some(2)]);
    let (blocks, home): (u64, usize) = (choose(&mut rng, &[64, 700, 1200]), rng.pick(NODES));
    let mut trial: Trial = Trial {
        world: World::new(setup, blocks, home, is_printing),
        rng,
        swap: None,
        spare: 3,
        counts: Counts::new(),
    };
    trial.world.load.blocks_max = 6;
    trial.disturb();
    trial.destroy();
    trial.counts
}

impl Trial {
    fn count(&mut self, what: &str) {
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    /// The node of a member, mostly of one with data.
    fn member_node(&mut self) -> usize {
        let members = self
            .world
            .load
            .spec
            .members
            .iter()
            .chain(self.swap.as_ref().map(|swap| &swap.new));
        let weighted = members.flat_map(|member| std::iter::repeat_n(*member, if member.is_witness() { 1 } else { 3 }));
        let member: Member = choose(&mut self.rng, &Vec::from_iter(weighted));
        self.world.cluster.number_of(member.disk)
    }

    /// Ends in the middle of a fault, and often just after the members have changed.
    fn disturb(&mut self) {
        let (rounds, ends_with_change): (u64, bool) = (self.rng.between(1, 6), self.rng.chance(40));
        self.world.work(200 * MILLISECOND);
        for round in 0..rounds {
            if self.rng.chance(75) {
                self.world.heal_except(None);
                let pause: u64 = choose(&mut self.rng, &[1, 100, 1500]);
                self.pass(pause * MILLISECOND, false);
            }
            if self.swap.is_none() && self.spare < NODES && self.rng.chance(50) {
                self.begin_swap();
                let ahead: u64 = self.rng.between(1, 400);
                self.pass(ahead * MILLISECOND, false);
            }
            self.inject();
            let longest: u64 = choose(&mut self.rng, &[100, 700, 2500]);
            let lasts: u64 = self.rng.between(MILLISECOND, longest * MILLISECOND);
            self.pass(lasts, ends_with_change && round + 1 == rounds);
        }
    }

    fn inject(&mut self) {
        let (node, other): (usize, usize) = (self.member_node(), self.member_node());
        let (kind, cluster) = (self.rng.below(7), &mut self.world.cluster);
        match kind {
            _ if !cluster.nodes[node].is_running() => return,
            0 => cluster.crash(node),
            1 => cluster.pause(node, 60 * SECOND),
            2 => cluster.isolate(node),
            3 if other != node => cluster.block(node, other),
            3 | 4 => cluster.nodes[node].write_latency = Some((20 * MILLISECOND, 400 * MILLISECOND)),
            _ => cluster.hang_disk(node, 60 * SECOND, false),
        }
        self.world.say(format_args!("fault {kind} hits n{node}"));
    }

    fn pass(&mut self, nanos: u64, ends_with_change: bool) {
        let end: u64 = self.world.cluster.now + nanos;
        while self.world.cluster.now < end {
            let slice: u64 = self.rng.between(MILLISECOND, 20 * MILLISECOND);
            self.world.work(slice);
            if self.advance_swap() && ends_with_change {
                return self.world.work(self.rng.between(1, 300) * MILLISECOND);
            }
        }
    }

    /// Replaces a member by one of its kind, or changes between two and three data replicas.
    fn begin_swap(&mut self) {
        let members: &[Member] = &self.world.load.spec.members;
        let old: Member = choose(&mut self.rng, members);
        let has_other: bool = members.iter().any(|member| member.is_witness() && *member != old);
        let kind: MemberKind = match !has_other && self.rng.chance(70) {
            true => MemberKind::Witness,
            false => MemberKind::Data,
        };
        let node: usize = self.spare;
        let new: Member = Member { kind, ..member(node) };
        self.world.say(format_args!(
            "{kind:?} on n{node} is to replace {:?} {}",
            old.kind, old.replica
        ));
        if self.rng.chance(40) {
            self.world.cluster.nodes[node].write_latency = Some((MILLISECOND, 300 * MILLISECOND));
        }
        (self.swap, self.spare) = (Some(Swap { old, new, asked: None }), node + 1);
    }

    /// Gives the next command, unless one is open. Returns whether the swap has just ended.
    fn advance_swap(&mut self) -> bool {
        let (Some(swap), Some(members)) = (&mut self.swap, self.world.members().cloned()) else {
            return false;
        };
        let (old, new, cluster) = (swap.old, swap.new, &mut self.world.cluster);
        if members.was_removed(old.replica) {
            self.world.load.spec.members.clone_from(&members.voters);
            self.swap = None;
            self.count(&format!("{:?} replaced by {:?}", old.kind, new.kind));
            return true;
        }
        let is_open = |(node, id): (usize, CommandId)| !cluster.nodes[node].command_replies.contains_key(&id);
        if swap.asked.is_some_and(is_open) && self.rng.chance(97) {
            return false;
        }
        let target: usize = cluster.number_of(new.disk);
        let is_made: bool = cluster.nodes[target]
            .core
            .as_ref()
            .is_none_or(|core| core.map(GROUP).is_some());
        let (group, spec, replica) = (GROUP, self.world.created.clone(), new.replica);
        let (node, command): (Option<usize>, Command) = if !is_made {
            (Some(target), Command::CreateGroup { spec, replica })
        } else if members.member(replica).is_none() {
            let change: MemberChange = MemberChange::AddLearner(new);
            (cluster.leader(GROUP), Command::ChangeMembers { group, change })
        } else {
            let (promote, remove): (ReplicaId, ReplicaId) = (replica, old.replica);
            (cluster.leader(GROUP), Command::SwapMember { group, promote, remove })
        };
        swap.asked = node.map(|node| (node, cluster.start_command(node, command)));
        false
    }

    fn destroy(&mut self) {
        let leader: Option<usize> = self.world.cluster.leader(GROUP).filter(|_| self.rng.chance(40));
        let victim: usize = leader.unwrap_or_else(|| self.member_node());
        if self.rng.chance(50) {
            self.world.say(format_args!("the power fails"));
            (0..NODES).for_each(|node| self.world.cluster.crash_if_running(node));
        }
        let before: Vec<(u64, u64)> = self.progress();
        self.world.destroy_and_verify(victim);
        self.count("nodes destroyed");
        let members: Membership = self.world.members().cloned().unwrap();
        let Some(&witness) = members.voters.iter().find(|voter| voter.is_witness()) else {
            return;
        };
        let (node, after): (usize, Vec<(u64, u64)>) = (self.world.cluster.number_of(witness.disk), self.progress());
        if after[node].0 > before[node].0 {
            self.count("after which the witness led");
            if after.iter().zip(&before).any(|(after, before)| after.1 > before.1) {
                self.count("and a replica received a state");
            }
        }
        if node != victim {
            self.try_salvage(witness, members.replica_last);
        }
    }

    /// Each node's elections, and the bytes of the states that it has received.
    fn progress(&self) -> Vec<(u64, u64)> {
        let nodes = self.world.cluster.nodes.iter();
        nodes.map(|node| (node.elections_won, node.caught_up_bytes)).collect()
    }

    fn try_salvage(&mut self, witness: Member, replica_last: ReplicaId) {
        let node: usize = self.world.cluster.number_of(witness.disk);
        let change: MemberChange = MemberChange::Salvage(Salvage {
            survivor: Member::data(witness.replica, witness.node, witness.disk),
            replica_last,
            generation: 1,
        });
        let is_witness: bool = self.world.cluster.status(node, GROUP).mirrored.is_some();
        self.world.cluster.is_salvaged = true;
        let command: Command = Command::ChangeMembers { group: GROUP, change };
        assert!(
            is_witness && self.world.cluster.command(node, command).is_err(),
            "[content] a witness has survived a salvage"
        );
    }
}
