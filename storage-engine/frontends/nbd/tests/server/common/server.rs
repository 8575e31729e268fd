//! Servers on a TCP port of the loopback and on a unix socket, for clients that we did not write.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use cairn_nbd::{Session, TlsPolicy};

use super::blocking::serve_connection;
use super::device::MemoryDevice;

pub struct Server {
    pub shared: Arc<Mutex<MemoryDevice>>,
    pub port: u16,
    pub socket: PathBuf,
    _directory: tempfile::TempDir,
}

impl Server {
    /// Serves `device` to as many connections as come, until the test's process ends.
    pub fn start(device: MemoryDevice, tls: TlsPolicy) -> Self {
        let shared = Arc::new(Mutex::new(device));
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("nbd.sock");
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = tcp.local_addr().unwrap().port();
        let unix = UnixListener::bind(&socket).unwrap();
        let (for_tcp, tls_for_tcp) = (shared.clone(), tls.clone());
        std::thread::spawn(move || {
            for stream in tcp.incoming() {
                let stream: TcpStream = stream.unwrap();
                stream.set_nodelay(true).unwrap();
                serve(stream, &for_tcp, &tls_for_tcp);
            }
        });
        let for_unix = shared.clone();
        std::thread::spawn(move || {
            for stream in unix.incoming() {
                serve(stream.unwrap(), &for_unix, &tls);
            }
        });
        Self {
            shared,
            port,
            socket,
            _directory: directory,
        }
    }

    pub fn uri(&self) -> String {
        let name = self.shared.lock().unwrap().info.name.clone();
        format!("nbd://127.0.0.1:{}/{name}", self.port)
    }

    pub fn unix_uri(&self) -> String {
        let name = self.shared.lock().unwrap().info.name.clone();
        format!("nbd+unix:///{name}?socket={}", self.socket.display())
    }
}

fn serve<S: Read + Write + Send + 'static>(mut stream: S, shared: &Arc<Mutex<MemoryDevice>>, tls: &TlsPolicy) {
    let (device, tls) = (shared.clone(), tls.clone());
    std::thread::spawn(move || {
        let mut session = Session::new(tls);
        let result = serve_connection(&mut stream, &mut session, &device);
        let reason = session.close_reason();
        println!("a connection ended: {result:?}, {reason:?}");
    });
}

pub fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap()).any(|directory| directory.join(program).is_file())
}

/// Runs a client with a time limit, and shows what it said if it did not end as expected.
pub fn run(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new("timeout")
        .arg("60")
        .arg(program)
        .args(arguments)
        .output()
        .unwrap();
    println!("{program} {arguments:?}: {}", output.status);
    println!("{}", String::from_utf8_lossy(&output.stdout));
    println!("{}", String::from_utf8_lossy(&output.stderr));
    output
}

/// Runs a client that must succeed; gives its standard output.
pub fn succeed(program: &str, arguments: &[&str]) -> String {
    let output = run(program, arguments);
    assert!(
        output.status.success(),
        "{program} {arguments:?} failed: {}",
        output.status
    );
    String::from_utf8(output.stdout).unwrap()
}
