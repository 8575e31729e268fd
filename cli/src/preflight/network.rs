//! Network checks: whether the engines' ports are free, and the round-trip time, throughput and clock offset between nodes.
//!
//! The nodes form a ring, sorted by address. Each measures the next two, as a leader has two followers, and waits until as many have
//! measured it, so the duration does not grow with the cluster. A client sends a greeting, requests the peer's time a few dozen times
//! (Cristian's algorithm), and then sends data for one second.
//!
//! A node on which an engine runs passes, and is not measured: tools such as Argo CD repeat the checks at every sync.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::args::PreflightArgs;
use crate::error::{CliError, Kind};
use crate::views::Check;

const GREETING: [u8; 8] = *b"cairnpf1";
const PINGS: usize = 41;
const SEND_TIME: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(20);

struct Measured {
    round_trip: Duration,
    bytes_per_s: f64,
    clock_ahead_s: f64,
}

pub(super) fn checks(args: &PreflightArgs, timeout: Duration) -> Result<Vec<Check>, CliError> {
    let deadline = Instant::now() + timeout;
    let ring: Vec<IpAddr> = ring(args)?;
    let ports = args.port..=args.port + 2;
    let bound: Result<Vec<TcpListener>, String> = ports
        .clone()
        .map(|port| TcpListener::bind((ring[0], port)).map_err(|error| format!("{port}: {error}")))
        .collect();
    let mut listeners: Vec<TcpListener> = match bound {
        Ok(listeners) => listeners,
        Err(_) if has_engine(ring[0], args.port, timeout) => {
            let found: String = format!("{} to {} are used by Cairn's engine", ports.start(), ports.end());
            return Ok(vec![Check::new("ports", found)]);
        }
        Err(found) => {
            return Ok(vec![
                Check::new("ports", found).fail("stop what listens there, unless it is Cairn: `ss -ltnp` names it"),
            ]);
        }
    };
    let mut checks: Vec<Check> = vec![Check::new(
        "ports",
        format!("{} to {} are free", ports.start(), ports.end()),
    )];
    let (data, (done, served)) = (listeners.remove(1), mpsc::channel());
    if ring.len() > 1 {
        thread::spawn(move || serve(&data, &done));
    }
    for peer in &ring[1..] {
        match measure(*peer, args.port, deadline) {
            Ok(measured) => checks.extend(judge(*peer, &measured)),
            Err(_) if has_engine(*peer, args.port, timeout) => {
                checks.push(Check::new(
                    "network",
                    format!("to {peer}: not measured, Cairn's engine runs there"),
                ));
            }
            Err(error) => checks.push(Check::new("network", format!("to {peer}: {error}")).fail(&format!(
                "run the check on all nodes at once; allow TCP {} and {} between them; see that their MTUs agree",
                args.port,
                args.port + 1
            ))),
        }
    }
    for _ in &ring[1..] {
        // Waits to be measured by the peers. A peer that cannot connect reports that failure.
        let _ = served.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
    Ok(checks)
}

/// Whether an engine answers on its metrics port, the only one that needs no certificate.
fn has_engine(host: IpAddr, port: u16, timeout: Duration) -> bool {
    const METRICS_BYTES_MAX: u64 = 64 << 20;
    let host: IpAddr = if host.is_unspecified() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        host
    };
    let timeout: Duration = timeout.min(SILENCE_MAX);
    let ask = || -> io::Result<bool> {
        let mut stream: TcpStream = TcpStream::connect_timeout(&(host, port + 2).into(), timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let lines = io::BufReader::new(stream.take(METRICS_BYTES_MAX)).lines();
        Ok(lines
            .map_while(Result::ok)
            .any(|line| line.starts_with("cairn_build_info")))
    };
    ask().unwrap_or(false)
}

/// This node's address, followed by the up to two peers that it measures.
fn ring(args: &PreflightArgs) -> Result<Vec<IpAddr>, CliError> {
    let mut ring: Vec<IpAddr> = args.peers.clone();
    if ring.is_empty() {
        return Ok(vec![Ipv4Addr::UNSPECIFIED.into()]);
    }
    ring.sort();
    ring.dedup();
    let own: Option<usize> = ring.iter().position(|peer| {
        args.address
            .map_or_else(|| UdpSocket::bind((*peer, 0)).is_ok(), |own| own == *peer)
    });
    ring.rotate_left(own.ok_or_else(|| {
        CliError::new(
            Kind::Usage,
            "this machine is not among --peers",
            "name all nodes, the same ones on each",
        )
    })?);
    ring.truncate(3);
    Ok(ring)
}

fn judge(peer: IpAddr, measured: &Measured) -> [Check; 2] {
    let (ms, megabits): (f64, f64) = (measured.round_trip.as_secs_f64() * 1e3, measured.bytes_per_s * 8e-6);
    [
        Check::new("network", format!("to {peer}: {ms:.2} ms, {megabits:.0} Mbit/s"))
            .fail_if(
                ms > 300.0,
                "keep a cluster within one region: the election timeout is one second",
            )
            .warn_if(ms > 5.0, "bring the nodes closer: each write waits for a round trip")
            .warn_if(
                megabits < 800.0,
                "use 1 Gbit/s or more: a leader sends each write twice",
            ),
        Check::new(
            "clock",
            format!("{peer} differs by {:.3} s", measured.clock_ahead_s.abs()),
        )
        .warn_if(
            measured.clock_ahead_s.abs() > 1.0,
            "give all nodes the same time servers",
        ),
    ]
}

fn now_s() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

fn receive(stream: &mut TcpStream) -> io::Result<[u8; 8]> {
    let mut word: [u8; 8] = [0; 8];
    stream.read_exact(&mut word).map(|()| word)
}

fn greet(stream: &mut TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    stream.set_write_timeout(Some(SILENCE_MAX))?;
    stream.write_all(&GREETING)?;
    if receive(stream)? == GREETING {
        Ok(())
    } else {
        Err(io::Error::other("another program answers"))
    }
}

/// Serves measurements one peer at a time, so that each has the whole link.
fn serve(listener: &TcpListener, done: &Sender<()>) {
    let answer = |mut stream: TcpStream| {
        greet(&mut stream)?;
        for _ in 0..PINGS {
            receive(&mut stream)?;
            stream.write_all(&now_s().to_be_bytes())?;
        }
        let bytes: u64 = io::copy(&mut io::BufReader::with_capacity(256 << 10, &stream), &mut io::sink())?;
        stream.write_all(&bytes.to_be_bytes())
    };
    for stream in listener.incoming() {
        if stream.and_then(answer).is_ok() && done.send(()).is_err() {
            return;
        }
    }
}

fn connect(address: SocketAddr, deadline: Instant) -> io::Result<TcpStream> {
    loop {
        match TcpStream::connect_timeout(&address, Duration::from_secs(3)) {
            Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(200)),
            result => return result.map_err(|error| io::Error::other(format!("port {}: {error}", address.port()))),
        }
    }
}

