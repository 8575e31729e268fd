//! Decides which connection is closed when a listener is full.
//!
//! A connection is *unproven* until its first complete request that the protocol admits, and *proven* from then on. Each kind has its own
//! cap, so a client that only connects never displaces a proven connection. Over a cap, one connection of the same kind is closed:
//!
//! 1. if any have no request in progress, the longest idle of them, from the source that has the most connections;
//! 2. otherwise the newest of the source that has the most, which is the newcomer itself unless another source has more.
//!
//! So a source may use all free slots, and keeps only an equal share when others need theirs. Clients behind one address are not
//! refused because of each other's idle connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::descriptors::{self, Claim};
use crate::log_limit::RateLimit;

/// The cap on new connections of a listener to which every volume of a node may connect at once, as after a restart.
pub const BURST_MAX: usize = 1024;
/// Long enough for a prompt client, and short enough for a backlog of idle connections to pass in seconds.
pub(crate) const GRACE: Duration = Duration::from_millis(100);

/// The caps and deadlines of one listener. The caps are lowered to fit [the limit of open files](crate::descriptors).
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The listener's name in the log.
    pub name: &'static str,
    /// The cap on connections that have not made a request yet.
    pub unproven_max: usize,
    /// The cap on those that have. Zero for a listener that never calls [`Slot::busy`].
    pub proven_max: usize,
    /// How long a connection may stay unproven.
    pub first_request_timeout: Duration,
    /// How long a proven connection may be without a request. `None` if clients keep idle connections on purpose.
    pub idle_timeout: Option<Duration>,
    /// While a full listener's unproven connections are all younger than this, newcomers wait in the kernel's backlog. So the clients of
    /// a burst do not displace each other before they could make a request.
    pub grace: Duration,
}

impl Limits {
    /// The limits of a listener whose connections end, or are handed over, within `timeout`.
    pub const fn handshakes(name: &'static str, unproven_max: usize, timeout: Duration) -> Self {
        Self {
            name,
            unproven_max,
            proven_max: 0,
            first_request_timeout: timeout,
            idle_timeout: None,
            grace: GRACE,
        }
    }

    /// Adds proven connections, which may be idle for any time.
    #[must_use]
    pub const fn with_proven(self, proven_max: usize) -> Self {
        Self { proven_max, ..self }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Unproven { since: Instant },
    Idle { since: Instant },
    Busy { requests: usize },
    Closed,
}

/// One connection. Its task has the only receiver of `state`, and drops that after the socket.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    source: Option<IpAddr>,
    state: watch::Sender<State>,
}

impl Entry {
    fn state(&self) -> State {
        *self.state.borrow()
    }

    /// Waits until the connection's task has ended.
    pub(crate) async fn ended(&self) {
        self.state.closed().await;
    }
}

/// The connections of one kind, in the order of their arrival.
#[derive(Debug)]
struct Pool {
    claim: Claim,
    entries: Vec<Entry>,
}

impl Pool {
    fn new(cap: usize) -> Self {
        Self {
            claim: Claim::for_listener(cap),
            entries: Vec::new(),
        }
    }

    fn forget_ended(&mut self) {
        self.entries.retain(|entry| !entry.state.is_closed());
    }

    /// Adds a connection, and returns those that were closed for it.
    fn add(&mut self, entry: Entry) -> Vec<Entry> {
        self.forget_ended();
        self.entries.push(entry);
        let (cap, mut closed): (usize, Vec<Entry>) = (self.claim.granted(), Vec::new());
        while self.entries.len() > cap
            && let Some(index) = self.victim()
        {
            let victim: Entry = self.entries.remove(index);
            victim.state.send_replace(State::Closed);
            closed.push(victim);
        }
        closed
    }

    fn victim(&self) -> Option<usize> {
        let mut counts: BTreeMap<Option<IpAddr>, usize> = BTreeMap::new();
        for entry in &self.entries {
            *counts.entry(entry.source).or_default() += 1;
        }
        // Of equal keys the last wins, which is the newest.
        let chosen = self.entries.iter().enumerate().max_by_key(|(index, entry)| {
            let idle: Option<Reverse<(Instant, usize)>> = match entry.state() {
                State::Unproven { since } | State::Idle { since } => Some(Reverse((since, *index))),
                State::Busy { .. } | State::Closed => None,
            };
            (idle.is_some(), counts.get(&entry.source).copied(), idle)
        });
        chosen.map(|(index, _)| index)
    }
}

#[derive(Debug)]
struct Pools {
    unproven: Pool,
    proven: Pool,
}

