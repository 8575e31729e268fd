//! Peer discovery: tells every disk's thread where the other disks' cores listen.
//!
//! Addresses come from the catalogue. If so many nodes have changed address that the meta group has no leader, the catalogue cannot be
//! updated. Engines then ask each other directly, and an address learned that way overrides the catalogue until that node's address changes
//! there. Dropping the override as soon as a leader is elected would be too early: the leader has not recorded the new addresses yet, so
//! all engines would return to the old ones and lose the leader again. It is checked once a minute, because the node may have
//! returned to its recorded address, and then the catalogue never changes.
//!
//! No leader is elected before the disks have these addresses. So this is a task of its own, which never waits for a leader or for
//! another engine: after an outage, each such wait lasts until its timeout.
//!
//! In a large cluster, only disks that share a group stay connected, so that an election never waits for a handshake. Other links
//! are dialled on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::NodeInfo;
use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_catalogue::{Catalogue, NodeRecord, VolumeKey};
use cairn_reactor::Dialling;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::registration::is_registered;
use super::resolve::{self, Resolver};
use crate::access::links_to;
use crate::peers::quorum;
use crate::peers::route;
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The pause between two passes while nothing changes, and the shortest between two searches.
const PERIOD: Duration = Duration::from_secs(1);
/// The time without a meta leader after which engines are asked where they listen: longer than an election takes.
const SEARCH_AFTER: Duration = Duration::from_secs(2);
/// How many engines a non-member of the meta group asks per search. If all asked all, a large cluster could not elect a
/// leader.
const ASKED_MAX: usize = 8;
const ON_DEMAND: Dialling = Dialling::OnDemand(Duration::from_secs(300));
/// How long an address that a node has reported directly is used before it is checked again. This matters only without
/// a meta leader: otherwise a node's changed address reaches the catalogue much sooner.
const RECHECK_PAUSE: Duration = Duration::from_secs(60);

/// A data address that a node has reported directly, and that overrides the catalogue.
#[derive(Debug)]
struct Heard {
    address: String,
    /// The catalogue's address at that time. Once the catalogue has another, that one is newer.
    instead_of: String,
}

/// Where a disk's core is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Peer {
    address: String,
    /// The name of the disk's node, which its certificate must have.
    node: String,
}

/// The inputs of a pass. While they stay the same, only a changed DNS answer can change an address.
struct Inputs {
    catalogue: Arc<Catalogue>,
    /// For each online local disk: the disks that it shares a Raft group with.
    partners: BTreeMap<DiskId, BTreeSet<DiskId>>,
    /// The peers in use, whose names are resolved often.
    linked: BTreeSet<DiskId>,
}

/// What an engine knows of the meta group, and of its own place in it.
#[derive(Clone, Copy, Debug)]
struct Outlook {
    has_leader: bool,
    is_member: bool,
    /// Whether this engine's copy of the catalogue has its current addresses.
    is_registered: bool,
}

/// Which engines to ask for their data addresses.
#[derive(PartialEq, Eq, Debug)]
enum Search {
    Everywhere,
    /// The engines at these control addresses.
    At(Vec<String>),
}

/// A peer's address, its node, and when it is dialled.
type Told = (SocketAddr, String, Dialling);

/// The peers' addresses, and what the disks' threads know of them.
#[derive(Default)]
struct PeerBook {
    /// For each local disk: the settings of each peer, as last sent to its thread.
    told: BTreeMap<DiskId, BTreeMap<DiskId, Told>>,
    /// The inputs of the last pass, if the threads accepted all of its updates.
    published: Option<Inputs>,
    heard: BTreeMap<NodeId, Heard>,
    /// When engines were last asked for their addresses.
    asked_at: Option<Instant>,
    leaderless_since: Option<Instant>,
    resolver: Resolver,
}

/// The disks that share a volume or the meta group with `disk`.
fn partners(catalogue: &Catalogue, disk: DiskId) -> BTreeSet<DiskId> {
    let meta: BTreeSet<DiskId> = catalogue
        .group(GroupId::META)
        .iter()
        .flat_map(|group| group.all())
        .map(|member| member.disk)
        .collect();
    let of_volumes = catalogue
        .volumes
        .totals()
        .get(&disk)
        .into_iter()
        .flat_map(|load| load.partners.keys());
    of_volumes
        .chain(meta.iter().filter(|_| meta.contains(&disk)))
        .copied()
        .chain(donor_partners(catalogue, disk))
        .collect()
}

