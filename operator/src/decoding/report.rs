//! Reports in a resource's status that it is unreadable. The writes happen in the background, one at a time, so no list
//! waits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::Request;
use hyper::header::CONTENT_TYPE;
use kube::Client;
use serde_json::{Value, json};

use crate::conditions::{Finding, conditions};

const RETRY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Reporter {
    client: Client,
    /// The status patches that are not sent yet, by their objects' URL paths.
    waiting: Arc<Mutex<BTreeMap<String, Value>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Reporter {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            waiting: Arc::default(),
            turn: Arc::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<String, Value>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a status update that marks the object as unreadable, unless its status says so already.
    pub(super) fn report(&self, path: String, object: &Value, error: &serde_json::Error, has_status: bool) {
        let error: String = error.to_string();
        // The error's line and column are dropped, because they refer to our re-serialized copy.
        let why: &str = error.rsplit_once(" at line ").map_or(&error, |(why, _)| why);
        let message = format!("Cairn cannot read the spec, so correct it or delete the object: {why:.300}");
        let finding: Finding = Finding::bad("Ready", "Unreadable", message);
        let (metadata, shown): (&Value, &Value) = (&object["metadata"], &object["status"]["conditions"][0]);
        let generation: i64 = metadata["generation"].as_i64().unwrap_or_default();
        if shown["reason"] == finding.reason && shown["observedGeneration"] == generation {
            return;
        }
        tracing::warn!(path, note = finding.message, "an object is unreadable");
        let patch = json!({
            "metadata": {"resourceVersion": metadata["resourceVersion"]},
            "status": {"conditions": conditions(&[], &[finding], generation)},
        });
        if has_status && self.waiting().insert(path.clone(), patch).is_none() {
            tokio::spawn(self.clone().deliver(path));
        }
    }

    async fn deliver(self, path: String) {
        let _turn = self.turn.lock().await;
        let Some(patch) = self.waiting().remove(&path) else {
            return;
        };
        for _ in 0..3 {
            match self.write(&path, &patch).await {
                Ok(_) => return,
                // 403: another of Cairn's pods reports this kind. 404: the object is gone. 409: it has changed, and is
                // read again.
                Err(kube::Error::Api(status)) if [403, 404, 409].contains(&status.code) => return,
                Err(error) => tracing::warn!(path, %error, "cannot report an unreadable object"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn write(&self, path: &str, patch: &Value) -> kube::Result<String> {
        let request: Request<Vec<u8>> = Request::patch(format!("{path}/status?fieldManager=cairn-decoding"))
            .header(CONTENT_TYPE, "application/merge-patch+json")
            .body(patch.to_string().into_bytes())
            .map_err(kube::Error::HttpError)?;
        self.client.request_text(request).await
    }
}
