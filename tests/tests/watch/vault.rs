//! A fake Vault that only reports on a token, whose time to live is two minutes.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use anyhow::Result;
use serde_json::json;

const LIFETIME_S: u64 = 120;

pub(crate) struct Vault {
    address: SocketAddr,
    token_file: PathBuf,
    left_s: Arc<AtomicU64>,
}

fn answer(mut stream: &TcpStream, left_s: u64) -> Result<()> {
    let (mut reader, mut length): (BufReader<&TcpStream>, usize) = (BufReader::new(stream), 0);
    for line in reader
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
    {
        if let Some(number) = line.to_lowercase().strip_prefix("content-length: ") {
            length = number.parse()?;
        }
    }
    reader.read_exact(&mut vec![0; length])?;
    let body: String = json!({"data": {"ttl": left_s, "creation_ttl": LIFETIME_S, "renewable": true}}).to_string();
    Ok(write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )?)
}

impl Vault {
    /// On loopback, until the process ends.
    pub(crate) fn serve(dir: &Path) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let vault = Self {
            address: listener.local_addr()?,
            token_file: dir.join("vault-token"),
            left_s: Arc::new(LIFETIME_S.into()),
        };
        fs::write(&vault.token_file, "hvs.test")?;
        let left_s: Arc<AtomicU64> = Arc::clone(&vault.left_s);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // An engine may be killed while it asks.
                let _ = answer(&stream, left_s.load(Ordering::Relaxed));
            }
        });
        Ok(vault)
    }

    pub(crate) fn settings(&self) -> (SocketAddr, PathBuf) {
        (self.address, self.token_file.clone())
    }

    /// The token comes near the last moment that Vault allows.
    pub(crate) fn renew_no_more(&self) {
        self.left_s.store(LIFETIME_S / 4, Ordering::Relaxed);
    }
}
