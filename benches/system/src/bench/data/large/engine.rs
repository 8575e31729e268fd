//! Measures a real engine on an aged disk of 1 TiB: elections and costs under a long load, and restarts after kills.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use cairn_support::progress;
use cairn_tests::fio::Figures;
use cairn_tests::nbd::Client;
use cairn_tests::{Engine, procfs, wait};
use serde_json::{Map, Value};

use super::LargeOptions;
use super::cluster::{AGED, AgedCluster, CANARY, CANARY_BYTES, DISK_BYTES, MAP_MEMORY, TIMEOUT};
use crate::bench::data::{Report, Stage};
use crate::bench::load::{Load, Operation};

/// The most that these figures should be.
const GOALS: [(&str, f64); 2] = [("elections", 0.0), ("kill_to_serving_seconds", 10.0)];
const DEPTH: u32 = 32;
/// Enough to keep the canary's leader on the aged disk.
const CANARY_IOPS: u32 = 5;
/// The most that is written before each kill, which bounds the file's growth.
const BURST_BYTES: u64 = 128 << 20;
/// Emptying a segment gains about 7,000 blocks, and a write takes up to three.
const WRITES_PER_VICTIM: u64 = 2000;
/// Segments of the same age are equally good victims, and an age has about 300.
const VICTIMS_SPARE: u64 = 640;
const MIB: f64 = (1 << 20) as f64;
const NOTE: &str = "Random 4 KiB requests to a volume with one replica. Elections are those of a volume with three replicas that the same disk \
     thread leads; a suspension of the engine afterwards did cause one. Bursts have queue depth 32 and no rate limit. A kill follows \
     each, and the slowest restart counts, up to the first read and write. Old payload is holes, which cost no device reads.";

