//! Reads an NBD export in batches. A batch that breaks off is repeated on a new connection.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::control as api;
use cairn_backup_core::format::{BLOCK_BYTES, Run};
use cairn_backup_core::{Error, Pending, Result};
use cairn_backup_store::spawn;
use cairn_client::{Client, nbd, tunnel};
use cairn_nbd::wire::{Request, command};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tonic::{Response, Status};

use crate::cluster::Cluster;

/// Blocks in flight, of which each request counts as at least [`WEIGHT_MIN`]. Few, for the volume's clients queue behind them.
const READ_BLOCKS_MAX: usize = 256;
const WEIGHT_MIN: u8 = 8;
/// An engine that gives no reply for so long hangs, or has no majority.
const REPLY_TIME_MAX: Duration = Duration::from_secs(90);

pub(crate) struct Export {
    cluster: Cluster,
    name: String,
    stream: Mutex<Option<UnixStream>>,
}

impl Export {
    pub(crate) fn new(cluster: &Cluster, name: String) -> Arc<Self> {
        Arc::new(Self {
            cluster: cluster.clone(),
            name,
            stream: Mutex::default(),
        })
    }

    /// Ends with the data of all reads, one behind the other.
    pub(crate) fn begin(self: &Arc<Self>, batch: Vec<Run>) -> Pending<Bytes> {
        if batch.is_empty() {
            return Pending::new(|| Ok(Bytes::new()));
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

    fn attempt(&self, batch: &[Run]) -> Result<Bytes> {
        let what: String = format!("cannot use '{}'", self.name.split(',').next().unwrap_or_default());
        let mut kept = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        let mut stream: UnixStream = match kept.take() {
            Some(stream) => stream,
            None => self
                .cluster
                .call_once(&what, async |client| connect(client).await.map(Response::new))
                .and_then(|mut stream| {
                    let entered = self.cluster.runtime.block_on(async {
                        tokio::time::timeout(REPLY_TIME_MAX, nbd::enter(&mut stream, &self.name)).await?
                    });
                    entered
                        .map(|()| stream)
                        .map_err(|error| Error::Unavailable(format!("{what}: {error}")))
                })?,
        };
        let data: Vec<u8> = self
            .cluster
            .runtime
            .block_on(exchange(&mut stream, batch))
            .map_err(|error| Error::Unavailable(format!("{what}: {error}")))?;
        *kept = Some(stream);
        Ok(data.into())
    }
}

/// By the engine's own socket if it is this machine's, else through the control API.
async fn connect(client: &mut Client) -> std::result::Result<UnixStream, Status> {
    let engine: api::NodeInfo = client.get_node(api::GetNodeRequest {}).await?.into_inner();
    // The same path may be another engine's, even of another cluster: only an address of this machine can be bound.
    let is_here: bool = engine
        .control_address
        .parse::<std::net::SocketAddr>()
        .is_ok_and(|address| std::net::UdpSocket::bind((address.ip(), 0)).is_ok());
    if is_here && let Ok(stream) = UnixStream::connect(&engine.nbd_socket).await {
        return Ok(stream);
    }
    tunnel::open(client).await
}

async fn exchange(stream: &mut UnixStream, batch: &[Run]) -> io::Result<Vec<u8>> {
    let weight = |run: &Run| run.blocks.max(WEIGHT_MIN);
    let mut starts: Vec<usize> = vec![0];
    for run in batch {
        starts.push(starts[starts.len() - 1] + run.bytes());
    }
    let mut data: Vec<u8> = vec![0; starts[batch.len()]];
    let room = Semaphore::new(READ_BLOCKS_MAX);
    let (reading, writing) = stream.split();
    let (mut reading, mut writing) = (BufReader::with_capacity(64 << 10, reading), BufWriter::new(writing));
    let send = async {
        for (cookie, run) in (0_u64..).zip(batch) {
            if room.available_permits() < weight(run).into() {
                writing.flush().await?;
            }
            room.acquire_many(weight(run).into())
                .await
                .map_err(io::Error::other)?
                .forget();

            nbd::send(
                &mut writing,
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
        writing.flush().await
    };
    let receive = async {
        for _ in batch {
            let one = async {
                let reply: nbd::Reply = nbd::receive(&mut reading).await?;
                let index: usize = usize::try_from(reply.cookie)
                    .ok()
                    .filter(|index| *index < batch.len())
                    .ok_or(io::ErrorKind::InvalidData)?;
                room.add_permits(weight(&batch[index]).into());
                match reply.error {
                    0 => reading.read_exact(&mut data[starts[index]..starts[index + 1]]).await,
                    error => Err(io::Error::from_raw_os_error(error.cast_signed())),
                }
            };
            tokio::time::timeout(REPLY_TIME_MAX, one).await??;
        }
        Ok(())
    };
    tokio::try_join!(send, receive)?;
    Ok(data)
}
