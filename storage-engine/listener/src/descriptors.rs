//! Divides the process's file descriptors, so that no listener can use up those of another, of sessions, or of files.
//!
//! Every cap on connections is a [`Claim`]. Sessions that have left their listener get up to half of the limit. Listeners share half of
//! the rest: small claims are granted in full, and large ones equally. What remains is for files and for links between engines.
//!
//! The limit is read whenever a cap is applied, because it can be changed from outside while the process runs.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// What a claim is granted under any limit, so that its listener still works.
const GRANTED_MIN: usize = 4;

/// The claims of this process, in ascending order.
static CLAIMS: Mutex<Vec<(usize, Purpose)>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Purpose {
    Listener,
    Sessions,
}

/// A cap on connections, which counts in the budget until it is dropped.
#[derive(Debug)]
pub struct Claim {
    wanted: usize,
    purpose: Purpose,
}

impl Claim {
    /// A cap on connections that are handed over after their handshake.
    pub fn for_sessions(wanted: usize) -> Self {
        Self::new(wanted, Purpose::Sessions)
    }

    pub(crate) fn for_listener(wanted: usize) -> Self {
        Self::new(wanted, Purpose::Listener)
    }

    fn new(wanted: usize, purpose: Purpose) -> Self {
        let mut all = claims();
        all.push((wanted, purpose));
        all.sort_unstable();
        Self { wanted, purpose }
    }

    /// The cap, lowered to what the process's limit allows.
    pub fn granted(&self) -> usize {
        self.wanted.min(ceiling(&claims(), self.purpose, limit()))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut all = claims();
        if let Ok(index) = all.binary_search(&(self.wanted, self.purpose)) {
            all.remove(index);
        }
    }
}

fn claims() -> MutexGuard<'static, Vec<(usize, Purpose)>> {
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wanted_for(claims: &[(usize, Purpose)], purpose: Purpose) -> Vec<usize> {
    let own = claims.iter().filter(|claim| claim.1 == purpose);
    own.map(|claim| claim.0).collect()
}

/// The most that one claim for `purpose` is granted.
fn ceiling(claims: &[(usize, Purpose)], purpose: Purpose, limit: usize) -> usize {
    let sessions: usize = wanted_for(claims, Purpose::Sessions).iter().sum();
    let mut available: usize = match purpose {
        Purpose::Sessions => limit / 2,
        Purpose::Listener => (limit - sessions.min(limit / 2)) / 2,
    };
    let ascending: Vec<usize> = wanted_for(claims, purpose);
    for (index, wanted) in ascending.iter().enumerate() {
        let equal_share: usize = available / (ascending.len() - index);
        if *wanted > equal_share {
            return equal_share.max(GRANTED_MIN);
        }
        available -= wanted;
    }
    usize::MAX
}

/// The lowest limit under which all claims of this process are granted in full.
pub(crate) fn needed() -> usize {
    needed_by(&claims())
}

fn needed_by(claims: &[(usize, Purpose)]) -> usize {
    let sum = |purpose: Purpose| -> usize { wanted_for(claims, purpose).iter().sum() };
    sum(Purpose::Sessions) + sum(Purpose::Sessions).max(2 * sum(Purpose::Listener))
}

/// The process's limit of open files.
#[cfg(unix)]
pub(crate) fn limit() -> usize {
    let soft: Option<u64> = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    soft.and_then(|soft| usize::try_from(soft).ok()).unwrap_or(usize::MAX)
}

#[cfg(not(unix))]
pub(crate) const fn limit() -> usize {
    usize::MAX
}

/// Raises the limit of open files to the hard limit. Services and containers get 1,024 by default.
#[cfg(unix)]
pub fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let mut limit: Rlimit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caps_fit_every_limit_and_are_whole_from_the_needed_one_on() {
        let mut claims = [0, 16, 128, 256, 1024, 1024, 4096]
            .map(|wanted| (wanted, Purpose::Listener))
            .to_vec();
        claims.push((1024, Purpose::Sessions));
        claims.sort_unstable();
        let all: usize = claims.iter().map(|claim| claim.0).sum();
        for limit in 256..20_000 {
            let granted = |&(wanted, purpose): &(usize, Purpose)| wanted.min(ceiling(&claims, purpose, limit));
            let sum: usize = claims.iter().map(granted).sum();
            assert!(sum <= limit - limit / 4, "{sum} of {limit}");
            assert_eq!(sum == all, limit >= needed_by(&claims), "{limit}");
            assert!(claims.iter().all(|claim| granted(claim) >= claim.0.min(limit / 32)));
        }
    }
}
