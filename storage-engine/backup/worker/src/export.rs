//! Reads an NBD export in batches. An interrupted batch is retried on a new connection. A request that fails with an I/O error is
//! repeated block by block, and the blocks that fail again are lost if the engines list them.
//!
//! Unless the caller sets a rate, the export is opened with `priority=background`, and read with the largest window, 4
//! MiB: the engines then pace the reads by their clients' latency.
//!
//! With a rate, a disk's other clients queue behind all reads in flight. So the
//! window is small: 64 KiB, or the bandwidth-delay product if that is larger, as on a distant link. That product is the lowest observed
//! latency times 128 MiB/s, or times the rate if that is higher.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::units::BLOCK_SIZE;
use cairn_backup_core::backup::Blocks;
use cairn_backup_core::format::{BLOCK_BYTES, Run};
use cairn_backup_core::{Error, Pending, Result};
use cairn_backup_store::spawn;
use cairn_client::{Client, nbd, tunnel};
use cairn_nbd::wire::{Request, command};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tonic::{Response, Status};

use crate::cluster::Cluster;

/// The fewest blocks in flight. With 16, a client's p99 latency was unchanged; with 64 it rose by half.
const WINDOW_MIN: u8 = 16;
const WINDOW_MAX: u64 = 1024;
/// The most requests in flight. They fit in the socket's buffer, so sending never waits for a reply to be read.
const REQUESTS_MAX: usize = 256;
/// The throughput in bytes per second that the window is sized for, unless the caller sets a higher rate.
const RATE_MIN: u64 = 128 << 20;
/// An option in an export's name that makes its reads yield to clients' I/O.
const BACKGROUND: &str = "priority=background";
/// NBD's number for an I/O error.
const EIO: u32 = 5;
/// An engine that does not reply for this long is hung, or has no quorum.
const REPLY_TIME_MAX: Duration = Duration::from_secs(90);

pub(crate) struct Export {
    cluster: Cluster,
    snapshot: api::Snapshot,
    name: String,
    bytes_per_s: Option<u64>,
    connection: Mutex<Option<Connection>>,
}

impl Export {
    pub(crate) fn new(cluster: &Cluster, snapshot: &api::Snapshot, bytes_per_s: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            cluster: cluster.clone(),
            snapshot: snapshot.clone(),
            name: format!("{}@{}", snapshot.volume, snapshot.name),
            bytes_per_s,
            connection: Mutex::default(),
        })
    }

    pub(crate) fn begin(self: &Arc<Self>, batch: Vec<Run>) -> Pending<Blocks> {
        if batch.is_empty() {
            return Pending::new(|| Ok(Blocks::default()));
        }
        let export: Arc<Self> = Arc::clone(self);
        let task = self
            .cluster
            .runtime
            .spawn_blocking(move || export.cluster.persist(|| export.attempt(&batch)));
        spawn(&self.cluster.runtime, async {
            task.await.map_err(|error| Error::Failed(error.to_string()))?
        })
    }

    /// A new connection to the export, at background priority unless a rate is set.
    fn open(&self, what: &str) -> Result<Connection> {
        let (name, bytes_per_s): (String, u64) = match self.bytes_per_s {
            None => (format!("{},{BACKGROUND}", self.name), u64::MAX),
            Some(rate) => (self.name.clone(), rate.max(RATE_MIN)),
        };
        let mut stream: tunnel::Socket = self
            .cluster
            .call_once(what, async |client| connect(client).await.map(Response::new))?;
        let entered: io::Result<()> = self.cluster.runtime.block_on(in_time(nbd::enter(&mut stream, &name)));
        // Check even if the export was refused, so that a deleted snapshot fails at once instead of being retried.
        self.cluster.confirm(&self.snapshot)?;
        entered.map_err(|error| Error::Unavailable(format!("{what}: {error}")))?;
        Ok(Connection {
            stream: BufReader::with_capacity(128 << 10, stream),
            quickest: None,
            bytes_per_s,
        })
    }

    fn attempt(&self, batch: &[Run]) -> Result<Blocks> {
        let what = format!("cannot use '{}'", self.name);
        let mut kept = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let connection: Connection = kept.take().map_or_else(|| self.open(&what), Ok)?;
        // Run the read as a task, on the runtime thread that receives the replies.
        let read = connection.read(batch.iter().flat_map(|run| cut(*run)).collect());
        let read = async move {
            read.await
                .map_err(|error| Error::Unavailable(format!("{what}: {error}")))
        };
        let (connection, data, failed): (Connection, Vec<u8>, Vec<u64>) = spawn(&self.cluster.runtime, read).wait()?;
        if !failed.is_empty() {
            self.cluster.confirm_lost(&self.snapshot.volume, &failed)?;
        }
        *kept = Some(connection);
        Ok(Blocks {
            data: data.into(),
            lost: failed.into_iter().collect(),
        })
    }
}

/// Connects to NBD through the engine's Unix socket if the engine is on this machine, else through the control API.
pub(crate) async fn connect(client: &mut Client) -> std::result::Result<tunnel::Socket, Status> {
    #[cfg(unix)]
    if let Some(socket) = local_socket(client).await? {
        return Ok(socket);
    }
    tunnel::open(client).await
}

#[cfg(unix)]
async fn local_socket(client: &mut Client) -> std::result::Result<Option<tunnel::Socket>, Status> {
    let engine: api::NodeInfo = client.get_node(api::GetNodeRequest {}).await?.into_inner();
    // The socket path may belong to another engine, even of another cluster. Binding the address proves it is local.
    let is_here: bool = engine
        .control_address
        .parse::<std::net::SocketAddr>()
        .is_ok_and(|address| std::net::UdpSocket::bind((address.ip(), 0)).is_ok());
    Ok(if is_here {
        tunnel::Socket::connect(&engine.nbd_socket).await.ok()
    } else {
        None
    })
}

