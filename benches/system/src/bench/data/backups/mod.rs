//! Backup benchmark: backs up a thin 1 TiB volume to a local S3 server.

mod clients;
mod link;

use std::fs;
use std::io::Read as _;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, CURL};
use cairn_support::progress;
use cairn_tests::fio::{Figures, Job, Target};
use cairn_tests::s3::{self, Server};
use cairn_tests::{Cluster, ClusterOptions, Tool};
use serde_json::{Value, json};

use super::{Report, Stage, round};

const MIB: f64 = 1_048_576.0;
const LISTED: usize = 10_000;

struct Bench {
    cluster: Cluster,
    server: Server,
}

impl Bench {
    fn command(&self, words: &str) -> Tool {
        s3::as_user(self.cluster.cairn(), self.cluster.dir())
            .args(["-o", "json", "backup"])
            .args(words.split(' '))
            .timeout(Duration::from_secs(1800))
    }

    fn add_target(&self, name: &str) -> Result<()> {
        self.server.create_bucket(name, false)?;
        self.add_target_at(name, &self.server.url(name))
    }

    fn add_target_at(&self, name: &str, url: &str) -> Result<()> {
        self.command(&format!(
            "target add {name} s3 {url} --recovery-key-file key --reuse-key"
        ))
        .ok()
        .map(drop)
    }

    /// Adds the rows of a store that is behind a link.
    fn over_link(&mut self, report: &mut Report) -> Result<()> {
        let port: u16 = self.server.port;
        self.server.port = link::to(port)?;
        let raw_s: f64 = self.raw_write()?;
        self.add_target("far")?;
        self.server.port = port;
        add(report, "raw write of 1 GiB at 1 Gbit/s", &[Some(raw_s)]);
        self.measure(report, "full at 1 Gbit/s", "create data --to far", raw_s)?;
        self.command("delete far/data --force").ok().map(drop)
    }

    /// 1 GiB within the first `size`. What is written follows from the seed, and does not compress.
    fn fio(&self, rw: &str, block: &str, size: &str, seed: u32) -> Result<Figures> {
        let job = Job::new(Target::Nbd(self.cluster.engines[0].unix_uri("data")), rw, block, 16)
            .timeout(Duration::from_secs(1800));
        let options: [&str; 5] = [
            "io_size=1G",
            "refill_buffers=1",
            "scramble_buffers=0",
            "randrepeat=1",
            "norandommap=1",
        ];
        options
            .iter()
            .fold(job, |job, option| job.with(option))
            .with(&format!("size={size}"))
            .with(&format!("randseed={seed}"))
            .run()
    }

    /// Seconds for 1 GiB in objects of 32 MiB, two at a time.
    fn raw_write(&self) -> Result<f64> {
        let object: PathBuf = self.cluster.dir().join("object");
        std::io::copy(
            &mut fs::File::open("/dev/urandom")?.take(32 << 20),
            &mut fs::File::create(&object)?,
        )?;
        self.server.create_bucket("raw", false)?;
        let upload = self.server.request("PUT", "raw/[1-32]").args([
            "--parallel",
            "--parallel-immediate",
            "--parallel-max",
            "2",
            "--upload-file",
        ]);
        let took: Duration = upload.arg(object).ok()?.took;
        fs::remove_dir_all(self.server.file("raw"))?;
        Ok(took.as_secs_f64())
    }

