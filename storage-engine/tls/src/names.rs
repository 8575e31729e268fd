//! Resolves host names, and remembers for the whole process what each resolved to and which of its addresses last answered.
//!
//! The system's resolver blocks, for minutes if the name servers do not answer, and cannot be cancelled. So a lookup has a thread of its
//! own, for which neither a runtime nor the process's exit waits, and all who ask for one name meanwhile share it. A slow lookup is
//! answered with the name's previous addresses. An answer that the name does not exist is believed.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// How long a lookup may take before the previous addresses are used. It leaves time to connect within a second.
const SLOW: Duration = Duration::from_millis(300);
/// The most names that are remembered: several for each node of the largest cluster.
const NAMES_MAX: usize = 8192;

/// The result of a lookup, in a form that can be copied to all who wait for it.
type Answer = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    last_good: Option<SocketAddr>,
    /// The lookup that is running.
    lookup: Option<watch::Receiver<Option<Answer>>>,
}

fn names() -> MutexGuard<'static, BTreeMap<String, Name>> {
    static NAMES: Mutex<BTreeMap<String, Name>> = Mutex::new(BTreeMap::new());
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The addresses of `HOST:PORT`, in the resolver's order. The caller sets the timeout.
///
/// # Errors
/// The resolver's error.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    match name.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => resolve_by(name, |name: &str| name.to_socket_addrs().map(Iterator::collect)).await,
    }
}

async fn resolve_by(
    name: &str,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let (mut lookup, previous): (watch::Receiver<Option<Answer>>, Vec<SocketAddr>) = join_lookup(name, look_up)?;
    let answered = async {
        let answer: Option<Answer> = lookup.wait_for(Option::is_some).await.ok().and_then(|own| own.clone());
        match answer {
            Some(answer) => answer.map_err(|(kind, text)| io::Error::new(kind, text)),
            None => Err(io::Error::other("the lookup ended without an answer")),
        }
    };
    if previous.is_empty() {
        return answered.await;
    }
    timeout(SLOW, answered).await.unwrap_or(Ok(previous))
}

/// The name's running lookup, which is started if there is none, and its previous addresses.
fn join_lookup(
    name: &str,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<(watch::Receiver<Option<Answer>>, Vec<SocketAddr>)> {
    let mut all = names();
    if all.len() >= NAMES_MAX {
        all.retain(|_, known| known.lookup.is_some());
    }
    let known: &mut Name = all.entry(name.to_owned()).or_default();
    if let Some(lookup) = &known.lookup {
        return Ok((lookup.clone(), known.addresses.clone()));
    }
    let (sender, lookup) = watch::channel::<Option<Answer>>(None);
    let name: String = name.to_owned();
    let work = move || {
        let answer: Answer = look_up(&name).map_err(|error| (error.kind(), error.to_string()));
        if let Some(known) = names().get_mut(&name) {
            known.lookup = None;
            if let Ok(addresses) = &answer {
                known.addresses.clone_from(addresses);
            }
        }
        sender.send_replace(Some(answer));
    };
    std::thread::Builder::new().name("cairn-dns".to_owned()).spawn(work)?;
    known.lookup = Some(lookup.clone());
    Ok((lookup, known.addresses.clone()))
}

/// The address at which the name last accepted a connection.
pub(crate) fn last_good(name: &str) -> Option<SocketAddr> {
    names().get(name)?.last_good
}

pub(crate) fn note_good(name: &str, address: SocketAddr) {
    if let Some(known) = names().get_mut(name) {
        known.last_good = Some(address);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Gives a name these addresses for good, by a lookup that never ends, so that no name server is asked.
    pub(crate) fn define(name: &str, addresses: &[SocketAddr]) {
        let (sender, lookup) = watch::channel(Some(Ok(addresses.to_vec())));
        drop(sender);
        let known = Name {
            lookup: Some(lookup),
            ..Name::default()
        };
        names().insert(name.to_owned(), known);
    }

    #[tokio::test]
    async fn a_hung_lookup_takes_one_thread_and_hides_no_known_address() {
        let (name, addresses) = ("hung.invalid:7", vec![SocketAddr::from(([127, 0, 0, 1], 7))]);
        let answer = addresses.clone();
        assert_eq!(resolve_by(name, move |_| Ok(answer)).await.unwrap(), addresses);
        let (release, released) = mpsc::channel::<()>();
        let hangs = move |_: &str| released.recv().map(|()| Vec::new()).map_err(io::Error::other);
        assert_eq!(resolve_by(name, hangs).await.unwrap(), addresses);
        let second = resolve_by(name, |_| Err(io::Error::other("a second lookup was started")));
        assert_eq!(second.await.unwrap(), addresses);
        let other = resolve_by("other.invalid:7", |_| Err(io::ErrorKind::NotFound.into()));
        assert_eq!(other.await.unwrap_err().kind(), io::ErrorKind::NotFound);
        drop(release);
    }
}
