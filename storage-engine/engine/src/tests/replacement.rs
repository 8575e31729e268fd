//! Disks replaced and engines added, with whole engines on disks that are fakes.

use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use tonic::Code;

use super::{Bench, assert_refusal};

/// Looks at a condition until it holds.
pub(super) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..400 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{what}: not so after 20 s");
}

impl Bench {
    fn disk_id(&self, path: &std::path::Path) -> String {
        self.world.label(path).disk.to_string()
    }

    async fn replace(&self, by: usize, old: &str, new: &str) -> Result<api::Replacement, tonic::Status> {
        let request = api::ReplaceDiskRequest {
            old_disk_id: old.to_owned(),
            new_disk_id: new.to_owned(),
            force: false,
        };
        self.client(by)
            .replace_disk(request)
            .await
            .map(tonic::Response::into_inner)
    }

    async fn replace_once_known(&self, by: usize, old: &str, new: &str) {
        let is_begun = async || self.replace(by, old, new).await.is_ok();
        until("the new disk is known", is_begun).await;
    }

    async fn await_empty(&self, number: usize) {
        let is_empty = async || self.world.groups(&self.disk(number)).is_empty();
        until("the old disk is empty", is_empty).await;
    }

    async fn await_replaced(&self, by: usize, old: &str) {
        until("the disk is replaced", async || {
            let request = api::GetReplacementRequest {
                old_disk_id: old.to_owned(),
            };
            let reply = self.client(by).get_replacement(request).await;
            reply.is_ok_and(|reply| reply.get_ref().done)
        })
        .await;
    }

    pub(super) async fn join(&self, new_replica: usize, by: usize) -> Result<(), tonic::Status> {
        let cluster = self.node(by).await;
        self.join_at(new_replica, &cluster.cluster_id, &[&cluster.control_address])
            .await
    }

    async fn join_at(&self, number: usize, cluster_id: &str, addresses: &[&str]) -> Result<(), tonic::Status> {
        let request = api::JoinClusterRequest {
            directories: Vec::new(),
            cluster_id: cluster_id.to_owned(),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
        };
        self.client(number).join_cluster(request).await.map(drop)
    }

    /// Adds an engine and waits until the cluster knows it.
    async fn add(&mut self, by: usize) -> usize {
        let number = self.grow().await;
        self.join(number, by).await.unwrap();
        until("the new replica is registered", async || {
            self.catalogue(by).await.is_ok_and(|reply| reply.nodes.len() > number)
        })
        .await;
        number
    }
}