    /// Adds a row for a command. `raw_s` is what the transfer of 1 GiB takes.
    fn measure(&self, report: &mut Report, what: &str, words: &str, raw_s: f64) -> Result<()> {
        Tool::new("sync").ok()?;
        let (began, mut peak_kib): (Instant, f64) = (Instant::now(), 0.0);
        let mut child: Child = self.command(words).start()?;
        while child.try_wait()?.is_none() {
            let status: String = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
            peak_kib = status
                .split_whitespace()
                .skip_while(|word| *word != "VmHWM:")
                .nth(1)
                .map_or(Ok(peak_kib), str::parse)?;
            std::thread::sleep(Duration::from_millis(20));
        }
        let (seconds, output) = (began.elapsed().as_secs_f64(), child.wait_with_output()?);
        ensure!(
            output.status.success(),
            "{words}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let told: Value = serde_json::from_slice(&output.stdout)?;
        let [changed, read, stored] = ["changed_bytes", "read_bytes", "stored_bytes"]
            .map(|field| told["backups"][0][field].as_f64().map(|bytes| bytes / MIB));
        let transfer_s: Option<f64> = stored.map(|mib| raw_s * mib / 1024.0);
        add(
            report,
            what,
            &[
                Some(seconds),
                transfer_s.map(|transfer| seconds - transfer),
                transfer_s.map(|transfer| 100.0 * transfer / seconds),
                changed,
                read,
                stored,
                Some(peak_kib / 1024.0),
            ],
        );
        Ok(())
    }

    /// A list reads keys only, so copies of one manifest stand for as many backups and their receipts.
    fn list(&self) -> Result<f64> {
        self.add_target("many")?;
        let manifest: PathBuf = fs::read_dir(self.server.file("main/backups/data"))?
            .next()
            .context("no manifest")??
            .path();
        for number in 0..LISTED {
            let (volume, stem) = (number % 100, format!("b{number}-{number}-0-4096-{number:032x}"));
            for (folder, name) in [
                (format!("backups/v{volume}"), stem.clone()),
                (
                    format!("receipts/v{volume}/cluster"),
                    format!("{volume}-{number}-{stem}"),
                ),
            ] {
                let folder: PathBuf = self.server.file(&format!("many/{folder}"));
                fs::create_dir_all(&folder)?;
                fs::copy(&manifest, folder.join(name))?;
            }
        }
        let ran = self.command("list many").ok()?;
        ensure!(
            ran.json()?["backups"].as_array().map(Vec::len) == Some(LISTED),
            "not all are listed"
        );
        Ok(ran.took.as_secs_f64())
    }
}

fn add(report: &mut Report, what: &str, figures: &[Option<f64>]) {
    let (mut row, mut object): (Vec<String>, Value) = (vec![what.to_owned()], json!({"what": what}));
    for (column, name) in report.head[1..].iter().enumerate() {
        let figure: Option<f64> = figures.get(column).copied().flatten().map(round);
        row.push(figure.map_or_else(String::new, |figure| format!("{figure:.1}")));
        object[name.to_lowercase().replace('%', "percent").replace(' ', "_")] = json!(figure);
    }
    report.add(row, object);
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    apt::ensure(&[CURL])?;
    let options = ClusterOptions {
        engines: 1,
        ..stage.options("cluster", 7 << 30)
    };
    let cluster = Cluster::start(stage.binaries()?, &options)?;
    let mut bench = Bench {
        server: Server::new(&cluster.dir().canonicalize()?)?,
        cluster,
    };
    let mut report = Report::new(
        "backups of a thin volume of 1 TiB",
        &[
            "what",
            "seconds",
            "s beyond transfer",
            "% of raw",
            "MiB changed",
            "MiB read",
            "MiB stored",
            "MiB memory",
        ],
        "One engine, the worker and the S3 server share the processors and one disk. The transfer is what is stored, at the slower raw rate.",
    );
    bench.cluster.create_volume("data", 1 << 40)?;
    bench.add_target("main")?;
    bench.fio("write", "1M", "1G", 1)?;
    progress::during("backups: over a link", |_| bench.over_link(&mut report))?;
    let (read_s, write_s): (f64, f64) = (1024.0 / bench.fio("read", "1M", "1G", 1)?.mib_per_s, bench.raw_write()?);
    add(&mut report, "raw read of 1 GiB", &[Some(read_s)]);
    add(&mut report, "raw write of 1 GiB to the store", &[Some(write_s)]);
    let mut measure = |what: &str, words: &str| {
        progress::during(&format!("backups: {what}"), |_| {
            bench.measure(&mut report, what, words, read_s.max(write_s))
        })
    };
    measure("full", "create data --to main")?;
    let clients: Report = progress::during("backups: beside a client", |_| bench.clients())?;
    bench.fio("write", "1M", "1G", 1)?;
    measure("the same content written again", "create data --to main")?;
    bench.fio("randwrite", "4K", "1T", 2)?;
    measure("single blocks all over", "create data --to main")?;
    measure("verify 2 GiB", "verify main/data")?;
    let [first, more]: [f64; 2] = bench.first_reads()?;
    measure("restore 2 GiB", "restore main/data restored")?;
    add(&mut report, "restore until the first read", &[Some(first)]);
    add(&mut report, "restore until 32 reads", &[Some(more)]);
    add(&mut report, "list 10,000 backups", &[Some(bench.list()?)]);
    Ok(vec![report, clients])
}
