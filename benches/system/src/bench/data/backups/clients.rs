//! A backup's effect on client latency, and the time until a restored volume serves its first reads.

use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Plan};
use cairn_tests::nbd::Client;
use cairn_tests::s3::Server;
use cairn_tests::{Tool, wait};

use super::{Bench, Report, add};
use crate::bench::data::median;

/// A 99th percentile varies from one run to the next.
const ROUNDS: usize = 5;

fn pin(process: u32, processors: &str) -> Result<()> {
    // A thread may end meanwhile.
    wait::until("a process is pinned", Duration::from_secs(5), || {
        Tool::new("taskset")
            .args(["-apc", processors, &process.to_string()])
            .ok()
            .map(drop)
    })
}

impl Bench {
    /// The 99th percentile of a client's writes meanwhile, in microseconds.
    fn beside(&self, work: impl FnOnce() -> Result<()>) -> Result<f64> {
        Tool::new("sync").ok()?;
        let plan = Plan {
            depth: 1,
            blocks_max: 1,
            read_percent: 0,
            pause: Duration::from_millis(2),
        };
        let load = Load::start(
            &self.cluster.engines[0].nbd_unix(),
            "used",
            Ledger::new(1, 0, 4096),
            plan,
        )?;
        work()?;
        Ok(load.stop()?.samples.percentile(99).as_secs_f64() * 1e6)
    }

    /// Adds a row. The worker runs on these processors.
    fn compare(&self, report: &mut Report, what: &str, (target, processors): (&str, &str)) -> Result<()> {
        let mut figures: [Vec<f64>; 3] = Default::default();
        for _ in 0..ROUNDS {
            figures[0].push(self.beside(|| Tool::new("sleep").arg("6").ok().map(drop))?);
            let p99: f64 = self.beside(|| {
                let (began, mut worker): (Instant, Child) = (
                    Instant::now(),
                    self.command(&format!("create data --to {target}")).start()?,
                );
                pin(worker.id(), processors)?;
                ensure!(worker.wait()?.success(), "the backup failed");
                figures[2].push(1024.0 / began.elapsed().as_secs_f64());
                Ok(())
            })?;
            figures[1].push(p99);
            self.command(&format!("delete {target}/data --force")).ok()?;
        }
        let [alone, beside, rate] = figures.map(median);
        add(report, what, &[alone, beside, 100.0 * beside / alone, rate].map(Some));
        Ok(())
    }

    pub(super) fn clients(&self) -> Result<Report> {
        let mut report = Report::new(
            "a client beside a full backup",
            &[
                "worker and store",
                "p99 us alone",
                "p99 us beside",
                "% of alone",
                "MiB a second",
            ],
            "4 KiB writes to another volume of the same disk, one at a time, 2 ms apart; medians of five rounds. Apart, the store is in memory, and \
             the last processor is for engine and client alone.",
        );
        self.cluster.create_volume("used", 16 << 20)?;
        let last: usize = std::thread::available_parallelism()?.get() - 1;
        let (all, others): (String, String) = (format!("0-{last}"), format!("0-{}", last.saturating_sub(1)));
        self.add_target("near")?;
        self.compare(&mut report, "on the engine's disk and processors", ("near", &all))?;

        let memory = tempfile::tempdir_in("/dev/shm")?;
        let server = Server::new(memory.path())?;
        server.create_bucket("apart", false)?;
        self.add_target_at("apart", &server.url("apart"))?;
        pin(server.pid().context("the store has ended")?, &others)?;
        let own: [u32; 2] = [self.cluster.engines[0].pid()?, std::process::id()];
        own.iter().try_for_each(|process| pin(*process, &last.to_string()))?;
        self.compare(&mut report, "apart", ("apart", &others))?;
        own.iter().try_for_each(|process| pin(*process, &all))?;
        Ok(report)
    }

    /// Seconds from the command until 1 and 32 blocks are read, from the end of the dense data backwards, one at a time.
    pub(super) fn first_reads(&self) -> Result<[f64; 2]> {
        let connect = |name: &str| Client::connect(&self.cluster.engines[0].nbd_unix(), name);
        let (began, mut worker): (Instant, Child) = (Instant::now(), self.command("restore main/data early").start()?);
        let read = || {
            let (mut new, mut old) = (
                wait::timed("the volume is there", Duration::from_secs(60), || connect("early"))?,
                connect("data")?,
            );
            let mut seconds: Vec<f64> = Vec::new();
            for offset in (96..128).rev().map(|number: u64| number << 23) {
                ensure!(
                    new.read(offset, 4096)? == old.read(offset, 4096)?,
                    "the volumes differ at {offset}"
                );
                seconds.push(began.elapsed().as_secs_f64());
            }
            Ok([seconds[0], seconds[31]])
        };
        let seconds: Result<[f64; 2]> = read();
        worker.kill().and_then(|()| worker.wait())?;
        self.cluster
            .json(&["volume", "delete", "early", "--force", "--now"])
            .and(seconds)
    }
}
