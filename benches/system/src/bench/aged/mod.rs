//! Measures disks that are 80% full and were overwritten at random. All systems get the same [`scale`] and [`ageing`].
//!
//! The systems do not take turns here. Each goes through the whole [`sequence`] while the others are idle or gone. Otherwise it would
//! collect garbage during the others' rounds, which slows them down and spares its own.

mod ageing;
mod cap;
mod device;
mod scale;
mod sequence;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_support::progress;

use super::own::{Build, Volume};
use super::peers::{Longhorn, OsdImage, REPLICAS};
use super::report::{Age, Row};
use super::{Options, State, overlap};
use ageing::{Aged, Recipe};
use cap::Cap;
use device::Device;
use scale::Scale;
use sequence::Sequence;

/// The names for `--section`, and their replicas.
const SECTIONS: [(&str, usize); 2] = [("three-replicas", REPLICAS), ("one-replica", 1)];

/// The other systems after ageing.
type Others = (OsdImage, (Longhorn, Age));

/// What a section needs.
pub(super) struct Section<'a> {
    options: &'a Options,
    dir: &'a Path,
    device: Device,
    scale: Scale,
    replicas: usize,
    /// With one replica.
    cap: Option<Cap>,
}

/// Refuses sections that the suite lacks.
pub(super) fn check_sections(options: &Options) -> Result<()> {
    let names: [&str; 2] = SECTIONS.map(|(name, _)| name);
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
    let section = |replicas: usize| {
        let device: Device = Device::below(dir)?;
        Ok(Section {
            options,
            dir,
            scale: Scale {
                segment_bytes: options.segment_mib << 20,
            },
            replicas,
            cap: (replicas == 1).then(|| Cap::new(device.disk_number()?)).transpose()?,
            device,
        })
    };
    let wanted = SECTIONS.into_iter().filter(|(name, _)| is_wanted(name));
    wanted.map(|(_, replicas)| section(replicas)).collect()
}

impl Section<'_> {
    /// Ages the systems, measures one after the other, and removes them.
    pub(super) fn measure(&self, builds: &[Build]) -> Result<Vec<Row>> {
        let (scale, replicas): (Scale, usize) = (self.scale, self.replicas);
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
        let mut rows: Vec<Row> = self.rows(own.end_cairn(volume)?, &cairn_dir)?;
        for build in &builds[1..] {
            let volume: Volume = progress::during("ageing the volume of the other build", |_| begin(build))?;
            rows.extend(self.rows(own.end_cairn(volume)?, &cairn_dir)?);
        }
        if let Some((image, longhorn)) = others {
            rows.extend(self.rows(self.warm(longhorn)?, &longhorn_dir)?);
            rows.extend(self.rows(self.warm(theirs.ceph(&image, &ceph_dir, replicas)?)?, &ceph_dir)?);
        }
        Ok(rows)
    }

    fn warm<S: Aged>(&self, aged: (S, Age)) -> Result<(S, Age)> {
        self.device.rest()?;
        ageing::warm_up(&aged.0, self.scale)?;
        Ok(aged)
    }

    /// Measures a system, and removes it with its directory.
    fn rows(&self, (system, age): (impl Aged, Age), dir: &Path) -> Result<Vec<Row>> {
        let sequence: Sequence<'_> = Sequence {
            system: &system,
            replicas: self.replicas,
            device: &self.device,
            scale: self.scale,
            schedule: self.options.schedule(),
        };
        let mut rows: Vec<Row> = match &self.cap {
            Some(cap) => sequence.one_replica(cap)?,
            None => sequence.three_replicas()?,
        };
        rows.iter_mut().for_each(|row| row.age = Some(age));
        // A whole run takes an hour.
        super::report::print_aged(&rows);
        drop(system);
        fs::remove_dir_all(dir)?;
        self.device.rest()?;
        Ok(rows)
    }
}