/// The disks with former replicas of a disk's volumes, and those with the members of its own former replicas: they may supply blocks.
fn donor_partners(catalogue: &Catalogue, disk: DiskId) -> Vec<DiskId> {
    let mut found: Vec<DiskId> = Vec::new();
    for volume in catalogue.volumes.with(VolumeKey::WithRemoved) {
        let members = volume.replicas.iter().map(|replica| replica.disk);
        let donors = volume.member_changes.removed.iter().map(|member| member.disk);
        if donors.clone().any(|donor| donor == disk) {
            found.extend(members);
        } else if members.clone().any(|member| member == disk) {
            found.extend(donors.filter(|donor| !catalogue.is_lost_or_replaced(*donor)));
        }
    }
    found
}

impl PeerBook {
    /// Every disk of the cluster with the address of its node's data listener.
    fn peers(&mut self, catalogue: &Catalogue) -> BTreeMap<DiskId, Peer> {
        let nodes = &catalogue.nodes;
        self.heard.retain(|node, heard| {
            nodes
                .get(node)
                .is_some_and(|record| record.data_address == heard.instead_of)
        });
        let mut peers = BTreeMap::new();
        for node in nodes.values() {
            let heard = self.heard.get(&node.id).map(|heard| &heard.address);
            let peer = Peer {
                address: heard.unwrap_or(&node.data_address).clone(),
                node: node.name.clone(),
            };
            peers.extend(node.disks.iter().map(|disk| (disk.id, peer.clone())));
        }
        peers
    }

    /// Sends the changed peer addresses to each online disk's thread.
    async fn publish(&mut self, engine: &Engine) {
        let (catalogue, serving) = (engine.meta.view(), engine.disks.serving());
        let now = Inputs {
            partners: serving
                .iter()
                .map(|(disk, _)| (*disk, partners(&catalogue, *disk)))
                .collect(),
            linked: serving
                .iter()
                .filter(|_| self.resolver.has_names())
                .flat_map(|(_, thread)| thread.linked_peers())
                .collect(),
            catalogue,
        };
        let is_same: bool = self.published.take().is_some_and(|last| {
            last.catalogue.nodes == now.catalogue.nodes && last.partners == now.partners && last.linked == now.linked
        });
        if is_same && !self.resolver.refresh().await {
            self.published = Some(now);
            return;
        }
        let peers: BTreeMap<DiskId, Peer> = self.peers(&now.catalogue);
        if !is_same {
            self.resolver.follow(
                peers
                    .iter()
                    .map(|(disk, peer)| (peer.address.as_str(), now.linked.contains(disk))),
            );
            // Known addresses do not wait for a name server.
            self.tell(engine, &now, &peers);
            self.resolver.refresh().await;
        }
        self.published = self.tell(engine, &now, &peers).then_some(now);
    }

    /// Sends the changes to the threads, and returns whether they accepted all of them.
    fn tell(&mut self, engine: &Engine, now: &Inputs, peers: &BTreeMap<DiskId, Peer>) -> bool {
        let mut is_complete = true;
        self.told.retain(|local, _| now.partners.contains_key(local));
        for (&local, partners) in &now.partners {
            let Some(thread) = engine.disks.thread_of(local) else {
                return false;
            };
            let known: &mut BTreeMap<DiskId, Told> = self.told.entry(local).or_default();
            known.retain(|disk, (address, node, _)| {
                if peers.contains_key(disk) {
                    return true;
                }
                let is_told: bool = thread.set_peer(*disk, *address, links_to(engine, node, *address), Dialling::Never);
                is_complete &= is_told;
                !is_told
            });
            for (disk, peer) in peers.iter().filter(|(disk, _)| **disk != local) {
                let Some(address) = self.resolver.get(&peer.address) else {
                    continue;
                };
                let dialling: Dialling = if !quorum::is_large(&now.catalogue) || partners.contains(disk) {
                    Dialling::Always
                } else {
                    ON_DEMAND
                };
                let told: Told = (address, peer.node.clone(), dialling);
                if known.get(disk) == Some(&told) {
                    continue;
                }
                if thread.set_peer(*disk, address, links_to(engine, &peer.node, address), dialling) {
                    tracing::debug!(%local, peer = %disk, %address, "a peer's address");
                    known.insert(*disk, told);
                } else {
                    is_complete = false;
                }
            }
        }
        is_complete
    }

    /// The recorded control addresses of the nodes whose overrides are due to be checked.
    fn overdue(&self, catalogue: &Catalogue, now: Instant) -> Vec<String> {
        let is_due: bool = self.asked_at.is_some_and(|at| now.duration_since(at) >= RECHECK_PAUSE);
        self.heard
            .keys()
            .filter(|_| is_due)
            .filter_map(|node| Some(catalogue.nodes.get(node)?.control_address.clone()))
            .collect()
    }

