//! Measures disks that are 80% full and were overwritten at random. All systems get the same [`scale`] and [`ageing`].
//!
//! The systems do not take turns here. Each goes through the whole [`sequence`] while the others are idle or gone. Otherwise it would
//! collect garbage during the others' rounds, which slows them down and spares its own.

mod ageing;
mod cap;
mod device;
mod probe;
mod scale;
mod sequence;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_support::progress;

use super::own::{Build, Volume};
use super::peers::{Ceph, Longhorn, OsdImage, REPLICAS};
use super::report::{Age, Row};
use super::{Options, State, overlap};
use ageing::{Aged, Recipe};
use cap::Cap;
use device::Device;
use probe::Probe;
use scale::Scale;
use sequence::Sequence;

/// The names for `--section`.
const THREE_REPLICAS: &str = "three-replicas";
const ONE_REPLICA: &str = "one-replica";

/// The other systems after ageing.
type Others = (OsdImage, (Longhorn, Age));

/// What a section needs.
pub(super) struct Section<'a> {
    options: &'a Options,
    dir: &'a Path,
    device: Device,
    scale: Scale,
    kind: Kind,
}

enum Kind {
    ThreeReplicas,
    OneReplica(Cap),
}

impl Kind {
    const fn replicas(&self) -> usize {
        match self {
            Self::ThreeReplicas => REPLICAS,
            Self::OneReplica(_) => 1,
        }
    }
}

/// Refuses sections that the suite lacks.
pub(super) fn check_sections(options: &Options) -> Result<()> {
    let names: [&str; 2] = [THREE_REPLICAS, ONE_REPLICA];
    for section in &options.section {
        ensure!(
            options.state == Some(State::Aged),
            "--section is for --suite data, --profile and --state aged: fresh disks have no sections"
        );
        ensure!(
            names.contains(&section.as_str()),
            "aged disks have no section '{section}': they have {}",
            names.join(" and ")
        );
    }
    Ok(())
}

/// The sections that were asked for. This fails at once if the machine cannot run them.
pub(super) fn sections<'a>(dir: &'a Path, options: &'a Options) -> Result<Vec<Section<'a>>> {
    fs::create_dir_all(dir)?;
    let is_wanted = |name: &str| options.section.is_empty() || options.section.iter().any(|own| own == name);
    let mut kinds: Vec<Kind> = Vec::from_iter(is_wanted(THREE_REPLICAS).then_some(Kind::ThreeReplicas));
    if is_wanted(ONE_REPLICA) {
        kinds.push(Kind::OneReplica(Cap::new(Device::below(dir)?.disk_number()?)?));
    }
    let section = |kind: Kind| {
        Ok(Section {
            options,
            dir,
            device: Device::below(dir)?,
            scale: Scale {
                segment_bytes: options.segment_mib << 20,
            },
            kind,
        })
    };
    kinds.into_iter().map(section).collect()
}

impl Section<'_> {
    /// Ages the systems, measures one after the other, and removes them.
    pub(super) fn measure(&self, builds: &[Build]) -> Result<Vec<Row>> {
        let (scale, replicas): (Scale, usize) = (self.scale, self.kind.replicas());
        let probe: Probe = Probe::new(self.dir)?;
        let own: Recipe = Recipe::whole(scale);
        let theirs: Recipe = match self.options.age_percent {
            Some(percent) => Recipe::short(scale, percent),
            None => Recipe::whole(scale),
        };
        let [cairn_dir, ceph_dir, longhorn_dir]: [PathBuf; 3] =
            ["cairn", "ceph", "longhorn"].map(|name| self.dir.join(name));
        let begin = |build: &Build| own.begin_cairn(build, &cairn_dir, replicas);
        let others = || {
            let both = || Ok((theirs.osd_image()?, theirs.longhorn(&longhorn_dir, replicas)?));
            self.options.peers.then(both).transpose()
        };
        let (volume, others): (Volume, Option<Others>) =
            overlap::prepare("ageing the volume of cairn", || begin(&builds[0]), others)?;
        let mut rows: Vec<Row> = self.rows(&probe, &cairn_dir, || own.end_cairn(volume))?;
        for build in &builds[1..] {
            let volume: Volume = progress::during("ageing the volume of the other build", |_| begin(build))?;
            rows.extend(self.rows(&probe, &cairn_dir, || own.end_cairn(volume))?);
        }
        if let Some((image, longhorn)) = others {
            rows.extend(self.rows(&probe, &longhorn_dir, || self.warm(longhorn))?);
            let ceph: (Ceph, Age) = theirs.ceph(&image, &ceph_dir, replicas)?;
            rows.extend(self.rows(&probe, &ceph_dir, || self.warm(ceph))?);
        }
        Ok(rows)
    }

    fn warm<S: Aged>(&self, aged: (S, Age)) -> Result<(S, Age)> {
        ageing::warm_up(&aged.0, self.scale)?;
        Ok(aged)
    }

    /// Measures a system directly after `last_writes`, and removes it with its directory.
    fn rows<S: Aged>(
        &self,
        probe: &Probe,
        dir: &Path,
        last_writes: impl FnOnce() -> Result<(S, Age)>,
    ) -> Result<Vec<Row>> {
        self.device.rest()?;
        let raw_iops_before: f64 = probe.recovered_iops()?;
        let (system, mut age): (S, Age) = last_writes()?;
        let sequence: Sequence<'_> = Sequence {
            system: &system,
            replicas: self.kind.replicas(),
            device: &self.device,
            scale: self.scale,
            schedule: self.options.schedule(),
        };
        let mut rows: Vec<Row> = match &self.kind {
            Kind::ThreeReplicas => sequence.three_replicas()?,
            Kind::OneReplica(cap) => sequence.one_replica(cap)?,
        };
        (age.raw_iops_before, age.raw_iops_after) = (raw_iops_before, probe.iops()?);
        rows.iter_mut().for_each(|row| row.age = Some(age));
        // A whole run takes an hour.
        super::report::print_aged(&rows);
        drop(system);
        fs::remove_dir_all(dir)?;
        self.device.rest()?;
        Ok(rows)
    }
}
