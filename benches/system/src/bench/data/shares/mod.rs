//! What the forwarder and the tunnel add to NFS-Ganesha: one client in turn through them, and straight to the same server.

mod client;
mod site;

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use cairn_support::{product, progress};
use cairn_tests::{Binaries, Cluster};
use serde_json::json;

use super::{Report, Stage, median, round};
use client::{Client, DEPTH_MAX, File};
use site::Site;

const NAME: &str = "data";
const MIB: u32 = 1 << 20;
const FILE_MIB: u32 = 256;
const BLOCK: u32 = 4096;
/// Near the golden section of the file's blocks, so that it scatters them.
const STRIDE_BLOCKS: u64 = 40_503;

#[derive(Clone, Copy)]
enum Kind {
    /// Unstable, and then one COMMIT.
    Write,
    ReadFromVolume,
    ReadFromCache,
    SmallWrite,
    SmallRead,
    Create,
    Remove,
}

/// A title, the calls, how many, and how many at a time.
type Load = (&'static str, Kind, u32, u32);

/// Each needs what the ones before it leave.
const LOADS: [Load; 9] = [
    ("1 MiB writes, MiB/s", Kind::Write, FILE_MIB, 8),
    ("1 MiB reads from the volume, MiB/s", Kind::ReadFromVolume, FILE_MIB, 8),
    (
        "1 MiB reads from the cache, MiB/s",
        Kind::ReadFromCache,
        4 * FILE_MIB,
        8,
    ),
    ("4 KiB reads from the cache, IOPS", Kind::SmallRead, 10_000, 1),
    ("the same at queue depth 16", Kind::SmallRead, 30_000, DEPTH_MAX),
    ("4 KiB durable writes, IOPS", Kind::SmallWrite, 500, 1),
    ("the same at queue depth 16", Kind::SmallWrite, 2_000, DEPTH_MAX),
    ("files created, per s", Kind::Create, 300, 1),
    ("files deleted, per s", Kind::Remove, 300, 1),
];

/// A client with the file open, and the name that its small files begin with.
struct Side(Client, File, &'static str);

/// Returns calls per second.
fn measure(site: &Site, Side(client, file, prefix): &mut Side, (_, kind, count, depth): Load) -> Result<f64> {
    let data: Vec<u8> = vec![0x5a; MIB as usize];
    let in_order = |call: u32| u64::from(call % FILE_MIB * MIB);
    let scattered = |call: u32| u64::from(call) * STRIDE_BLOCKS * u64::from(BLOCK) % u64::from(FILE_MIB * MIB);
    if matches!(kind, Kind::ReadFromVolume) {
        site.evict(NAME)?;
    }
    let start: Instant = Instant::now();
    let received: usize = client.run(count, depth, |client, call| match kind {
        Kind::Write => file.write(in_order(call), &data, false),
        Kind::ReadFromVolume | Kind::ReadFromCache => file.read(in_order(call), MIB),
        Kind::SmallWrite => file.write(scattered(call), &data[..BLOCK as usize], true),
        Kind::SmallRead => file.read(scattered(call), BLOCK),
        Kind::Create => client.create(&format!("{prefix}-{call}")),
        Kind::Remove => client.remove(&format!("{prefix}-{call}")),
    })?;
    match kind {
        Kind::Write => client.call(&file.commit())?,
        Kind::ReadFromVolume | Kind::ReadFromCache => ensure!(received > (count * MIB) as usize, "reads were short"),
        Kind::SmallWrite | Kind::SmallRead | Kind::Create | Kind::Remove => {}
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

fn compare(site: &Site, rounds: u32) -> Result<Report> {
    let side = |mut client: Client, name: &'static str| client.open(NAME).map(|file| Side(client, file, name));
    let forwarded: Side = side(Client::new(site.connect_to_forwarder()?, "forwarded")?, "forwarded")?;
    let mut sides: [Side; 2] = [
        side(Client::new(site.connect_to_ganesha()?, "plain")?, "plain")?,
        forwarded,
    ];
    // The first writes allocate the file.
    measure(site, &mut sides[0], LOADS[0])?;
    let mut rates: [[Vec<f64>; 2]; LOADS.len()] = Default::default();
    for number in 0..rounds as usize {
        for (load, rates) in LOADS.into_iter().zip(&mut rates) {
            // The second of the two finds warmer caches.
            for side in [number % 2, (number + 1) % 2] {
                rates[side].push(measure(site, &mut sides[side], load).context(load.0)?);
            }
        }
    }
    let mut report: Report = Report::new(
        "a shared filesystem beside plain NFS-Ganesha",
        &["load", "Ganesha", "through Cairn", "ratio"],
        "Medians of rounds in turn. The client, both plugins, Ganesha and three engines share this machine.",
    );
    for ((title, _, _, depth), rates) in LOADS.into_iter().zip(rates) {
        let [plain, cairn]: [f64; 2] = rates.map(median).map(round);
        let cells: [String; 3] = [
            format!("{plain:.0}"),
            format!("{cairn:.0}"),
            format!("{:.2}", cairn / plain),
        ];
        report.add(
            [title.to_owned()].into_iter().chain(cells).collect(),
            json!({"load": title, "depth": depth, "ganesha": plain, "cairn": cairn}),
        );
    }
    Ok(report)
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let binaries: Binaries = product::build_driver(stage.binaries()?)?;
    let cluster: Cluster = stage.cluster("shares", 2 << 30)?;
    let site: Site = Site::start(&cluster, &binaries)?;
    let report: Result<Report> = progress::during("shares: loads in turn", |_| compare(&site, stage.rounds));
    Ok(vec![report.with_context(|| site.logs())?])
}
