//! Finds a volume's file server, or a node that becomes it.
//!
//! The last server is asked first, then the volume's holder, its leader and its other replicas. That list is refreshed in the
//! background, so a failover waits neither for this node's engine nor for its survey of a dead node. If none of their plugins runs, a node
//! without a replica serves. The list is also stored with the mount, for a process that resumes it while the engine is down.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::client::FILE_SERVER_PREFIX;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::peers::{Answer, Peer, Peers, Request, Stream};
use super::spec::Spec;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a node that has not accepted a connection is left out.
const SKIP: Duration = Duration::from_secs(4);
/// How many nodes without a replica are asked.
const OTHERS_MAX: usize = 3;

/// The error for a mount that is permanently fenced.
#[derive(Debug)]
pub(super) struct Fenced;

#[derive(Debug)]
pub(super) struct Route {
    peers: Arc<Peers>,
    spec: Spec,
    /// The mount's fence generation, which a file server checks before it serves the mount.
    pub(super) generation: u64,
    /// The file that stores the last file server, and the other preferred candidates.
    file: PathBuf,
    /// The last file server and the candidates. The lock is held during a search.
    known: Mutex<Known>,
    /// Why each node has failed in the current search.
    problems: watch::Sender<BTreeMap<String, String>>,
}

#[derive(Debug, Default)]
struct Known {
    server: Option<Peer>,
    candidates: Candidates,
    refresh: JoinSet<Result<Candidates, Status>>,
}

#[derive(Debug, Default)]
struct Candidates {
    preferred: Vec<Peer>,
    others: Vec<Peer>,
}

impl Route {
    pub(super) fn new(peers: Arc<Peers>, spec: Spec, generation: u64, file: PathBuf) -> Self {
        let mut known = Known::default();
        known.candidates.preferred = serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
        Self {
            peers,
            spec,
            generation,
            file,
            known: Mutex::new(known),
            problems: watch::Sender::default(),
        }
    }

    pub(super) fn is_searching(&self) -> bool {
        self.known.try_lock().is_err()
    }

    /// The error for a caller that cannot wait for a file server to be found. It lists each node's problem.
    pub(super) fn unavailable(&self) -> Status {
        let problems: String = self
            .problems
            .borrow()
            .iter()
            .flat_map(|(who, why)| ["; ", who, ": ", why])
            .collect();
        Status::unavailable(format!("volume {} has no file server yet{problems}", self.spec.volume))
    }

    fn note(&self, who: String, why: String) {
        if self.problems.borrow().get(&who) != Some(&why) {
            tracing::info!(volume = self.spec.volume, who, why, "looking for a file server");
            self.problems.send_modify(|problems| _ = problems.insert(who, why));
        }
    }

    /// The error for a caller whose mount is fenced.
    pub(super) fn fenced(&self) -> Status {
        Status::unavailable(format!("this node's mount of volume {} was fenced", self.spec.volume))
    }

    fn refresh(&self, known: &mut Known) {
        match known.refresh.try_join_next() {
            Some(Ok(Ok(candidates))) => known.candidates = candidates,
            Some(Ok(Err(status))) => self.note("the engine".to_owned(), status.message().to_owned()),
            _ => {}
        }
        if known.refresh.is_empty() {
            known
                .refresh
                .spawn(candidates(Arc::clone(&self.peers), self.spec.volume.clone()));
        }
    }

    /// Stores the server and the candidates. A failure is ignored: a restarted plugin's search then waits for the
    /// engine.
    fn store(&self, server: &Peer, candidates: &[Peer]) {
        let others = candidates.iter().filter(|other| other.name != server.name);
        let list: Vec<&Peer> = [server].into_iter().chain(others).collect();
        let _ = serde_json::to_vec(&list).map(|json| fs::write(&self.file, json));
    }

    /// Searches until a node serves the volume.
    pub(super) async fn connect(&self) -> Result<(Peer, Box<dyn Stream>), Fenced> {
        let (mut known, start) = (self.known.lock().await, Instant::now());
        let mut silent: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            self.refresh(&mut known);
            let (mut asked, mut refusing): (Vec<String>, Vec<Peer>) = Default::default();
            let preferred: Vec<Peer> = known
                .server
                .iter()
                .chain(&known.candidates.preferred)
                .cloned()
                .collect();
            let (first_other, others): (usize, Vec<Peer>) = (preferred.len(), known.candidates.others.clone());
            for (position, peer) in preferred.into_iter().chain(others).enumerate() {
                let who: String = format!("{} ({})", peer.name, self.peers.address(&peer));
                if position == first_other && refusing.len() < asked.len() {
                    break;
                }
                if asked.contains(&who) || silent.get(&who).is_some_and(|since| since.elapsed() < SKIP) {
                    continue;
                }
                asked.push(who.clone());
                let request: Request = Request::Serve {
                    spec: self.spec.clone(),
                    refusing: refusing.clone(),
                    generation: self.generation,
                };
                match self.peers.ask(&peer, &request).await {
                    Ok((Answer::Fenced, _)) => return Err(Fenced),
                    Ok((Answer::GaveUp(reason), _)) => {
                        refusing.push(peer);
                        self.note(who, reason);
                    }
                    Ok((_, stream)) => {
                        tracing::info!(
                            volume = self.spec.volume,
                            node = peer.name,
                            "connected to the file server"
                        );
                        self.problems.send_modify(BTreeMap::clear);
                        known.server = Some(peer.clone());
                        self.store(&peer, &known.candidates.preferred);
                        return Ok((peer, stream));
                    }
                    Err(error) => {
                        match error.kind() {
                            ErrorKind::TimedOut => _ = silent.insert(who.clone(), Instant::now()),
                            ErrorKind::ConnectionRefused => refusing.push(peer),
                            _ => {}
                        }
                        self.note(who, error.to_string());
                    }
                }
            }
            sleep((start.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Has the file server expand the filesystem, and returns the volume's size in bytes.
    pub(super) async fn expand(&self) -> Result<u64, Status> {
        let (server, _connection): (Peer, Box<dyn Stream>) = self.connect().await.map_err(|Fenced| self.fenced())?;
        let volume: String = self.spec.volume.clone();
        match self.peers.ask(&server, &Request::Expand { volume }).await {
            Ok((Answer::Expanded { size_bytes }, _)) => Ok(size_bytes),
            Ok((other, _)) => Err(Status::internal(format!("{} answered {other:?}", server.name))),
            Err(error) => Err(Status::unavailable(format!(
                "the file server on {}: {error}",
                server.name
            ))),
        }
    }
}

async fn candidates(peers: Arc<Peers>, volume: String) -> Result<Candidates, Status> {
    let (volume, nodes) = tokio::try_join!(peers.engines.volume(&volume), peers.all())?;
    let holder: &str = volume.attached_to.strip_prefix(FILE_SERVER_PREFIX).unwrap_or_default();
    let names = [holder, &volume.leader]
        .into_iter()
        .chain(volume.data_replicas().map(|replica| replica.node.as_str()));
    let preferred: Vec<Peer> = names
        .filter_map(|name| nodes.iter().find(|node| node.name == name).cloned())
        .collect();
    let is_other = |node: &Peer| node.is_engine_up && preferred.iter().all(|own| own.name != node.name);
    let others: Vec<Peer> = nodes.into_iter().filter(is_other).take(OTHERS_MAX).collect();
    Ok(Candidates { preferred, others })
}
