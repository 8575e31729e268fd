//! Retries of a creation, with complete engines on fake disks.

use cairn_api::control as api;
use cairn_api::ids::RequestId;
use tonic::Code;

use super::replacement::until;
use super::{Bench, creation};

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_known_at_every_engine_and_after_a_restart_of_all() {
    let mut bench = Bench::three().await;
    let request = |request_id: &str| api::CreateVolumeRequest {
        request_id: request_id.to_owned(),
        ..creation("data", 1 << 20, 3)
    };
    let [own, other] = [(); 2].map(|()| RequestId::random().to_string());
    let created = bench.create_as(0, request(&own)).await.unwrap().volume_id;
    for number in 0..3 {
        bench.restart(number).await;
    }
    for number in 0..3 {
        let answer = async |id: &str| {
            let answer = bench.create_as(number, request(id)).await;
            answer.map(|volume| volume.volume_id).map_err(|status| status.code())
        };
        until("the retry succeeds", async || answer(&own).await == Ok(created)).await;
        assert_eq!(answer("").await, Ok(created));
        assert_eq!(answer(&other).await, Err(Code::AlreadyExists));
        assert_eq!(answer("7").await, Err(Code::InvalidArgument));
    }
}
