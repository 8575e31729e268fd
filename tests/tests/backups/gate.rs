//! A proxy in front of the S3 server that stops the worker after a given number of requests.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::s3::Server;
use cairn_tests::{Cluster, Tool, wait};

use crate::user::json;

const FORBIDDEN: &str = "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// Which requests count, by their first line.
type Filter = fn(&str) -> bool;

#[derive(Default)]
pub(crate) struct Rules {
    /// With how many more of them pass.
    trap: Option<(Filter, usize)>,
    is_holding: bool,
    /// What is held goes on to the server.
    passes: bool,
    /// Said instead of asking the server.
    pub(crate) answer: Option<String>,
    /// As with read-only credentials.
    pub(crate) refuses_writes: bool,
    /// Objects that came without a checksum.
    pub(crate) unchecked: usize,
    /// Added to each part of a request.
    pub(crate) delay: Duration,
}

#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) url: String,
    rules: Arc<Mutex<Rules>>,
}

impl Gate {
    pub(crate) fn before(port: u16) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let gate = Self {
            url: format!("http://{}", listener.local_addr()?),
            rules: Arc::default(),
        };
        let own: Self = gate.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let gate: Self = own.clone();
                thread::spawn(move || gate.serve(client, port));
            }
        });
        Ok(gate)
    }

    pub(crate) fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a command until it waits for the request that counts after so many others. `None` if it has succeeded with fewer.
    pub(crate) fn stop_at(&self, command: Tool, counts: Filter, passing: usize) -> Result<Option<Child>> {
        self.rules().trap = Some((counts, passing));
        let mut child: Child = command.start()?;
        wait::until_true("the worker comes to its step", Duration::from_secs(180), || {
            Ok(self.rules().is_holding || child.try_wait()?.is_some())
        })?;
        if self.rules().is_holding {
            return Ok(Some(child));
        }
        self.release(true);
        succeeds(child).map(|()| None)
    }

    /// What is held reaches the server or not; its reply is lost either way.
    pub(crate) fn release(&self, passes: bool) {
        let mut rules = self.rules();
        (rules.trap, rules.is_holding, rules.passes) = (None, false, passes);
    }

    fn is_trapped(&self, head: &str) -> bool {
        let mut rules = self.rules();
        rules.unchecked += usize::from(head.starts_with("PUT /") && !head.contains("x-amz-checksum-crc32c"));
        match rules.trap.as_mut().filter(|(counts, _)| counts(head)) {
            Some((_, 0)) => {
                rules.is_holding = true;
                return true;
            }
            Some((_, left)) => *left -= 1,
            None => {}
        }
        false
    }

    fn serve(&self, mut client: TcpStream, port: u16) -> io::Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", port))?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        [&from, &to].iter().try_for_each(|stream| stream.set_nodelay(true))?;
        thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
        let mut buffer: Vec<u8> = vec![0; 64 << 10];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let delay: Duration = self.rules().delay;
            thread::sleep(delay);
            if let Some(answer) = &self.rules().answer {
                client.write_all(answer.as_bytes())?;
                break;
            }
            if self.rules().refuses_writes && buffer.starts_with(b"PUT /") {
                // Its body is read, since closing the socket before would reset the connection.
                client.write_all(FORBIDDEN.as_bytes())?;
                io::copy(&mut client, &mut io::sink())?;
                break;
            }
            if self.is_trapped(&String::from_utf8_lossy(&buffer[..length.min(1024)])) {
                while self.rules().is_holding {
                    thread::sleep(Duration::from_millis(1));
                }
                if !self.rules().passes {
                    break;
                }
                client.shutdown(Shutdown::Write)?;
            }
            server.write_all(&buffer[..length])?;
        }
        server.shutdown(Shutdown::Write)
    }
}

/// Starts an S3 server with the bucket `bucket`, and adds a target at `path` on it, through a gate.
pub(crate) fn add_bucket(cluster: &Cluster, target: &str, path: &str) -> Result<(Server, Gate)> {
    let server = Server::new(cluster.dir())?;
    server.create_bucket("bucket", false)?;
    let gate = Gate::before(server.port)?;
    let add: String = format!("target add {target} s3 {}/{path} --recovery-key-file key", gate.url);
    json(cluster, &add).map(|_| (server, gate))
}

pub(crate) fn succeeds(child: Child) -> Result<()> {
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "the worker failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
