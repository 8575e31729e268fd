//! Limits the number of concurrent calls per identity.
//!
//! A call counts until its response has been sent. A caller that does not read its responses therefore pins a bounded number of them in the
//! engine's memory, and blocks only itself. Engines are exempt, because their calls serve another caller's call. So are anonymous callers,
//! which are meant to be local or on a trusted network. The gate also exempts the long-running `RestoreVolume`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use cairn_tls::{Identity, Role};
use http_body_util::BodyExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::codegen::http;

use crate::mutex::locked;

/// Concurrent calls per identity: as many as all sidecars of a CSI controller make together.
const CALLS_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Quotas {
    callers: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Quotas {
    /// Waits until `identity` may begin another call. Returns `None` for callers that are exempt.
    pub(super) async fn enter(&self, identity: Option<&Identity>) -> Option<OwnedSemaphorePermit> {
        let identity = identity.filter(|identity| identity.role != Role::Engine)?;
        let calls = self.calls(identity.to_string());
        // The semaphore is never closed, so this cannot fail.
        calls.acquire_owned().await.ok()
    }

    fn calls(&self, caller: String) -> Arc<Semaphore> {
        let mut callers = locked(&self.callers);
        if let Some(known) = callers.get(&caller).and_then(Weak::upgrade) {
            return known;
        }
        callers.retain(|_, calls| calls.strong_count() > 0);
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        callers.insert(caller, Arc::downgrade(&calls));
        calls
    }
}

/// Makes a response hold `permit` until its body has been sent or dropped.
pub(super) fn counted(answer: http::Response<Body>, permit: Option<OwnedSemaphorePermit>) -> http::Response<Body> {
    let Some(permit) = permit else { return answer };
    answer.map(|body| {
        Body::new(body.map_err(move |error| {
            let _held = &permit;
            error
        }))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn who_does_not_read_his_answers_waits_for_himself_and_for_nobody_else() {
        let quotas = Quotas::default();
        let [slow, other, engine] =
            ["viewer/slow", "viewer/other", "engine/a"].map(|who| format!("prod/{who}").parse::<Identity>().unwrap());
        let mut unread = Vec::new();
        for _ in 0..CALLS_MAX {
            let permit = quotas.enter(Some(&slow)).await;
            assert!(permit.is_some());
            let answer = Body::new(http_body_util::Full::new(bytes::Bytes::from_static(b"much")));
            unread.push(counted(http::Response::new(answer), permit));
        }
        let pause = Duration::from_millis(50);
        assert!(tokio::time::timeout(pause, quotas.enter(Some(&slow))).await.is_err());
        assert!(quotas.enter(Some(&other)).await.is_some());
        assert!(quotas.enter(Some(&engine)).await.is_none() && quotas.enter(None).await.is_none());
        unread.pop();
        assert!(quotas.enter(Some(&slow)).await.is_some(), "one was read");
    }
}
