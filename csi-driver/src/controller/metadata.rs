//! CSI's snapshot metadata service (changed block tracking): a snapshot's allocated blocks, and those that differ between two.

use cairn_api::control as api;
use cairn_api::units::BLOCK_BYTES;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::size::signed;
use super::snapshots::SnapshotId;
use super::{ControllerService, required};
use crate::engine::Client;
use crate::protocol::csi;
use crate::protocol::csi::snapshot_metadata_server::SnapshotMetadata;
use crate::protocol::csi::{BlockMetadata, BlockMetadataType};

/// How many streamed responses are buffered for a slow client.
const ANSWERS_AHEAD: usize = 4;

/// A validated request for a snapshot's allocated or changed blocks.
struct Question {
    /// The base snapshot's name. Empty to list all allocated blocks of `to`.
    from: String,
    to: SnapshotId,
    begin: u64,
    /// The most block ranges in one response.
    entries_max: usize,
}

impl Question {
    fn read(base: Option<&str>, target: &str, begin: i64, entries_max: i32) -> Result<Self, Status> {
        let to: SnapshotId = required("snapshot id", target)?.parse()?;
        let from = base.map(|base| required("base snapshot id", base)?.parse::<SnapshotId>());
        let from = match from.transpose()? {
            Some(from) if from.volume != to.volume => {
                let reason = format!("{from} and {to} are of different volumes");
                return Err(Status::invalid_argument(reason));
            }
            from => from.map(|from| from.name).unwrap_or_default(),
        };
        let number = |what: &str, value: i64| {
            u64::try_from(value).map_err(|_| Status::invalid_argument(format!("{what} is {value}")))
        };
        Ok(Self {
            from,
            to,
            begin: number("starting_offset", begin)?,
            entries_max: match number("max_results", entries_max.into())? {
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(usize::MAX),
            },
        })
    }

    /// Streams the responses, each built by `answer` from the volume's size and a list of block ranges.
    async fn ask<T: Send + 'static>(
        self,
        service: &ControllerService,
        answer: fn(i64, Vec<BlockMetadata>) -> T,
    ) -> Result<Response<BoxStream<T>>, Status> {
        let size = service.snapshot(&self.to).await?.size_bytes;
        if self.begin > size {
            let reason = format!("starting_offset is {}, and {} ends at {size}", self.begin, self.to);
            return Err(Status::out_of_range(reason));
        }
        let request = api::DiffSnapshotsRequest {
            volume: self.to.volume.clone(),
            from: self.from.clone(),
            to: self.to.name.clone(),
            first_byte: self.begin / BLOCK_BYTES * BLOCK_BYTES,
        };
        let mut replies = service.engines.call(request, Client::diff_snapshots).await?;
        let (sender, answers) = mpsc::channel(ANSWERS_AHEAD);
        tokio::spawn(async move {
            // A broken stream ends with its error. The client then resumes after the last block that it has received.
            while let Some(reply) = replies.next().await {
                for told in self.told(reply) {
                    if sender
                        .send(told.map(|(size, blocks)| answer(size, blocks)))
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    /// Splits an engine's reply into responses of at most `entries_max` block ranges.
    fn told(&self, reply: Result<api::DiffSnapshotsReply, Status>) -> Vec<Result<(i64, Vec<BlockMetadata>), Status>> {
        let reply = match reply {
            Ok(reply) => reply,
            Err(status) => return vec![Err(status)],
        };
        // An extent of zeros is not allocated, but between two snapshots it is a change.
        let is_told = |extent: &&api::ChangedExtent| !self.from.is_empty() || !extent.zero;
        let blocks: Vec<BlockMetadata> = reply
            .extents
            .iter()
            .filter(is_told)
            .map(|extent| BlockMetadata {
                byte_offset: signed(extent.offset),
                size_bytes: signed(extent.length),
            })
            .collect();
        blocks
            .chunks(self.entries_max)
            .map(|piece| Ok((signed(reply.size_bytes), piece.to_vec())))
            .collect()
    }
}

#[tonic::async_trait]
impl SnapshotMetadata for ControllerService {
    async fn get_metadata_allocated(
        &self,
        request: Request<csi::GetMetadataAllocatedRequest>,
    ) -> Result<Response<BoxStream<csi::GetMetadataAllocatedResponse>>, Status> {
        let request = request.into_inner();
        let question = Question::read(None, &request.snapshot_id, request.starting_offset, request.max_results)?;
        let answer = |volume_capacity_bytes, block_metadata| csi::GetMetadataAllocatedResponse {
            block_metadata_type: BlockMetadataType::VariableLength.into(),
            volume_capacity_bytes,
            block_metadata,
        };
        question.ask(self, answer).await
    }

    async fn get_metadata_delta(
        &self,
        request: Request<csi::GetMetadataDeltaRequest>,
    ) -> Result<Response<BoxStream<csi::GetMetadataDeltaResponse>>, Status> {
        let request = request.into_inner();
        let question = Question::read(
            Some(&request.base_snapshot_id),
            &request.target_snapshot_id,
            request.starting_offset,
            request.max_results,
        )?;
        let answer = |volume_capacity_bytes, block_metadata| csi::GetMetadataDeltaResponse {
            block_metadata_type: BlockMetadataType::VariableLength.into(),
            volume_capacity_bytes,
            block_metadata,
        };
        question.ask(self, answer).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_a_change_and_no_content_and_answers_are_as_long_as_was_asked_for() {
        let extent = |offset, zero| api::ChangedExtent {
            offset,
            length: 4096,
            zero,
        };
        let reply = api::DiffSnapshotsReply {
            size_bytes: 1 << 20,
            extents: vec![extent(0, false), extent(8192, true), extent(16_384, false)],
            next_byte: 1 << 20,
        };
        let told = |base: Option<&str>| -> Vec<Vec<i64>> {
            let question = Question::read(base, "v@b", 0, 2).unwrap();
            let told = question.told(Ok(reply.clone())).into_iter().map(Result::unwrap);
            told.map(|(_, blocks)| blocks.iter().map(|block| block.byte_offset).collect())
                .collect()
        };
        assert_eq!(told(None), [[0, 16_384]]);
        assert_eq!(told(Some("v@a")), [vec![0, 8192], vec![16_384]]);
        assert!(Question::read(Some("other@a"), "v@b", 0, 0).is_err());
        assert!(Question::read(None, "v@b", -1, 0).is_err());
    }
}
