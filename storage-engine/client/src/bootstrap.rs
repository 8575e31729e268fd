//! Cluster bootstrap: ask every engine for its identity, make a plan, send the same plan to all, and wait until the meta group has a leader
//! and every node is registered.
//!
//! The plan is a pure function of the engines' answers, so every refusal can be tested. Bootstrap may be interrupted at any point: engines
//! that received the plan keep the cluster's id, and the next run adopts that id and continues.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::control::{self, NodeInfo, NodeSpec};
use cairn_api::ids::ClusterId;
use futures::future::join_all;
use tokio::time::Instant;
use tonic::Response;

use crate::engines::Engines;
use crate::failure::{Failure, Kind};
use crate::joining;
use crate::waiting::{Pauses, Waiting};

/// The default name of a cluster.
const NAME_DEFAULT: &str = "cairn";
/// The most members of the meta group: five survive the loss of two, and more only make each decision slower.
const META_MEMBERS_MAX: usize = 5;
/// An election among running engines ends within this time. Without a leader by then, an engine's initialisation was
/// interrupted.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(10);

/// An engine's report on itself and on its cluster, if it has one.
#[derive(Clone, Debug)]
struct Answer {
    address: String,
    node: NodeInfo,
    /// The engine's view of the cluster that it belongs to.
    known: Option<KnownCluster>,
}

/// An engine's view of its cluster: the catalogue once the cluster is founded, and before that the plan that it
/// received.
#[derive(Clone, Debug)]
struct KnownCluster {
    cluster_id: String,
    cluster_name: String,
    nodes: Vec<NodeSpec>,
}

/// The next step of the bootstrap.
#[derive(Clone, PartialEq, Debug)]
enum Plan {
    /// All engines have the plan. It is sent again only if they do not form a cluster in time.
    Wait(control::InitClusterRequest),
    /// Send this plan to every engine.
    Send(control::InitClusterRequest),
}

/// The result of a bootstrap: a cluster that has a leader and reaches all its nodes.
#[derive(Clone, PartialEq, Debug)]
pub struct Founded {
    /// Whether this call created the cluster, rather than finding it.
    pub created: bool,
    /// The cluster's status.
    pub cluster: control::ClusterStatus,
}

/// Forms a cluster of the engines, or finds that they already are one. Fails if they cannot form one, or if the cluster
/// is not healthy by the deadline.
pub async fn found(engines: &Engines, name: Option<&str>) -> Result<Founded, Failure> {
    let waiting = engines.begin_waiting();
    waiting.say("identifying the engines".to_owned());
    let mut answers = Vec::with_capacity(engines.addresses().len());
    for address in engines.addresses() {
        answers.push(await_answer(engines, address, waiting.as_ref()).await?);
    }
    let request = match plan(&answers, name, ClusterId::random())? {
        Plan::Send(request) => request,
        Plan::Wait(request) => {
            let leader_by = Instant::now() + ELECTION_TIME_MAX;
            match wait_until_healthy(engines, &answers, Some(leader_by), waiting.as_ref()).await? {
                Some(cluster) => {
                    return Ok(Founded {
                        created: false,
                        cluster,
                    });
                }
                None => request,
            }
        }
    };
    waiting.say(format!("telling the engines about cluster {}", request.cluster_name));
    // The plan is sent concurrently. Otherwise the first engines would have a quorum while the last one still prepares
    // its disks.
    let told = answers.iter().map(|answer| tell(engines, answer, request.clone()));
    for result in join_all(told).await {
        result?;
    }
    let cluster = wait_until_healthy(engines, &answers, None, waiting.as_ref()).await?;
    Ok(Founded {
        created: true,
        cluster: cluster.unwrap_or_default(),
    })
}

/// Asks an engine for its identity, and retries until the deadline, since it may still be starting.
async fn await_answer(engines: &Engines, address: &str, waiting: &dyn Waiting) -> Result<Answer, Failure> {
    let mut pauses = Pauses::start();
    let mut earlier: Option<Failure> = None;
    loop {
        match question(engines, address).await {
            Err(failure) if failure.kind == Kind::Unavailable => {
                if engines.is_over() {
                    // An attempt that the deadline cut short says less than the one before it.
                    return Err(earlier.unwrap_or(failure));
                }
                earlier = Some(failure);
                waiting.say(format!("waiting for the engine at {address}"));
                pauses.next().await;
            }
            result => return result,
        }
    }
}

