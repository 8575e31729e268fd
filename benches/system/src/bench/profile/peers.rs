//! Ceph and Longhorn under a profile's link caps: a bulk writer, a restart and a rebuild.
//!
//! Their disks are uncapped files, their links have no TLS, and their data is not verified.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use cairn_tests::fio::Figures;
use tempfile::TempDir;

use super::caps::{KIB, Profile, mib};
use super::network::{CLIENT, Network, SPARE};
use super::rebuild::REBUILD_LIMIT;
use super::report::Row;
use super::restart::MISSED_BYTES;
use super::writer::Shape;
use crate::bench::REGION_BYTES;
use crate::bench::load::Load;
use crate::bench::peers::{self, Ceph, Hosts, Longhorn, Recovering, VICTIM};
use crate::bench::report::System;

const OSD_BYTES: u64 = 3 * REGION_BYTES;

type Section = (&'static str, fn(&mut PeerBed) -> Result<Row>);

/// They share one cluster, so the rebuild, which uses up the spare, is last.
pub(super) const SECTIONS: [Section; 3] = [("bulk", bulk), ("restart", restart), ("rebuild", rebuild)];

/// A system with a full volume, on capped links.
pub(super) struct PeerBed {
    peer: Box<dyn Recovering>,
    network: Network,
    _dir: TempDir,
}

impl PeerBed {
    pub(super) fn start(system: System, profile: Profile, parent: &Path) -> Result<Self> {
        let dir: TempDir = tempfile::tempdir_in(parent)?;
        let mut network: Network = Network::enter()?;
        let hosts: Hosts = Hosts::Fabric(Arc::clone(&network.fabric));
        let peer: Box<dyn Recovering> = if system == System::Ceph {
            Box::new(Ceph::start(hosts, dir.path(), peers::Shape::usual(OSD_BYTES))?)
        } else {
            Box::new(Longhorn::start(hosts, dir.path(), peers::Shape::usual(OSD_BYTES))?)
        };
        peer.run(&Load::fill(REGION_BYTES))?;
        network.cap(profile)?;
        Ok(Self {
            peer,
            network,
            _dir: dir,
        })
    }

    fn write(&self, shape: Shape, bytes: u64, seed: u64) -> Result<Figures> {
        self.peer.run(&Load {
            block_bytes: shape.bytes,
            depth: shape.depth.try_into()?,
            seed,
            ..Load::fill(bytes)
        })
    }

    /// The seconds from `start` until the node has all data, and the MiB that were sent to it.
    fn recover(&mut self, node: usize, start: Instant) -> Result<(f64, f64)> {
        let before: u64 = self.network.sent_to(node)?;
        self.peer.recover(node, REBUILD_LIMIT)?;
        Ok((
            start.elapsed().as_secs_f64(),
            mib(self.network.sent_to_when_quiet(node)? - before),
        ))
    }
}

fn bulk(bed: &mut PeerBed) -> Result<Row> {
    let shape: Shape = Shape::sequential(128 * KIB, 128);
    let before: u64 = bed.network.sent_by(CLIENT)?;
    let figures: Figures = bed.write(shape, REGION_BYTES / 2, 1)?;
    Ok(Row::new(format!("1 x {}", shape.name()), true)
        .with("mib_per_s", figures.mib_per_s)
        .with(
            "sent_per_written",
            mib(bed.network.sent_by(CLIENT)? - before) / mib(figures.bytes),
        ))
}

fn restart(bed: &mut PeerBed) -> Result<Row> {
    let shape: Shape = Shape::sequential(128 * KIB, 4);
    bed.peer.kill()?;
    bed.write(shape, MISSED_BYTES, 2)?;
    let (seconds, sent_mib): (f64, f64) = bed.recover(VICTIM, Instant::now())?;
    Ok(Row::new(shape.name(), true)
        .with("healthy_s", seconds)
        .with("sent_per_missed", sent_mib / mib(MISSED_BYTES)))
}

fn rebuild(bed: &mut PeerBed) -> Result<Row> {
    let lost: Instant = Instant::now();
    bed.peer.kill()?;
    let (seconds, sent_mib): (f64, f64) = bed.recover(SPARE, lost)?;
    Ok(Row::new("idle", true)
        .with("healthy_s", seconds)
        .with("sent_per_data", sent_mib / mib(REGION_BYTES)))
}