/// The meta group's leader is on the disk, and its engine holds two replicas of the group for a while.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_of_the_meta_leader_is_replaced_by_another_of_the_same_engine() {
    let mut bench = Bench::three().await;
    let volume = bench.create(1, "v", 1 << 20).await.unwrap();
    assert_eq!(bench.node(0).await.meta_leader, "n0");
    bench.stop(0).await;
    bench.seconds.push(0);
    bench.world.format(&bench.second(0));
    bench.start(0).await;
    let (old, new) = (bench.disk_id(&bench.disk(0)), bench.disk_id(&bench.second(0)));
    bench.replace_once_known(1, &old, &new).await;
    bench.await_replaced(2, &old).await;
    let all = vec![GroupId::META, GroupId(volume.volume_id)];
    bench.await_empty(0).await;
    assert_eq!(bench.world.groups(&bench.second(0)), all);
    until("only the old disk is reported as removed", async || {
        let disks: Vec<api::Disk> = bench.node(0).await.disks;
        disks.len() == 2 && disks.iter().all(|disk| disk.removed == (disk.disk_id == old))
    })
    .await;
    let found = bench.volume(1, "v").await.unwrap();
    assert_eq!(found.health, "healthy", "{found:?}");
    assert!(found.replicas.iter().any(|replica| replica.disk_id == new));
    // A new volume does not go to the old disk, and the meta group still decides.
    let other = bench.create(2, "w", 1 << 20).await.unwrap();
    assert!(other.replicas.iter().all(|replica| replica.disk_id != old), "{other:?}");
    bench.restart(0).await;
    until("the cluster is led after a restart", async || {
        bench.volume(0, "w").await.is_ok()
    })
    .await;
    assert!(bench.node(0).await.meta_member);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_engines_disk_is_replaced_by_a_new_engines_and_is_emptied_when_it_comes_back() {
    let mut bench = Bench::three().await;
    bench.create(0, "v", 1 << 20).await.unwrap();
    let new_replica = bench.add(1).await;
    bench.stop(2).await;
    let (old, new) = (bench.disk_id(&bench.disk(2)), bench.disk_id(&bench.disk(new_replica)));
    let begun = bench.replace(new_replica, &old, &new).await.unwrap();
    assert_eq!((begun.groups, begun.old_node.as_str()), (2, "n2"));
    bench.await_replaced(0, &old).await;
    assert_eq!(bench.volume(0, "v").await.unwrap().health, "healthy");
    let nodes = bench.catalogue(0).await.unwrap().nodes;
    let names: Vec<String> = nodes.into_iter().map(|node| node.name).collect();
    assert!(!names.contains(&"n2".to_owned()), "{names:?}");
    // It missed its own removal. It learns of it from the others, and keeps nothing.
    bench.start(2).await;
    bench.await_empty(2).await;
    until("it is no member any more", async || !bench.node(2).await.meta_member).await;
    until("it shows as removed", async || {
        let status = bench.cluster_status(2).await.unwrap();
        let shows = |replacement: &api::Replacement| replacement.old_disk_id == old && replacement.done;
        status.nodes.len() == 4 && status.replacements.iter().any(shows)
    })
    .await;
    // All restart, and the group that decides is the new one.
    for number in [0, 1, new_replica] {
        bench.stop(number).await;
    }
    for number in [0, 1, new_replica] {
        bench.start(number).await;
    }
    bench.stop(0).await;
    until("the new member decides", async || {
        bench.volume(new_replica, "v").await.is_ok()
    })
    .await;
    until("with one gone it leads or follows", async || {
        let made = bench.create(2, "w", 1 << 20).await;
        made.is_ok_and(|volume| volume.health == "degraded")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_could_not_succeed_now_is_refused_and_the_way_out_named() {
    let mut bench = Bench::three().await;
    bench.create(0, "v", 1 << 20).await.unwrap();
    // A replica that is not recorded as created would be created again after its loss.
    until("all replicas are recorded as created", async || {
        let volume = bench.volume(0, "v").await;
        volume.is_ok_and(|volume| volume.replicas.iter().all(|replica| replica.created))
    })
    .await;
    let new_replica = bench.add(0).await;
    let (old, new) = (bench.disk_id(&bench.disk(2)), bench.disk_id(&bench.disk(new_replica)));
    let nobody = bench
        .replace(1, &old, "5f0c1d7e-0000-0000-0000-000000000000")
        .await
        .unwrap_err();
    assert_refusal(&nobody, Code::NotFound, "cairn cluster add");
    bench.stop(new_replica).await;
    // For a moment it says that it is stopping.
    until("the engine is known to be silent", async || {
        let silent = bench.replace(1, &old, &new).await.unwrap_err();
        assert_eq!(silent.code(), Code::FailedPrecondition);
        silent
            .message()
            .contains("cannot replace another disk: the engine of node 'n3'")
    })
    .await;
    // Two replicas of three are gone from their disks: what is left is no majority. A planner that sees only one of the losses has no disk
    // to rebuild on yet.
    let group = GroupId(bench.volume(0, "v").await.unwrap().volume_id);
    bench.world.lose(&bench.disk(1), group);
    bench.world.lose(&bench.disk(2), group);
    bench.start(new_replica).await;
    until("the new disk serves again", async || {
        let refusal = bench.replace(0, &old, &new).await.unwrap_err();
        !refusal.message().contains("cannot replace another disk")
    })
    .await;
    let few = bench.replace(0, &old, &new).await.unwrap_err();
    assert_refusal(
        &few,
        Code::FailedPrecondition,
        "volume 'v' has 1 of 3 replicas (unreachable: ",
    );
    let none = bench
        .client(0)
        .get_replacement(api::GetReplacementRequest { old_disk_id: old })
        .await;
    assert_eq!(none.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_joins_once_and_under_a_name_of_its_own() {
    let mut bench = Bench::three().await;
    let new_replica = bench.add(2).await;
    bench.join(new_replica, 0).await.unwrap();
    assert!(!bench.node(new_replica).await.meta_member);
    // It finds the cluster again automatically.
    bench.restart(new_replica).await;
    until("it knows the cluster", async || {
        let status = bench.cluster_status(new_replica).await;
        status.is_ok_and(|status| status.nodes.iter().all(|node| node.reachable))
    })
    .await;
    let stranger = bench.grow().await;
    let other = cairn_api::ids::ClusterId::from_bytes([9; 16]).to_string();
    let address = bench.node(0).await.control_address;
    let refused = bench.join_at(stranger, &other, &[&address]).await.unwrap_err();
    assert_refusal(&refused, Code::Unavailable, "belongs to another cluster");
    assert!(
        bench.world.label(&bench.disk(stranger)).cluster.is_nil(),
        "it was claimed all the same"
    );
}

/// It may have been retired while it was down.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_ask_the_cluster_does_not_claim_to_have_joined() {
    let mut bench: Bench = Bench::three().await;
    let absent: api::NodeInfo = bench.node(0).await;
    bench.stop(0).await;
    let asked = bench.join_at(2, &absent.cluster_id, &[&absent.control_address]).await;
    assert_eq!(asked.unwrap_err().code(), Code::Unavailable);
    let repeated = bench.join_at(2, &absent.cluster_id, &[]).await;
    repeated.expect("a repeated request to rejoin asks nobody");
}

/// The device is the same, its contents are not: to the cluster it is another disk, under the same node.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_comes_back_with_an_empty_disk_in_place_of_the_one_it_lost() {
    let mut bench = Bench::three().await;
    let volume = bench.create(0, "v", 1 << 20).await.unwrap();
    let node = bench.node(2).await.node_id;
    let old = bench.disk_id(&bench.disk(2));
    bench.stop(2).await;
    bench.world.format(&bench.disk(2));
    bench.start(2).await;
    let new = bench.disk_id(&bench.disk(2));
    bench.replace_once_known(2, &old, &new).await;
    bench.await_replaced(0, &old).await;
    until("its replicas are there", async || {
        bench.world.groups(&bench.disk(2)) == [GroupId::META, GroupId(volume.volume_id)]
    })
    .await;
    assert_eq!(bench.node(2).await.node_id, node);
    assert_eq!(bench.volume(1, "v").await.unwrap().health, "healthy");
    until("the lost disk is forgotten", async || {
        let nodes = bench.catalogue(0).await.unwrap_or_default().nodes;
        nodes.iter().any(|node| node.name == "n2" && node.disks.len() == 1)
    })
    .await;
    // Another member goes: the new replicas count in full.
    bench.stop(0).await;
    until("the others decide", async || bench.has_health(2, "v", "degraded").await).await;
}

/// A reinstalled machine: neither its disks nor its data directory have its identity.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_everything_is_added_under_its_own_name_and_id() {
    let mut bench = Bench::three().await;
    bench.create(0, "v", 1 << 20).await.unwrap();
    let node = bench.node(2).await.node_id;
    let old = bench.disk_id(&bench.disk(2));
    bench.stop(2).await;
    std::fs::remove_dir_all(bench.data_dir(2)).unwrap();
    bench.world.format(&bench.disk(2));
    bench.start(2).await;
    assert_ne!(bench.node(2).await.node_id, node);
    bench.join(2, 0).await.unwrap();
    assert_eq!(bench.node(2).await.node_id, node);
    let new = bench.disk_id(&bench.disk(2));
    bench.replace_once_known(0, &old, &new).await;
    bench.await_replaced(1, &old).await;
    assert_eq!(bench.volume(1, "v").await.unwrap().health, "healthy");
    until("it is a member of the meta group", async || {
        let info = bench.node(2).await;
        info.meta_member && !info.meta_leader.is_empty()
    })
    .await;
}
