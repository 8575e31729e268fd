//! The client with and without a proxy.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::thread;

use bytes::Bytes;
use hyper::{Request, StatusCode};
use hyper_util::client::proxy::matcher::Matcher;
use tokio::runtime::Runtime;

use super::super::client::Client;
use super::super::proxy::Routes;
use super::super::transfer::{Pulse, causes};
use super::super::transport::Transport;
use super::super::{DirectCall, HttpError, Identity, identities};
use super::{Answer, Behaviour, BucketStore, Provider, TIMEOUT, error, keeps_a_pack, listen, place, sound};

/// That of `me:word`.
const LOGIN: &str = "Basic bWU6d29yZA==";

/// Even for loopback.
fn through(proxy: SocketAddr) -> Routes {
    Routes::new(Matcher::builder().all(format!("http://me:word@{proxy}")).build_lossy())
}

#[test]
fn a_plain_request_is_handed_to_the_proxy_with_its_host() {
    let proxy: Behaviour = |objects, request| match request.target.starts_with("http://")
        && request.headers["proxy-authorization"] == LOGIN
    {
        true => sound(objects, request),
        false => error("400 Bad", "NotForProxies"),
    };
    let store: SocketAddr = listen(|_, _| error("403 No", "NotThroughTheProxy"));
    let ((bucket, key), runtime) = (
        place(Provider::S3, &format!("http://{store}/bucket")),
        Runtime::new().unwrap(),
    );
    let client = Client::new(bucket, key, through(listen(proxy)), TIMEOUT).unwrap();
    keeps_a_pack(&BucketStore::over(client, runtime.handle().clone()).unwrap());
}

#[test]
fn tls_asks_the_proxy_for_a_tunnel_and_its_refusal_is_told() {
    let (proxy, store): (TcpListener, SocketAddr) = (TcpListener::bind("127.0.0.1:0").unwrap(), listen(sound));
    let transport = Transport::new(through(proxy.local_addr().unwrap()), false).unwrap();
    let asked = thread::spawn(move || {
        let (mut stream, _) = proxy.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 403 No\r\n\r\n").unwrap();
        head
    });
    let request = Request::get(format!("https://{store}/bucket"))
        .body(Bytes::new())
        .unwrap();
    let outcome = Runtime::new()
        .unwrap()
        .block_on(transport.exchange(request, &Pulse::new()));
    let why: String = causes(&*outcome.err().unwrap()).last().unwrap().to_string();
    assert!(why.contains("the proxy") && !why.contains("word"), "{why}");
    let head: Vec<String> = asked.join().unwrap();
    assert_eq!(head[0], format!("CONNECT {store} HTTP/1.1"));
    assert!(head.iter().any(|line| line.ends_with(LOGIN)), "{head:?}");
}

/// Both are refused before any connection is made.
#[test]
fn no_token_goes_to_a_host_in_a_region_s_name_or_without_encryption() {
    let (bucket, key) = place(Provider::Google, "http://store.invalid/bucket");
    let refusal: String = Client::new(bucket, key, Routes::direct(), TIMEOUT)
        .err()
        .unwrap()
        .to_string();
    assert!(refusal.contains("without encryption"), "{refusal}");
    let transport = Transport::new(Routes::direct(), false).unwrap();
    let refusal: String = identities::aws(Identity::Workload, "other.invalid/", &transport)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("not an AWS region"), "{refusal}");
}

fn get_directly(url: &str) -> Result<(StatusCode, Bytes), HttpError> {
    let call = DirectCall {
        ca: None,
        timeout: TIMEOUT,
        answer_bytes_max: 4,
    };
    let request = Request::get(url).body(Bytes::new()).unwrap();
    Runtime::new().unwrap().block_on(call.send(request))
}

#[test]
fn a_direct_call_follows_no_redirect_and_takes_no_long_answer() {
    let server = listen(|_, request| match request.target.as_str() {
        "/moved" => Answer::Reply("307 Moved\r\nlocation: /long", b"four".to_vec()),
        _ => Answer::Reply("200 OK", b"five!".to_vec()),
    });
    let (status, body) = get_directly(&format!("http://{server}/moved")).unwrap();
    assert_eq!(status, StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(body, "four");
    let long = get_directly(&format!("http://{server}/long"));
    assert!(matches!(long, Err(HttpError::Transient(_))), "{long:?}");
}

#[test]
fn a_refusal_by_tls_is_lasting_and_a_broken_handshake_is_not() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    thread::spawn(move || {
        drop(listener.accept().unwrap());
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"HTTP/1.1 400 No\r\n\r\n").unwrap();
        io::copy(&mut stream, &mut io::sink())
    });
    let broken = get_directly(&url);
    assert!(matches!(broken, Err(HttpError::Transient(_))), "{broken:?}");
    let refused = get_directly(&url);
    assert!(matches!(refused, Err(HttpError::Lasting(_))), "{refused:?}");
}
