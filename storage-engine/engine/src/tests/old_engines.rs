//! The refusal of engines that are older than release 0.1.0, with complete engines on fake disks.

use cairn_api::control as api;
use cairn_api::features::OLDEST_RULES;
use tonic::{Code, Status};

use super::Bench;

fn assert_names_n1(refusal: &Status) {
    assert_eq!(
        (refusal.code(), refusal.message()),
        (
            Code::FailedPrecondition,
            "engine 'n1' is older than release 0.1.0: upgrade it to 0.1.0 first"
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_is_founded_with_an_old_engine() {
    let bench = Bench::new(2).await;
    let mut request: api::InitClusterRequest = bench.request().await;
    request.nodes[1].rules = OLDEST_RULES - 1;
    assert_names_n1(&bench.client(0).init_cluster(request).await.unwrap_err());
    assert!(bench.world.label(&bench.disk(0)).cluster.is_nil());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_engine_is_not_registered() {
    let bench = Bench::three().await;
    let spec: api::NodeSpec = bench.request().await.nodes.swap_remove(1);
    let request = |rules: u32| api::RegisterNodeRequest {
        spec: Some(api::NodeSpec { rules, ..spec.clone() }),
        readmit: false,
    };
    let mut client = bench.client(0);
    assert_names_n1(&client.register_node(request(OLDEST_RULES - 1)).await.unwrap_err());
    client.register_node(request(OLDEST_RULES)).await.unwrap();
}