    /// Records the data address that a node has reported. If it is the catalogue's, the override is dropped.
    fn hear(&mut self, node: &NodeRecord, address: String) {
        let before: Option<String> = self.heard.remove(&node.id).map(|heard| heard.address);
        if *before.as_ref().unwrap_or(&node.data_address) != address {
            self.published = None;
        }
        if address != node.data_address {
            self.heard.insert(
                node.id,
                Heard {
                    address,
                    instead_of: node.data_address.clone(),
                },
            );
        }
    }

    /// Records the data address in an engine's answer, if the engine is of this cluster.
    fn take_answer(&mut self, engine: &Engine, info: NodeInfo) {
        let view: Arc<Catalogue> = engine.meta.view();
        let node: Option<&NodeRecord> = info.node_id.parse().ok().and_then(|node: NodeId| view.nodes.get(&node));
        if let Some(node) = node.filter(|_| info.cluster_id.parse().ok() == engine.cluster()) {
            self.hear(node, info.data_address);
        }
    }

    /// The search that is due: of all engines while the meta group has no leader, else of those with overrides.
    fn due(&mut self, catalogue: &Catalogue, own: Outlook, now: Instant) -> Option<Search> {
        // A member whose address has changed may hear a leader whose address has too. It cannot reply, so it never gets
        // the entry with the new address.
        let may_be_cut_off: bool = own.is_member && !own.is_registered;
        let search: Option<Search> = if own.has_leader && !may_be_cut_off {
            self.leaderless_since = None;
            let addresses: Vec<String> = self.overdue(catalogue, now);
            (!addresses.is_empty()).then_some(Search::At(addresses))
        } else {
            // An engine whose own address has changed searches at once, since those of others may have too.
            let is_needed: bool = now - *self.leaderless_since.get_or_insert(now) >= SEARCH_AFTER || !own.is_registered;
            (is_needed && self.asked_at.is_none_or(|at| now - at >= PERIOD)).then_some(Search::Everywhere)
        };
        search.inspect(|_| self.asked_at = Some(now))
    }

    /// Begins to ask engines where they listen, if that is due.
    fn search(&mut self, engine: &Arc<Engine>) -> Option<JoinHandle<Vec<NodeInfo>>> {
        let own = Outlook {
            has_leader: engine.meta.has_leader(),
            is_member: engine.meta.is_member(),
            is_registered: is_registered(engine),
        };
        Some(match self.due(&engine.meta.view(), own, Instant::now())? {
            Search::Everywhere => spawn_boxed(ask_around(Arc::clone(engine))),
            Search::At(addresses) => spawn_boxed(ask(Arc::clone(engine), addresses)),
        })
    }
}

/// Runs until the engine drains.
pub(super) async fn run(engine: &Arc<Engine>) {
    let mut view: watch::Receiver<Arc<Catalogue>> = engine.meta.watch_view();
    let mut book = PeerBook::default();
    let mut search: Option<JoinHandle<Vec<NodeInfo>>> = None;
    while !engine.signals.is_draining() {
        if engine.cluster().is_some() {
            search = search.or_else(|| book.search(engine));
            book.publish(engine).await;
        }
        tokio::select! {
            () = engine.signals.disk_announced() => {}
            _ = view.changed() => {}
            () = tokio::time::sleep(PERIOD) => {}
            Some(answers) = async { Some(search.as_mut()?.await) } => {
                search = None;
                for info in answers.unwrap_or_default() {
                    book.take_answer(engine, info);
                }
            }
        }
    }
}

/// Asks the engines in the catalogue, and the seeds, for their addresses.
async fn ask_around(engine: Arc<Engine>) -> Vec<NodeInfo> {
    let view = engine.meta.view();
    let own = engine.addresses.control.clone();
    let known = view.nodes.values().map(|node| node.control_address.clone());
    let mut addresses: Vec<String> = known.filter(|address| *address != own).collect();
    // One name may stand for all engines: each of its addresses is asked.
    let seeds: Vec<_> = engine
        .hints
        .addresses()
        .into_iter()
        .map(|seed| spawn_boxed(async move { resolve::all(&seed).await }))
        .collect();
    for seed in seeds {
        addresses.extend(seed.await.unwrap_or_default().iter().map(ToString::to_string));
    }
    addresses.sort();
    addresses.dedup();
    if addresses.len() > ASKED_MAX && !engine.meta.is_member() {
        addresses.sort_by_cached_key(|_| uuid::Uuid::new_v4());
        addresses.truncate(ASKED_MAX);
    }
    ask(engine, addresses).await
}

