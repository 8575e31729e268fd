//! Caps the sessions of a protocol, and keeps one client from taking them all.
//!
//! Only a client that is admitted and opens a volume counts, so idle connections lock nobody out. A session is never displaced, so the
//! shares are enforced when one begins. An address may have a first session of each volume while any is free: a hypervisor needs many.
//! Its further sessions must leave some free, in proportion to their number. Clients of the Unix socket and of tunnels have no address,
//! and there each volume has such a share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use cairn_listener::descriptors::Claim;

/// The further sessions that a client may have for each free one. So one client gets four fifths of the cap.
const FURTHER_PER_FREE: usize = 4;

/// The sessions of one protocol, over all its listeners.
pub(super) struct Sessions {
    claim: Claim,
    /// Each session has one strong reference.
    open: Mutex<BTreeMap<User, Weak<()>>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct User {
    address: Option<IpAddr>,
    volume: String,
}

impl User {
    /// Snapshots, and exports with options, count as their volume.
    fn new(address: Option<IpAddr>, export: &str) -> Self {
        let volume: String = export.split([',', '@']).next().unwrap_or(export).to_owned();
        Self { address, volume }
    }

    fn shares_with(&self, other: &Self) -> bool {
        self.address == other.address && (self.address.is_some() || self.volume == other.volume)
    }
}

/// Why a session cannot begin.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Full {
    #[error("{0} connections are open already")]
    Cap(usize),
    #[error("this client has its share of the connections: the last {0} are kept for others")]
    Share(usize),
}

impl Sessions {
    pub(super) fn new(wanted: usize) -> Self {
        Self {
            claim: Claim::for_sessions(wanted),
            open: Mutex::default(),
        }
    }

    /// The cap, lowered to what the limit of open files allows.
    pub(super) fn cap(&self) -> usize {
        self.claim.granted()
    }

    /// Counts a new session until the result, which must not be cloned, is dropped.
    pub(super) fn begin(&self, address: Option<IpAddr>, export: &str) -> Result<Arc<()>, Full> {
        let (user, cap): (User, usize) = (User::new(address, export), self.cap());
        let mut open = self.lock();
        let free: usize = cap.saturating_sub(open.values().map(Weak::strong_count).sum());
        if free == 0 {
            return Err(Full::Cap(cap));
        }
        let own = open.iter().filter(|(other, _)| user.shares_with(other));
        let further: usize = own.map(|(_, count)| count.strong_count().saturating_sub(1)).sum();
        if open.contains_key(&user) && further >= free * FURTHER_PER_FREE {
            return Err(Full::Share(free));
        }
        Ok(count(&mut open, user))
    }

    /// Counts a session that the relay hands back. It is never refused, because its client has not been disconnected.
    pub(super) fn resume(&self, export: &str) -> Arc<()> {
        count(&mut self.lock(), User::new(None, export))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<User, Weak<()>>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, count| count.strong_count() > 0);
        open
    }
}

fn count(open: &mut BTreeMap<User, Weak<()>>, user: User) -> Arc<()> {
    let counted: Arc<()> = open.get(&user).and_then(Weak::upgrade).unwrap_or_default();
    open.insert(user, Arc::downgrade(&counted));
    counted
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The process's limit is divided among the claims of all tests, and this one is granted in any case.
    const CAP: usize = 4;

    #[test]
    fn the_cap_refuses_all_but_resumed_sessions_and_an_ended_one_is_free_again() {
        let sessions = Sessions::new(CAP);
        let mut open =
            Vec::from(["a", "a,access=read", "a@s", "b"].map(|export| sessions.begin(None, export).unwrap()));
        assert_eq!(sessions.begin(None, "c"), Err(Full::Cap(CAP)));
        open.push(sessions.resume("c"));
        open.truncate(CAP - 1);
        assert!(sessions.begin(None, "c").is_ok());
    }

    #[test]
    fn an_address_has_one_share_and_each_volume_of_the_socket_has_its_own() {
        let [one, other] = [1, 2].map(|host| Some(IpAddr::from([127, 0, 0, host])));
        let shares = |left, right, export| User::new(left, "a").shares_with(&User::new(right, export));
        assert!(shares(one, one, "b") && shares(None, None, "a@s") && shares(None, None, "a,access=read"));
        assert!(!shares(one, other, "a") && !shares(one, None, "a") && !shares(None, None, "b"));
    }
}