/// Applies the reply timeout to one I/O step. A whole window has no limit, since a paced one may take long.
pub(crate) async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(REPLY_TIME_MAX, step).await?
}

fn cut(run: Run) -> impl Iterator<Item = Run> {
    (0..run.blocks).step_by(WINDOW_MIN.into()).map(move |skip| Run {
        block: run.block + u64::from(skip),
        blocks: (run.blocks - skip).min(WINDOW_MIN),
    })
}

/// How many of these runs to request at once, given the lowest observed latency and the target throughput.
fn window(runs: &[Run], quickest: Duration, bytes_per_s: u64) -> usize {
    let blocks: u128 = quickest.as_micros() * u128::from(bytes_per_s / BLOCK_BYTES) / 1_000_000;
    let remaining: u128 = blocks.clamp(WINDOW_MIN.into(), WINDOW_MAX.into());
    runs.iter()
        .scan(remaining, |remaining, run| {
            remaining.checked_sub(run.blocks.into()).map(|left| *remaining = left)
        })
        .take(REQUESTS_MAX)
        .count()
}

struct Connection {
    stream: BufReader<tunnel::Socket>,
    /// The lowest observed latency to the first reply of a window.
    quickest: Option<Duration>,
    /// The throughput that the window is sized for.
    bytes_per_s: u64,
}

/// A read request, and the buffer for its data.
type Read<'a> = (Run, &'a mut [u8]);

impl Connection {
    /// Returns the data of all runs, and the blocks that could not be read, which are zeros in the data.
    async fn read(mut self, runs: Vec<Run>) -> io::Result<(Self, Vec<u8>, Vec<u64>)> {
        let mut data: Vec<u8> = vec![0; runs.iter().map(|run| run.bytes()).sum()];
        let mut remaining: &mut [u8] = &mut data;
        let reads = runs
            .iter()
            .filter_map(|run| Some((*run, remaining.split_off_mut(..run.bytes())?)));
        let failed: Vec<Read<'_>> = self.read_all(reads.collect()).await?;
        let singles = failed.into_iter().flat_map(|(run, place)| {
            let blocks = run.range().map(|block| Run { block, blocks: 1 });
            blocks.zip(place.chunks_mut(BLOCK_SIZE as usize))
        });
        let failed: Vec<Read<'_>> = self.read_all(singles.collect()).await?;
        let failed: Vec<u64> = failed.iter().map(|(run, _)| run.block).collect();
        Ok((self, data, failed))
    }

    /// Performs the reads, and returns those that failed with an I/O error.
    async fn read_all<'a>(&mut self, reads: Vec<Read<'a>>) -> io::Result<Vec<Read<'a>>> {
        let runs: Vec<Run> = reads.iter().map(|(run, _)| *run).collect();
        let (mut left, mut failed): (std::vec::IntoIter<Read<'a>>, Vec<Read<'a>>) = (reads.into_iter(), Vec::new());
        while left.len() > 0 {
            let rest: &[Run] = &runs[runs.len() - left.len()..];
            let count: usize = window(rest, self.quickest.unwrap_or_default(), self.bytes_per_s);
            self.exchange(left.by_ref().take(count).collect(), &mut failed).await?;
        }
        Ok(failed)
    }

    async fn exchange<'a>(&mut self, reads: Vec<Read<'a>>, failed: &mut Vec<Read<'a>>) -> io::Result<()> {
        let mut requests: Vec<u8> = Vec::new();
        for (cookie, (run, _)) in (0_u64..).zip(&reads) {
            nbd::send(
                &mut requests,
                &Request {
                    flags: 0,
                    command: command::READ,
                    cookie,
                    offset: run.block * BLOCK_BYTES,
                    length: run.bytes() as u64,
                },
            )
            .await?;
        }
        let mut waiting: Vec<Option<Read<'a>>> = reads.into_iter().map(Some).collect();
        let begun = Instant::now();
        in_time(self.stream.write_all(&requests)).await?;
        for _ in 0..waiting.len() {
            let reply: nbd::Reply = in_time(nbd::receive(&mut self.stream)).await?;
            self.quickest = Some(begun.elapsed().min(self.quickest.unwrap_or(Duration::MAX)));
            let read: Read<'a> = usize::try_from(reply.cookie)
                .ok()
                .and_then(|index| waiting.get_mut(index)?.take())
                .ok_or(io::ErrorKind::InvalidData)?;
            match reply.error {
                0 => _ = in_time(self.stream.read_exact(read.1)).await?,
                EIO => failed.push(read),
                error => return Err(io::Error::from_raw_os_error(error.cast_signed())),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_is_asked_for_at_once_only_from_afar_or_for_a_higher_rate() {
        let runs: Vec<Run> = (0..100)
            .flat_map(|chunk| {
                cut(Run {
                    block: chunk * 64,
                    blocks: 64,
                })
            })
            .collect();
        let at = |micros: u64, rate: u64| window(&runs, Duration::from_micros(micros), rate);
        assert_eq!(
            [
                at(0, RATE_MIN),
                at(300, RATE_MIN),
                at(4000, RATE_MIN),
                at(300, 1 << 30),
                at(900_000, u64::MAX)
            ],
            [1, 1, 8, 4, 64]
        );
    }
}