async fn question(engines: &Engines, address: &str) -> Result<Answer, Failure> {
    let node: NodeInfo = joining::identify(engines, address, "cannot make a cluster").await?;
    let mut known = None;
    if !node.cluster_id.is_empty() {
        // An engine whose initialisation was interrupted may be unable to answer. The plan does not depend on this
        // reply.
        known = engines
            .ask(address, "cannot ask for the cluster", async |client| {
                client.get_cluster(control::GetClusterRequest::default()).await
            })
            .await
            .ok()
            .map(Response::into_inner)
            .filter(|cluster| !cluster.nodes.is_empty())
            .map(|cluster| KnownCluster {
                cluster_id: cluster.cluster_id,
                cluster_name: cluster.cluster_name,
                nodes: cluster.nodes.into_iter().filter_map(|node| node.spec).collect(),
            });
    }
    Ok(Answer {
        address: address.to_owned(),
        node,
        known,
    })
}

/// Plans the bootstrap from the engines' answers. `fresh` is the id that a new cluster would get.
fn plan(answers: &[Answer], name: Option<&str>, fresh: ClusterId) -> Result<Plan, Failure> {
    answers
        .iter()
        .try_for_each(|answer| joining::refuse_old(&answer.node))?;
    refuse_duplicates(answers)?;
    let clusters: BTreeSet<&str> = answers
        .iter()
        .map(|answer| answer.node.cluster_id.as_str())
        .filter(|id| !id.is_empty())
        .collect();
    if clusters.len() > 1 {
        return Err(two_clusters(answers));
    }
    let known = answers.iter().find_map(|answer| answer.known.as_ref());
    if let Some(known) = known {
        refuse_other_members(answers, known)?;
        refuse_other_name(name, known)?;
    }
    let outside: Vec<&Answer> = answers
        .iter()
        .filter(|answer| answer.node.cluster_id.is_empty())
        .collect();
    for answer in &outside {
        refuse_diskless(answer)?;
    }
    let request = control::InitClusterRequest {
        cluster_id: clusters
            .first()
            .map_or_else(|| fresh.to_string(), |id| (*id).to_owned()),
        cluster_name: known
            .map_or(name.unwrap_or(NAME_DEFAULT), |known| &known.cluster_name)
            .to_owned(),
        nodes: in_order(known.map_or_else(|| specs(answers), |known| known.nodes.clone())),
    };
    Ok(if outside.is_empty() {
        Plan::Wait(request)
    } else {
        Plan::Send(request)
    })
}

fn refuse_duplicates(answers: &[Answer]) -> Result<(), Failure> {
    for (index, answer) in answers.iter().enumerate() {
        for earlier in &answers[..index] {
            if earlier.node.node_id == answer.node.node_id {
                return Err(Failure::new(
                    Kind::Usage,
                    format!(
                        "{} and {} are the same engine, {}",
                        earlier.address, answer.address, answer.node.name
                    ),
                    "name each engine once",
                ));
            }
            if earlier.node.name == answer.node.name {
                return Err(Failure::new(
                    Kind::Conflict,
                    format!(
                        "the engines at {} and {} are both named '{}'",
                        earlier.address, answer.address, answer.node.name
                    ),
                    "give each engine a name of its own in its configuration (name = \"...\") and restart it",
                ));
            }
        }
    }
    Ok(())
}

fn two_clusters(answers: &[Answer]) -> Failure {
    let members: Vec<String> = answers
        .iter()
        .filter(|answer| !answer.node.cluster_id.is_empty())
        .map(|answer| {
            format!(
                "{} at {} in {}",
                answer.node.name,
                answer.address,
                cluster_words(answer)
            )
        })
        .collect();
    Failure::new(
        Kind::Conflict,
        format!("the engines belong to different clusters: {}", members.join("; ")),
        "name only engines without a cluster; an engine leaves one by getting an empty data_dir and newly formatted disks",
    )
}

fn cluster_words(answer: &Answer) -> String {
    match &answer.known {
        Some(known) => format!("cluster '{}' ({})", known.cluster_name, answer.node.cluster_id),
        None => format!("cluster {}", answer.node.cluster_id),
    }
}

