//! The client against a bucket in memory that has one fault.

mod clouds;
mod routes;

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::store::Span;
use cairn_backup_core::{Error, Result, Store};
use tokio::runtime::Runtime;
use url::Url;

use super::{Bucket, BucketStore, Credentials, Provider, checksum};
use crate::{Unproven, probe};

/// No test runs out of it.
const TIMEOUT: Duration = Duration::from_secs(600);

struct Request {
    method: String,
    /// As in the request line.
    target: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
    /// How many with this method and key came before.
    earlier: usize,
}

enum Answer {
    /// A status with any headers behind it, and a body. To a HEAD, only its length is sent.
    Reply(&'static str, Vec<u8>),
    Silence,
    Hangup,
}

type Objects = BTreeMap<String, Vec<u8>>;
type Behaviour = fn(&mut Objects, Request) -> Answer;
type Shared = Arc<Mutex<(Objects, BTreeMap<(String, String), usize>)>>;

fn error(status: &'static str, code: &str) -> Answer {
    Answer::Reply(status, format!("<Error><Code>{code}</Code></Error>").into())
}

/// A bucket that compares only Content-MD5.
fn sound(objects: &mut Objects, request: Request) -> Answer {
    let Request {
        method,
        key,
        query,
        headers,
        body,
        ..
    } = request;
    let row = |(key, body): (&String, &Vec<u8>)| {
        format!(
            "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
            body.len()
        )
    };
    match (method.as_str(), objects.get(&key)) {
        ("GET", _) if key.is_empty() => {
            let is_meant =
                |(key, _): &(&String, &Vec<u8>)| query.get("prefix").is_some_and(|prefix| key.starts_with(prefix));
            let rows: String = objects.iter().filter(is_meant).map(row).collect();
            Answer::Reply(
                "200 OK",
                format!("<List><IsTruncated>false</IsTruncated>{rows}</List>").into(),
            )
        }
        ("PUT", _)
            if headers
                .get("content-md5")
                .is_some_and(|sum| *sum != checksum::headers(Provider::S3, &body)["content-md5"]) =>
        {
            error("400 Bad", "BadDigest")
        }
        ("PUT", Some(_)) if headers.contains_key("if-none-match") => error("412 Failed", "PreconditionFailed"),
        ("PUT", _) => {
            objects.insert(key, body);
            Answer::Reply("200 OK", Vec::new())
        }
        (_, None) => error("404 Missing", "NoSuchKey"),
        ("DELETE", _) => {
            objects.remove(&key);
            Answer::Reply("200 OK", Vec::new())
        }
        (_, Some(object)) => {
            let range = headers
                .get("range")
                .and_then(|range| range["bytes=".len()..].split_once('-'));
            let part: &[u8] = match range.map(|(first, last)| (first.parse::<usize>(), last.parse::<usize>().unwrap()))
            {
                Some((Ok(first), last)) => &object[first..=last],
                Some((Err(_), count)) => &object[object.len() - count..],
                None => object,
            };
            Answer::Reply("200 OK", part.into())
        }
    }
}

/// One request for each connection.
fn serve(mut stream: &TcpStream, shared: &Shared, behaviour: Behaviour) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = (&mut reader)
        .lines()
        .map_while(io::Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let Some(words) = head.first().map(|line| line.split(' ').collect::<Vec<&str>>()) else {
        return Ok(());
    };
    let url = Url::parse("http://store")
        .unwrap()
        .join(words[1].strip_prefix("/account").unwrap_or(words[1]))
        .unwrap();
    let pairs = head[1..].iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<String, String> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut body: Vec<u8> = vec![
        0;
        headers
            .get("content-length")
            .map_or(0, |length| length.parse().unwrap())
    ];
    reader.read_exact(&mut body)?;
    let (method, key): (String, String) = (
        words[0].to_owned(),
        url.path().splitn(3, '/').nth(2).unwrap_or("").to_owned(),
    );
    let answer: Answer = {
        let (objects, counts) = &mut *shared.lock().unwrap();
        let earlier: usize = *counts
            .entry((method.clone(), key.clone()))
            .and_modify(|count| *count += 1)
            .or_default();
        let query: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
        behaviour(
            objects,
            Request {
                method,
                target: words[1].to_owned(),
                key,
                query,
                headers,
                body,
                earlier,
            },
        )
    };
    match answer {
        Answer::Reply(status, body) => {
            write!(
                stream,
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                body.len()
            )?;
            stream.write_all(if words[0] == "HEAD" { &[] } else { &body })
        }
        Answer::Silence => reader.read(&mut [0]).map(drop),
        Answer::Hangup => Ok(()),
    }
}

fn listen(behaviour: Behaviour) -> SocketAddr {
    let (listener, shared) = (TcpListener::bind("127.0.0.1:0").unwrap(), Shared::default());
    let address: SocketAddr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let shared: Shared = Arc::clone(&shared);
            thread::spawn(move || serve(&stream, &shared, behaviour));
        }
    });
    address
}

