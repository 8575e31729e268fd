//! Watches the disks that serve for signs that they will not for long. The planner evacuates a disk that has any.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::control::{DiskHealth, DiskSymptom, NvmeHealth};
use cairn_api::ids::DiskId;
use cairn_reactor::nvme::HealthLog;
use tokio::task::JoinHandle;

use super::task::Task;
use crate::clock::now_unix_s;
use crate::disks::DiskView;
use crate::disks::bad_blocks::BadBlocks;
use crate::state::Engine;

/// The pause between two reads of a drive's health log. Some drives stall their I/O while they assemble it.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// The bits of an NVMe drive's critical warning. That for temperature is missing: it passes, and an evacuation would heat the drive.
const WARNINGS: [(u8, DiskSymptom); 4] = [
    (1, DiskSymptom::SpareLow),
    (1 << 2, DiskSymptom::Unreliable),
    (1 << 3, DiskSymptom::ReadOnly),
    (1 << 4, DiskSymptom::PowerLossProtection),
];

/// The bad blocks and the health log of one disk.
struct History {
    bad: BadBlocks,
    /// The value of `bad` that was last written to the data directory.
    stored: BadBlocks,
    /// How many of the corrupt blocks in the disk's metric were already added to `bad`.
    counted: u64,
    log: Option<HealthLog>,
    log_read_at: Option<Instant>,
}

type Histories = BTreeMap<DiskId, History>;

/// The last health poll, which returns the disks' histories. No other poll begins while it hangs on a device.
#[derive(Default)]
pub(super) struct DiskHealthWatch(Option<JoinHandle<Histories>>);

impl Task for DiskHealthWatch {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(2);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let mut histories: Histories = match self.0.take_if(|poll| poll.is_finished()) {
            Some(poll) => poll.await.unwrap_or_default(),
            None if self.0.is_some() => return false,
            None => Histories::new(),
        };
        let engine = Arc::clone(engine);
        self.0 = Some(tokio::task::spawn_blocking(move || {
            poll(&engine, &mut histories);
            histories
        }));
        false
    }
}

fn poll(engine: &Engine, histories: &mut Histories) {
    let is_sound = |slot: &DiskView| slot.is_first() && !slot.is_gateway() && slot.unresponsive_for().is_none();
    for slot in engine.disks.views().into_iter().filter(is_sound) {
        let Some((disk, _)) = slot.serving() else { continue };
        let path: &Path = &slot.config.path;
        let history: &mut History = histories.entry(disk).or_insert_with(|| History::load(engine, disk));
        history.count_blocks(engine, disk);
        history.read_log(engine, path);
        let is_unstartable: bool = engine.metrics.disk(disk).harm().unstartable_regions != 0;
        let health: DiskHealth = history.health(engine.disks.backend().is_unlinked(path), is_unstartable);
        if health.symptoms != slot.health.as_ref().map_or(&[][..], |known| &known.symptoms) {
            let symptoms: Vec<DiskSymptom> = health.symptoms().collect();
            tracing::warn!(%disk, path = %path.display(), ?symptoms, "the health of a disk has changed");
        }
        engine.disks.update(disk, |region| region.health = Some(health.clone()));
    }
}

impl History {
    fn load(engine: &Engine, disk: DiskId) -> Self {
        let stored: BadBlocks = BadBlocks::load(&engine.config.data_dir, disk).unwrap_or_else(|error| {
            tracing::warn!(%disk, %error, "the count of a disk's bad blocks cannot be read: it starts from 0");
            BadBlocks::default()
        });
        Self {
            bad: stored.clone(),
            stored,
            counted: 0,
            log: None,
            log_read_at: None,
        }
    }

    fn count_blocks(&mut self, engine: &Engine, disk: DiskId) {
        let total: u64 = engine.metrics.disk(disk).harm().blocks;
        self.bad.advance(now_unix_s(), total - self.counted);
        self.counted = total;
        // A failed write is retried at the next poll. A full data directory has its own alert.
        if self.bad != self.stored && self.bad.store(&engine.config.data_dir, disk).is_ok() {
            self.stored.clone_from(&self.bad);
        }
    }

    /// Reads the drive's health log if that is due. If the read fails, the previous log stays in force.
    fn read_log(&mut self, engine: &Engine, path: &Path) {
        if self.log_read_at.is_some_and(|at| at.elapsed() < LOG_PAUSE) {
            return;
        }
        match engine.disks.backend().health_log(path) {
            Ok(log) => self.log = log,
            Err(error) if self.log_read_at.is_none() => {
                tracing::info!(path = %path.display(), %error, "the drive's health log cannot be read");
            }
            Err(_) => {}
        }
        self.log_read_at = Some(Instant::now());
    }

    fn health(&self, is_unlinked: bool, is_unstartable: bool) -> DiskHealth {
        let warning: u8 = self.log.map_or(0, |log| log.critical_warning);
        let own: [(bool, DiskSymptom); 3] = [
            (is_unlinked, DiskSymptom::Unlinked),
            (is_unstartable, DiskSymptom::Unstartable),
            (self.bad.is_failing(), DiskSymptom::BadBlocks),
        ];
        let symptoms = own
            .into_iter()
            .chain(WARNINGS.map(|(bit, symptom)| (warning & bit != 0, symptom)));
        DiskHealth {
            symptoms: symptoms
                .filter_map(|(is_there, symptom)| is_there.then_some(symptom.into()))
                .collect(),
            bad_blocks: self.bad.count(),
            nvme: self.log.map(|log| NvmeHealth {
                critical_warning: log.critical_warning.into(),
                spare_percent: log.spare_percent.into(),
                wear_percent: log.wear_percent.into(),
                media_errors: log.media_errors,
            }),
        }
    }
}
