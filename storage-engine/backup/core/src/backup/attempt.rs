//! One attempt at a backup, in one session: from finding reusable data to building the manifest.

use std::collections::{BTreeMap, BTreeSet};

use super::known::Known;
use super::packer::Packer;
use super::plan::{Job, Plan};
use super::source::{Blocks, Side, Source};
use super::survey::Survey;
use super::{Request, Reuse};
use crate::error::{Error, Result, if_intact};
use crate::format::{
    BLOCK, BackupId, CHUNK_BLOCKS, Figures, Footer, Generation, Id, Layer, Lost, Manifest, ObjectId, PackUse, Run, runs,
};
use crate::layers::View;
use crate::mutation::Mutation;
use crate::repository::Repository;
use crate::store::Pending;

/// Blocks per read from the volume (4 MiB). One batch is read while the previous one is packed.
const BATCH_BLOCKS: u32 = if cfg!(test) { 16 } else { 1024 };
/// How many volumes' newest backups are searched for duplicate content when there is no base backup.
const NEIGHBOURS_MAX: usize = 32;
/// A pack is rewritten when less than a quarter of its blocks are still needed, unless it never had this many in use.
const SPARSE_BLOCKS_MIN: u64 = if cfg!(test) { 8 } else { 1024 };

/// Frequent backups leave many barely used packs. With more than this many, the smaller half is merged.
const SMALL_PACKS_MAX: usize = if cfg!(test) { 40 } else { 128 };

pub(super) struct Attempt<'a> {
    repository: &'a Repository,
    request: &'a Request,
    id: &'a BackupId,
    reuse: Reuse,
    avoided: Generation,
    /// The earlier backup that an incremental one builds on.
    pub(super) base: Option<Manifest>,
}

/// Chunks whose blocks are being read.
struct Batch {
    jobs: Vec<Job>,
    new: Pending<Blocks>,
    old: Pending<Blocks>,
}

impl<'a> Attempt<'a> {
    pub(super) fn begin(
        repository: &'a Repository,
        request: &'a Request,
        id: &'a BackupId,
        reuse: Reuse,
    ) -> Result<Self> {
        let mut attempt = Self {
            repository,
            request,
            id,
            reuse,
            avoided: repository.begin(id)?,
            base: None,
        };
        if let Some((base, snapshot)) = request.base.as_ref().filter(|_| reuse == Reuse::Base) {
            attempt.base = attempt
                .usable(base)?
                .filter(|manifest| manifest.subject.snapshot == *snapshot);
        }
        Ok(attempt)
    }

    /// The manifest of a backup, if it is intact and none of its layers is corrupt or awaits garbage collection.
    fn usable(&self, id: &BackupId) -> Result<Option<Manifest>> {
        let found: Option<Manifest> = if_intact(self.repository.manifest(id))?;
        Ok(found.filter(|manifest| manifest.layer_ids().all(|part| !self.avoided.layers.contains(&part))))
    }

