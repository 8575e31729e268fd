//! `cairn preflight` between addresses of the loopback device.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use serde_json::Value;

use crate::run::run;

/// What the checks of that name have found on 127.74.0.N.
fn found(node: u8, flags: &str, name: &str) -> Vec<Value> {
    let ran = run(&format!(
        "preflight -o json --peers 127.74.0.1,127.74.0.2,127.74.0.3 --address 127.74.0.{node} {flags}"
    ));
    let mut checks: Vec<Value> = serde_json::from_str::<Value>(&ran.stdout).unwrap()["checks"]
        .as_array()
        .unwrap()
        .clone();
    assert_eq!(
        ran.code,
        i32::from(checks.iter().any(|check| check["result"] == "failed"))
    );
    checks.retain(|check| check["check"] == name);
    checks
}

#[test]
fn nodes_measure_each_other_and_name_what_is_closed_or_taken() {
    for node in [1, 2, 3].map(|node| std::thread::spawn(move || found(node, "--timeout 5m", "network"))) {
        let checks: Vec<Value> = node.join().unwrap();
        assert_eq!(
            checks
                .iter()
                .filter(|check| check["found"].to_string().contains("Mbit/s"))
                .count(),
            2,
            "{checks:?}"
        );
    }
    assert!(
        found(1, "--timeout 1ms", "network")[0]["remedy"]
            .to_string()
            .contains("TCP 7400 and 7401")
    );
    let other: TcpListener = TcpListener::bind("127.74.0.1:7402").unwrap();
    assert_eq!(found(1, "--timeout 100ms", "ports")[0]["result"], "failed");
    drop(other);

    for (metric, result) in [("other_build_info", "failed"), ("cairn_build_info", "ok")] {
        let listener: TcpListener = TcpListener::bind("127.74.0.1:7402").unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = BufReader::new(&stream)
                .lines()
                .find(|line| line.as_ref().unwrap().is_empty());
            let answer: String = format!("HTTP/1.0 200 OK\r\n\r\n{metric}{{version=\"1\"}} 1\n");
            stream.write_all(answer.as_bytes()).unwrap();
        });
        assert_eq!(found(1, "--timeout 5m", "ports")[0]["result"], result);
        server.join().unwrap();
    }
}
