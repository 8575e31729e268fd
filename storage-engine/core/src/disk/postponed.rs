//! Operations that are retried in the next turn, because they need evicted map leaves (`pager`).

use std::collections::VecDeque;

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_format::peer::{GatewayOp, PeerMessage};

use crate::disk::base::MapRead;
use crate::disk::{DiskContext, Origin};
use crate::event::{Command, CommandId};
use crate::map::{Maps, Missing};

/// At most this many operations are retried in a turn, oldest first. Their leaves stay in memory, so they make progress
/// while the others wait.
const ACTIVE_MAX: usize = 64;

/// An operation that waits for evicted map leaves.
#[derive(Debug)]
pub(crate) enum Postponed {
    Read(MapRead),
    Peer(DiskId, PeerMessage),
    /// The state transfer to this member.
    Stream(GroupId, ReplicaId),
    Request(Origin, GroupId, GatewayOp),
    Command(CommandId, Command),
}

/// Postponed operations, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct PostponedQueue {
    waiting: VecDeque<Postponed>,
    /// Operations whose leaves are not requested yet, each with the group and the leaves that it needs.
    fresh: Vec<(Postponed, GroupId, Missing)>,
}

impl PostponedQueue {
    /// Takes the operations to retry in this turn.
    pub(crate) fn take_active(&mut self) -> VecDeque<Postponed> {
        let rest = self.waiting.split_off(self.waiting.len().min(ACTIVE_MAX));
        std::mem::replace(&mut self.waiting, rest)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.fresh.len()
    }
}

impl DiskContext {
    /// Postpones an operation until these leaves of a group's map are loaded.
    pub(crate) fn postpone(&mut self, again: Postponed, group: GroupId, missing: Missing) {
        self.postponed.fresh.push((again, group, missing));
    }

    /// Requests the leaves that newly postponed operations need, and queues those operations. With `is_first` they were
    /// retried in this turn, and keep their place at the front.
    pub(crate) fn request_postponed(&mut self, maps: &dyn Maps, is_first: bool) {
        if self.postponed.fresh.is_empty() {
            return;
        }
        let mut waiting = VecDeque::new();
        for (again, number, missing) in std::mem::take(&mut self.postponed.fresh) {
            if let Some(map) = maps.map(number) {
                self.load(number, map, missing);
            }
            waiting.push_back(again);
        }
        if is_first {
            waiting.append(&mut self.postponed.waiting);
            self.postponed.waiting = waiting;
        } else {
            self.postponed.waiting.append(&mut waiting);
        }
    }
}
