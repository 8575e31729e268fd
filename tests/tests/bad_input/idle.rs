//! Idle connections lock out neither the clients of their port nor those of another, also from the same address.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, Engine, MIB, Tool, wait};

const LIMIT: Duration = Duration::from_secs(120);
const OPEN_FILES_MAX: usize = 1024;
/// The idle connections of each listener. Together they are more than the engine may open.
const IDLE: usize = 300;

fn ask_for_iscsi_discovery(portal: SocketAddr) -> Result<()> {
    let mut keys = b"InitiatorName=iqn.2000-01.test:idle\0SessionType=Discovery\0".to_vec();
    let mut header = [0_u8; 48];
    // A login request that goes from the operational stage to the full feature phase (RFC 7143, section 11.12).
    (header[0], header[1], header[7]) = (0x43, 0x87, keys.len().try_into()?);
    keys.resize(keys.len().next_multiple_of(4), 0);
    let mut stream = TcpStream::connect(portal)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(&[&header[..], &keys[..]].concat())?;
    stream.read_exact(&mut header)?;
    ensure!(header[0] == 0x23, "no login response: {header:?}");
    Ok(())
}

/// Opens connections of which every other one sends the beginning of a request.
fn crowd(engine: &Engine, iscsi: u16) -> Result<Vec<OwnedFd>> {
    let (config, mut idle) = (&engine.config, Vec::new());
    for port in [config.data, config.control, config.nbd, iscsi, config.metrics] {
        for number in 0..IDLE {
            let mut stream = TcpStream::connect(config.at(port))?;
            stream.write_all(&b"PRI"[..number % 2 * 3])?;
            idle.push(OwnedFd::from(stream));
        }
    }
    for _ in 0..IDLE {
        idle.push(OwnedFd::from(UnixStream::connect(&config.socket)?));
    }
    Ok(idle)
}

#[test]
fn every_port_serves_among_more_idle_connections_than_the_engine_has_descriptors() -> Result<()> {
    let options = ClusterOptions {
        iscsi_host: Some("127.0.0.1"),
        ..alone().with_engines(3)
    };
    with_fresh(&options, |cluster| {
        cluster.create_volume("data", 4 * MIB)?;
        let engine = &cluster.engines[0];
        let (pid, (iscsi, _)) = (engine.pid()?.to_string(), engine.config.iscsi.context("no portal")?);
        let mut earlier = Client::connect(&engine.nbd_tcp(), "data")?;
        let limit = format!("--nofile={OPEN_FILES_MAX}:{OPEN_FILES_MAX}");
        Tool::new("prlimit").args(["--pid", &pid, &limit]).ok()?;
        let _idle = crowd(engine, iscsi)?;
        let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
        ensure!(open < OPEN_FILES_MAX / 2, "the engine has {open} descriptors");

        engine.metrics()?;
        // Most of the crowd has been displaced, and only the rest can time out.
        wait::until_true("closed connections are counted", LIMIT, || {
            let counts = [
                engine.metric("cairn_nbd_refused_total")?,
                engine.metric("cairn_links_refused_total")?,
            ];
            Ok(counts[0] >= 500.0 && counts[1] >= 250.0)
        })?;
        cluster.cairn_to(&[0]).args(["volume", "list"]).ok()?;
        ask_for_iscsi_discovery(engine.config.at(iscsi))?;
        engine.write_once("data", 0, &[7; 4096])?;
        ensure!(Client::connect(&engine.nbd_unix(), "data")?.read(0, 4096)? == [7; 4096]);
        ensure!(earlier.read(0, 4096)? == [7; 4096]);
        earlier.disconnect()?;

        // The only quorum needs a new link to the crowded engine.
        cluster.engines[1].kill()?;
        cluster.engines[2].kill()?;
        cluster.engines[1].start()?;
        wait::until("a write", LIMIT, || {
            cluster.engines[0].write_once("data", 0, &[8; 4096])
        })?;
        cluster.engines[2].start_ready(LIMIT)
    })
}

#[test]
fn only_sessions_count_against_the_cap_of_nbd_and_one_client_leaves_some() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        cluster.create_volume("other", 4 * MIB)?;
        cluster.create_volume("data", 4 * MIB)?;
        let engine = &cluster.engines[0];
        // Sessions get half of the limit, and one volume four fifths of those.
        let pid = engine.pid()?.to_string();
        Tool::new("prlimit").args(["--pid", &pid, "--nofile=256:256"]).ok()?;
        let _idle = [(); 40].map(|()| UnixStream::connect(&engine.config.socket));
        let mut sessions = Vec::new();
        while let Ok(mut session) = Client::connect(&engine.nbd_unix(), "data") {
            session.read(0, 4096)?;
            sessions.push(session);
        }
        ensure!((100..105).contains(&sessions.len()), "{} sessions", sessions.len());
        engine.metrics()?;
        Client::connect(&engine.nbd_unix(), "other")?.read(0, 4096)?;
        Client::connect(&engine.nbd_tcp(), "data")?.read(0, 4096)?;
        sessions.clear();
        wait::until("the sessions are free again", LIMIT, || {
            Client::connect(&engine.nbd_unix(), "data")?.write(0, &[7; 4096])
        })
    })
}