    /// Stores all data and layers. `None` if a sample of the stored blocks differs from the volume.
    pub(super) fn store(&self, source: &dyn Source) -> Result<Option<Manifest>> {
        let used: &[PackUse] = self.base.as_ref().map_or(&[], |base| &base.packs);
        let sparse = used
            .iter()
            .filter(|PackUse(_, now, most)| *most >= SPARSE_BLOCKS_MIN && now * 4 < *most);
        let replaced: BTreeSet<ObjectId> = sparse
            .map(|used| used.0)
            .chain(smallest(used))
            .chain(self.avoided.packs.iter().copied())
            .collect();
        let footer = Footer {
            snapshot: self.request.subject.snapshot.clone(),
            base: self
                .base
                .as_ref()
                .and(self.request.base.as_ref())
                .map(|(id, _)| id.session),
            digest: self.base.as_ref().map(|base| base.digest).unwrap_or_default(),
            ..Footer::default()
        };
        let mut packer = Packer::new(self.repository, self.id.session, Known::new(&replaced), footer);
        let mut earlier: Vec<Layer> = Vec::new();
        if self.reuse != Reuse::Nothing {
            self.resume(&mut packer)?;
            earlier = self.learn(&mut packer.known)?;
        }
        let (is_incremental, next_chunk): (bool, u64) = (self.base.is_some(), packer.footer.chunks.end);
        let nothing = Lost::default();
        let plan = Plan {
            changes: Box::new(source.changes(is_incremental, next_chunk * CHUNK_BLOCKS).fuse()),
            change: None,
            earlier: View::new(self.repository, &earlier),
            is_incremental,
            lacking: self.base.as_ref().map_or(&nothing, |base| &base.lost),
            replaced: &replaced,
            next_chunk,
        };
        copy(plan, source, &mut packer)?;
        let layers: Vec<Layer> = packer.layer.finish(if is_incremental { &earlier } else { &[] })?;
        let turn: u64 = self.base.as_ref().map_or(0, |base| base.next_sample_block);
        let mut survey = Survey::of(self.repository, self.id, &layers, &packer.lost, turn)?;
        if is_incremental && self.request.trusts_base {
            survey.postpone_downloads(turn);
        }
        let mut manifest: Manifest = self.describe(&packer, layers, &survey);
        manifest.pack_bytes = self.repository.measure(self.id, &manifest)?;
        let agrees: bool = Mutation::NoSample.is_on() || survey.agrees_with(self.repository, source)?;
        source.confirm(is_incremental)?;
        Ok(agrees.then_some(manifest))
    }

    /// Builds the manifest. Its pack sizes are lower bounds, which the caller replaces with the measured ones.
    fn describe(&self, packer: &Packer<'_>, layers: Vec<Layer>, survey: &Survey) -> Manifest {
        let mut figures: Figures = packer.footer.figures;
        figures.stored_bytes += packer.layer.stored_bytes;
        figures.sampled_bytes = survey.sampled_bytes();
        let before = |pack: ObjectId| {
            let base: &Manifest = self.base.as_ref()?;
            let index: usize = base.packs.binary_search_by_key(&pack, |used| used.0).ok()?;
            Some((base.packs[index].2, base.pack_bytes.get(index).copied().unwrap_or(0)))
        };
        let (packs, pack_bytes): (Vec<PackUse>, Vec<u64>) = survey
            .packs
            .iter()
            .map(|(&pack, &(blocks, end))| {
                let (most, bytes): (u64, u64) = before(pack).unwrap_or_default();
                (PackUse(pack, blocks, most.max(blocks)), bytes.max(u64::from(end) + 1))
            })
            .unzip();
        let lost_since: Option<Id> = match &self.base {
            _ if packer.lost.is_empty() => None,
            Some(base) if packer.lost == packer.still_lost => base.lost_since.or(Some(self.id.session)),
            _ => Some(self.id.session),
        };
        Manifest {
            subject: self.request.subject.clone(),
            digest: packer.footer.digest,
            lost: packer.lost.clone(),
            lost_since,
            lost_earlier: self
                .base
                .as_ref()
                .map_or_else(Vec::new, |base| base.losses_before(lost_since, &packer.still_lost)),
            figures,
            locked_until_unix_s: 0,
            data_locked_until_unix_s: 0,
            layers,
            packs,
            pack_bytes,
            next_sample_block: survey.next_turn,
        }
    }

    /// Takes over the packs of the volume's unfinished backups.
    fn resume(&self, packer: &mut Packer<'_>) -> Result<()> {
        // An earlier attempt may have reused packs that this one must avoid, and then its chunks cannot be skipped.
        let may_skip: bool = self.base.as_ref().is_none_or(|base| !self.avoided.touches(base));
        let mut sessions: Vec<(u64, BackupId)> = Vec::new();
        let unfinished: Vec<BackupId> = self.repository.unfinished(&self.id.volume)?;
        for id in unfinished.into_iter().filter(|id| id != self.id) {
            sessions.extend(
                if_intact(self.repository.footer(ObjectId(id.session, 0)))?.map(|first| (first.chunks.start, id)),
            );
        }
        sessions.sort();
        for (_, id) in sessions {
            for number in 0..u32::MAX {
                let Some(footer) = if_intact(self.repository.footer(ObjectId(id.session, number)))? else {
                    break;
                };
                let mut packs = footer.extents.iter().filter_map(|extent| extent.pack());
                if may_skip && !packs.any(|pack| self.avoided.packs.contains(&pack)) {
                    packer.resume(footer)?;
                } else {
                    packer.known.learn(&footer.extents);
                }
            }
        }
        Ok(())
    }

