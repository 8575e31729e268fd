//! The dashboard of a large cluster. Its pages are small; how quick they are is printed, for `--nocapture`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use cairn_api::control::{Replica, ReplicaStatus, Volume};

use crate::engines::member;
use crate::run::cairn;

const PAGE_BYTES_MAX: usize = 60_000;

fn volume(number: u64) -> Volume {
    let replica = |own: u64| Replica {
        replica_id: number * 3 + own,
        created: true,
        status: Some(ReplicaStatus {
            role: if own == 0 { "leader" } else { "follower" }.to_owned(),
            allocated_bytes: number << 20,
            ..Default::default()
        }),
        ..Default::default()
    };
    Volume {
        name: format!("pvc-{number:036}"),
        volume_id: number,
        size_bytes: 10 << 30,
        health: if number.is_multiple_of(3) {
            "degraded"
        } else {
            "healthy"
        }
        .to_owned(),
        replicas: (0..3).map(replica).collect(),
        labels: [(
            "cairn.storage/claim".to_owned(),
            format!("team-{}/data-{number}", number % 70),
        )]
        .into(),
        ..Default::default()
    }
}

#[test]
fn pages_of_ten_thousand_volumes_are_small() {
    let fake = member();
    fake.state().volumes = (2..10_002)
        .map(volume)
        .map(|volume| (volume.name.clone(), volume))
        .collect();
    let line: String = format!("dashboard --read-only --no-sign-in -o json --engine {}", fake.address);
    let mut server: Child = cairn().args(line.split(' ')).stdout(Stdio::piped()).spawn().unwrap();
    let link: String = BufReader::new(server.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let port: u16 =
        serde_json::from_value(serde_json::from_str::<serde_json::Value>(&link).unwrap()["port"].take()).unwrap();
    let get = |paths: &[&str]| -> String {
        let (begun, mut all): (Instant, String) = (Instant::now(), String::new());
        for path in paths {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
            write!(stream, "GET /{path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
            stream.read_to_string(&mut all).unwrap();
        }
        println!("{paths:?}: {} bytes in {} ms", all.len(), begun.elapsed().as_millis());
        all
    };
    let first: [&str; 4] = ["", "style.css", "live.js", "icon.svg"];
    let pages: [(String, &str); 9] = [
        (
            get(&first),
            r#"critical">3,333 degraded</span> <span class="badge good">6,667 healthy"#,
        ),
        (
            get(&[""]),
            r#""card critical"><p><span class="badge critical">warning</span> <b>3333 volumes"#,
        ),
        (get(&["backups"]), "1 to 50 of 10,000"),
        (get(&["volumes?sort=data&page=2"]), "51 to 100 of 10,000"),
        (get(&["volumes?q=TEAM-7/&health=degraded"]), "team-7/<wbr>data-9807"),
        (get(&["space"]), "team-61/<wbr>data-10001"),
        (get(&["volumes/"]), "location: ../volumes\r\n"),
        (get(&["no/such/page"]), "location: ../../no\r\n"),
        // By then the cached state is due for a refresh.
        (
            std::thread::sleep(Duration::from_secs(4)),
            (get(&first), "3333 volumes are degraded"),
        )
            .1,
    ];
    server.kill().and_then(|()| server.wait()).unwrap();
    for (page, expected) in pages {
        assert!(
            page.len() <= PAGE_BYTES_MAX && page.contains(expected),
            "{expected}: {page}"
        );
    }
}
