//! The audit log: one JSON line for each mutating call of the control API, with the caller, the request and the result.
//!
//! The engine that received the call writes the line. Calls between engines that follow from it are not logged again. A call is logged even
//! if its caller disconnected before the end, because it may have taken effect. Automatic purges of the recycle bin are
//! logged too, in the form of calls.

mod calls;
mod file;
mod read;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::file_worker::FileWorker;
use crate::mutex::locked;
use file::Rotated;
pub(crate) use read::newest;

/// How long a call waits for its line to be written.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

/// The name under which the log records the purge of an expired entry of the recycle bin.
pub(crate) const PURGE_EXPIRED: &str = "PurgeExpired";

/// Where the audit log is, and how much of it is kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditConfig {
    /// The path of the current log file.
    pub path: PathBuf,
    /// The size at which the file is rotated.
    pub bytes_max: u64,
    /// How many files are kept, including the current one.
    pub files_max: u32,
}

/// The writer of the audit log.
#[derive(Debug)]
pub struct AuditLog {
    file: Arc<Mutex<Rotated>>,
    worker: FileWorker,
}

impl AuditLog {
    /// Creates the writer. The file itself is created with the first line.
    pub fn new(config: &AuditConfig) -> Self {
        let file = Rotated::new(config.path.clone(), config.bytes_max, config.files_max);
        Self {
            file: Arc::new(Mutex::new(file)),
            worker: FileWorker::start(),
        }
    }

    /// Logs an action that the engine has taken automatically, without a caller.
    pub(crate) fn record(self: &Arc<Self>, call: &str, what: Value) {
        let mut entry = Entry::new(Arc::clone(self), call.to_owned(), json!({"identity": "cairn"}));
        entry.asked = Some(what);
        entry.end(None);
    }

    /// A failed write is only logged: a full disk must not block the calls that would free space on it.
    fn write(&self, line: &Value) {
        let (file, text): (Arc<Mutex<Rotated>>, String) = (Arc::clone(&self.file), format!("{line}\n"));
        let written = self.worker.run(WRITE_TIMEOUT, move || {
            if let Err(error) = locked(&file).write(&text) {
                tracing::error!(%error, line = text.trim_end(), "the audit log cannot be written");
            }
        });
        if let Err(error) = written {
            tracing::error!(%error, %line, "the audit log cannot be written");
        }
    }
}

/// An extension of a successful reply: why what was asked for is not granted yet.
#[derive(Clone, Debug)]
pub(crate) struct HeldBack(pub(crate) String);

/// The audit record of a call in progress. It is written when it is dropped.
pub(crate) struct Entry {
    log: Arc<AuditLog>,
    call: String,
    from: Value,
    asked: Option<Value>,
    begun: Instant,
    result: Option<String>,
}

impl Entry {
    pub(crate) fn new(log: Arc<AuditLog>, call: String, from: Value) -> Self {
        Self {
            log,
            call,
            from,
            asked: None,
            begun: Instant::now(),
            result: None,
        }
    }

    /// Records the call's encoded request.
    pub(crate) fn asked(&mut self, message: &[u8]) {
        self.asked = calls::asked(&self.call, message);
    }

    pub(crate) fn hold_back(&mut self, HeldBack(why): &HeldBack) {
        self.result = Some(format!("held back: {why}"));
    }

    /// Records the call's result. No status means success.
    pub(crate) fn end(&mut self, status: Option<&Status>) {
        let refusal = status.filter(|status| status.code() != Code::Ok);
        self.result = Some(refusal.map_or_else(
            || "done".to_owned(),
            |status| read::result_prefix(status.code()) + status.message(),
        ));
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let milliseconds = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.log.write(&json!({
            "time": jiff::Timestamp::now().to_string(),
            "from": self.from,
            "call": self.call,
            "asked": self.asked,
            "result": self.result.as_deref().unwrap_or("the caller did not wait for the result"),
            "took_ms": milliseconds,
        }));
    }
}
