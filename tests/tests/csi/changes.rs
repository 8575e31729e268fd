//! Changed blocks, as a backup asks for them.

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, Controller};
use tokio::runtime::Builder;
use tonic::transport::Endpoint;

use crate::protocol::csi;
use crate::protocol::csi::snapshot_metadata_client::SnapshotMetadataClient;

const BLOCK: u64 = 4096;
const SIZE: u64 = 8 << 20;

#[test]
fn a_copy_of_one_snapshot_becomes_the_next_by_what_has_changed() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let engine = &cluster.engines[0];
        cluster.create_volume("data", SIZE)?;
        let mut writer = Client::connect(&engine.nbd_tcp(), "data")?;
        for (name, value, blocks) in [("one", 1, [0, 7, 8, 100]), ("two", 2, [7, 99, 1000, 2047])] {
            for block in blocks {
                writer.write(block * BLOCK, &[value; 4096])?;
            }
            cluster.json(&["snapshot", "create", "data", "--name", name])?;
        }
        let controller = Controller::start(cluster.binaries(), engine, cluster.dir(), &[])?;
        let request = csi::GetMetadataDeltaRequest {
            base_snapshot_id: "data@one".to_owned(),
            target_snapshot_id: "data@two".to_owned(),
            max_results: 1,
            ..csi::GetMetadataDeltaRequest::default()
        };
        let address = format!("unix:{}", controller.socket().display());
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let changed: Vec<csi::BlockMetadata> = runtime.block_on(async {
            let mut client = SnapshotMetadataClient::new(Endpoint::from_shared(address)?.connect().await?);
            let mut answers = client.get_metadata_delta(request).await?.into_inner();
            let mut all = Vec::new();
            while let Some(answer) = answers.message().await? {
                ensure!(answer.block_metadata.len() <= 1, "more than was asked for: {answer:?}");
                ensure!(answer.volume_capacity_bytes == i64::try_from(SIZE)?, "{answer:?}");
                all.extend(answer.block_metadata);
            }
            Ok(all)
        })?;
        let (mut one, mut two) = (
            Client::connect(&engine.nbd_tcp(), "data@one")?,
            Client::connect(&engine.nbd_tcp(), "data@two")?,
        );
        let mut copy = one.read_all()?;
        ensure!(copy.len() as u64 == SIZE, "the snapshot has another size");
        let (mut end, mut bytes) = (0, 0);
        for range in &changed {
            let offset = usize::try_from(range.byte_offset)?;
            ensure!(offset >= end, "not in order: {changed:?}");
            let data = two.read(range.byte_offset.try_into()?, range.size_bytes.try_into()?)?;
            end = offset + data.len();
            bytes += data.len();
            copy[offset..end].copy_from_slice(&data);
        }
        ensure!(bytes == 4 * 4096, "{bytes} bytes have changed");
        ensure!(copy == two.read_all()?, "the copy is another one");
        Ok(())
    })
}
