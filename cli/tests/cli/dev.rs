//! `cairn dev` where it fails before or while its engines start; with real engines it is tried by the suites in `tests/`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::run::{run, scratch};

/// The arguments of `cairn dev` with a script that stands in for its only engine.
fn dev_with(dir: &Path, script: &str) -> String {
    let path = dir.join("engine.sh");
    fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let (dir, port, engine) = (dir.display(), base_port(), path.display());
    format!("dev --dir {dir} --engines 1 --disk-size 130MiB --base-port {port} --engine-binary {engine}")
}

/// A base port whose ten ports are free: from below the range that Linux gives to other tests' connections, and never the same twice.
fn base_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(31_000);
    let is_free = |base: &u16| (*base..base + 10).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
    (0..100)
        .map(|_| NEXT.fetch_add(10, Ordering::Relaxed))
        .find(is_free)
        .unwrap()
}

#[test]
fn an_engine_that_ends_while_it_starts_is_named_with_its_last_words() {
    let dir = scratch();
    let ran = run(&dev_with(dir.path(), "echo 'io_uring is not permitted' >&2; exit 3"));
    let expected = "engine a ended while it started (exit code 3); its last output was: io_uring is not permitted";
    ran.fails(1, expected);
    assert!(!dir.path().join("a/engine.pid").exists());
    assert!(dir.path().join("a/engine.toml").exists());
}

#[test]
fn engines_that_never_answer_are_stopped_again() {
    let dir = scratch();
    let ran = run(&format!("--timeout 1s {}", dev_with(dir.path(), "exec sleep 1000")));
    ran.fails(5, "engine a is not ready within 1s");
    assert!(!dir.path().join("a/engine.pid").exists(), "the stand-in still runs");
}

#[test]
fn a_port_in_use_is_named_before_anything_is_written() {
    let dir = scratch();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    // The engine's data port is one above its control port.
    let base = taken.local_addr().unwrap().port() - 1;
    let line = format!(
        "dev --dir {} --engines 1 --base-port {base} --engine-binary /bin/true",
        dir.path().display()
    );
    let ran = run(&line);
    ran.fails(4, &format!("port {} is in use", base + 1));
    assert!(!dir.path().join("a").exists());
    assert!(!dir.path().join("dev.toml").exists());
}

#[test]
fn a_missing_engine_is_said_with_what_to_build() {
    let dir = scratch();
    let ran = run(&format!(
        "dev --dir {} --engine-binary /nonexistent",
        dir.path().join("new").display()
    ));
    ran.fails(1, "'/nonexistent' is not a program");
    assert!(!dir.path().join("new").exists());
}