/// A JSON key with its value.
type Figure = (&'static str, f64);

pub(super) fn run(stage: &Stage) -> Result<Report> {
    let writes: u64 = u64::from(stage.large.load_seconds) * u64::from(stage.large.load_iops)
        + u64::from(stage.rounds) * BURST_BYTES / 4096;
    let mut aged: AgedCluster = AgedCluster::start(stage, VICTIMS_SPARE + writes / WRITES_PER_VICTIM)?;
    let figures: Vec<Figure> = measure(stage, &mut aged).with_context(|| aged.cluster.log_tails(15))?;
    // A filesystem that discards each of its many extents takes minutes.
    progress::during("large: deleting the sparse file", |_| {
        drop(aged);
        Ok(())
    })?;
    let mut report: Report = Report::new("a real engine on an aged disk", &["figure", "measured", "goal"], NOTE);
    let mut object: Map<String, Value> = Map::new();
    for (key, exact) in figures {
        let value: f64 = (exact * 100.0).round() / 100.0;
        let verdict: String = GOALS
            .iter()
            .find(|goal| goal.0 == key)
            .map_or_else(String::new, |(_, most)| {
                format!("{most}: {}", if exact <= *most { "met" } else { "MISSED" })
            });
        report.rows.push(vec![key.to_owned(), value.to_string(), verdict]);
        object.insert(key.to_owned(), value.into());
    }
    report.json.push(object.into());
    Ok(report)
}

fn measure(stage: &Stage, aged: &mut AgedCluster) -> Result<Vec<Figure>> {
    let mut figures: Vec<Figure> = vec![
        ("disk_gib", (DISK_BYTES >> 30) as f64),
        (
            "full_percent",
            100.0 * aged.metric("cairn_disk_used_bytes")? / aged.metric("cairn_disk_capacity_bytes")?,
        ),
        ("map_memory_mib", MAP_MEMORY as f64 / MIB),
    ];
    figures.extend(progress::during(
        &format!("large: {} s of load", stage.large.load_seconds),
        |_| sustain(aged, &stage.large),
    )?);
    progress::during("large: checking that a stall causes an election", |_| {
        aged.provoke_election()
    })?;
    figures.extend(kills(aged, stage)?);
    let sectors: u64 = fs::metadata(&aged.engine().config.disks[0])?.blocks();
    figures.push(("file_allocated_mib", (sectors >> 11) as f64));
    Ok(figures)
}

fn random(operation: Operation, volume_bytes: u64, seconds: u32, round: u32) -> Load {
    Load {
        operation,
        seconds,
        seed: 2 * u64::from(round) + u64::from(operation == Operation::Read),
        bytes_max: 1 << 50,
        ..Load::overwrite(volume_bytes, 100, DEPTH)
    }
}

/// The long load: writes and reads of the aged volume, and a few writes of the canary.
fn sustain(aged: &AgedCluster, options: &LargeOptions) -> Result<Vec<Figure>> {
    let clients: [(&str, Operation, u64, u32); 3] = [
        (AGED, Operation::Write, aged.volume_bytes, options.load_iops),
        (AGED, Operation::Read, aged.volume_bytes, options.load_iops),
        (CANARY, Operation::Write, CANARY_BYTES, CANARY_IOPS),
    ];
    let (before, start): (Counters, Instant) = (Counters::of(aged)?, Instant::now());
    ensure!(
        aged.cluster.leader(CANARY)? == 0,
        "the aged disk does not lead the canary"
    );
    let [writes, reads, canary]: [Result<Figures>; 3] = thread::scope(|scope| {
        clients
            .map(|(volume, operation, bytes, iops)| {
                let load: Load = Load {
                    rate: Some(iops),
                    ..random(operation, bytes, options.load_seconds, 0)
                };
                scope.spawn(move || aged.run(volume, &load))
            })
            .map(|client| client.join().unwrap_or_else(|_| bail!("a client panicked")))
    });
    let (writes, reads, canary): (Figures, Figures, Figures) = (writes?, reads?, canary?);
    let (after, seconds): (Counters, f64) = (Counters::of(aged)?, start.elapsed().as_secs_f64());
    Ok(vec![
        ("load_seconds", seconds.floor()),
        ("elections", (after.term - before.term) as f64),
        ("write_iops", writes.iops.round()),
        ("read_iops", reads.iops.round()),
        ("write_p99_ms", writes.p99_us / 1e3),
        ("longest_request_ms", writes.longest_us.max(reads.longest_us) / 1e3),
        (
            "write_amplification",
            (after.written_bytes - before.written_bytes) / (writes.bytes + canary.bytes) as f64,
        ),
        ("checkpoints", after.checkpoints - before.checkpoints),
        ("segments_emptied", after.segments_emptied - before.segments_emptied),
        (
            "moved_mib",
            ((after.blocks_moved - before.blocks_moved) * 4096.0 / MIB).round(),
        ),
        // In the steady state this is near 0. Far below, the amplification leaves out collection that is still owed.
        ("free_segments_change", after.segments_free - before.segments_free),
        ("cpu_cores", (after.cpu_us - before.cpu_us) as f64 / 1e6 / seconds),
        (
            "resident_mib",
            (procfs::resident_bytes(aged.engine().pid()?)? >> 20) as f64,
        ),
    ])
}

/// What is compared before and after the long load.
struct Counters {
    term: u64,
    cpu_us: u64,
    written_bytes: f64,
    checkpoints: f64,
    segments_emptied: f64,
    blocks_moved: f64,
    segments_free: f64,
}

impl Counters {
    fn of(aged: &AgedCluster) -> Result<Self> {
        Ok(Self {
            term: aged.term()?,
            cpu_us: procfs::cpu_us(aged.engine().pid()?)?,
            written_bytes: aged.metric("cairn_disk_written_bytes_total")?,
            checkpoints: aged.metric("cairn_checkpoints_total")?,
            segments_emptied: aged.metric("cairn_segments_emptied_total")?,
            blocks_moved: aged.metric("cairn_blocks_moved_total")?,
            segments_free: aged.metric("cairn_disk_segments_free")?,
        })
    }
}

/// Rounds of a burst of reads, a burst of writes and a kill. Each kill finds the log at another length.
fn kills(aged: &mut AgedCluster, stage: &Stage) -> Result<Vec<Figure>> {
    let (mut read_iops, mut write_iops, mut seconds_max, mut read_bytes_max): (f64, f64, f64, f64) = Default::default();
    for round in 1..=stage.rounds {
        progress::during(&format!("large: bursts, round {round}"), |_| {
            let burst = |operation: Operation| random(operation, aged.volume_bytes, stage.seconds, round);
            read_iops += aged.run(AGED, &burst(Operation::Read))?.iops;
            write_iops += aged
                .run(
                    AGED,
                    &Load {
                        bytes_max: BURST_BYTES,
                        ..burst(Operation::Write)
                    },
                )?
                .iops;
            ensure!(
                aged.metric("cairn_blocks_damaged_total")? == 0.0,
                "the engine found corrupt blocks"
            );
            Ok(())
        })?;
        let seconds: f64 = progress::during(&format!("large: kill and restart, round {round}"), |_| {
            restart(&mut aged.cluster.engines[0], round)
        })?;
        seconds_max = seconds_max.max(seconds);
        read_bytes_max = read_bytes_max.max(aged.metric("cairn_disk_read_bytes_total")?);
    }
    Ok(vec![
        ("burst_read_iops", (read_iops / f64::from(stage.rounds)).round()),
        ("burst_write_iops", (write_iops / f64::from(stage.rounds)).round()),
        ("kill_to_serving_seconds", seconds_max),
        ("start_read_mib", (read_bytes_max / MIB).round()),
    ])
}

/// The seconds from SIGKILL until the last write before it is read back, and another is acknowledged.
fn restart(engine: &mut Engine, round: u32) -> Result<f64> {
    let marker: Vec<u8> = round.to_le_bytes().repeat(1024);
    // It stays connected, as a real client would.
    let mut attached: Client = Client::connect(&engine.nbd_unix(), AGED)?;
    attached.write(0, &marker)?;
    let start: Instant = Instant::now();
    engine.kill()?;
    engine.start()?;
    let found: Vec<u8> = wait::timed("the aged volume serves", TIMEOUT, || {
        let mut client: Client = Client::connect(&engine.nbd_unix(), AGED)?;
        client.write(4096, &marker)?;
        client.read(0, 4096)
    })?;
    ensure!(found == marker, "the last write before the kill is lost");
    Ok(start.elapsed().as_secs_f64())
}