/// Refuses another set of engines than the known cluster's members. Bootstrap creates or completes a cluster, but never
/// adds nodes to one.
fn refuse_other_members(answers: &[Answer], known: &KnownCluster) -> Result<(), Failure> {
    let members: BTreeSet<&str> = known.nodes.iter().map(|node| node.node_id.as_str()).collect();
    let cluster = format!("cluster '{}' ({})", known.cluster_name, known.cluster_id);
    if let Some(stranger) = answers
        .iter()
        .find(|answer| !members.contains(answer.node.node_id.as_str()))
    {
        let member = answers
            .iter()
            .find(|answer| !answer.node.cluster_id.is_empty())
            .unwrap_or(stranger);
        return Err(Failure::new(
            Kind::Conflict,
            format!(
                "{} at {} belongs to {cluster} already, and {} is no member of it",
                member.node.name, member.address, stranger.node.name
            ),
            "name only engines without a cluster",
        ));
    }
    let named: BTreeSet<&str> = answers.iter().map(|answer| answer.node.node_id.as_str()).collect();
    let absent: Vec<String> = known
        .nodes
        .iter()
        .filter(|node| !named.contains(node.node_id.as_str()))
        .map(|node| format!("{} ({})", node.name, node.control_address))
        .collect();
    if absent.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Conflict,
        format!(
            "the engines belong to {cluster} already, which has other members too: {}",
            absent.join(", ")
        ),
        "name all of its members to finish initializing it, or none of them",
    ))
}

fn refuse_other_name(name: Option<&str>, known: &KnownCluster) -> Result<(), Failure> {
    match name {
        Some(name) if name != known.cluster_name => Err(Failure::new(
            Kind::Conflict,
            format!(
                "the engines belong to cluster '{}' already, not to '{name}'",
                known.cluster_name
            ),
            "leave --name out, or give the name it has",
        )),
        _ => Ok(()),
    }
}

fn is_claimable(disk: &control::Disk) -> bool {
    !disk.disk_id.is_empty() && !disk.has_failed()
}

fn refuse_diskless(answer: &Answer) -> Result<(), Failure> {
    if answer.node.disks.iter().any(is_claimable) {
        return Ok(());
    }
    let disks: Vec<String> = answer
        .node
        .disks
        .iter()
        .map(|disk| format!("{} is {}", disk.path, disk.state))
        .collect();
    let which = if disks.is_empty() {
        "its configuration names none".to_owned()
    } else {
        disks.join(", ")
    };
    Err(Failure::failed(
        format!(
            "{} at {} has no disk it could use: {which}",
            answer.node.name, answer.address
        ),
        format!(
            "on {}, `cairn disk format PATH`, name it in the configuration ([[disk]] path = \"PATH\") and restart the engine",
            answer.node.name
        ),
    ))
}

/// Sorts nodes and disks. Engines number the meta group's replicas in the order of the request, and put each on its
/// node's first disk. So a repeated request must have the same order, however the engines report their plan: two orders
/// would be two meta groups.
fn in_order(mut nodes: Vec<NodeSpec>) -> Vec<NodeSpec> {
    nodes.sort_by(|left, right| left.name.cmp(&right.name));
    for node in &mut nodes {
        node.disks.sort_by(|left, right| left.disk_id.cmp(&right.disk_id));
    }
    nodes
}

/// The nodes of a new cluster, from the engines' own reports.
fn specs(answers: &[Answer]) -> Vec<NodeSpec> {
    let mut nodes: Vec<&NodeInfo> = answers.iter().map(|answer| &answer.node).collect();
    nodes.sort_by(|left, right| left.name.cmp(&right.name));
    // A node without disks only serves volumes, and has no space for a growing log. It joins the meta group only if no
    // node has a disk.
    let has_disk = |node: &NodeInfo| node.disks.iter().any(|disk| is_claimable(disk) && disk.size_bytes > 0);
    let mut members: Vec<&NodeInfo> = nodes.iter().copied().filter(|node| has_disk(node)).collect();
    if members.is_empty() {
        members.clone_from(&nodes);
    }
    let count: usize = meta_members(members.len());
    let members: Vec<&NodeInfo> = spread(members, count, |node| (&node.zone, &node.rack));
    nodes
        .iter()
        .map(|node| NodeSpec {
            node_id: node.node_id.clone(),
            name: node.name.clone(),
            control_address: node.control_address.clone(),
            data_address: node.data_address.clone(),
            nbd_address: node.nbd_address.clone(),
            disks: node
                .disks
                .iter()
                .filter(|disk| is_claimable(disk))
                .map(identity_of)
                .collect(),
            meta_member: members.iter().any(|member| member.node_id == node.node_id),
            zone: node.zone.clone(),
            rack: node.rack.clone(),
            rules: node.rules,
        })
        .collect()
}

