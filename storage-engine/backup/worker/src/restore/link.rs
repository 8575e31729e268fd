//! A `RestoreVolume` stream that reconnects when it breaks.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::control as api;
use cairn_backup_core::format::Run;
use cairn_backup_core::{Error, Result};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Response, Streaming};

use crate::cluster::Cluster;

/// The most blocks in one request, since clients' writes queue behind it.
const REQUEST_BLOCKS: u32 = 256;
/// The reply timeout, which is longer than an engine spends on one request.
const REPLY_TIME_MAX: Duration = Duration::from_secs(30);

type Call = (mpsc::UnboundedSender<api::RestoreRequest>, Streaming<api::RestoreReply>);

pub(super) struct Link<'a> {
    cluster: &'a Cluster,
    volume: &'a api::Volume,
    generation: u32,
    is_exclusive: bool,
    call: Option<Call>,
    /// The requests that have had no reply yet, and are resent after a reconnect.
    sent: Vec<api::RestoreRequest>,
}

impl<'a> Link<'a> {
    /// A link fails with [`Error::Conflict`] once the volume is in another generation. An exclusive link also fails
    /// while another worker has one.
    pub(super) const fn new(
        cluster: &'a Cluster,
        volume: &'a api::Volume,
        generation: u32,
        is_exclusive: bool,
    ) -> Self {
        Self {
            cluster,
            volume,
            generation,
            is_exclusive,
            call: None,
            sent: Vec::new(),
        }
    }

    /// Sends restored blocks without waiting for the replies.
    pub(super) fn supply(&mut self, mut pieces: Vec<(Run, Bytes)>) {
        pieces.sort_unstable_by_key(|(run, _)| run.block);
        let (mut request, mut all): (api::RestoreRequest, u32) = Default::default();
        for (Run { block, blocks }, data) in pieces {
            if all + u32::from(blocks) > REQUEST_BLOCKS {
                self.send(std::mem::take(&mut request));
                all = 0;
            }
            all += u32::from(blocks);
            request.pieces.push(api::RestoredPiece {
                block,
                blocks: blocks.into(),
                data: data.into(),
            });
        }
        self.send(request);
    }

    fn send(&mut self, request: api::RestoreRequest) {
        self.call.take_if(|(sender, _)| sender.send(request.clone()).is_err());
        self.sent.push(request);
    }

    /// Sends a request, and waits for its reply and those of all earlier requests.
    pub(super) fn ask(&mut self, request: api::RestoreRequest) -> Result<api::RestoreReply> {
        self.send(request);
        self.wait()
    }

    /// Waits for all pending requests, and returns the last reply. After a failure, they are dropped.
    pub(super) fn wait(&mut self) -> Result<api::RestoreReply> {
        let (cluster, sent): (&Cluster, Vec<api::RestoreRequest>) = (self.cluster, std::mem::take(&mut self.sent));
        cluster.persist(|| self.attempt(&sent))
    }

    fn attempt(&mut self, sent: &[api::RestoreRequest]) -> Result<api::RestoreReply> {
        let doing = format!("cannot restore volume '{}'", self.volume.name);
        let expected: usize = sent.len() + usize::from(self.call.is_none());
        let mut call: Call = self.call.take().map_or_else(|| self.open(&doing, sent), Ok)?;
        let mut last = api::RestoreReply::default();
        for _ in 0..expected {
            last = match self
                .cluster
                .runtime
                .block_on(async { tokio::time::timeout(REPLY_TIME_MAX, call.1.message()).await })
            {
                Ok(Ok(Some(reply))) => reply,
                Ok(Err(status)) if matches!(status.code(), Code::ResourceExhausted | Code::InvalidArgument) => {
                    return Err(Error::Failed(format!("{doing}: {}", status.message())));
                }
                Ok(Err(status)) => return Err(Error::Unavailable(format!("{doing}: {}", status.message()))),
                _ => return Err(Error::Unavailable(format!("{doing}: the engine does not answer"))),
            };
        }
        self.call = Some(call);
        Ok(last)
    }

    fn open(&self, doing: &str, sent: &[api::RestoreRequest]) -> Result<Call> {
        let first = api::RestoreRequest {
            volume_id: self.volume.volume_id,
            exclusive: self.is_exclusive,
            generation: Some(self.generation),
            ..Default::default()
        };
        self.cluster.call_once(doing, async |client| {
            let (sender, requests) = mpsc::unbounded_channel();
            // Sending cannot fail, since the receiver is still in scope.
            std::iter::once(&first)
                .chain(sent)
                .for_each(|request| drop(sender.send(request.clone())));
            let replies = client.restore_volume(UnboundedReceiverStream::new(requests)).await?;
            Ok(Response::new((sender, replies.into_inner())))
        })
    }
}
