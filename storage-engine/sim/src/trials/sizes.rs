//! A group that wanders through all sizes, struck just after its changes ([`crate::aim`]).
//!
//! A scenario's groups keep their size, and are rarely in the states between. Here a volume or a meta group begins with one, three or
//! five voters. Learners are added and promoted, and members removed, at random, and leadership is transferred. Removed replicas stay alive.
//! The [invariants](crate::invariants) judge every step, and at the end all members must agree with what the client was told.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{Command, GroupSpec, GroupStatus, Member, MemberChange};
use cairn_core::membership::Membership;
use cairn_history::rng::Rng;

use crate::aim::Strike;
use crate::cluster::{Cluster, MILLISECOND, Notice, SECOND, Setup, commands, member};
use crate::mutant::Mutant;
use crate::workload::Workload;

/// Each of these nodes has one replica, whose id is never used again. The client is on a further one, which never fails.
const REPLICAS: usize = 7;
const BLOCKS: u64 = 32;
/// The control plane and the client act in each round.
const ROUNDS: u64 = 100;
const ROUND: u64 = 120 * MILLISECOND;
const STRUCK_PERCENT: u64 = 12;

/// What is due at a node. It is ordered only to be kept in a set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Crash { life: u64, down: u64 },
    Start,
}

struct Walk {
    cluster: Cluster,
    rng: Rng,
    group: GroupId,
    /// `None` for a meta group.
    load: Option<Workload>,
    /// By their times, with their nodes.
    agenda: BTreeSet<(u64, usize, Due)>,
}

/// Runs one walk.
pub(super) fn check(seed: u64, mutant: Mutant) {
    let mut rng: Rng = Rng::new(seed ^ 0x512E_5000);
    let mut setup: Setup = Setup::new(seed)
        .with_nodes(REPLICAS + 1)
        .with_small_disks(64)
        .with_mutant(mutant);
    setup.limits.log_kept_max = [8, 1000][rng.pick(2)];
    let mut cluster: Cluster = Cluster::new(setup);
    let (group, blocks): (GroupId, u64) = match rng.chance(25) {
        true => (GroupId::META, 0),
        false => (GroupId::FIRST_VOLUME, BLOCKS),
    };
    let spec: GroupSpec = cluster.create_group(group, blocks, [1, 1, 3, 5][rng.pick(4)]);
    for node in spec.members.len()..REPLICAS {
        cluster.make_replica(node, &spec, member(node).replica).unwrap();
    }
    let load: Option<Workload> = (blocks > 0).then(|| {
        let mut load: Workload = Workload::new(spec.clone(), seed);
        // The number of copies follows the voters, which only the invariants keep track of.
        (load.liars, load.blocks_max) = (spec.members.len() / 2, 4);
        load.open(&mut cluster, REPLICAS);
        load
    });
    cluster.takes_notice = true;
    let mut walk: Walk = Walk {
        cluster,
        rng,
        group,
        load,
        agenda: BTreeSet::new(),
    };
    for _ in 0..ROUNDS {
        walk.act();
        walk.run_to(walk.cluster.now + ROUND);
    }
    walk.finish(&spec);
}

impl Walk {
    /// One of the nodes that claim to lead, and its members.
    fn some_leader(&mut self) -> Option<(usize, Membership)> {
        let leaders: Vec<usize> = self.cluster.claimants(self.group);
        let leader: usize = *leaders.get(self.rng.pick(leaders.len().max(1)))?;
        let members: &Membership = self.cluster.nodes[leader].core.as_ref()?.membership(self.group)?;
        Some((leader, members.clone()))
    }

