//! Counts how often a request was forwarded between engines.

use tonic::Request;
use tonic::metadata::MetadataMap;

/// The header that counts how often a request was forwarded. It prevents a loop between two engines that each take the
/// other for the leader.
pub(crate) const HOPS: &str = "cairn-hops";

pub(crate) fn count(metadata: &MetadataMap) -> u32 {
    metadata
        .get(HOPS)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

pub(super) fn request<T>(message: T, hops: u32) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(HOPS, hops.into());
    request
}
