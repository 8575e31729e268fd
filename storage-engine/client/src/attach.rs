//! Attaches a volume without relying on the clock that proposes the generation.
//!
//! An engine that refuses a client because the same client has the volume under a later generation names that generation, and the
//! client asks again for the next. The engine does not choose the number itself: a delayed request could then displace a newer one.

use cairn_api::client::HELD_GENERATION;
use cairn_api::control::{AttachVolumeRequest, Attachment};
use tonic::{Response, Status};

/// Attaches under the request's generation, or a later one if the client's last attachment needs that.
pub async fn attach_from<F: Future<Output = Result<Response<Attachment>, Status>>>(
    request: AttachVolumeRequest,
    send: impl Fn(AttachVolumeRequest) -> F,
) -> Result<Response<Attachment>, Status> {
    let refusal: Status = match send(request.clone()).await {
        Err(refusal) => refusal,
        attached => return attached,
    };
    let held = refusal.metadata().get(HELD_GENERATION);
    match held.and_then(|held| held.to_str().ok()?.parse::<u64>().ok()?.checked_add(1)) {
        Some(generation) => send(AttachVolumeRequest { generation, ..request }).await,
        None => Err(refusal),
    }
}