    /// Asks for a request and for a change, whose refusal is of no concern.
    fn act(&mut self) {
        if let Some(load) = self.load.as_mut().filter(|load| load.clients[0].under_way() < 4) {
            load.submit_one(&mut self.cluster, 0);
        }
        let Some((leader, members)) = self.some_leader() else {
            return;
        };
        let group: GroupId = self.group;
        self.tell_gateway(&members);
        if self.load.is_none() {
            let data: Vec<u8> = vec![0, self.rng.draw().to_le_bytes()[0]];
            self.cluster.start_command(leader, commands::propose(data));
        }
        let all: Vec<Member> = members.all().copied().collect();
        let chosen: Member = all[self.rng.pick(all.len())];
        let next: usize = usize::try_from(members.replica_last.get()).unwrap();
        let change: MemberChange = match self.rng.below(10) {
            0..2 if next < REPLICAS && members.learners.len() < 2 => MemberChange::AddLearner(member(next)),
            2..5 if members.voters.len() < 5 => MemberChange::Promote(chosen.replica),
            5 => MemberChange::Remove(chosen.replica),
            6 => return self.cluster.ask_for_transfer(leader, group, chosen),
            _ => return,
        };
        self.cluster
            .start_command(leader, Command::ChangeMembers { group, change });
    }

    /// The control plane tells a gateway of the members, in case all that it knows are gone.
    fn tell_gateway(&mut self, members: &Membership) {
        let command: Command = Command::UpdateMembers {
            group: self.group,
            revision: members.revision,
            voters: members.voters.clone(),
        };
        self.cluster.start_command(REPLICAS, command);
    }

    fn run_to(&mut self, end: u64) {
        loop {
            let due_at: u64 = self.agenda.first().map_or(u64::MAX, |(at, ..)| *at);
            if self.cluster.next_at().is_some_and(|at| at < due_at && at <= end) {
                self.cluster.step();
                std::mem::take(&mut self.cluster.notices)
                    .iter()
                    .for_each(|notice| self.handle_notice(notice));
            } else if due_at > end {
                return self.cluster.advance_to(end);
            } else if let Some((at, node, due)) = self.agenda.pop_first() {
                self.cluster.advance_to(at);
                match due {
                    Due::Start => self.cluster.start(node),
                    Due::Crash { life, .. } if self.cluster.nodes[node].life != life => {}
                    Due::Crash { down, .. } => {
                        self.cluster.crash(node);
                        self.agenda.insert((at + down, node, Due::Start));
                    }
                }
            }
        }
    }

    fn handle_notice(&mut self, notice: &Notice) {
        match (notice, &mut self.load) {
            (&Notice::Replied { node, device, tag }, Some(load)) => load.on_reply(&mut self.cluster, node, device, tag),
            (&Notice::Changed { node, .. }, _) if self.rng.chance(STRUCK_PERCENT) => {
                let strike: Strike = Strike::draw(&mut self.rng);
                self.cluster.hang_disk(node, strike.stall, false);
                let (life, down): (u64, u64) = (self.cluster.nodes[node].life, strike.down);
                let crash = |after: u64| (self.cluster.now + after, node, Due::Crash { life, down });
                self.agenda.extend(strike.crash_after.map(crash));
            }
            (Notice::DiskFailed { node, why, .. }, _) => panic!("[disk] node {node} gives its disk up: {why}"),
            _ => {}
        }
    }

    /// Everything heals. All members must apply the same log, and a volume must have what its client was told.
    fn finish(mut self, spec: &GroupSpec) {
        self.cluster.takes_notice = false;
        for node in 0..REPLICAS {
            self.cluster.heal_disk(node);
            self.cluster.start_if_down(node);
        }
        self.cluster.await_recovery();
        let Some(members) = (0..200).find_map(|_| self.level_members()) else {
            panic!("[liveness] the members of a group that has changed its size do not level within 20 s");
        };
        self.tell_gateway(&members);
        if let Some(load) = &mut self.load {
            load.drain(&mut self.cluster, 20 * SECOND);
            load.verify_all(&mut self.cluster, 0);
            let members: Vec<Member> = members.all().copied().collect();
            self.cluster.quiesce(&GroupSpec { members, ..*spec });
        }
    }

    /// Waits a little. Returns the members if all have applied the whole log of their leader.
    fn level_members(&mut self) -> Option<Membership> {
        self.cluster.run(Duration::from_millis(100));
        let led: GroupStatus = self.cluster.status(self.cluster.leader(self.group)?, self.group);
        let is_level: bool = led.membership.all().all(|member| {
            let own: GroupStatus = self.cluster.status(self.cluster.number_of(member.disk), self.group);
            (own.term, own.applied) == (led.term, led.last)
        });
        is_level.then_some(led.membership)
    }
}