/// The connections of one listener.
#[derive(Debug)]
pub(crate) struct Table {
    name: &'static str,
    /// Also locked while a connection becomes busy, so that none is closed for a state that it has left.
    pools: Mutex<Pools>,
    warnings: RateLimit,
}

impl Table {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            name: limits.name,
            pools: Mutex::new(Pools {
                unproven: Pool::new(limits.unproven_max),
                proven: Pool::new(limits.proven_max),
            }),
            warnings: RateLimit::default(),
        })
    }

    fn pools(&self) -> MutexGuard<'_, Pools> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the cap on unproven connections is reached, and all of them are younger than `age`.
    pub(crate) fn is_full_of_younger_than(&self, age: Duration) -> bool {
        let mut pools = self.pools();
        let pool: &mut Pool = &mut pools.unproven;
        pool.forget_ended();
        let oldest: Option<State> = pool.entries.first().map(Entry::state);
        matches!(oldest, Some(State::Unproven { since }) if since.elapsed() < age)
            && pool.entries.len() >= pool.claim.granted()
    }

    /// Adds a new connection. Returns its slot, the receiver for its task, and the connections that were closed for it.
    pub(crate) fn admit(self: &Arc<Self>, source: Option<IpAddr>) -> (Slot, watch::Receiver<State>, Vec<Entry>) {
        let (state, receiver) = watch::channel(State::Unproven { since: Instant::now() });
        let entry = Entry { source, state };
        let closed: Vec<Entry> = self.pools().unproven.add(entry.clone());
        self.warn_of(&closed);
        let table: Arc<Self> = Arc::clone(self);
        (Slot { table, entry }, receiver, closed)
    }

    fn warn_of(&self, closed: &[Entry]) {
        if let Some(victim) = closed.first()
            && let Some(suppressed) = self.warnings.allow()
        {
            let (open_files_max, open_files_wanted): (usize, usize) = (descriptors::limit(), descriptors::needed());
            tracing::warn!(
                listener = self.name,
                source = victim.source.map(tracing::field::display),
                open_files_max,
                open_files_wanted,
                suppressed,
                "too many connections: closed one"
            );
        }
    }
}

/// A connection's place at its listener.
#[derive(Clone, Debug)]
pub struct Slot {
    table: Arc<Table>,
    entry: Entry,
}

impl Slot {
    /// Marks a request as in progress until the result is dropped. The first call makes the connection proven, so it must not precede
    /// the client's authentication. If no slot can be freed for that, the connection is closed.
    pub fn busy(&self) -> Busy {
        let mut pools = self.table.pools();
        let mut was_unproven: bool = false;
        self.entry.state.send_modify(|state| {
            was_unproven = matches!(state, State::Unproven { .. });
            *state = match *state {
                State::Unproven { .. } | State::Idle { .. } => State::Busy { requests: 1 },
                State::Busy { requests } => State::Busy { requests: requests + 1 },
                State::Closed => State::Closed,
            };
        });
        if was_unproven {
            let is_other = |other: &Entry| !other.state.same_channel(&self.entry.state);
            pools.unproven.entries.retain(is_other);
            let closed: Vec<Entry> = pools.proven.add(self.entry.clone());
            drop(pools);
            self.table.warn_of(&closed);
        }
        Busy(self.entry.state.clone())
    }
}

/// A request in progress. No deadline applies to its connection meanwhile.
#[derive(Debug)]
#[must_use = "the request ends when it is dropped"]
pub struct Busy(watch::Sender<State>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.send_modify(|state| match *state {
            State::Busy { requests: 1 } => *state = State::Idle { since: Instant::now() },
            State::Busy { requests } => *state = State::Busy { requests: requests - 1 },
            State::Unproven { .. } | State::Idle { .. } | State::Closed => {}
        });
    }
}

/// Waits until a connection is displaced, or has missed a deadline.
pub(crate) async fn must_close(state: &mut watch::Receiver<State>, limits: Limits) {
    loop {
        let now: State = *state.borrow_and_update();
        let deadline: Option<Instant> = match now {
            State::Unproven { since } => Some(since + limits.first_request_timeout),
            State::Idle { since } => limits.idle_timeout.map(|timeout| since + timeout),
            State::Busy { .. } => None,
            State::Closed => return,
        };
        let has_changed: bool = match deadline {
            Some(deadline) => matches!(timeout_at(deadline, state.changed()).await, Ok(Ok(()))),
            None => state.changed().await.is_ok(),
        };
        if !has_changed {
            return;
        }
    }
}
