//! A store in a bucket of S3, Google or Azure.
//!
//! The crate `object_store` obtains credentials and signs requests. The requests are built here, for all three
//! providers: that crate's own send no MD5, take any 404 for an absent object, and expose neither archive tiers,
//! versions nor locks.
//!
//! Only with S3 are versions and locks used. In a versioned bucket, an object is its *oldest* version. Object Lock protects only a version:
//! anyone with credentials can put a newer version or a delete marker on top, and that must not hide the data. Deleting an object deletes
//! all its versions, so that the space is freed.

mod aws_call;
mod checksum;
mod client;
mod credentials;
mod direct_call;
mod identities;
mod listing;
mod partitions;
mod provider;
mod proxy;
mod renewal;
mod reply;
mod settings;
mod signing;
#[cfg(test)]
mod tests;
mod token_service;
mod transfer;
mod transport;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::store::{Object, Span};
use cairn_backup_core::{Damage, Error, Pending, Result, Store};
use hyper::Method;
use jiff::Timestamp;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use crate::task::{now_unix_s, spawn};
pub use aws_call::AwsCall;
use client::{Call, Client};
pub use credentials::{Credentials, Identity};
pub use direct_call::{DirectCall, HttpError};
use listing::{Entry, Listing};
pub use partitions::aws_domain;
pub use provider::Provider;
use proxy::Routes;
use reply::Reply;
pub use settings::Bucket;

/// The capacity of the cache of objects' oldest version ids.
const VERSIONS_MAX: usize = 16 << 10;

/// A [`Store`] in a bucket of S3, Google Cloud Storage or Azure Blob Storage.
pub struct BucketStore {
    objects: Arc<Objects>,
    runtime: Handle,
}

struct Objects {
    client: Client,
    is_versioned: bool,
    first_versions: Mutex<BTreeMap<String, String>>,
    /// Whether the store verifies the checksums of uploads, once that has been tested.
    compares: OnceCell<bool>,
}

impl BucketStore {
    /// Opens a bucket. Each request to an unresponsive store is retried for up to `timeout`.
    pub fn open(bucket: Bucket, credentials: Credentials, timeout: Duration, runtime: Handle) -> Result<Self> {
        let routes = Routes::find(|name| std::env::var(name).ok());
        Self::over(Client::new(bucket, credentials, routes, timeout)?, runtime)
    }

    fn over(client: Client, runtime: Handle) -> Result<Self> {
        let is_versioned: bool = client.bucket.provider.is_s3() && runtime.block_on(is_versioned(&client))?;
        Ok(Self {
            objects: Arc::new(Objects {
                client,
                is_versioned,
                first_versions: Mutex::default(),
                compares: OnceCell::new(),
            }),
            runtime,
        })
    }

    /// Whether the bucket was made with object lock.
    pub fn can_lock(&self) -> Result<bool> {
        if !self.objects.client.bucket.provider.is_s3() {
            return Ok(false);
        }
        let reply: Reply = self.runtime.block_on(
            self.objects
                .client
                .ask(&Call::new(Method::GET, None).with("object-lock", "")),
        )?;
        Ok(reply.field("ObjectLockEnabled") == "Enabled")
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(Arc<Objects>, String) -> F,
    ) -> Pending<T> {
        spawn(&self.runtime, work(Arc::clone(&self.objects), key.to_owned()))
    }
}

impl Store for BucketStore {
    fn location(&self) -> String {
        self.objects.client.bucket.to_string()
    }

    fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Pending<bool> {
        self.run(
            key,
            |objects, key| async move { objects.create(&key, content, lock).await },
        )
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        self.run(key, |objects, key| async move { objects.read(&key, span).await })
    }

    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        let mut listing = Listing::new(&self.objects.client, folder, self.objects.is_versioned);
        let mut tell = |first: Entry| {
            self.objects.remember(&first);
            visit(first.object)
        };
        let mut last: Option<Entry> = None;
        while let Some(page) = self.runtime.block_on(listing.page())? {
            for entry in page.into_iter().filter(|entry| !entry.is_delete_marker) {
                last.take()
                    .filter(|last| last.object.key != entry.object.key)
                    .map(&mut tell)
                    .transpose()?;
                last = Some(entry);
            }
        }
        last.map_or(Ok(()), tell)
    }

    fn delete(&self, key: &str) -> Pending<()> {
        self.run(key, |objects, key| async move { objects.delete(&key).await })
    }

    fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()> {
        self.run(
            key,
            |objects, key| async move { objects.lock(&key, until_unix_s).await },
        )
    }

    fn compares_checksums(&self) -> Result<bool> {
        self.runtime.block_on(self.objects.compares_checksums())
    }
}

