//! Makes sure that an object has arrived as it was sent.
//!
//! Each upload carries its MD5, and for S3 a CRC32C too, since S3 stores differ in which they check. An ETag that
//! equals the content's MD5 proves the upload intact. Otherwise the store is tested once with wrong checksums. If it
//! accepts those, every upload is read back.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_backup_core::format::Id;
use cairn_backup_core::store::Span;
use cairn_backup_core::{Damage, Error, Result};
use hyper::Method;
use md5::{Digest as _, Md5};

use super::Objects;
use super::client::Call;
use super::provider::Provider;
use super::reply::Reply;
use crate::probe::FOLDER;
use crate::task::random;

const MD5: &str = "content-md5";

pub(super) fn headers(provider: Provider, body: &[u8]) -> BTreeMap<&'static str, String> {
    let mut sums: BTreeMap<&'static str, String> = [(MD5, STANDARD.encode(Md5::digest(body)))].into();
    if provider.is_s3() {
        sums.insert(
            "x-amz-checksum-crc32c",
            STANDARD.encode(crc32c::crc32c(body).to_be_bytes()),
        );
    }
    sums
}

impl Call {
    /// A PUT request with checksum headers, which the store should verify before it accepts the body.
    pub(super) fn put(provider: Provider, key: &str, body: Bytes) -> Self {
        let mut call = Self::new(Method::PUT, Some(key));
        call.headers = headers(provider, &body);
        call.headers.insert("content-length", body.len().to_string());
        if provider == Provider::Azure {
            call.headers.insert("x-ms-blob-type", "BlockBlob".to_owned());
        }
        call.body = body;
        call
    }
}

fn is_acknowledged(call: &Call, reply: &Reply) -> bool {
    let tag: Option<u128> = reply
        .header("etag")
        .and_then(|tag| u128::from_str_radix(tag.trim_matches('"'), 16).ok());
    tag.is_some_and(|tag| call.headers.get(MD5) == Some(&STANDARD.encode(tag.to_be_bytes())))
}

impl Objects {
    /// Whether the store refuses an upload whose checksums are wrong.
    pub(super) async fn compares_checksums(&self) -> Result<bool> {
        let trial = async || {
            let key = format!("{FOLDER}{}", Id(random()?));
            let provider: Provider = self.client.bucket.provider;
            let mut call = Call::put(provider, &key, Bytes::from_static(b"as it arrives"));
            call.headers.extend(headers(provider, b"as it was sent"));
            call.expects_mismatch = true;
            let reply: Reply = self.client.ask(&call).await?;
            if reply.is_ok() {
                // Credentials that only back up need no permission to delete.
                let _ = self.delete(&key).await;
            }
            Ok(reply.is_mismatch())
        };
        self.compares.get_or_try_init(trial).await.copied()
    }

    /// Fails if the object that `call` has created has other content, or does not exist.
    pub(super) async fn confirm(&self, key: &str, call: &Call, reply: &Reply) -> Result<()> {
        let is_sure: bool = key.starts_with(FOLDER) || call.body.is_empty() || is_acknowledged(call, reply);
        if is_sure || self.compares_checksums().await? {
            return Ok(());
        }
        let how: Damage = match self.read(key, Span::Whole).await? {
            Some(stored) if stored == call.body => return Ok(()),
            Some(_) => Damage::ChangedInTransit,
            None => Damage::Dropped,
        };
        Err(Error::Damaged {
            key: key.to_owned(),
            how,
        })
    }
}
