//! Replica placement and changes of the replica count, with complete engines on fake disks.

use cairn_api::control as api;
use tonic::{Code, Response, Status};

use super::replacement::until;
use super::{Bench, creation};

impl Bench {
    async fn create_near(&self, name: &str, near: &[&str]) -> Result<api::Volume, Status> {
        let request = api::CreateVolumeRequest {
            near: near.iter().map(|name| (*name).to_owned()).collect(),
            near_only: true,
            ..creation(name, 1 << 20, 1)
        };
        self.client(1).create_volume(request).await.map(Response::into_inner)
    }

    async fn set_replicas(&self, by: usize, name: &str, replicas: u32) -> Result<api::Volume, Status> {
        let name = name.to_owned();
        let request = api::SetReplicasRequest {
            name,
            replicas,
            ..Default::default()
        };
        self.client(by).set_replicas(request).await.map(Response::into_inner)
    }

    async fn await_replicas(&self, name: &str, count: usize) -> api::Volume {
        until("the volume has its replicas", async || {
            let volume = self.volume(0, name).await.unwrap();
            let is_settled = volume.joining.is_empty() && volume.departing_replica_ids.is_empty();
            is_settled && volume.replicas.len() == count && volume.health == "healthy"
        })
        .await;
        self.volume(0, name).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_is_where_it_has_to_be_and_others_come_and_go() {
    let bench = Bench::three().await;
    let volume = bench.create_near("v", &["n2"]).await.unwrap();
    assert_eq!(volume.replicas[0].node, "n2", "{volume:?}");
    let refused = bench.create_near("w", &["n9"]).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound, "{refused}");

    let begun = bench.set_replicas(0, "v", 3).await.unwrap();
    assert_eq!((begun.replicas.len(), begun.joining.len()), (1, 2), "{begun:?}");
    // Repeating the request changes nothing.
    bench.set_replicas(1, "v", 3).await.unwrap();
    let whole = bench.await_replicas("v", 3).await;
    let mut nodes: Vec<&str> = whole.replicas.iter().map(|replica| replica.node.as_str()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["n0", "n1", "n2"]);

    let leader = whole.leader.clone();
    bench.set_replicas(2, "v", 1).await.unwrap();
    let alone = bench.await_replicas("v", 1).await;
    assert_eq!(alone.replicas[0].node, leader, "the one that serves stays");
    let gone = |number: usize| {
        let groups = bench.world.groups(&bench.disk(number));
        !groups.contains(&cairn_api::ids::GroupId(alone.volume_id))
    };
    until("the others are dropped", async || {
        (0..3).filter(|number| gone(*number)).count() == 2
    })
    .await;
    let refused = bench.set_replicas(0, "v", 4).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let refused = bench.set_replicas(0, "v", 5).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
}
