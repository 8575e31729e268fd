//! Two clusters that share a bucket, each behind its own proxy, and a client that writes numbered transactions to two volumes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_history::bulk;
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::s3::{self, Server};
use cairn_tests::{Cluster, ClusterOptions, Tool, wait};
use serde_json::Value;

use crate::gate::Gate;
use crate::user::{json, read};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(240);
pub(crate) const OUTAGE: &str = "HTTP/1.1 503 Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
/// In the order in which a transaction writes them.
const VOLUMES: [&str; 2] = ["wal", "data"];
const BLOCKS: u64 = 2048;
const BLOCK: usize = 4096;

pub(crate) struct Site<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) gate: Gate,
}

/// The first has the volumes, and is the primary of the copy `s3/shop`.
pub(crate) fn with_sites(
    options: &ClusterOptions,
    work: impl FnOnce([Site<'_>; 2], &Server) -> Result<()>,
) -> Result<()> {
    with_fresh(options, |east| {
        with_fresh(options, |west| {
            let server: Server = Server::new(east.dir())?;
            server.create_bucket("bucket", false)?;
            let key: String = east.dir().join("key").display().to_string();
            let sites: [Site<'_>; 2] = [
                Site {
                    cluster: east,
                    gate: Gate::before(server.port)?,
                },
                Site {
                    cluster: west,
                    gate: Gate::before(server.port)?,
                },
            ];
            for site in &sites {
                json(
                    site.cluster,
                    &format!("target add s3 s3 {}/bucket --recovery-key-file {key}", site.gate.url),
                )?;
            }
            VOLUMES
                .iter()
                .try_for_each(|volume| sites[0].cluster.create_volume(volume, BLOCKS * BLOCK as u64))?;
            sites[0].ok("create s3/shop data wal")?;
            work(sites, &server)
        })
    })
}

/// Its number, then noise.
fn block(volume: &str, number: u64) -> Vec<u8> {
    [
        number.to_le_bytes().to_vec(),
        bulk::noise(number * 8 + volume.len() as u64, BLOCK - 8),
    ]
    .concat()
}

/// Scattered, and each block once in so many transactions.
const fn offset(number: u64) -> u64 {
    number * 617 % BLOCKS * BLOCK as u64
}

impl Site<'_> {
    pub(crate) fn copy(&self, words: &str) -> Tool {
        s3::as_user(self.cluster.cairn(), self.cluster.dir())
            .args(["--timeout", "90s", "-o", "json", "copy"])
            .args(words.split(' '))
            .timeout(TIMEOUT)
    }

    pub(crate) fn ok(&self, words: &str) -> Result<Value> {
        Ok(self.copy(words).ok()?.json()?["copies"][0].clone())
    }

    pub(crate) fn round(&self) -> Result<Value> {
        self.ok("run s3/shop --once")
    }

    /// The last transaction in an export, which must hold exactly those up to it.
    pub(crate) fn last_in(&self, export: &str) -> Result<u64> {
        let found: Vec<u8> = read(self.cluster, export)?;
        let last: u64 = found
            .chunks(BLOCK)
            .filter_map(|block| block.first_chunk().copied())
            .map(u64::from_le_bytes)
            .max()
            .unwrap_or(0);
        let mut expected: Vec<u8> = vec![0; found.len()];
        for number in last.saturating_sub(BLOCKS) + 1..=last {
            expected[usize::try_from(offset(number))?..][..BLOCK]
                .copy_from_slice(&block(export.split('@').next().unwrap_or_default(), number));
        }
        ensure!(
            found == expected,
            "{export} does not hold exactly the transactions up to {last}"
        );
        Ok(last)
    }

    /// The last complete transaction. Both volumes must be of one instant.
    pub(crate) fn last(&self) -> Result<u64> {
        let (wal, data): (u64, u64) = (self.last_in("wal")?, self.last_in("data")?);
        ensure!((data..=data + 1).contains(&wal), "wal is at {wal}, and data at {data}");
        Ok(data)
    }

    /// Returns once the load has written so many transactions.
    pub(crate) fn load(&self, count: u64) -> Result<Load> {
        let last: u64 = self.last()?;
        let state: Arc<(AtomicU64, AtomicBool)> = Arc::new((last.into(), false.into()));
        let own: Arc<(AtomicU64, AtomicBool)> = Arc::clone(&state);
        let mut clients: Vec<Client> = VOLUMES
            .iter()
            .map(|volume| Client::connect(&self.cluster.engines[0].nbd_unix(), volume))
            .collect::<Result<_>>()?;
        let thread: JoinHandle<Result<()>> = thread::spawn(move || {
            for number in (last + 1..).take_while(|_| !own.1.load(Ordering::SeqCst)) {
                clients
                    .iter_mut()
                    .zip(VOLUMES)
                    .try_for_each(|(client, volume)| client.write(offset(number), &block(volume, number)))?;
                own.0.store(number, Ordering::SeqCst);
                thread::sleep(Duration::from_millis(if number < last + count { 0 } else { 40 }));
            }
            clients.into_iter().try_for_each(Client::disconnect)
        });
        let load: Load = Load { state, thread };
        wait::until_true("the load runs", TIMEOUT, || {
            Ok(load.acknowledged() >= last + count || load.has_failed())
        })?;
        ensure!(!load.has_failed(), "the load has failed: {:?}", load.thread.join());
        Ok(load)
    }
}

pub(crate) struct Load {
    state: Arc<(AtomicU64, AtomicBool)>,
    thread: JoinHandle<Result<()>>,
}

impl Load {
    pub(crate) fn acknowledged(&self) -> u64 {
        self.state.0.load(Ordering::SeqCst)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Returns the last acknowledged transaction, also if the load was fenced.
    pub(crate) fn stop(self) -> u64 {
        self.state.1.store(true, Ordering::SeqCst);
        drop(self.thread.join());
        self.state.0.load(Ordering::SeqCst)
    }
}
