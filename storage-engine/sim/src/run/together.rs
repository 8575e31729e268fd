//! The group snapshot workload: takes crash-consistent snapshots of several volumes under faults, as an engine does.
//!
//! The coordinator has the leaders quiesce writes (a *hold*), and requests the snapshots once all have confirmed. **Each** snapshot must
//! show its volume's state at that instant, which is stronger than mutual consistency. It contains every write acknowledged before, and
//! none that began later, however late it is taken. The snapshots are then kept, read and deleted like others ([`super::snapshots`]).
//!
//! If any step fails, the whole attempt is aborted, and its snapshots are deleted whether or not they were created.

use cairn_api::ids::SnapshotId;
use cairn_core::event::{BARRIER_TIME_MAX, BarrierRequest, BarrierStep, Command};
use cairn_history::register::{Cut, OpId};

use crate::cluster::{MILLISECOND, SECOND};

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::GivenCommand;

/// One volume of an attempt.
struct Member {
    volume: usize,
    snapshot: SnapshotId,
    /// Who seemed to lead it.
    leader: usize,
    asked: Option<GivenCommand>,
    /// Its state at the instant.
    cut: Option<Cut>,
}

struct Attempt {
    token: u64,
    members: Vec<Member>,
    /// All hold: so many have been asked for their snapshots, the next one is at this time.
    taking: Option<(usize, u64)>,
}

/// Whoever coordinates.
#[derive(Default)]
pub(super) struct Together {
    token_last: u64,
    attempt: Option<Attempt>,
}

impl ScenarioRun<'_> {
    /// Takes whatever the coordinator does a step further.
    pub(super) fn together(&mut self) {
        match self.together.attempt.take() {
            Some(attempt) => self.together.attempt = self.go_on_together(attempt),
            None if self.is_healing => return,
            None => self.together.attempt = self.begin_attempt(),
        }
        let is_idle = self.together.attempt.is_none();
        let pause = if is_idle { 3 * SECOND } else { 5 * MILLISECOND };
        let at = self.cluster.now + self.rng.between(1, pause);
        self.agenda.plan(at, Act::Together);
    }

    /// Asks whoever seems to lead each volume to hold its writes.
    fn begin_attempt(&mut self) -> Option<Attempt> {
        let mut chosen = Vec::new();
        for volume in 0..self.volumes.len() {
            if self.volumes[volume].snapshots.can_take_another()
                && self.is_in_use(volume)
                && let Some(leader) = self.some_leader(self.group_of(volume))
                && let Some(snapshot) = self.next_snapshot(volume)
            {
                chosen.push((volume, leader, snapshot));
            }
        }
        if chosen.len() < 2 {
            return None;
        }
        self.together.token_last += 1;
        let mut attempt = Attempt {
            token: self.together.token_last,
            members: Vec::new(),
            taking: None,
        };
        for (volume, leader, snapshot) in chosen {
            self.volumes[volume].snapshots.begin_together();
            let mut member = Member {
                volume,
                snapshot,
                leader,
                asked: None,
                cut: None,
            };
            self.ask_member(attempt.token, &mut member, BarrierStep::Begin);
            attempt.members.push(member);
        }
        Some(attempt)
    }

    fn ask_member(&mut self, token: u64, member: &mut Member, step: BarrierStep) {
        let request = BarrierRequest {
            group: self.group_of(member.volume),
            token,
            step,
        };
        member.asked = Some(self.ask_node(member.leader, Command::WriteBarrier(request)));
    }

    /// Takes the answer to what a member was asked for; false if it is a refusal, or none comes.
    fn is_well(&mut self, member: &mut Member) -> bool {
        let was_asked = member.asked.is_some();
        match self.take_answer(&mut member.asked, BARRIER_TIME_MAX) {
            Some(answer) => answer.is_ok(),
            None => was_asked == member.asked.is_some(),
        }
    }

    fn go_on_together(&mut self, mut attempt: Attempt) -> Option<Attempt> {
        if self.rng.below(400) == 0 {
            // Coordinators die: nobody ends what is held.
            return self.abandon(attempt);
        }
        let mut are_well = true;
        for member in &mut attempt.members {
            are_well &= self.is_well(member);
        }
        if !are_well {
            for member in &mut attempt.members {
                self.ask_member(attempt.token, member, BarrierStep::End);
            }
            return self.abandon(attempt);
        }
        let now = self.cluster.now;
        let is_done = attempt.members.iter().all(|member| member.asked.is_none());
        match attempt.taking {
            None if is_done => {
                for member in &mut attempt.members {
                    member.cut = Some(self.state_now(member.volume));
                }
                attempt.taking = Some((0, now + self.until_next()));
            }
            Some((count, next_at)) if count < attempt.members.len() && next_at <= now => {
                let member = &mut attempt.members[count];
                self.ask_member(attempt.token, member, BarrierStep::Take(member.snapshot));
                attempt.taking = Some((count + 1, now + self.until_next()));
            }
            Some((count, _)) if count == attempt.members.len() && is_done => {
                self.note("group snapshots", attempt.token);
                for member in attempt.members {
                    self.volumes[member.volume]
                        .snapshots
                        .end_together(member.snapshot, member.cut);
                }
                return None;
            }
            _ => {}
        }
        Some(attempt)
    }

    /// Mostly short, as between requests that are sent at the same time; sometimes as long as a hold lasts.
    fn until_next(&mut self) -> u64 {
        let rng = &mut self.rng;
        let scale = [1, 1, 10, 100, 400][rng.pick(5)];
        rng.below(5 * MILLISECOND * scale)
    }

    /// What a volume holds now, as far as it is known.
    fn state_now(&mut self, volume: usize) -> Cut {
        let cut: OpId = self.begin_cut(volume);
        self.end_cut(volume, cut)
    }

    fn abandon(&mut self, attempt: Attempt) -> Option<Attempt> {
        for member in attempt.members {
            self.volumes[member.volume]
                .snapshots
                .end_together(member.snapshot, None);
        }
        None
    }
}
