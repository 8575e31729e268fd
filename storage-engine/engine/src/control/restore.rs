//! A worker's connection to the leader of a volume that is being restored: served here, or passed on to the engine that leads.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::notes::RESTORE_DUE;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_catalogue::{Catalogue, Source, VolumeRecord};
use cairn_client::reports::RESTORE_STALLED_AFTER_S;
use cairn_core::event::{Command, CommandError, CommandReply, Member, RestoreStep, Supplied};
use cairn_core::membership::generation_of;
use cairn_crypto::VolumeCipher;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, LBA_END_MAX};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Status, Streaming};

use super::encryption;
use crate::clock::now_unix_s;
use crate::disks::{AskError, DiskThread, ask};
use crate::keys::Keyring;
use crate::peers::{route, survey};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// A worker that sends nothing for this long may be dead, and another one may take its place.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The timeout of one restore step, including its retries.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a worker's request waits for a client to need a chunk.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause before the core is asked again. It is short compared with a request to a bucket.
const PAUSE: Duration = Duration::from_millis(4);
/// The longest name of a backup, and the longest locator by which workers find it.
const TEXT_BYTES_MAX: usize = 1024;

pub(super) type Replies = Pin<Box<dyn Stream<Item = Result<api::RestoreReply, Status>> + Send>>;

/// The label that gives workers time to begin a restore or wake, before the diagnosis calls it stalled.
pub(super) fn first_deadline() -> BTreeMap<String, String> {
    [RESTORE_DUE.set(&(now_unix_s() + RESTORE_STALLED_AFTER_S))].into()
}

/// Validates the backup that a creation request names as its source.
pub(super) fn source(request: &api::CreateVolumeRequest) -> Result<Source, Status> {
    let (name, backup): (&String, &String) = (&request.source_snapshot, &request.source_backup);
    let is_plain =
        |text: &String| (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    if !request.source_volume.is_empty() || !is_plain(name) || !is_plain(backup) {
        return Err(Status::invalid_argument(format!(
            "source_backup goes with source_snapshot and without source_volume; each has 1 to {TEXT_BYTES_MAX} visible ASCII characters"
        )));
    }
    Ok(Source {
        backup: Some((name.clone(), backup.clone())),
        ..Source::default()
    })
}

/// The volumes that a worker is restoring. Excluding a second worker only saves work; it would do no harm.
#[derive(Clone, Default)]
pub(super) struct Restorers(Arc<Mutex<BTreeMap<GroupId, Weak<Session>>>>);

impl Restorers {
    fn admit(&self, session: &Arc<Session>) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, session| session.strong_count() > 0);
        all.entry(session.group)
            .or_insert_with(|| Arc::downgrade(session))
            .ptr_eq(&Arc::downgrade(session))
    }
}

