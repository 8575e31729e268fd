//! Ticks the groups that are awake, and wakes hibernating ones when a disk's condition changes (`group::hibernation`).

use std::collections::BTreeSet;
use std::ops::Bound;

use cairn_api::ids::{DiskId, GroupId};
use cairn_format::peer::Notice;

use super::Running;
use crate::gateway::Gateway;
use crate::group::Group;

/// Unattached volumes that are woken per tick, so that their elections do not delay those of volumes in use. A request never waits
/// for this.
const WAKES_PER_TICK: usize = 64;

#[derive(Default)]
pub(super) struct Reviews {
    /// As of the last tick: whether this disk sheds leadership, and whether it is nearly full.
    own: [bool; 2],
    /// Groups that wait for their turn to wake.
    due: BTreeSet<GroupId>,
}

impl Running {
    pub(super) fn tick_groups(&mut self) {
        self.context.beats.tick();
        let mut done: Bound<GroupId> = Bound::Unbounded;
        let mut clones: Vec<GroupId> = Vec::new();
        // A run of consecutive awake groups needs only one search of the map.
        while let Some(&first) = self.context.beats.awake().range((done, Bound::Unbounded)).next() {
            done = Bound::Excluded(first);
            let awake = self.groups.range_mut(first..);
            for (&number, group) in awake.take_while(|(_, group)| !group.is_hibernating()) {
                done = Bound::Excluded(number);
                group.hibernate_if_idle(&mut self.context, || {
                    self.gateways.get(&number).map(Gateway::request_last)
                });
                if !group.is_hibernating() {
                    group.tick(&mut self.context);
                }
                if !group.is_quiet() {
                    self.dirty.insert(number);
                }
                if group.map().base().is_some() {
                    clones.push(number);
                }
            }
        }
        clones.into_iter().for_each(|number| self.review_base(number));
        self.context.send_beats();
        self.review();
    }

    fn review_base(&mut self, number: GroupId) {
        let clone: Option<&Group> = self.groups.get(&number);
        let is_set_aside: bool = clone.is_some_and(|own| own.finds_base_set_aside(&self.groups));
        if let Some(clone) = self.groups.get_mut(&number) {
            clone.note_base(is_set_aside);
        }
    }

    fn review(&mut self) {
        let mut numbers: Vec<GroupId> = self.context.take_groups_to_review();
        let own: [bool; 2] = [self.context.sheds_leadership(), self.context.is_about_to_fill()];
        if std::mem::replace(&mut self.reviews.own, own) != own {
            numbers = self.groups.keys().copied().collect();
        }
        for number in numbers {
            self.context.beats.note_change(number);
            match self
                .groups
                .get(&number)
                .filter(|group| group.must_wake(&self.context))
                .map(|group| !group.attachment.holder().is_nobody())
            {
                Some(true) => self.for_peer(number, Group::wake),
                Some(false) => _ = self.reviews.due.insert(number),
                None => _ = self.reviews.due.remove(&number),
            }
        }
        let mut left: usize = WAKES_PER_TICK;
        while left > 0
            && let Some(number) = self.reviews.due.pop_first()
        {
            if self
                .groups
                .get(&number)
                .is_some_and(|group| group.must_wake(&self.context))
            {
                self.for_peer(number, Group::wake);
                left -= 1;
            }
        }
    }

    pub(super) fn take_notice(&mut self, from: DiskId, session: u64, notice: Notice) {
        self.context.note_session(from, session);
        self.dirty.insert(notice.group);
        let agrees: bool = self
            .groups
            .get_mut(&notice.group)
            .is_some_and(|group| group.take_notice(&mut self.context, from, notice));
        if notice.last.is_some() && !agrees {
            self.context.send_notice(
                from,
                Notice {
                    from: notice.to,
                    to: notice.from,
                    last: None,
                    ..notice
                },
            );
        }
    }
}
