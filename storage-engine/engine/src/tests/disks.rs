//! Disks that are added to engines while they run, and pools of them, through the control API.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cairn_api::control as api;
use cairn_client::{Client, Engines, Failure, Kind};
use tonic::{Code, Response, Status};

use super::{Bench, assert_refusal, creation};

async fn add(bench: &Bench, number: usize, path: &Path, pool: &str) -> Result<api::Disk, Status> {
    let request = api::AddDiskRequest {
        path: path.display().to_string(),
        pool: pool.to_owned(),
        ..api::AddDiskRequest::default()
    };
    bench.client(number).add_disk(request).await.map(Response::into_inner)
}

/// Through an engine's socket, a client reaches only that engine.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_for_a_node_that_is_down_names_it_and_is_not_repeated() {
    let mut bench: Bench = Bench::three().await;
    let request = api::AddDiskRequest {
        node: bench.node(2).await.name,
        ..api::AddDiskRequest::default()
    };
    bench.stop(2).await;
    let engines = Engines::new(vec![bench.node(0).await.control_address], Duration::from_secs(120));
    let attempts = AtomicU32::new(0);
    let add = async |client: &mut Client| {
        attempts.fetch_add(1, Ordering::Relaxed);
        client.add_disk(request.clone()).await
    };
    let failure: Failure = engines.call("cannot add it", add).await.unwrap_err();
    let expected = format!("cannot add it: node '{}' does not answer", request.node);
    assert!(failure.what.starts_with(&expected), "{failure}");
    assert_eq!((failure.kind, attempts.into_inner()), (Kind::Unavailable, 1));
}

async fn pools(bench: &Bench) -> Vec<(String, u32)> {
    let request = api::ListPoolsRequest {
        replicas: 1,
        ..api::ListPoolsRequest::default()
    };
    let reply = bench.client(0).list_pools(request).await;
    let pools = reply.unwrap().into_inner().pools.into_iter();
    pools.map(|pool| (pool.name, pool.disks)).collect()
}

async fn create(bench: &Bench, name: &str, pool: &str) -> Result<api::Volume, Status> {
    let request = api::CreateVolumeRequest {
        pool: pool.to_owned(),
        ..creation(name, 1 << 20, 1)
    };
    bench.client(1).create_volume(request).await.map(Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_disk_serves_at_once_and_after_a_restart() {
    let mut bench = Bench::three().await;
    let path = bench.second(2);
    std::fs::write(&path, "an old friend").unwrap();
    let refusal = add(&bench, 2, &path, "fast").await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    std::fs::write(&path, "").unwrap();
    let added = add(&bench, 2, &path, "fast").await.unwrap();
    assert_eq!((added.state.as_str(), added.pool.as_str()), ("ok", "fast"));
    assert_eq!(add(&bench, 2, &path, "fast").await.unwrap().disk_id, added.disk_id);
    assert_eq!(add(&bench, 2, &path, "").await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(
        add(&bench, 2, Path::new("/none"), "").await.unwrap_err().code(),
        Code::NotFound
    );
    while pools(&bench).await.len() < 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(pools(&bench).await, [("default".to_owned(), 3), ("fast".to_owned(), 1)]);
    let volume = create(&bench, "v", "fast").await.unwrap();
    assert_eq!(
        (volume.pool.as_str(), &volume.replicas[0].disk_id),
        ("fast", &added.disk_id)
    );
    bench.restart(2).await;
    let disks = bench.node(2).await.disks;
    let again = disks.iter().find(|disk| disk.disk_id == added.disk_id).unwrap();
    assert_eq!((again.pool.as_str(), disks.len()), ("fast", 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_that_is_not_there_is_refused_with_those_that_are() {
    let bench = Bench::three().await;
    let refusal = create(&bench, "v", "slow").await.unwrap_err();
    assert_refusal(&refusal, Code::NotFound, "'slow'");
    assert_refusal(&refusal, Code::NotFound, "default");
    assert_eq!(create(&bench, "v", "").await.unwrap().pool, "default");
    create(&bench, "v", "default").await.unwrap();
    let refusal = create(&bench, "v", "slow").await.unwrap_err();
    assert_eq!(refusal.code(), Code::AlreadyExists);
    let clone = api::CreateVolumeRequest {
        name: "c".to_owned(),
        source_volume: "v".to_owned(),
        pool: "slow".to_owned(),
        ..api::CreateVolumeRequest::default()
    };
    assert_eq!(
        bench.client(0).create_volume(clone).await.unwrap_err().code(),
        Code::AlreadyExists
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_without_disks_joins_and_takes_no_replica() {
    let mut bench = Bench::three().await;
    let number = bench.grow_without_disk().await;
    bench.join(number, 0).await.unwrap();
    for restarts in 0..2 {
        while bench.cluster_status(number).await.unwrap_or_default().nodes.len() < 4 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let own = bench.node(number).await;
        assert_eq!((own.disks.len(), own.meta_member), (1, false));
        let gateway = &own.disks[0];
        assert_eq!(
            (gateway.pool.as_str(), gateway.size_bytes, gateway.free_bytes),
            ("", 0, 0)
        );
        let volume = bench.create(number, &format!("v{restarts}"), 1 << 20).await.unwrap();
        assert!(volume.replicas.iter().all(|replica| replica.disk_id != gateway.disk_id));
        assert_eq!(pools(&bench).await, [("default".to_owned(), 3)]);
        bench.restart(number).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn engines_without_disks_are_outside_the_meta_group() {
    let mut bench = Bench::new(1).await;
    bench.grow_without_disk().await;
    bench.grow_without_disk().await;
    bench.found().await;
    let members = [bench.node(0).await, bench.node(1).await, bench.node(2).await].map(|node| node.meta_member);
    assert_eq!(members, [true, false, false]);
}
