//! Peer authorisation on real sockets: which engine may connect as which disk.

use std::path::Path;

use cairn_api::control::NodeSpec;
use cairn_format::peer::{HELLO_REPLY_BYTES, Hello, HelloCode, HelloReply};
use cairn_tls::{Authority, Credentials, Paths};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Bench;
use crate::fakes::certify;

/// Writes what proves that somebody is `who`.
fn issue(authority: &Authority, who: &str, folder: &Path) -> Paths {
    let paths = Paths::in_folder(folder);
    certify(authority, who, 1, &paths);
    paths
}

/// What an engine answers to a greeting, if anything.
async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, hello: &Hello) -> Option<HelloCode> {
    // It may hang up before all is said.
    let _ = stream.write_all(&hello.encode()).await;
    let _ = stream.flush().await;
    let mut reply = [0; HELLO_REPLY_BYTES];
    stream.read_exact(&mut reply).await.ok()?;
    Some(HelloReply::decode(&reply).unwrap().code)
}

/// Dials as the one whom `paths` name.
async fn dial(address: &str, paths: &Paths, hello: &Hello) -> Option<HelloCode> {
    let credentials = Credentials::load(paths.clone()).unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    answer(credentials.current().link("n0", stream).await.ok()?, hello).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_engine_that_has_a_disk_speaks_for_it() {
    let mut bench = Bench::three().await;
    let authority = Authority::create("prod").unwrap().0;
    let mut papers = Vec::new();
    for number in 0..3 {
        let who = format!("prod/engine/n{number}");
        papers.push(issue(&authority, &who, &bench.certificates(number)));
        // Engine by engine, as a cluster gets its certificates.
        bench.restart(number).await;
    }
    bench.founded().await;
    let nodes: Vec<NodeSpec> = bench.request().await.nodes;
    let address = &nodes[0].data_address;
    let disk = |number: usize| nodes[number].disks[0].disk_id.parse().unwrap();
    let cluster = bench.request().await.cluster_id.parse().unwrap();
    let hello = |node: usize, from: usize| {
        let node = nodes[node].node_id.parse().unwrap();
        Hello::new(cluster, node, disk(from), disk(0))
    };

    let own = hello(1, 1);
    assert_eq!(dial(address, &papers[1], &own).await, Some(HelloCode::Accepted));
    for others in [hello(2, 2), hello(1, 2), hello(2, 1)] {
        assert_eq!(dial(address, &papers[1], &others).await, Some(HelloCode::NotItsDisk));
    }
    let viewer = issue(&authority, "prod/viewer/bob", &bench.certificates(0).join("bob"));
    assert_eq!(dial(address, &viewer, &own).await, None, "no engine");
    let elsewhere = Authority::create("prod").unwrap().0;
    let stranger = issue(&elsewhere, "prod/engine/n1", &bench.certificates(0).join("stranger"));
    assert_eq!(dial(address, &stranger, &own).await, None, "of another cluster");

    // An engine without a certificate is let in from here; one that could speak TLS has to.
    let plainly = async |hello: &Hello| answer(TcpStream::connect(address).await.unwrap(), hello).await;
    assert_eq!(plainly(&own).await, Some(HelloCode::Accepted));
    let fallen_back = Hello {
        is_fallback: true,
        ..own
    };
    assert_eq!(plainly(&fallen_back).await, Some(HelloCode::WantsTls));
}
