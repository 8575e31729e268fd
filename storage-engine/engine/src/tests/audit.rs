//! The audit log: exactly one engine records each request, with its caller and its result.

use cairn_api::control as api;
use serde_json::Value;

use super::Bench;

fn lines(bench: &Bench) -> Vec<Value> {
    let logs =
        (0..3).map(|engine| std::fs::read_to_string(bench.data_dir(engine).join("audit.log")).unwrap_or_default());
    let text: String = logs.collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_asked_for_is_written_once() {
    let bench = Bench::three().await;
    for engine in 0..3 {
        // Two of them pass it on to the leader.
        let name = format!("v{engine}");
        bench.create(engine, &name, 1 << 20).await.unwrap();
        bench.volume(engine, &name).await.unwrap();
    }
    let missing = api::DeleteVolumeRequest {
        name: "nobody".to_owned(),
        ..api::DeleteVolumeRequest::default()
    };
    bench.client(1).delete_volume(missing).await.unwrap_err();
    let lines = lines(&bench);
    let of = |call: &str| lines.iter().filter(|line| line["call"] == call).collect::<Vec<_>>();
    assert_eq!(of("InitCluster").len(), 3, "{lines:?}");
    let mut created: Vec<&str> = Vec::new();
    for line in of("CreateVolume") {
        assert_eq!(line["result"], "done");
        assert!(
            line["from"]["address"].as_str().unwrap().starts_with("127.0.0.1:"),
            "{line}"
        );
        assert!(line["time"].as_str().unwrap().starts_with("20"), "{line}");
        created.push(line["asked"]["name"].as_str().unwrap());
    }
    created.sort_unstable();
    assert_eq!(created, ["v0", "v1", "v2"]);
    let [refused] = of("DeleteVolume")[..] else {
        panic!("{lines:?}");
    };
    assert!(
        refused["result"].as_str().unwrap().starts_with("NotFound: "),
        "{refused}"
    );
    assert_eq!(lines.len(), 7, "nothing else was asked for: {lines:?}");
}