/// Chooses `count` nodes, each from the zone and then the rack that has the fewest so far. Ties go to the earlier node.
pub fn spread<T>(mut nodes: Vec<T>, count: usize, zone_and_rack: impl Fn(&T) -> (&String, &String)) -> Vec<T> {
    let mut chosen: Vec<T> = Vec::new();
    while chosen.len() < count {
        let shared = |index: &usize| {
            let own = zone_and_rack(&nodes[*index]);
            let in_zone = chosen.iter().map(&zone_and_rack).filter(|other| other.0 == own.0);
            (in_zone.clone().count(), in_zone.filter(|other| *other == own).count())
        };
        let Some(next) = (0..nodes.len()).min_by_key(shared) else {
            break;
        };
        chosen.push(nodes.remove(next));
    }
    chosen
}

/// The fields of a disk that never change. Its state and free space do, and would make a repeated request look like
/// another one.
fn identity_of(disk: &control::Disk) -> control::Disk {
    control::Disk {
        disk_id: disk.disk_id.clone(),
        node_id: disk.node_id.clone(),
        path: disk.path.clone(),
        size_bytes: disk.size_bytes,
        pool: disk.pool.clone(),
        ..control::Disk::default()
    }
}

/// The size of the meta group: the largest possible odd number, since one more member would survive no more failures.
fn meta_members(nodes: usize) -> usize {
    match nodes.min(META_MEMBERS_MAX) {
        count if count.is_multiple_of(2) => count.saturating_sub(1),
        count => count,
    }
}

async fn tell(engines: &Engines, answer: &Answer, request: control::InitClusterRequest) -> Result<(), Failure> {
    let doing = format!(
        "{} could not be made a member of cluster '{}'",
        answer.node.name, request.cluster_name
    );
    engines
        .ask(&answer.address, &doing, async move |client| {
            client.init_cluster(request.clone()).await.map(|_| ())
        })
        .await
        .map_err(|error| {
            if error.remedy.is_empty() || error.kind == Kind::Unavailable {
                error.with_remedy("fix that engine and run the same command again: it resumes where it stopped")
            } else {
                error
            }
        })
}

/// Waits until the meta group has a leader and every node answers. `None` if there is no leader by `leader_by`.
async fn wait_until_healthy(
    engines: &Engines,
    answers: &[Answer],
    leader_by: Option<Instant>,
    waiting: &dyn Waiting,
) -> Result<Option<control::ClusterStatus>, Failure> {
    let names: Vec<&str> = answers.iter().map(|answer| answer.node.name.as_str()).collect();
    let mut pauses = Pauses::start();
    let mut missing = String::new();
    loop {
        // The cluster may need a moment before it can answer at all, so a refusal is only reported when time is up.
        missing = match joining::cluster(engines).await {
            Ok(cluster) => match missing_for_health(&cluster, &names) {
                None => return Ok(Some(cluster)),
                Some(_) if cluster.meta_leader.is_empty() && leader_by.is_some_and(|by| Instant::now() >= by) => {
                    return Ok(None);
                }
                Some(missing) => missing,
            },
            Err(_) if engines.is_over() && !missing.is_empty() => missing,
            Err(error) => error.what,
        };
        if engines.is_over() {
            return Err(engines.too_late(
                "the cluster is created but not healthy",
                &missing,
                "see the engines' logs; run the same command to keep waiting",
            ));
        }
        waiting.say(missing.clone());
        pauses.next().await;
    }
}

fn missing_for_health(cluster: &control::ClusterStatus, names: &[&str]) -> Option<String> {
    if cluster.meta_leader.is_empty() {
        return Some("the meta group has no leader yet".to_owned());
    }
    let whole = |name: &&str| {
        cluster
            .nodes
            .iter()
            .any(|node| node.reachable && node.spec.as_ref().is_some_and(|spec| spec.name == **name))
    };
    let absent: Vec<&str> = names.iter().filter(|name| !whole(name)).copied().collect();
    (!absent.is_empty()).then(|| format!("waiting for {}", absent.join(", ")))
}

#[cfg(test)]
mod tests;
