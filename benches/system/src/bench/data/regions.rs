//! An engine's CPU time per request, by the disk's number of regions.

use std::thread;

use anyhow::{Result, anyhow};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::json;

use super::{Report, Stage, job, round};

const VOLUMES: u32 = 4;
const VOLUME_BYTES: u64 = 32 << 20;

/// The results of `work` for each number, all at once.
fn side_by_side<T: Send>(count: u32, work: &(dyn Fn(u32) -> Result<T> + Sync)) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let all: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        all.into_iter()
            .map(|one| one.join().map_err(|_| anyhow!("a client has panicked"))?)
            .collect()
    })
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let mut report = Report::new(
        "processor time of a request, by the regions of the disk",
        &[
            "regions",
            "us a read",
            "reads a second",
            "us a write",
            "writes a second",
        ],
        "One engine, four volumes of one replica, 4 KiB at random, each 32 at a time. More threads give more only with processors for them.",
    );
    for regions in ["1", "2", "4"] {
        let options = ClusterOptions {
            engines: 1,
            dir: Some(stage.dir.join(format!("regions-{regions}"))),
            ..ClusterOptions::for_measuring()
        };
        let mut cluster = Cluster::prepare(stage.binaries()?, &options)?;
        cluster.format_with(0, stage.disk_bytes.unwrap_or(3 << 30), &["--regions", regions])?;
        cluster.found_formatted()?;
        for name in (0..VOLUMES).map(|number| format!("v{number}")) {
            cluster.create_volume(&name, VOLUME_BYTES)?;
            Client::connect(&cluster.engines[0].nbd_unix(), &name)?.write(0, &vec![1; VOLUME_BYTES.try_into()?])?;
        }
        let (mut row, mut object, seconds) = (vec![regions.to_owned()], json!({"regions": regions}), stage.seconds);
        for rw in ["randread", "randwrite"] {
            let before: u64 = cluster.cpu_us()?;
            let done = side_by_side(VOLUMES, &|number| {
                job(
                    &cluster,
                    0,
                    &format!("v{number}"),
                    (rw, "4k", 32),
                    VOLUME_BYTES,
                    seconds,
                )
                .run()
            })?;
            let requests: u64 = done.iter().map(|one| one.requests).sum();
            let each: f64 = round((cluster.cpu_us()? - before) as f64 / requests as f64);
            let iops: f64 = done.iter().map(|one| one.iops).sum();
            row.extend([format!("{each:.1}"), format!("{iops:.0}")]);
            object[rw] = json!({"cpu_us": each, "iops": iops.round()});
        }
        report.add(row, object);
    }
    Ok(vec![report])
}
