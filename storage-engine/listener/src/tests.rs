//! The rule of displacement on a table, and the loop on real sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tonic::service::Routes;
use tonic::transport::{Endpoint, Server};
use tower_service::Service as _;

use crate::slots::{State, Table};
use crate::{Limits, Listener, Slot, grpc, http, serve};

const FOREVER: Duration = Duration::from_secs(3600);
const LIMIT: Duration = Duration::from_secs(120);
const SMALL: Limits = Limits::handshakes("test", 4, FOREVER).with_proven(4);

struct Client {
    slot: Slot,
    state: watch::Receiver<State>,
}

fn connect(table: &Arc<Table>, host: u8) -> Client {
    let (slot, state, _) = table.admit(Some(IpAddr::from([127, 0, 0, host])));
    Client { slot, state }
}

fn open(clients: &[Client]) -> Vec<usize> {
    let is_open = |index: &usize| *clients[*index].state.borrow() != State::Closed;
    (0..clients.len()).filter(is_open).collect()
}

#[test]
fn a_source_that_only_connects_displaces_its_own_oldest_and_nothing_proven() {
    let table = Table::new(SMALL);
    let mut clients = vec![connect(&table, 1), connect(&table, 2)];
    drop(clients[1].slot.busy());
    clients.extend((0..20).map(|_| connect(&table, 2)));
    assert_eq!(open(&clients), [0, 1, 19, 20, 21]);
}

#[test]
fn idle_connections_are_closed_before_busy_ones_and_a_busy_source_keeps_an_equal_share() {
    let table = Table::new(SMALL);
    let (mut clients, mut calls) = (Vec::new(), Vec::new());
    let mut call = |host: u8, is_kept: bool| {
        let client = connect(&table, host);
        let busy = client.slot.busy();
        calls.extend(is_kept.then_some(busy));
        clients.push(client);
        open(&clients)
    };
    for is_kept in [true, false, true, true] {
        call(1, is_kept);
    }
    assert_eq!(call(1, true), [0, 2, 3, 4], "the idle one");
    assert_eq!(call(1, true), [0, 2, 3, 4], "the newcomer");
    assert_eq!(call(2, true), [0, 2, 3, 6]);
    assert_eq!(call(2, true), [0, 2, 6, 7]);
    assert_eq!(call(2, true), [0, 2, 6, 7], "the newcomer");
}

#[test]
fn a_connection_that_has_ended_frees_its_slot() {
    let table = Table::new(SMALL);
    let kept = [connect(&table, 1)];
    for _ in 0..20 {
        drop(connect(&table, 1));
    }
    assert_eq!(open(&kept), [0]);
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn serve_http(limits: Limits) -> SocketAddr {
    let (listener, address) = listen().await;
    let router: Router = Router::new().route("/", get(|| async { "served" }));
    tokio::spawn(serve(listener, limits, move |(stream, _), slot| {
        http::answer(stream, slot, router.clone())
    }));
    address
}

async fn send(address: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// What the server sends until it closes or resets the connection.
async fn until_closed(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = timeout(LIMIT, stream.read_to_end(&mut bytes)).await.expect("closed");
    String::from_utf8_lossy(&bytes).into_owned()
}

const UNFINISHED: [&str; 3] = ["", "GET", "GET / HTTP/1.1\r\nContent-Length: 9\r\n\r\n"];

#[tokio::test]
async fn unfinished_requests_are_displaced_by_one_from_the_same_address() {
    let address = serve_http(SMALL).await;
    let mut idle = Vec::new();
    for text in UNFINISHED.repeat(4) {
        idle.push(send(address, text).await);
    }
    let honest = send(address, "GET / HTTP/1.0\r\n\r\n").await;
    assert!(until_closed(honest).await.ends_with("served"));
    for stream in idle.into_iter().take(9) {
        assert_eq!(until_closed(stream).await, "");
    }
}

#[tokio::test]
async fn the_first_request_and_idleness_have_deadlines() {
    let first_request_timeout = Duration::from_millis(10);
    let address = serve_http(Limits {
        first_request_timeout,
        ..SMALL
    })
    .await;
    for text in UNFINISHED {
        assert_eq!(until_closed(send(address, text).await).await, "");
    }
    let idle_timeout = Some(Duration::from_secs(1));
    let address = serve_http(Limits { idle_timeout, ..SMALL }).await;
    let kept_alive = send(address, "GET / HTTP/1.1\r\n\r\n").await;
    assert!(until_closed(kept_alive).await.ends_with("served"));
}

#[tokio::test]
async fn a_grpc_connection_that_has_called_outlasts_those_that_have_not() {
    let (listener, address) = listen().await;
    let (sender, mut accepted) = mpsc::unbounded_channel();
    let greet = move |(stream, _): (TcpStream, SocketAddr)| {
        sender.send(()).unwrap();
        std::future::ready(Some(stream))
    };
    let (routes, end) = (Routes::default(), std::future::pending());
    tokio::spawn(grpc::serve(Server::builder(), routes, listener, SMALL, greet, end));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut channel = endpoint.connect().await.unwrap();
    for _ in 0..2 {
        std::future::poll_fn(|context| channel.poll_ready(context))
            .await
            .unwrap();
        let response = channel.call(axum::http::Request::new(tonic::body::Body::empty())).await;
        assert!(response.unwrap().headers().contains_key("grpc-status"));
        let mut idle = Vec::new();
        for _ in 0..8 {
            idle.push(send(address, "PRI").await);
        }
        until_closed(idle.remove(3)).await;
    }
    let mut count = 0;
    while accepted.try_recv().is_ok() {
        count += 1;
    }
    assert_eq!(count, 17, "the channel has connected once");
}

/// Fails as a process without descriptors does, and tells when it was asked.
struct Exhausted(mpsc::UnboundedSender<Instant>);

impl Listener for Exhausted {
    type Accepted = ();

    async fn next_connection(&mut self) -> io::Result<((), Option<IpAddr>)> {
        const EMFILE: i32 = 24;
        tokio::task::yield_now().await;
        let _ = self.0.send(Instant::now());
        Err(io::Error::from_raw_os_error(EMFILE))
    }
}

#[tokio::test]
async fn a_lack_of_descriptors_pauses_the_loop_and_does_not_end_it() {
    let (sender, mut asked) = mpsc::unbounded_channel();
    tokio::spawn(serve(Exhausted(sender), SMALL, |(), _| async {}));
    let first = asked.recv().await.unwrap();
    assert!(asked.recv().await.unwrap() - first >= Duration::from_millis(100));
}

#[tokio::test]
async fn within_the_grace_a_burst_waits_for_slots_instead_of_taking_them() {
    let address = serve_http(Limits {
        grace: FOREVER,
        ..SMALL.with_proven(12)
    })
    .await;
    let mut burst = Vec::new();
    for _ in 0..12 {
        burst.push(send(address, "").await);
    }
    tokio::time::sleep(crate::slots::GRACE * 3).await;
    for mut stream in burst {
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        assert!(until_closed(stream).await.ends_with("served"));
    }
}
