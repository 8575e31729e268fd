//! Writes to a fenced volume over NBD.
//!
//! A failed write is never repeated under the same token: the first one might still land, after a later write to its blocks.

use std::io;

use cairn_api::client::STANDBY;
use cairn_backup_core::format::BLOCK_BYTES;
use cairn_backup_core::replication::Patch;
use cairn_backup_core::{Error, Result};
use cairn_client::{nbd, tunnel};
use cairn_nbd::wire::{Request, command};
use tokio::io::AsyncWriteExt as _;
use tonic::Response;

use crate::cluster::Cluster;
use crate::export::{connect, in_time};

/// The most requests in flight, so that their replies fit in the socket's buffer.
const REQUESTS_MAX: usize = 128;
const ZERO_BLOCKS_MAX: usize = 256 << 10;

pub(super) struct Writer {
    pub(super) token: u64,
    stream: tunnel::Socket,
}

impl Writer {
    /// The volume's leader confirms the token before the export opens.
    pub(super) fn open(cluster: &Cluster, volume: &str, token: u64) -> Result<Self> {
        let doing = format!("cannot open standby volume '{volume}'");
        let mut stream: tunnel::Socket =
            cluster.call(&doing, async |client| connect(client).await.map(Response::new))?;
        let export = format!("{volume},client={STANDBY},generation={token}");
        match cluster.runtime.block_on(in_time(nbd::enter(&mut stream, &export))) {
            Ok(()) => Ok(Self { token, stream }),
            Err(error) => Err(Error::Unavailable(format!("{doing}: {error}"))),
        }
    }

    pub(super) async fn write(&mut self, patches: &[Patch]) -> io::Result<()> {
        let mut requests: Vec<(Request, &[u8])> = Vec::new();
        for (blocks, data) in patches {
            for first in blocks.clone().step_by(ZERO_BLOCKS_MAX) {
                let command: u16 = if data.is_empty() {
                    command::WRITE_ZEROES
                } else {
                    command::WRITE
                };
                let length: u64 = (blocks.end - first).min(ZERO_BLOCKS_MAX as u64) * BLOCK_BYTES;
                requests.push((
                    Request {
                        flags: 0,
                        command,
                        cookie: first,
                        offset: first * BLOCK_BYTES,
                        length,
                    },
                    data,
                ));
            }
        }
        for batch in requests.chunks(REQUESTS_MAX) {
            let mut bytes: Vec<u8> = Vec::new();
            for (request, data) in batch {
                nbd::send(&mut bytes, request).await?;
                bytes.extend_from_slice(data);
            }
            in_time(self.stream.write_all(&bytes)).await?;
            for _ in batch {
                if let error @ 1.. = in_time(nbd::receive(&mut self.stream)).await?.error {
                    return Err(io::Error::from_raw_os_error(error.cast_signed()));
                }
            }
        }
        Ok(())
    }
}
