//! Snapshots of a cluster's volume, as a backup reads them.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_backup_core::backup::{Blocks, Change, Changes, Side, Source};
use cairn_backup_core::format::{BLOCK_BYTES, Run};
use cairn_backup_core::{Error, Pending, Result};
use tonic::Streaming;

use crate::cluster::{Cluster, Progress};
use crate::export::Export;

pub(crate) struct Snapshots<'a> {
    cluster: &'a Cluster,
    snapshot: api::Snapshot,
    base: Option<api::Snapshot>,
    export: Arc<Export>,
    base_export: Option<Arc<Export>>,
    progress: Progress<'a>,
    changed_bytes: Cell<u64>,
    bytes_per_s: Option<u64>,
    /// When the rate allows the next read.
    due: Cell<Instant>,
}

impl<'a> Snapshots<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        snapshot: &api::Snapshot,
        base: Option<&api::Snapshot>,
        progress: Progress<'a>,
        bytes_per_s: Option<u64>,
    ) -> Self {
        Self {
            cluster,
            snapshot: snapshot.clone(),
            base: base.cloned(),
            export: Export::new(cluster, snapshot, bytes_per_s),
            base_export: base.map(|base| Export::new(cluster, base, bytes_per_s)),
            progress,
            changed_bytes: Cell::new(0),
            bytes_per_s,
            due: Cell::new(Instant::now()),
        }
    }

    fn difference(&self, is_since_base: bool, first: u64) -> impl Iterator<Item = Result<Change>> {
        let request = api::DiffSnapshotsRequest {
            volume: self.snapshot.volume.clone(),
            from: self
                .base
                .as_ref()
                .filter(|_| is_since_base)
                .map(|base| base.name.clone())
                .unwrap_or_default(),
            to: self.snapshot.name.clone(),
            first_byte: (first * BLOCK_BYTES).min(self.snapshot.size_bytes),
        };
        let mut difference = Difference {
            request,
            size_bytes: self.snapshot.size_bytes,
            stream: None,
            part: Vec::new().into_iter(),
        };
        let confirm = move || self.confirm_once(is_since_base);
        std::iter::from_fn(move || {
            self.cluster
                .persist(|| difference.next(self.cluster, &confirm))
                .transpose()
        })
    }

    fn confirm_once(&self, is_since_base: bool) -> Result<()> {
        let mut used = std::iter::once(&self.snapshot).chain(self.base.as_ref().filter(|_| is_since_base));
        used.try_for_each(|snapshot| self.cluster.confirm(snapshot))
    }
}

impl Source for Snapshots<'_> {
    fn changes(&self, is_since_base: bool, first: u64) -> Changes<'_> {
        let all: Result<u64> = self
            .difference(is_since_base, 0)
            .map(|change| change.map(|Change { blocks, .. }| blocks.end - blocks.start))
            .sum();
        match all {
            Ok(blocks) => self.changed_bytes.set(blocks * BLOCK_BYTES),
            Err(error) => return Box::new(std::iter::once(Err(error))),
        }
        Box::new(self.difference(is_since_base, first))
    }

    fn read(&self, side: Side, runs: Vec<Run>) -> Pending<Blocks> {
        if let Some(rate) = self.bytes_per_s {
            std::thread::sleep(self.due.get().saturating_duration_since(Instant::now()));
            let bytes: u64 = runs.iter().map(|run| run.bytes() as u64).sum();
            self.due
                .set(Instant::now() + Duration::from_micros(bytes * 1_000_000 / rate.max(1)));
        }
        match (side, &self.base_export) {
            (Side::New, _) => self.export.begin(runs),
            (Side::Base, Some(export)) => export.begin(runs),
            (Side::Base, None) => Pending::new(|| Ok(Blocks::default())),
        }
    }

    fn confirm(&self, is_since_base: bool) -> Result<()> {
        self.cluster.persist(|| self.confirm_once(is_since_base))
    }

    fn progress(&self, changed_bytes: u64) {
        (self.progress)(
            &format!("backing up {}", self.snapshot.volume),
            changed_bytes,
            self.changed_bytes.get(),
        );
    }
}

/// A stream of changed ranges that resumes where it broke off. It ends when the engine reports the volume's end, not
/// when the stream closes.
struct Difference {
    request: api::DiffSnapshotsRequest,
    size_bytes: u64,
    stream: Option<Streaming<api::DiffSnapshotsReply>>,
    part: std::vec::IntoIter<api::ChangedExtent>,
}

impl Difference {
    fn next(&mut self, cluster: &Cluster, confirm: &dyn Fn() -> Result<()>) -> Result<Option<Change>> {
        while self.part.len() == 0 && self.request.first_byte < self.size_bytes {
            let doing = format!("cannot tell what has changed in volume '{}'", self.request.volume);
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => {
                    let opened: Result<Streaming<api::DiffSnapshotsReply>> =
                        cluster.call_once(&doing, async |client| client.diff_snapshots(self.request.clone()).await);
                    confirm()?;
                    // The snapshots exist, so retry: a freshly started engine may deny that from an outdated catalogue.
                    opened.map_err(|error| Error::Unavailable(error.to_string()))?
                }
            };
            let broken = |why: &str| Error::Unavailable(format!("{doing}: {why}"));
            let reply = cluster
                .runtime
                .block_on(stream.message())
                .map_err(|status| broken(status.message()))?
                .ok_or_else(|| broken("the answer ended early"))?;
            (self.request.first_byte, self.part, self.stream) =
                (reply.next_byte, reply.extents.into_iter(), Some(stream));
        }
        Ok(self.part.next().map(|extent| Change {
            blocks: extent.offset / BLOCK_BYTES..(extent.offset + extent.length) / BLOCK_BYTES,
            is_zero: extent.zero,
        }))
    }
}
