//! Resolves and caches peers' host names. A name may have several addresses, and they may change at any time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_tls::{first_to_answer, resolve};
use tokio::time::timeout;

use crate::tasks::spawn_boxed;

/// How long a DNS answer is cached. Peers whose address has changed should be found within seconds.
const FRESH: Duration = Duration::from_secs(3);
/// Names that are not urgent are resolved this far apart on average, or a large cluster would flood its name servers.
const SPACING: Duration = Duration::from_millis(50);
/// How long names may take to be resolved.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The connect timeout when one of a name's several addresses is chosen.
const TRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves `HOST:PORT` to its sorted addresses; empty if the lookup fails.
pub(super) async fn all(address: &str) -> Vec<SocketAddr> {
    let mut found: Vec<SocketAddr> = match timeout(TIMEOUT, resolve(address)).await {
        Ok(Ok(found)) => found,
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    found.sort();
    found.dedup();
    found
}

struct Addresses {
    since: Instant,
    chosen: SocketAddr,
}

/// The address at which each peer is dialled.
#[derive(Default)]
pub(super) struct Resolver {
    /// The names to resolve, each with whether a change of its address is urgent.
    names: BTreeMap<String, bool>,
    answers: BTreeMap<String, Addresses>,
}

impl Resolver {
    /// Sets the addresses that are kept resolved, each with whether a change of it is urgent.
    pub(super) fn follow<'a>(&mut self, addresses: impl Iterator<Item = (&'a str, bool)>) {
        self.names.clear();
        for (name, is_urgent) in addresses.filter(|(name, _)| name.parse::<SocketAddr>().is_err()) {
            *self.names.entry(name.to_owned()).or_default() |= is_urgent;
        }
        self.answers.retain(|name, _| self.names.contains_key(name));
    }

    /// Whether any address is a name.
    pub(super) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    fn due(&self, now: Instant) -> Vec<String> {
        let rarely: Duration = FRESH.max(SPACING * u32::try_from(self.names.len()).unwrap_or(u32::MAX));
        let is_due = |(name, is_urgent): &(&String, &bool)| {
            self.answers
                .get(*name)
                .is_none_or(|answer| now - answer.since >= if **is_urgent { FRESH } else { rarely })
        };
        self.names.iter().filter(is_due).map(|(name, _)| name.clone()).collect()
    }

    /// Resolves the names that are due, in parallel. Returns whether any chosen address has changed.
    pub(super) async fn refresh(&mut self) -> bool {
        let mut has_changed = false;
        let asked: Vec<_> = self
            .due(Instant::now())
            .into_iter()
            .map(|name| {
                let current: Option<SocketAddr> = self.get(&name);
                spawn_boxed(async move {
                    let chosen: Option<SocketAddr> = choose(&all(&name).await, current).await;
                    (name, chosen)
                })
            })
            .collect();
        for task in asked {
            // A name that fails to resolve keeps its last address, since the peer may still be there.
            if let Ok((name, Some(chosen))) = task.await {
                let since = Instant::now();
                has_changed |= self
                    .answers
                    .insert(name, Addresses { since, chosen })
                    .is_none_or(|before| before.chosen != chosen);
            }
        }
        has_changed
    }

    /// The socket address for `address`: the literal, or the last result for its name.
    pub(super) fn get(&self, address: &str) -> Option<SocketAddr> {
        let known = || self.answers.get(address).map(|answer| answer.chosen);
        address.parse().ok().or_else(known)
    }
}

/// Chooses among a name's addresses. The current one gets a whole timeout to itself, since a change ends the links to
/// it. It also stays if no other answers.
async fn choose(all: &[SocketAddr], current: Option<SocketAddr>) -> Option<SocketAddr> {
    if all.len() <= 1 {
        return all.first().copied();
    }
    let current: Option<SocketAddr> = current.filter(|current| all.contains(current));
    for candidates in [current.as_slice(), all] {
        if let Ok(Ok((address, _))) = timeout(TRY_TIMEOUT, first_to_answer(candidates)).await {
            return Some(address);
        }
    }
    current.or_else(|| all.first().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_are_resolved_and_addresses_are_themselves() {
        let mut resolver = Resolver::default();
        resolver.follow(
            ["localhost:7", "127.0.0.9:8", "no-such-host.invalid:9"]
                .into_iter()
                .map(|name| (name, true)),
        );
        assert!(resolver.refresh().await);
        assert!(
            resolver
                .get("localhost:7")
                .is_some_and(|found| found.ip().is_loopback() && found.port() == 7)
        );
        assert_eq!(resolver.get("127.0.0.9:8"), "127.0.0.9:8".parse().ok());
        assert_eq!(resolver.get("no-such-host.invalid:9"), None);
    }

    #[tokio::test]
    async fn of_several_addresses_the_one_that_answers_is_chosen_and_kept() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let alive = listener.local_addr().unwrap();
        let dead = SocketAddr::new([127, 0, 0, 2].into(), alive.port());
        assert_eq!(choose(&[dead, alive], None).await, Some(alive));
        assert_eq!(choose(&[dead, alive], Some(dead)).await, Some(alive));
        drop(listener);
        assert_eq!(choose(&[dead, alive], Some(alive)).await, Some(alive));
        assert_eq!(choose(&[], Some(alive)).await, None);
    }

    #[test]
    fn of_a_thousand_names_only_urgent_ones_are_resolved_every_few_seconds() {
        let (mut resolver, since): (Resolver, Instant) = (Resolver::default(), Instant::now());
        let names: Vec<String> = (0..1000).map(|number| format!("n{number}:7")).collect();
        let others = names.iter().chain(&names).map(|name| (name.as_str(), false));
        resolver.follow([("n5:7", true)].into_iter().chain(others));
        for name in resolver.due(since) {
            resolver.answers.insert(
                name,
                Addresses {
                    since,
                    chosen: ([127, 0, 0, 1], 7).into(),
                },
            );
        }
        assert_eq!(resolver.due(since + FRESH), ["n5:7"]);
        assert_eq!(resolver.due(since + Duration::from_secs(50)).len(), 1000);
    }
}
