//! Adds samples to a month's usage.
//!
//! A sample names the one before it, and each volume's meter names its last. So nothing counts twice, whoever repeats a part. Requests
//! are sent as the engines' running counters, so those of a sample that is lost count with the next.
//!
//! A row never changes its labels, since that would move what it has accrued to somebody else's bill. New labels begin another row.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::ids::GroupId;
use cairn_api::notes::is_for_reports;
use cairn_api::units::BLOCK_BYTES;

use crate::accounts::Account;
use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal};
use crate::records::VolumeRecord;
use crate::wire::{BackupReport, Backups, Counter, Meter, Meters, Month, Reading, Sample, UsageRow};

/// The months of usage that are kept: the current one and the 13 before it.
const MONTHS_MAX: usize = 14;
/// The most usage rows in a month. Further volumes are summed by tenant and pool.
const ROWS_MAX: usize = 20_000;
/// The most rows of one volume in a month, so that changing labels cannot use up the rows of others. Further ones are
/// summed by tenant and pool.
const LABEL_SETS_MAX: usize = 32;

/// The usage row for a volume with the labels `recorded`. `volume` is `None` for the backups of a deleted one.
fn row<'a>(
    month: &'a mut Month,
    sample: &Sample,
    [tenant, pool, name]: [&str; 3],
    volume: Option<&VolumeRecord>,
    recorded: &BTreeMap<String, String>,
) -> &'a mut UsageRow {
    let pool: &str = volume.and_then(|volume| volume.policy.wanted_pool()).unwrap_or(pool);
    let mut labels: BTreeMap<String, String> = recorded.clone();
    labels.retain(|key, _| volume.is_none() || is_for_reports(key));
    let has_space: bool = month.rows.len() < ROWS_MAX;
    let first = format!("{tenant}/{pool}/{name}");
    let further = (1..LABEL_SETS_MAX).map(|number| format!("{first}/{number}"));
    let fits = |key: &String| {
        month
            .rows
            .get(key)
            .map_or(has_space, |row| !sample.by_labels || row.labels == labels)
    };
    let Some(key) = std::iter::once(first.clone()).chain(further).find(fits) else {
        return month.rows.entry(format!("{tenant}/{pool}/")).or_default();
    };
    let row: &mut UsageRow = month.rows.entry(key).or_default();
    // Old log entries have samples without `by_labels`, and must replay with the same result.
    if volume.is_some() || (has_space && *row == UsageRow::default()) {
        row.labels = labels;
    }
    row
}

const fn accrue(block_s: &mut u64, bytes: u64, seconds: u64) {
    *block_s = block_s.saturating_add(bytes.div_ceil(BLOCK_BYTES).saturating_mul(seconds));
}

impl Meter {
    /// The requests and bytes that were served since the meter's last reading.
    pub fn served(&self, counters: &BTreeMap<String, Counter>) -> (u64, u64) {
        counters.iter().fold((0, 0), |(requests, bytes), (node, now)| {
            let known: Option<&Counter> = self.reading.as_ref().and_then(|last| last.counters.get(node));
            let then: Counter = known
                .filter(|then| then.process == now.process)
                .copied()
                .unwrap_or_default();
            (
                requests.saturating_add(now.requests.saturating_sub(then.requests)),
                bytes.saturating_add(now.bytes.saturating_sub(then.bytes)),
            )
        })
    }

    fn advance(&mut self, sample: &Sample, reading: &Reading) -> &Reading {
        let is_idle: bool = self.reading.is_some() && self.served(&reading.counters).0 == 0;
        let last: &mut Reading = self.reading.get_or_insert_default();
        // Idle time counts only if all engines answered, since an unreachable one may be serving the volume.
        let seconds: u64 = if sample.has_all_engines { sample.seconds } else { 0 };
        let is_unused: bool = is_idle && !reading.is_open && !last.is_open && reading.epoch <= last.epoch;
        self.idle_s = if is_idle { self.idle_s + seconds } else { 0 };
        self.unused_s = if is_unused { self.unused_s + seconds } else { 0 };
        self.unix_s = sample.unix_s;
        let mut counters: BTreeMap<String, Counter> = std::mem::take(&mut last.counters);
        counters.retain(|_, _| !sample.has_all_engines);
        counters.extend(reading.counters.clone());
        *last = Reading {
            counters,
            ..*if reading.stored_bytes.is_some() {
                reading
            } else {
                &*last
            }
        };
        last
    }
}

