//! The node on which all neighbours run, and what they share.
//!
//! They use one engine's unix socket, as the CSI driver does. No fault of the network reaches it, so a connection ends only with the
//! engine's process, whose unanswered writes the next attachment fences. That is what a [`Ledger`] assumes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::chaos::features::{Event, Feature};
use crate::chaos::plan::Plan;
use crate::chaos::stage::Stage;
use crate::command::{Ran, Tool};
use crate::ledger::{BLOCK_BYTES, BLOCK_BYTES_U64, Ledger};
use crate::nbd::{Address, Client, Dialect};
use crate::verify::{self, Verified};
use crate::{Cluster, Engine, wait};

pub(super) const MIB_BLOCKS: u64 = 256;
/// How long a request or a command may take, with its repetitions. It may have to wait for the end of the round.
pub(super) const STEP_MAX: Duration = Duration::from_secs(600);
/// The exit code of `cairn` for what does not exist.
const NOT_FOUND: i32 = 3;

/// See the module.
pub(super) struct Site {
    /// The engine, which is never the one that may lose its disk.
    pub(super) gateway: usize,
    pub(super) socket: Address,
    cli: PathBuf,
    controls: String,
    features: BTreeSet<Feature>,
    /// Whether the plan lets a disk become full.
    pub(super) is_short_of_space: bool,
    /// Set when the faults of the plan begin.
    pub(super) stage: OnceLock<Arc<Stage>>,
    pub(super) is_winding_down: AtomicBool,
    pub(super) is_over: AtomicBool,
    pub(super) violation: OnceLock<String>,
    counts: [AtomicU64; Event::ALL.len()],
}

impl Site {
    pub(super) fn new(cluster: &Cluster, plan: &Plan) -> Self {
        let gateway: usize = (plan.damaged + 1) % cluster.engines.len();
        let controls: Vec<String> = cluster.engines.iter().map(Engine::control_address).collect();
        Self {
            gateway,
            socket: cluster.engines[gateway].nbd_unix(),
            cli: cluster.binaries().cli.clone(),
            controls: controls.join(","),
            features: plan.features.clone(),
            is_short_of_space: plan.is_short_of_space(),
            stage: OnceLock::new(),
            is_winding_down: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
            violation: OnceLock::new(),
            counts: Default::default(),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn count(&self, event: Event, times: u64) {
        self.counts[event as usize].fetch_add(times, Ordering::Relaxed);
    }

    pub(super) fn counted(&self, event: Event) -> u64 {
        self.counts[event as usize].load(Ordering::Relaxed)
    }

    pub(super) fn check(&self) -> Result<()> {
        match self.violation.get() {
            Some(violation) => bail!("{violation}"),
            None => Ok(()),
        }
    }

    /// Waits until an event has happened so many more times.
    pub(super) fn await_more(&self, what: &str, event: Event, times: u64, limit: Duration) -> Result<()> {
        let before: u64 = self.counted(event);
        wait::until(what, limit, || {
            let since: u64 = self.counted(event) - before;
            ensure!(since >= times || self.check().is_err(), "only {since} of {times} times");
            Ok(())
        })?;
        self.check()
    }

    pub(super) fn connect(&self, export: &str) -> Result<Client> {
        let dialect: Dialect = Dialect {
            structured: false,
            timeout: STEP_MAX,
        };
        Client::connect_as(&self.socket, export, dialect)
    }

    /// Writes the ledger's whole region, which consists of whole MiB.
    pub(super) fn fill(&self, export: &str, ledger: &mut Ledger) -> Result<()> {
        let mut client: Client = self.connect(export)?;
        let mut payload: Vec<u8> = vec![0; 1 << 20];
        for first in (0..ledger.count() / MIB_BLOCKS).map(|mib| mib * MIB_BLOCKS) {
            let version: u64 = ledger.next_version();
            for (block, out) in (first..).zip(payload.as_chunks_mut::<BLOCK_BYTES>().0) {
                ledger.fill(block, version, out);
                ledger.leave_open(block, version);
            }
            client.write(first * BLOCK_BYTES_U64, &payload)?;
            (first..first + MIB_BLOCKS).for_each(|block| ledger.acknowledge(block, version));
        }
        client.disconnect()
    }

    /// Compares an export with its ledger. A read that fails is repeated; a wrong block is final.
    pub(super) fn verify(&self, export: &str, ledger: &mut Ledger) -> Result<()> {
        let read = || verify::region(&self.socket, export, ledger);
        let verified: Verified = wait::until(&format!("{export} is read"), STEP_MAX, read)?;
        verify::expect_clean(&verified.mismatches).map_err(|error| error.context(format!("in {export}")))
    }

    /// Runs `cairn` once.
    pub(super) fn cairn(&self, line: &str) -> Result<Ran> {
        let tool: Tool = Tool::new(&self.cli).args(["--engine", self.controls.as_str()]);
        tool.args(line.split(' ')).run()
    }

    /// Repeats a command until it succeeds. None is abandoned, since one without an answer may still take effect.
    pub(super) fn insist(&self, line: &str) -> Result<()> {
        self.repeat(line, &[0], || self.cairn(line))
    }

    /// Repeats `attempt`, which runs `line`, until that exits with one of `codes`.
    pub(super) fn repeat(&self, line: &str, codes: &[i32], attempt: impl Fn() -> Result<Ran>) -> Result<()> {
        wait::until(&format!("`{line}` succeeds"), STEP_MAX, || {
            let ran: Ran = attempt()?;
            let is_done: bool = ran.code.is_some_and(|code| codes.contains(&code));
            self.count(Event::CommandRepeated, u64::from(!is_done));
            ensure!(is_done, "{}", ran.text());
            Ok(())
        })
    }

    pub(super) fn delete_volume(&self, name: &str) -> Result<()> {
        self.delete(&format!("volume delete {name} --force --now --no-wait"))
    }

    pub(super) fn delete_snapshot(&self, export: &str) -> Result<()> {
        self.delete(&format!("snapshot delete {export} --now --no-wait"))
    }

    fn delete(&self, line: &str) -> Result<()> {
        self.repeat(line, &[0, NOT_FOUND], || self.cairn(line))
    }
}
