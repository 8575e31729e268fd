//! Why recovery refuses a disk, in sentences that say what to do about it.

use cairn_api::ids::{DiskId, GroupId, LogIndex};
use cairn_format::error::FormatError;

use super::logged_transfer::StagingFlaw;
use crate::event::CommandError;

/// Why a disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "disk {disk} cannot be read where it says at what place its log begins: {places}. {}",
        retry(*.disk)
    )]
    AnchorsUnreadable { disk: DiskId, places: String },
    #[error(
        "disk {disk} has no anchor left, so that nobody knows where its log begins: {places}. {}",
        reformat(*.disk)
    )]
    AnchorsDamaged { disk: DiskId, places: String },
    #[error(
        "disk {disk} cannot be read at byte {offset}, where its last checkpoint is: {words}. {}",
        retry(*.disk)
    )]
    CheckpointUnreadable { disk: DiskId, offset: u64, words: String },
    #[error(
        "disk {disk} has lost a part of its last checkpoint, at byte {offset}: {words}. {}",
        reformat(*.disk)
    )]
    CheckpointDamaged { disk: DiskId, offset: u64, words: String },
    #[error("disk {disk} at byte {offset}: {error}; use the version that wrote it")]
    NewerBuild {
        disk: DiskId,
        offset: u64,
        error: FormatError,
    },
    #[error("disk {disk} is shorter than its superblock says: a read of {asked} bytes at {offset} gave {done}")]
    TooShort {
        disk: DiskId,
        offset: u64,
        asked: u64,
        done: u64,
    },
    #[error(
        "disk {disk} cannot be read at byte {offset}, where its log may go on with frame {sequence}: {words}. {}",
        judge_unreadable(*.disk, .evidence.as_deref())
    )]
    LogUnreadable {
        disk: DiskId,
        offset: u64,
        words: String,
        sequence: u64,
        evidence: Option<String>,
    },
    #[error(
        "disk {0} has lost data that it had acknowledged: {1}. Its replicas never vote again; let their peers rebuild them \
         on another disk: `cairn disk replace {0} NEW`. The same device can be used after formatting it again"
    )]
    LostAcknowledged(DiskId, String),
    #[error("the log of disk {0} was not read")]
    LogNotRead(DiskId),
    #[error("the log of disk {0} contradicts itself: {1}")]
    Contradiction(DiskId, Contradiction),
    #[error(transparent)]
    ReplicaNotStarted(#[from] CommandError),
}

/// A record of the log that cannot follow those before it.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Contradiction {
    #[error("entry {1} of group {0}, which was never created")]
    EntryOfNoGroup(GroupId, u64),
    /// The text names the kind of record.
    #[error("{1} of group {0}, which was never created")]
    RecordOfNoGroup(GroupId, &'static str),
    #[error("entry {index} of group {group} does not follow: the log ends at {last}, applied is {applied}")]
    EntryOutOfOrder {
        group: GroupId,
        index: u64,
        last: u64,
        applied: u64,
    },
    #[error("group {0} has no entry {1}, though it is committed")]
    EntryMissing(GroupId, u64),
    #[error("entry {1} of group {0}: {2}")]
    EntryUndecodable(GroupId, u64, FormatError),
    #[error("group {group} is committed to {commit} but its log ends at {last}")]
    CommitBeyondLog { group: GroupId, commit: u64, last: u64 },
    #[error("the state of group {0} at {1}: {2}")]
    StateFlawed(GroupId, LogIndex, StagingFlaw),
    #[error("the end of a state of group {0}, which its checkpoint does not have")]
    StateMissing(GroupId),
}

fn replace(disk: DiskId) -> String {
    format!("let its peers rebuild its replicas on another disk: `cairn disk replace {disk} NEW`")
}

fn retry(disk: DiskId) -> String {
    format!(
        "Start the engine again to try once more; if it stays so, {}",
        replace(disk)
    )
}

fn reformat(disk: DiskId) -> String {
    format!(
        "Its replicas never vote again; {}. The same device can be used after formatting it again",
        replace(disk)
    )
}

/// The advice for an unreadable part of the log, depending on whether there is evidence that it was acknowledged.
fn judge_unreadable(disk: DiskId, evidence: Option<&str>) -> String {
    let retry: String = retry(disk);
    match evidence {
        Some(evidence) => format!("{evidence}, so that acknowledged data is lost unless it can be read. {retry}"),
        None => format!(
            "Nothing is decided, for it may hold acknowledged data. {retry}, or see `cairn disk clear --help` if the power \
             failed while it was written"
        ),
    }
}