/// A bucket, and a key that is fit for it.
fn place(provider: Provider, url: &str) -> (Bucket, Credentials) {
    let key: &str = match provider {
        Provider::Google => r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#,
        Provider::S3 | Provider::Azure => "test",
    };
    (
        Bucket::parse(provider, url, "here", None).unwrap(),
        Credentials::find(provider, |_| Some(key.to_owned())).unwrap(),
    )
}

fn open(provider: Provider, timeout: Duration, behaviour: Behaviour, test: impl FnOnce(Result<BucketStore>)) {
    let account: &str = if provider == Provider::Azure { "/account" } else { "" };
    let (bucket, credentials) = place(provider, &format!("http://{}{account}/bucket", listen(behaviour)));
    let runtime = Runtime::new().unwrap();
    test(BucketStore::open(
        bucket,
        credentials,
        timeout,
        runtime.handle().clone(),
    ));
}

fn with(behaviour: Behaviour, test: impl FnOnce(BucketStore)) {
    open(Provider::S3, TIMEOUT, behaviour, |store| test(store.unwrap()));
}

/// More than one piece of an upload.
fn pack() -> Bytes {
    (0..=u8::MAX).cycle().take(200_000).collect()
}

fn keeps_a_pack(store: &BucketStore) {
    assert_eq!(store.create("packs/0", pack(), None).wait(), Ok(true));
    assert!(store.read("packs/0", Span::Whole).wait() == Ok(Some(pack())));
}

fn spoil_first_pack(request: &mut Request) {
    if (&*request.method, &*request.key, request.earlier) == ("PUT", "packs/0", 0) {
        request.body[1000] ^= 1;
    }
}

#[test]
fn a_pack_that_changes_on_its_way_is_sent_again() {
    let spoiling: Behaviour = |objects, mut request| {
        spoil_first_pack(&mut request);
        sound(objects, request)
    };
    with(spoiling, |store| {
        keeps_a_pack(&store);
        assert_eq!(store.compares_checksums(), Ok(true));
    });
}

#[test]
fn a_store_that_compares_nothing_is_read_back() {
    let careless: Behaviour = |objects, mut request| {
        spoil_first_pack(&mut request);
        request.headers.remove("content-md5");
        objects.remove("lost");
        sound(objects, request)
    };
    with(careless, |store| {
        for key in ["packs/0", "lost"] {
            assert!(
                matches!(store.create(key, pack(), None).wait(), Err(Error::Damaged { .. })),
                "{key}"
            );
        }
        assert_eq!(store.create("packs/1", pack(), None).wait(), Ok(true));
        assert_eq!(store.compares_checksums(), Ok(false));
    });
}

