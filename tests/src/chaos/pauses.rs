//! The pauses of the fault rounds, on one cluster that Prometheus watches for as long as one likes: none may raise an alert.
//!
//! A round's own cluster is gone before any alert could fire, and its faults of disks are meant to raise one.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_history::rng::Rng;

use crate::nbd::Client;
use crate::prometheus::Prometheus;
use crate::{Binaries, Cluster, ClusterOptions, Engine};

const VOLUMES: [&str; 3] = ["v0", "v1", "v2"];
/// A fault lasts up to so long, and so does the calm behind it.
const LASTING_MS: u64 = 8000;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Engines are killed, restarted and stopped: one, two or all at once. `tell` is given a line of progress each minute.
pub fn run(binaries: &Binaries, prometheus: &Path, seed: u64, time: Duration, tell: impl Fn(&str)) -> Result<()> {
    let mut cluster = Cluster::start(binaries, &ClusterOptions::default())?;
    VOLUMES
        .iter()
        .try_for_each(|name| cluster.create_volume(name, 4 << 20))?;
    let prometheus = Prometheus::start(prometheus, &cluster, false)?;
    let (mut rng, begun, mut told): (Rng, Instant, Instant) = (Rng::new(seed), Instant::now(), Instant::now());
    for faults in 1_u64.. {
        let (first, count, kind) = (
            rng.below(3),
            [1, 1, 1, 2, 3][usize::try_from(rng.below(5))?],
            rng.below(3),
        );
        let all = cluster.engines.iter_mut().zip(0..);
        let mut hit: Vec<&mut Engine> = all
            .filter(|(_, index)| (first + index) % 3 < count)
            .map(|(engine, _)| engine)
            .collect();
        hit.iter_mut().try_for_each(|engine| match kind {
            0 => engine.pause(),
            1 => engine.kill(),
            _ => engine.terminate(TIMEOUT).map(drop),
        })?;
        sleep(Duration::from_millis(rng.below(LASTING_MS)));
        hit.iter()
            .filter(|_| kind == 0)
            .try_for_each(|engine| engine.resume())?;
        cluster.start_ready()?;
        for name in VOLUMES {
            crate::wait::until("a volume is written", TIMEOUT, || {
                let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), name)?;
                (0..20).try_for_each(|block| client.write(block << 12, &[1; 4096]))?;
                client.disconnect()
            })?;
        }
        sleep(Duration::from_millis(rng.below(LASTING_MS)));
        let (fired, is_over) = (prometheus.alerts("firing", "1d")?, begun.elapsed() >= time);
        ensure!(fired.is_empty(), "{fired:?} fired, after {faults} faults");
        if is_over || told.elapsed().as_secs() >= 60 {
            told = Instant::now();
            tell(&format!(
                "{faults} faults, no alert fired; these were pending: {:?}",
                prometheus.alerts("pending", "1d")?
            ));
        }
        if is_over {
            break;
        }
    }
    Ok(())
}