    /// Fills the deduplication table from the base backup, or else from the newest backups of this volume and others.
    /// Returns the layers of the most similar backup.
    fn learn(&self, known: &mut Known<'_>) -> Result<Vec<Layer>> {
        if let Some(base) = &self.base {
            return known
                .learn_all(View::new(self.repository, &base.layers))
                .map(|()| base.layers.clone());
        }
        let all: BTreeSet<BackupId> = self.repository.backups(None)?;
        let newest: BTreeMap<&str, &BackupId> = all.iter().map(|id| (id.volume.as_str(), id)).collect();
        let mut newest: Vec<&BackupId> = newest.into_values().collect();
        newest.sort_by_key(|id| {
            (
                id.volume == self.id.volume,
                Some(&id.volume) == self.request.origin.as_ref(),
                id.created_unix_s,
            )
        });
        let mut first: Option<Vec<Layer>> = None;
        for id in newest.into_iter().rev().take(NEIGHBOURS_MAX) {
            if let Some(manifest) = self.usable(id)? {
                known.learn_all(View::new(self.repository, &manifest.layers))?;
                first.get_or_insert(manifest.layers);
            }
        }
        Ok(first.unwrap_or_default())
    }
}

fn smallest(used: &[PackUse]) -> impl Iterator<Item = ObjectId> {
    let mut small: Vec<&PackUse> = used.iter().filter(|used| used.1 < SPARSE_BLOCKS_MIN).collect();
    small.sort_by_key(|used| used.1);
    small.truncate(if small.len() > SMALL_PACKS_MAX {
        SMALL_PACKS_MAX / 2
    } else {
        0
    });
    small.into_iter().map(|used| used.0)
}

fn copy(mut plan: Plan<'_>, source: &dyn Source, packer: &mut Packer<'_>) -> Result<()> {
    let mut next: Batch = begin_batch(&mut plan, source)?;
    while !next.jobs.is_empty() {
        let Batch { jobs, new, old } = std::mem::replace(&mut next, begin_batch(&mut plan, source)?);
        let (mut new, mut old): (Blocks, Blocks) = (new.wait()?, old.wait()?);
        let bytes_of = |mask: fn(&Job) -> u64| {
            jobs.iter()
                .map(|job| mask(job).count_ones() as usize * BLOCK)
                .sum::<usize>()
        };
        if (new.data.len(), old.data.len()) != (bytes_of(|job| job.new), bytes_of(|job| job.old)) {
            return Err(Error::internal(
                "the volume gave another number of bytes than was asked for",
            ));
        }
        jobs.iter().try_for_each(|job| packer.add(job, &mut new, &mut old))?;
        source.progress(packer.footer.figures.changed_bytes);
    }
    packer.finish()
}

fn begin_batch(plan: &mut Plan<'_>, source: &dyn Source) -> Result<Batch> {
    let (mut jobs, mut blocks): (Vec<Job>, u32) = (Vec::new(), 0);
    while blocks < BATCH_BLOCKS
        && let Some(job) = plan.next()?
    {
        blocks += (job.changed | job.forced).count_ones();
        jobs.push(job);
    }
    let runs_of = |mask: fn(&Job) -> u64| {
        jobs.iter()
            .flat_map(|job| runs(job.chunk, mask(job)))
            .collect::<Vec<Run>>()
    };
    Ok(Batch {
        new: source.read(Side::New, runs_of(|job| job.new)),
        old: source.read(Side::Base, runs_of(|job| job.old)),
        jobs,
    })
}
