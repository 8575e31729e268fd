//! Idle timeouts for HTTP bodies: a transfer fails when it makes no progress, not when it is slow.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Instant, timeout_at};

/// The most bytes of an upload that are handed to the connection at once.
const PIECE_BYTES: usize = 64 << 10;

pub(super) type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// An error and its chain of sources, down to the root cause.
pub(super) fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// The message of the innermost error.
pub(super) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// The time at which a request last made progress.
#[derive(Clone)]
pub(super) struct Pulse(Arc<Mutex<Instant>>);

impl Pulse {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn last(&self) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn beat(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Runs `work`, and fails once it has made no progress for `silence_max`.
    pub(super) async fn watch<T>(
        &self,
        silence_max: Duration,
        work: impl Future<Output = Result<T, AnyError>>,
    ) -> Result<T, AnyError> {
        let mut work = pin!(work);
        while self.last().elapsed() < silence_max {
            if let Ok(result) = timeout_at(self.last() + silence_max, &mut work).await {
                return result;
            }
        }
        Err("it does not answer".into())
    }

    pub(super) async fn download(&self, body: Incoming, bytes_max: usize) -> Result<Bytes, AnyError> {
        self.beat();
        let watched = Limited::new(body, bytes_max).map_frame(|frame| {
            self.beat();
            frame
        });
        Ok(watched.collect().await?.to_bytes())
    }
}

/// A request body: the bytes left to send, and the tracker of the upload's progress.
pub(super) struct Upload(pub(super) Bytes, pub(super) Pulse);

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.1.beat();
        let length: usize = self.0.len().min(PIECE_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.0.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}