pub(super) async fn open(
    engine: &Arc<Engine>,
    restorers: &Restorers,
    request: Request<Streaming<api::RestoreRequest>>,
) -> Result<Replies, Status> {
    route::require_cluster(engine)?;
    let (was_forwarded, mut requests) = (route::was_forwarded(&request), request.into_inner());
    let first: api::RestoreRequest = next(&mut requests).await?;
    let (catalogue, group): (Arc<Catalogue>, GroupId) =
        (route::catalogue_soon(engine).await?, GroupId(first.volume_id));
    let volume: &VolumeRecord = catalogue
        .volumes
        .get(&group)
        .filter(|volume| !volume.deleting)
        .ok_or_else(|| match catalogue.cluster.as_ref() {
            Some(cluster) if group < cluster.next_group => Status::not_found("it was deleted"),
            _ => Status::unavailable("this engine has not heard of it yet"),
        })?;
    let no_leader = || Status::unavailable(format!("volume '{}' has no leader", volume.name));
    let (leader, generation): (Member, u8) =
        survey::leader_of(volume, &survey::survey(engine, &catalogue, Some(volume)).await)
            .map(|(leader, status)| (leader, generation_of(status.epoch)))
            .ok_or_else(no_leader)?;
    check_generation(first.generation, generation)?;
    if leader.node != engine.node() {
        let node = catalogue
            .nodes
            .get(&leader.node)
            .filter(|_| !was_forwarded)
            .ok_or_else(no_leader)?;
        let all = route::forward(tokio_stream::once(first).chain(requests.map_while(Result::ok)));
        let mut client = engine.channels.client(&node.control_address)?;
        let replies = client.restore_volume(all).await.map_err(route::relayed)?;
        return Ok(Box::pin(replies.into_inner()));
    }
    let cipher: Option<Arc<VolumeCipher>> = cipher_of(&engine.keys, &catalogue, volume).await?;
    let session = Arc::new(Session {
        group,
        generation,
        thread: engine.disks.thread_of(leader.disk).ok_or_else(no_leader)?,
        cipher,
    });
    if first.exclusive && !restorers.admit(&session) {
        return Err(Status::already_exists("another worker is restoring it"));
    }
    let (sender, replies) = mpsc::channel(1);
    spawn_boxed(async move {
        let mut reply: Result<api::RestoreReply, Status> = Ok(api::RestoreReply::default());
        while sender.send(reply.clone()).await.is_ok() && reply.is_ok() {
            reply = async { session.serve(next(&mut requests).await?).await }.await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(replies)))
}

/// A worker's progress is valid only in the salvage generation in which it was made. The core checks again when a range
/// is completed.
fn check_generation(of_worker: Option<u32>, of_leader: u8) -> Result<(), Status> {
    match of_worker {
        _ if of_worker.unwrap_or(0) == u32::from(of_leader) => Ok(()),
        Some(_) => Err(Status::aborted("it was salvaged, so its restore starts over")),
        None => Err(Status::failed_precondition(
            "it was salvaged, and an earlier release cannot restore it safely: upgrade this worker and all engines",
        )),
    }
}

async fn next(requests: &mut Streaming<api::RestoreRequest>) -> Result<api::RestoreRequest, Status> {
    timeout(SILENCE_MAX, requests.message())
        .await
        .unwrap_or(Ok(None))?
        .ok_or_else(|| Status::unavailable("the worker stopped responding"))
}

/// The cipher of the volume's blocks, if it is encrypted.
pub(super) async fn cipher_of(
    keys: &Keyring,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<Arc<VolumeCipher>>, Status> {
    let Some(key) = &volume.encryption else { return Ok(None) };
    let opened = keys.open(encryption::owner(catalogue, volume.group)?, key).await;
    opened.map(Some).map_err(|error| Status::unavailable(error.to_string()))
}

/// Validates a piece of a backup, and encrypts it if the volume is encrypted.
pub(super) fn stored(cipher: Option<&VolumeCipher>, piece: api::RestoredPiece) -> Result<Supplied, Status> {
    let (block, blocks, mut data): (u64, u32, Vec<u8>) = (piece.block, piece.blocks, piece.data);
    if block > LBA_END_MAX
        || blocks > ENTRY_BLOCKS_MAX
        || ![0, u64::from(blocks) * BLOCK_BYTES].contains(&(data.len() as u64))
    {
        return Err(Status::invalid_argument(format!(
            "the piece at block {block} has {blocks} blocks and {} bytes: send up to {ENTRY_BLOCKS_MAX} whole blocks of the volume",
            data.len()
        )));
    }
    if let Some(cipher) = cipher.filter(|_| !data.is_empty()) {
        let mut secret: Vec<u8> = vec![0; data.len()];
        cipher.encrypt(Lba(block), &data, &mut secret);
        data = secret;
    }
    Ok(Supplied {
        blocks: block..block + u64::from(blocks),
        data: data.into(),
    })
}

struct Session {
    group: GroupId,
    generation: u8,
    thread: Arc<dyn DiskThread>,
    cipher: Option<Arc<VolumeCipher>>,
}

impl Session {
    async fn serve(&self, request: api::RestoreRequest) -> Result<api::RestoreReply, Status> {
        let pieces: Vec<Supplied> = request
            .pieces
            .into_iter()
            .map(|piece| stored(self.cipher.as_deref(), piece))
            .collect::<Result<_, _>>()?;
        if !pieces.is_sorted_by(|one, next| one.blocks.end <= next.blocks.start) {
            return Err(Status::invalid_argument("pieces overlap, or are not in order"));
        }
        if !pieces.is_empty() {
            self.ask(RestoreStep::Supply(pieces)).await?;
        }
        for chunk in request.lost_chunks {
            self.ask(RestoreStep::Lost(chunk)).await?;
        }
        if request.complete_blocks > 0 {
            self.ask(RestoreStep::Complete {
                below: Lba(request.complete_blocks),
                generation: self.generation,
            })
            .await?;
        }
        let begun = Instant::now();
        while request.wait
            && begun.elapsed() < WAIT_MAX
            && let CommandReply::Wanted(wanted_chunks) = self.ask(RestoreStep::Wanted).await?
        {
            if !wanted_chunks.is_empty() {
                return Ok(api::RestoreReply { wanted_chunks });
            }
            sleep(PAUSE).await;
        }
        Ok(api::RestoreReply::default())
    }

    async fn ask(&self, step: RestoreStep) -> Result<CommandReply, Status> {
        ask_leader(&self.thread, self.group, step).await
    }
}

/// Sends a restore step to the leading replica, and retries transient refusals until [`TIMEOUT`].
pub(super) async fn ask_leader(
    thread: &Arc<dyn DiskThread>,
    group: GroupId,
    step: RestoreStep,
) -> Result<CommandReply, Status> {
    let begun = Instant::now();
    loop {
        match ask(thread, Command::Restore(group, step.clone()), TIMEOUT).await {
            // A client writes the same blocks or has just attached, or garbage is being collected.
            Err(AskError::Core(CommandError::Busy(_) | CommandError::Refused(_) | CommandError::NoSpace))
                if begun.elapsed() < TIMEOUT =>
            {
                sleep(PAUSE).await;
            }
            Err(AskError::Core(CommandError::NoSpace)) => {
                return Err(Status::resource_exhausted("its pool is full; free up space"));
            }
            result => return result.map_err(|error| Status::unavailable(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_worker_of_an_earlier_release_restores_only_what_was_never_salvaged() {
        check_generation(None, 0).unwrap();
        assert_eq!(check_generation(None, 1).unwrap_err().code(), Code::FailedPrecondition);
    }
}
