//! Labels a volume as the operator does, and makes other calls that no command can.

use std::collections::HashMap;

use anyhow::Result;
use cairn_tests::Cluster;

#[derive(Clone, PartialEq, prost::Message)]
struct UpdateVolumeRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(map = "string, string", tag = "2")]
    labels: HashMap<String, String>,
}

pub(crate) fn set(cluster: &Cluster, name: &str, key: &str, value: &str) -> Result<()> {
    let request = UpdateVolumeRequest {
        name: name.to_owned(),
        labels: [(key.to_owned(), value.to_owned())].into(),
    };
    call(cluster, "UpdateVolume", request)
}

pub(crate) fn call(cluster: &Cluster, name: &str, request: impl prost::Message + 'static) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let address: String = format!("http://{}", cluster.engines[0].control_address());
        let mut grpc = tonic::client::Grpc::new(tonic::transport::Endpoint::from_shared(address)?.connect().await?);
        grpc.ready().await?;
        let (path, codec) = (
            format!("/cairn.control.v1.Control/{name}").parse()?,
            tonic_prost::ProstCodec::<_, ()>::default(),
        );
        grpc.unary(tonic::Request::new(request), path, codec).await?;
        Ok(())
    })
}
