//! Requests from other threads to a reactor: a bounded queue, and an eventfd to wake it.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_api::block::{BlockError, BlockReply, FrontendSession, Tag};
use cairn_api::ids::{DiskId, GroupId};
use cairn_core::event::{Command, CommandError, CommandReply, DeviceId, IoId};
use rustls::ServerConnection;

use crate::error::HandleError;
use crate::links::Target;
use crate::opening::Opening;
use crate::wake::Waker;

/// The most requests that may wait. A reactor empties its mailbox whenever it is woken, so a full one means a stuck
/// thread.
const MAILBOX_LENGTH_MAX: usize = 4096;

/// What another thread asks of a reactor.
pub(crate) enum Request {
    SetPeer(DiskId, Target),
    AdoptPeer {
        socket: OwnedFd,
        from: DiskId,
        tls: Option<Box<ServerConnection>>,
    },
    AdoptStream {
        socket: OwnedFd,
        session: Box<dyn FrontendSession>,
        opening: Opening,
    },
    Command {
        command: Command,
        reply: Reply,
    },
    WakeStreamsOf(GroupId),
    CloseStreamsOf {
        group: GroupId,
        keeps_snapshots: bool,
    },
    /// A decryption thread has finished a frontend's read.
    Decrypted {
        device: DeviceId,
        tag: Tag,
        result: Result<BlockReply, BlockError>,
    },
    /// The device is done with a discard.
    Discarded(IoId),
    Stop,
}

impl Request {
    /// Whether even a full mailbox accepts the request: a stop, or the completion of work that the reactor itself has
    /// started.
    const fn is_owed(&self) -> bool {
        matches!(self, Self::Stop | Self::Decrypted { .. } | Self::Discarded(_))
    }
}

/// The pending reply to a command. If it is dropped unanswered, the callback gets an error that the reactor has
/// stopped.
pub(crate) struct Reply {
    callback: Option<Callback>,
}

/// Receives a command's result.
pub type Callback = Box<dyn FnOnce(Result<CommandReply, CommandError>) + Send>;

impl Reply {
    pub(crate) fn new(callback: Callback) -> Self {
        Self {
            callback: Some(callback),
        }
    }

    pub(crate) fn send(mut self, result: Result<CommandReply, CommandError>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(CommandError::Refused(
                "the disk's thread stopped before the command ended".to_owned(),
            )));
        }
    }
}

/// The queue between the handles and the thread.
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    waker: Arc<Waker>,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
    closed: bool,
}

impl Mailbox {
    pub(crate) fn new(waker: Arc<Waker>) -> Self {
        Self {
            queue: Mutex::default(),
            waker,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves a request and wakes the thread.
    pub(crate) fn post(&self, request: Request) -> Result<(), HandleError> {
        let refused = {
            let mut queue = self.lock();
            if queue.closed {
                Some((HandleError::Stopped, request))
            } else if matches!(request, Request::WakeStreamsOf(_)) && queue.requests.len() >= MAILBOX_LENGTH_MAX / 2 {
                // Wakeups are periodic, and must not crowd out other requests while the thread is blocked.
                Some((HandleError::Busy, request))
            } else if queue.requests.len() >= MAILBOX_LENGTH_MAX && !request.is_owed() {
                Some((HandleError::Busy, request))
            } else {
                queue.requests.push_back(request);
                None
            }
        };
        if let Some((error, request)) = refused {
            // Outside the lock, because what is in the request (a callback, a session) is foreign code.
            if let Request::Command { reply, .. } = request {
                reply.send(Err(CommandError::Refused(error.to_string())));
            }
            return Err(error);
        }
        self.waker.wake();
        Ok(())
    }

    /// Removes and returns all queued requests.
    pub(crate) fn take(&self) -> VecDeque<Request> {
        std::mem::take(&mut self.lock().requests)
    }

    /// Rejects all later requests, and drops the queued ones.
    pub(crate) fn close(&self) {
        let waiting = {
            let mut queue = self.lock();
            queue.closed = true;
            std::mem::take(&mut queue.requests)
        };
        drop(waiting);
    }
}