fn measure(peer: IpAddr, port: u16, deadline: Instant) -> io::Result<Measured> {
    connect((peer, port).into(), deadline)?;
    let mut stream: TcpStream = connect((peer, port + 1).into(), deadline)?;
    greet(&mut stream)?;
    let mut pings: Vec<(Duration, f64)> = Vec::new();
    for _ in 0..PINGS {
        let (begun, own_s): (Instant, f64) = (Instant::now(), now_s());
        stream.write_all(&GREETING)?;
        let (peer_s, took): (f64, Duration) = (f64::from_be_bytes(receive(&mut stream)?), begun.elapsed());
        pings.push((took, peer_s - own_s - took.as_secs_f64() / 2.0));
    }
    pings.sort_by_key(|(took, _)| *took);
    let (begun, filling): (Instant, Vec<u8>) = (Instant::now(), vec![0; 256 << 10]);
    while begun.elapsed() < SEND_TIME {
        stream.write_all(&filling)?;
    }
    stream.shutdown(Shutdown::Write)?;
    let bytes: u64 = u64::from_be_bytes(receive(&mut stream)?);
    Ok(Measured {
        round_trip: pings[PINGS / 2].0,
        bytes_per_s: bytes as f64 / begun.elapsed().as_secs_f64(),
        clock_ahead_s: pings[0].1,
    })
}
