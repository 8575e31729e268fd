//! A run's event queue: faults, their ends, and the next actions of clients and the control plane.

use std::collections::BTreeMap;

use cairn_core::event::DeviceId;

use crate::scenario::Direction;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Act {
    /// The fault at this place of the scenario.
    Fault(usize),
    /// A client asks for something.
    Submit {
        volume: usize,
        slot: usize,
        opening: u64,
    },
    /// A client that lost its device opens the volume again.
    Reopen {
        volume: usize,
        slot: usize,
    },
    /// A client that was left behind asks for something, too.
    Stray {
        volume: usize,
        device: DeviceId,
    },
    /// A client that was left behind by its user is closed.
    CloseStray {
        volume: usize,
        device: DeviceId,
    },
    CheckBounds,
    /// A node that is down starts.
    Start(usize),
    /// A node loses power, if it is still in this life.
    Crash {
        node: usize,
        life: u64,
        down: u64,
    },
    /// The same, and its disk keeps to itself what was in flight until the node serves again.
    CrashWithLateWrites {
        node: usize,
        life: u64,
        down: u64,
    },
    /// A node is cut off from all others, one way or both, for so long.
    Isolate {
        node: usize,
        direction: Direction,
        cut: u64,
    },
    /// Everything that the others send to a node takes so long.
    Delay {
        node: usize,
        by: u64,
    },
    /// The first user of a volume goes on elsewhere, if it is on this node.
    Away {
        volume: usize,
        node: usize,
    },
    /// The connection from a node to another breaks.
    BreakLink(usize, usize),
    /// A node that was paused goes on.
    Resume(usize),
    /// One fault less cuts this direction.
    Join(usize, usize),
    Unclog(usize, usize),
    FastDisk(usize),
    Readable(usize),
    ClockRate(usize, i64),
    /// A replica of a volume that is lost gets a successor.
    Replace {
        volume: usize,
        node: usize,
    },
    /// The control plane looks how far the replacement of a replica is.
    Administer(usize),
    /// The control plane looks after a volume's snapshots.
    Snapshots(usize),
    /// Snapshots of several volumes are made at one instant.
    Together,
    /// A volume's clone is made and flattened.
    Clones(usize),
    /// A worker restores a volume from its backup.
    Restore(usize),
    /// The engines ask their cores for their state, and then act on it.
    Inspect,
    Tick,
    /// What follows the start of the revert at this place of the scenario.
    Sequel(usize),
    /// The control plane looks whether a volume has grown.
    Grow(usize),
    /// The meta group's log is cut, or a member replaced, one step further.
    KeepMeta,
    /// Somebody asks for a command of the meta group.
    Propose,
    /// A volume's clients ask for what they usually ask for.
    Calm(usize),
}

impl Act {
    /// Whether it ends a fault, or is one: what does not happen any more when all heals or stays.
    const fn is_fault(self) -> bool {
        !matches!(
            self,
            Self::Submit { .. }
                | Self::Reopen { .. }
                | Self::Stray { .. }
                | Self::CloseStray { .. }
                | Self::CheckBounds
                | Self::Replace { .. }
                | Self::Administer(_)
                | Self::Snapshots(_)
                | Self::Together
                | Self::Clones(_)
                | Self::Restore(_)
                | Self::Inspect
                | Self::Tick
                | Self::Grow(_)
                | Self::Calm(_)
                | Self::Propose
        )
    }
}

#[derive(Default)]
pub(super) struct Agenda {
    /// By their times, and then in the order of their planning.
    acts: BTreeMap<(u64, u64), Act>,
    last: u64,
}

impl Agenda {
    pub(super) fn plan(&mut self, at: u64, act: Act) {
        self.last += 1;
        self.acts.insert((at, self.last), act);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        self.acts.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn pop(&mut self) -> Option<Act> {
        self.acts.pop_first().map(|(_, act)| act)
    }

    /// Takes off every fault and every end of one.
    pub(super) fn drop_faults(&mut self) {
        self.acts.retain(|_, act| !act.is_fault());
    }
}