fn charge(
    catalogue: &Catalogue,
    month: &mut Month,
    sample: &Sample,
    volume: &VolumeRecord,
    now: &Reading,
    served: (u64, u64),
    seconds: u64,
) {
    // Volumes in the bin are not billed, since their space counts as free.
    let is_kept: bool = !volume.deleting && (!volume.hidden || catalogue.has_visible_snapshots(volume.group));
    if !is_kept && served.0 == 0 {
        return;
    }
    let row: &mut UsageRow = row(
        month,
        sample,
        [&volume.policy.terms.tenant, "", &volume.name],
        Some(volume),
        &volume.policy.labels,
    );
    (row.requests, row.bytes) = (
        row.requests.saturating_add(served.0),
        row.bytes.saturating_add(served.1),
    );
    let seconds: u64 = seconds * volume.replicas_wanted() as u64 * u64::from(is_kept);
    accrue(&mut row.snapshot_block_s, now.snapshot_bytes, seconds);
    if volume.hidden {
        accrue(&mut row.snapshot_block_s, now.stored_bytes(), seconds);
    } else if !volume.policy.tier.is_asleep {
        accrue(&mut row.stored_block_s, now.stored_bytes(), seconds);
        accrue(&mut row.provisioned_block_s, volume.size_bytes, seconds);
    }
}

pub(crate) fn sample(catalogue: &Catalogue, sample: &Sample) -> Decision {
    let mut meters: Meters = catalogue.accounts.meters.as_deref().cloned().unwrap_or_default();
    if meters.unix_s != sample.after_unix_s || meters.unix_s == sample.unix_s {
        return Err(Refusal::Precondition("another sample was taken meanwhile".to_owned()));
    }
    let mut month: Month = catalogue
        .accounts
        .months
        .get(&sample.month)
        .cloned()
        .map(Arc::unwrap_or_clone)
        .unwrap_or_default();
    for (group, reading) in &sample.readings {
        let meter: &mut Meter = meters.volumes.entry(*group).or_default();
        if let Some(volume) = catalogue
            .volumes
            .get(&GroupId(*group))
            .filter(|_| meter.unix_s != sample.unix_s)
        {
            // Charge less time if an incomplete sample has already charged this volume.
            let seconds: u64 = sample.seconds.min(sample.unix_s.saturating_sub(meter.unix_s));
            let served: (u64, u64) = meter.served(&reading.counters);
            charge(
                catalogue,
                &mut month,
                sample,
                volume,
                meter.advance(sample, reading),
                served,
                seconds,
            );
        }
    }
    if sample.is_last {
        for (tenant, name, volume, space) in catalogue.backup_space() {
            let labels: &BTreeMap<String, String> = volume.map_or(&space.labels, |volume| &volume.policy.labels);
            let row: &mut UsageRow = row(&mut month, sample, [tenant, &space.pool, name], volume, labels);
            accrue(&mut row.backup_block_s, space.bytes, sample.seconds);
        }
        meters
            .volumes
            .retain(|group, _| catalogue.volumes.contains_key(&GroupId(*group)));
        meters.unix_s = sample.unix_s;
        month.metered_s += sample.seconds;
    }
    let others = catalogue
        .accounts
        .months
        .keys()
        .rev()
        .filter(|other| **other != sample.month);
    let expired = others.skip(MONTHS_MAX - 1).map(|old| Account::Month(*old, None));
    let records: [Account; 2] = [
        Account::Meters(meters.into()),
        Account::Month(sample.month, Some(month.into())),
    ];
    Ok((Outcome::Done, expired.chain(records).map(Change::Account).collect()))
}

pub(crate) fn report_backups(catalogue: &Catalogue, report: &BackupReport) -> Vec<Change> {
    let known: Option<&Arc<Backups>> = catalogue.accounts.backups.get(&report.repository);
    let mut backups: Backups = known.cloned().map(Arc::unwrap_or_clone).unwrap_or_default();
    backups.volumes.retain(|key, _| {
        let name: &str = key.split('/').next().unwrap_or(key);
        name < report.first.as_str() || (!report.last.is_empty() && name > report.last.as_str())
    });
    backups.volumes.extend(report.volumes.clone());
    let new: Option<Arc<Backups>> = (!backups.volumes.is_empty()).then(|| backups.into());
    Vec::from_iter((new.as_ref() != known).then(|| Change::Account(Account::Backups(report.repository.clone(), new))))
}