#[test]
fn throttling_does_not_pass_for_a_condition_and_such_a_store_is_only_read() {
    let throttling: Behaviour = |objects, mut request| {
        request.headers.remove("if-none-match");
        match (&*request.method, request.earlier % 2) {
            ("PUT", 1) => error("429 Busy", "SlowDown"),
            _ => sound(objects, request),
        }
    };
    with(throttling, |store| {
        assert!(matches!(probe(&store), Err(Error::Invalid(why)) if why.contains("If-None-Match")));
        keeps_a_pack(&store);
        let unproven = Unproven::new(Arc::new(store));
        assert!(
            unproven.create("packs/0", Bytes::new(), None).wait().is_err()
                && unproven.delete("packs/0").wait().is_err()
        );
        assert!(unproven.read("packs/0", Span::Whole).wait() == Ok(Some(pack())));
    });
}

#[test]
fn a_store_that_loses_the_winners_answer_passes() {
    let forgetful: Behaviour = |objects, request| {
        let is_first: bool = request.method == "PUT" && request.earlier == 0;
        let answer: Answer = sound(objects, request);
        if is_first { Answer::Hangup } else { answer }
    };
    with(forgetful, |store| assert_eq!(probe(&store), Ok(())));
}

#[test]
fn the_first_request_is_repeated_and_redirects_are_followed() {
    let moody: Behaviour = |objects, mut request| match (request.key.as_str(), request.earlier) {
        ("", 0) => error("503 Busy", "SlowDown"),
        ("packs/0", _) => Answer::Reply("307 Moved\r\nlocation: /bucket/moved?X-Amz-Signature=old", Vec::new()),
        _ if request.target.contains("X-Amz") || !request.headers["authorization"].starts_with("AWS4-HMAC-SHA256 ") => {
            error("403 No", "SignatureDoesNotMatch")
        }
        _ => {
            request.key = request.key.replace("moved", "packs/0");
            sound(objects, request)
        }
    };
    with(moody, |store| keeps_a_pack(&store));
}

#[test]
fn an_unresponsive_store_fails_after_the_timeout() {
    let silent: Behaviour = |_, _| Answer::Silence;
    open(Provider::S3, Duration::from_secs(1), silent, |store| {
        assert!(matches!(store, Err(Error::Unavailable(why)) if why.contains("does not answer")));
    });
}

#[test]
fn retentions_of_either_mode_and_archives_are_understood() {
    let guarded: Behaviour = |objects, request| match (request.method.as_str(), request.key.as_str()) {
        ("DELETE", _) => error("403 No", "AccessDenied"),
        ("GET", "young") if request.query.contains_key("retention") => Answer::Reply(
            "200 OK",
            "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>9000-01-01T00:00:00Z</RetainUntilDate></Retention>"
                .into(),
        ),
        ("GET", "cold") => error("403 No", "InvalidObjectState"),
        _ => sound(objects, request),
    };
    with(guarded, |store| {
        assert!(matches!(store.delete("young").wait(), Err(Error::Locked(_))));
        assert!(matches!(store.delete("forbidden").wait(), Err(Error::Failed(_))));
        assert!(matches!(
            store.read("cold", Span::Whole).wait(),
            Err(Error::Damaged { .. })
        ));
    });
}

#[test]
fn a_key_that_fits_in_no_header_is_refused() {
    let (bucket, _) = place(Provider::S3, &format!("http://{}/bucket", listen(sound)));
    let (runtime, broken) = (
        Runtime::new().unwrap(),
        Credentials::find(Provider::S3, |_| Some("two\nlines".to_owned())),
    );
    let opened: Result<BucketStore> = BucketStore::open(bucket, broken.unwrap(), TIMEOUT, runtime.handle().clone());
    assert!(matches!(opened, Err(Error::Invalid(why)) if why.contains("line break")));
}

#[test]
fn an_s3_target_is_stored_as_earlier_releases_read_and_write_it() {
    let text: &str =
        r#"[{"url":"http://h/b/","prefix":"x/","region":"here"},{"key_id":"test","secret":"test","token":"test"}]"#;
    let made: (Bucket, Credentials) = place(Provider::S3, "http://h/b/x");
    assert_eq!(serde_json::to_string(&made).unwrap(), text);
    assert!(serde_json::from_str::<(Bucket, Credentials)>(text).unwrap() == made);
}
