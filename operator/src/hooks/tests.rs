//! Hooks against an API server on loopback, whose commands never end.

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use k8s_openapi::ByteString;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::net::TcpListener;

use super::*;

/// Less than the timeout of one command.
const TIMEOUT: Duration = Duration::from_secs(200);

struct World {
    pods: Vec<Value>,
    /// The URLs of the commands that were started.
    started: Vec<String>,
}

type Shared = Arc<Mutex<World>>;

/// Accepts a WebSocket, and stays silent.
fn hang(request: Request) -> Response {
    let key: Vec<u8> = [
        request.headers()["sec-websocket-key"].as_bytes(),
        b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11",
    ]
    .concat();
    let accept = json!(ByteString(digest(&SHA1_FOR_LEGACY_USE_ONLY, &key).as_ref().to_vec()));
    tokio::spawn(async move {
        let _open = hyper::upgrade::on(request).await;
        std::future::pending::<()>().await;
    });
    let headers: [(&str, &str); 4] = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-protocol", "v4.channel.k8s.io"),
        ("sec-websocket-accept", accept.as_str().unwrap()),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn answer(State(world): State<Shared>, request: Request) -> Response {
    let last: String = request.uri().path().rsplit('/').next().unwrap().to_owned();
    if last == "exec" {
        world.lock().unwrap().started.push(request.uri().to_string());
        return hang(request);
    }
    let sent: Value =
        serde_json::from_slice(&to_bytes(request.into_body(), usize::MAX).await.unwrap()).unwrap_or_default();
    let pods: &mut Vec<Value> = &mut world.lock().unwrap().pods;
    let Ok(index) = last.parse::<usize>() else {
        return json!({"metadata": {}, "items": pods}).to_string().into_response();
    };
    for map in ["labels", "annotations"] {
        for (key, value) in sent["metadata"][map].as_object().into_iter().flatten() {
            let own: &mut Value = &mut pods[index]["metadata"][map];
            own[key] = value.clone();
            own.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        }
    }
    pods[index].to_string().into_response()
}

/// Twelve pods that use the PVC `data`, and two seconds for their hooks.
async fn hooks(pre: &str, on_error: &str) -> (Hooks, Shared) {
    let pod = |index: u8| {
        json!({
            "metadata": {"name": index.to_string(), "namespace": "shop", "annotations": {
                "cairn.storage/pre-snapshot": pre, "cairn.storage/post-snapshot": "resume",
                "cairn.storage/hook-timeout": "5m", "cairn.storage/hook-on-error": on_error,
            }},
            "spec": {"containers": [{"name": "db"}], "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"containerStatuses": [{"name": "db", "containerID": "c", "state": {"running": {}}}]},
        })
    };
    let world: Shared = Arc::new(Mutex::new(World {
        pods: (0..12).map(pod).collect(),
        started: Vec::new(),
    }));
    let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer).with_state(Arc::clone(&world))).into_future());
    let client: Client = decoding::client(Config::new(url.parse().unwrap())).unwrap();
    let hooks = Hooks {
        recorder: Recorder::new(client.clone(), "test".into()),
        client,
        owner: "test",
        namespaces: vec!["shop".to_owned()],
        time_per_run: Duration::from_secs(2),
        active: Arc::default(),
    };
    (hooks, world)
}

fn started(world: &Shared, command: &str) -> usize {
    let world = world.lock().unwrap();
    world.started.iter().filter(|url| url.contains(command)).count()
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.unwrap()
}

async fn until_resumed(world: &Shared, count: usize) {
    let begun = Instant::now();
    while started(world, "resume") < count {
        assert!(begun.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn all_first_commands_of_a_run_share_one_deadline() {
    for (on_error, first) in [("continue", None), ("fail", Some(true))] {
        let (hooks, world) = hooks("pause", on_error).await;
        let budget: Budget = hooks.budget();
        // The next PVCs of the run are left for its retry.
        for failure in [first, Some(true)] {
            let result: Result<Quiesced> = in_time(hooks.before("shop", &["data"], &budget)).await;
            assert_eq!(result.err().map(|error| error.to_string().contains(TOO_LATE)), failure);
        }
        assert_eq!(started(&world, "pause"), 1);
        assert!(budget.spend(async |deadline| deadline <= Instant::now()).await);
        until_resumed(&world, 1).await;
    }
}

#[tokio::test]
async fn second_commands_run_after_the_deadline_and_are_not_waited_for() {
    let (hooks, world) = hooks("[]", "fail").await;
    let quiesced: Quiesced = hooks.before("shop", &["data"], &Budget::new(TIMEOUT)).await.unwrap();
    in_time(hooks.after(quiesced, &Budget::new(Duration::ZERO)))
        .await
        .unwrap();
    until_resumed(&world, 12).await;
    in_time(Box::pin(hooks.recover_in("shop"))).await.unwrap();
    assert_eq!(started(&world, "resume"), 12, "recovery leaves them alone");
}

#[tokio::test]
async fn a_hook_that_cannot_run_has_failed() {
    let failure = async |hooks: &Hooks| {
        let result = hooks.before("shop", &["data"], &Budget::new(TIMEOUT)).await;
        result.err().map(|error| error.to_string()).unwrap_or_default()
    };
    for (on_error, is_refused) in [("fail", true), ("continue", false)] {
        let (mut hooks, world) = hooks("pause", on_error).await;
        hooks.namespaces.clear();
        assert_eq!(failure(&hooks).await.contains("hooks.namespaces"), is_refused);
        assert_eq!(started(&world, ""), 0);
    }
    let (hooks, world) = hooks("[]", "fail").await;
    world.lock().unwrap().pods.truncate(1);
    world.lock().unwrap().pods[0]["status"]["containerStatuses"][0]["name"] = json!("writer");
    assert!(failure(&hooks).await.contains("container db is not running"));
    world.lock().unwrap().pods[0]["status"]["phase"] = json!("Failed");
    assert_eq!(failure(&hooks).await, "", "that pod has ended");
    world.lock().unwrap().pods[0]["status"] = json!({});
    assert_eq!(failure(&hooks).await, "", "nothing in that pod writes");
}

#[tokio::test]
async fn a_failed_second_command_shows_until_a_later_one_succeeds() {
    let (hooks, world) = hooks("[]", "fail").await;
    world.lock().unwrap().pods.truncate(1);
    for (post, reason) in [("resume", Some("HookFailed")), ("[]", None)] {
        for (key, value) in [("post-snapshot", post), ("hook-timeout", "1s")] {
            world.lock().unwrap().pods[0]["metadata"]["annotations"][format!("cairn.storage/{key}")] = json!(value);
        }
        let budget = Budget::new(TIMEOUT);
        let quiesced: Quiesced = hooks.before("shop", &["data"], &budget).await.unwrap();
        hooks.after(quiesced, &budget).await.unwrap();
        let found = hooks.failure("shop", &["data"]).await.unwrap();
        assert_eq!(found.map(|finding| finding.reason), reason);
        assert_eq!(hooks.failure("shop", &["other"]).await.unwrap(), None);
    }
}