async fn ask(engine: Arc<Engine>, addresses: Vec<String>) -> Vec<NodeInfo> {
    let probes = addresses
        .into_iter()
        .map(|address| spawn_boxed(route::probe(Arc::clone(&engine), address)));
    let mut answers: Vec<NodeInfo> = Vec::new();
    for probe in Vec::from_iter(probes) {
        answers.extend(probe.await.ok().and_then(Result::ok));
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, disk, node, run, sample};
    use cairn_catalogue::{Command, SalvageCommand};
    use cairn_core::event::Member;

    #[test]
    fn what_was_heard_counts_until_the_catalogue_says_something_new() {
        let mut catalogue = sample(3);
        let mut book = PeerBook::default();
        let old = catalogue.nodes[&node(2)].data_address.clone();
        let heard = Heard {
            address: "10.0.0.2:7401".to_owned(),
            instead_of: old.clone(),
        };
        book.heard.insert(node(2), heard);
        assert_eq!(book.peers(&catalogue)[&disk(2)].address, "10.0.0.2:7401");
        assert_eq!(
            book.peers(&catalogue)[&disk(1)].address,
            catalogue.nodes[&node(1)].data_address
        );
        // What was heard stays forgotten when the old address returns.
        for address in ["10.0.0.7:7401", &old] {
            catalogue
                .nodes
                .update(node(2), |node| address.clone_into(&mut node.data_address))
                .unwrap();
            assert_eq!(book.peers(&catalogue)[&disk(2)].address, address);
        }
        for address in ["10.0.0.9:7401", &old] {
            book.hear(&catalogue.nodes[&node(2)], address.to_owned());
            assert_eq!(book.peers(&catalogue)[&disk(2)].address, address);
        }
    }

    #[test]
    fn partners_share_a_volume_or_the_meta_group() {
        let mut catalogue: Catalogue = sample(9);
        add_volume(&mut catalogue, "v", 4096, &[1, 7, 8]);
        assert_eq!(partners(&catalogue, disk(7)), [1, 8].map(disk).into());
        assert!(partners(&catalogue, disk(1)).is_superset(&[2, 3, 7, 8].map(disk).into()));
        assert!(partners(&catalogue, disk(9)).is_empty());
    }

    #[test]
    fn a_survivor_and_its_fenced_replicas_stay_partners() {
        let mut catalogue: Catalogue = sample(9);
        let group: GroupId = add_volume(&mut catalogue, "v", 4096, &[7, 8, 9]);
        let survivor: Member = catalogue.volumes[&group].members()[0];
        run(
            &mut catalogue,
            &Command::Salvage(SalvageCommand::Begin { group, survivor }),
        )
        .unwrap();
        assert_eq!(partners(&catalogue, disk(7)), [8, 9].map(disk).into());
        assert_eq!(partners(&catalogue, disk(8)), [disk(7)].into());
    }

    #[test]
    fn a_member_that_has_moved_searches_until_it_is_registered_although_it_hears_a_leader() {
        let (catalogue, mut book, start) = (sample(3), PeerBook::default(), Instant::now());
        let mut due = |periods: u32, has_leader, is_member, is_registered| {
            let own = Outlook {
                has_leader,
                is_member,
                is_registered,
            };
            book.due(&catalogue, own, start + PERIOD * periods)
        };
        assert_eq!(due(0, false, true, false), Some(Search::Everywhere));
        // That search has found nobody, and the others have elected a leader.
        assert_eq!(due(0, true, true, false), None, "it does not pause");
        assert_eq!(due(1, true, true, false), Some(Search::Everywhere));
        assert_eq!(due(2, true, true, true), None);
        assert_eq!(due(3, true, false, false), None, "it gets the catalogue by asking");
    }

    #[test]
    fn an_override_is_checked_after_a_minute() {
        let (catalogue, mut book, start): (Catalogue, PeerBook, Instant) =
            (sample(3), PeerBook::default(), Instant::now());
        book.hear(&catalogue.nodes[&node(2)], "moved:7401".to_owned());
        book.asked_at = Some(start);
        assert!(book.overdue(&catalogue, start + RECHECK_PAUSE / 2).is_empty());
        assert_eq!(
            book.overdue(&catalogue, start + RECHECK_PAUSE),
            [catalogue.nodes[&node(2)].control_address.as_str()]
        );
    }
}