impl Objects {
    fn known(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.first_versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remember(&self, first: &Entry) {
        let mut known = self.known();
        if known.len() >= VERSIONS_MAX {
            known.pop_first();
        }
        known.extend(first.version.clone().map(|version| (first.object.key.clone(), version)));
    }

    async fn versions(&self, key: &str) -> Result<Vec<Entry>> {
        let (mut listing, mut found) = (Listing::new(&self.client, key, true), Vec::<Entry>::new());
        while let Some(page) = listing.page().await? {
            found.extend(page.into_iter().filter(|entry| entry.object.key == key));
        }
        Ok(found)
    }

    /// Sends a request about an object, for its oldest version if the bucket is versioned. `None` if it does not exist.
    async fn ask(&self, key: &str, mut call: Call) -> Result<Option<Reply>> {
        if self.is_versioned {
            let mut version: Option<String> = self.known().get(key).cloned();
            if version.is_none() {
                let first: Option<Entry> = self
                    .versions(key)
                    .await?
                    .into_iter()
                    .rfind(|entry| !entry.is_delete_marker);
                version = first
                    .inspect(|first| self.remember(first))
                    .and_then(|first| first.version);
            }
            let Some(version) = version else { return Ok(None) };
            call = call.with("versionId", &version);
        }
        Ok(Some(self.client.ask(&call).await?).filter(|reply| !reply.is_absent()))
    }

    async fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Result<bool> {
        let provider: Provider = self.client.bucket.provider;
        let mut call = Call::put(provider, key, content);
        let (condition, value): (&str, &str) = provider.condition();
        call.headers.insert(condition, value.to_owned());
        if let Some(until) = lock {
            self.require_s3()?;
            call.headers.extend([
                ("x-amz-object-lock-mode", "COMPLIANCE".to_owned()),
                ("x-amz-object-lock-retain-until-date", date(until)?),
            ]);
        }
        let reply: Reply = self.client.ask(&call).await?;
        if reply.is_taken() {
            // Packs and layers have a single writer, so the existing object comes from a retry of this request.
            if key.starts_with("packs/") || key.starts_with("layers/") {
                self.confirm(key, &call, &reply).await?;
            }
            return Ok(false);
        }
        let doing = format!("create {key} if it is not there (If-None-Match)");
        let reply: Reply = reply.accepted(&self.client.bucket, &doing)?;
        self.confirm(key, &call, &reply).await.map(|()| true)
    }

    /// The object's size, or `None` if it does not exist.
    async fn length(&self, key: &str) -> Result<Option<u64>> {
        let Some(reply) = self.ask(key, Call::new(Method::HEAD, Some(key))).await? else {
            return Ok(None);
        };
        let bucket: &Bucket = &self.client.bucket;
        let reply: Reply = reply.accepted(bucket, &format!("read {key}"))?;
        let length: Option<u64> = reply.header("content-length").and_then(|length| length.parse().ok());
        length
            .map(Some)
            .ok_or_else(|| Error::Failed(format!("the store at {bucket} does not say how long {key} is")))
    }

    async fn read(&self, key: &str, mut span: Span) -> Result<Option<Bytes>> {
        // Azure has no ranges that count from the end.
        if let (Provider::Azure, Span::Last(bytes)) = (self.client.bucket.provider, span) {
            let Some(length) = self.length(key).await? else {
                return Ok(None);
            };
            span = if length > bytes {
                Span::At(length - bytes, bytes)
            } else {
                Span::Whole
            };
        }
        let mut call = Call::new(Method::GET, Some(key));
        call.headers.extend(match span {
            Span::Whole => None,
            Span::At(offset, bytes) => Some(("range", format!("bytes={offset}-{}", offset + bytes - 1))),
            Span::Last(bytes) => Some(("range", format!("bytes=-{bytes}"))),
        });
        match self.ask(key, call).await? {
            None => Ok(None),
            Some(Reply { status: 416, .. }) => Ok(Some(Bytes::new())),
            Some(reply) if reply.is_archived() => Err(Error::Damaged {
                key: key.to_owned(),
                how: Damage::Archived,
            }),
            Some(reply) => Ok(Some(reply.accepted(&self.client.bucket, &format!("read {key}"))?.body)),
        }
    }

    async fn delete(&self, key: &str) -> Result<()> {
        let versions: Vec<Option<String>> = match self.is_versioned {
            true => self
                .versions(key)
                .await?
                .into_iter()
                .map(|entry| entry.version)
                .collect(),
            false => vec![None],
        };
        for version in versions {
            let mut call = Call::new(Method::DELETE, Some(key));
            call.query.extend(version.map(|version| ("versionId", version)));
            let reply: Reply = self.client.ask(&call).await?;
            if reply.is_ok() || reply.is_absent() {
                continue;
            }
            if let Some(until) = self
                .locked_until(key, &["COMPLIANCE", "GOVERNANCE"])
                .await?
                .filter(|until| *until + 1 >= now_unix_s())
            {
                return Err(Error::Locked(format!(
                    "it is locked until {}, and nobody can delete it before",
                    date(until)?
                )));
            }
            if reply.blames_lock() {
                return Err(Error::Locked(format!("it is locked ({})", reply.words())));
            }
            reply.accepted(&self.client.bucket, &format!("delete {key}"))?;
        }
        self.known().remove(key);
        Ok(())
    }

    async fn locked_until(&self, key: &str, modes: &[&str]) -> Result<Option<u64>> {
        if !self.client.bucket.provider.is_s3() {
            return Ok(None);
        }
        let reply: Option<Reply> = self
            .ask(key, Call::new(Method::GET, Some(key)).with("retention", ""))
            .await?;
        Ok(reply
            .filter(|reply| modes.contains(&reply.field("Mode").as_str()))
            .and_then(|reply| reply::unix_s(&reply.field("RetainUntilDate"))))
    }

    /// Refuses locks outside S3. Google and Azure would ignore the lock headers, and store a retention request as the
    /// object's new content.
    fn require_s3(&self) -> Result<()> {
        match self.client.bucket.provider {
            Provider::S3 => Ok(()),
            _ => Err(Error::Invalid(format!(
                "{} cannot lock backups: that needs an S3 bucket with object lock",
                self.client.bucket
            ))),
        }
    }

    async fn lock(&self, key: &str, until: u64) -> Result<()> {
        self.require_s3()?;
        let body = format!(
            "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>",
            date(until)?
        );
        let reply: Option<Reply> = self
            .ask(key, Call::put(Provider::S3, key, body.into()).with("retention", ""))
            .await?;
        let reply: Reply = reply.ok_or_else(|| Error::Damaged {
            key: key.to_owned(),
            how: Damage::Missing,
        })?;
        // The store refuses to shorten a lock, and a longer one is good enough.
        if !reply.is_ok() && self.locked_until(key, &["COMPLIANCE"]).await? >= Some(until) {
            return Ok(());
        }
        reply.accepted(&self.client.bucket, &format!("lock {key}")).map(|_| ())
    }
}

async fn is_versioned(client: &Client) -> Result<bool> {
    let reply: Reply = client.ask(&Call::new(Method::GET, None).with("versioning", "")).await?;
    reply.check_clock(&client.bucket)?;
    if matches!(reply.status, 405 | 501) || reply.code() == "VersioningNotConfigured" {
        return Ok(false);
    }
    let reply: Reply = reply.accepted(&client.bucket, "say whether the bucket keeps versions")?;
    Ok(!reply.field("Status").is_empty())
}

fn date(unix_s: u64) -> Result<String> {
    let time: Option<Timestamp> = i64::try_from(unix_s)
        .ok()
        .and_then(|second| Timestamp::from_second(second).ok());
    time.map(|time| time.to_string())
        .ok_or_else(|| Error::Invalid(format!("{unix_s} s after 1970 is no date")))
}
