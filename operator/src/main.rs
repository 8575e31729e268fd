//! `cairn-operator`: reconciles Cairn's Kubernetes resources with its engines.
//!
//! | module | what it does |
//! |---|---|
//! | [`crds`] | defines the custom resources |
//! | [`decoding`] | keeps one odd object from stopping a list, a watch or a controller |
//! | [`cluster`], [`node`], [`pool`] | reconcile `StorageCluster`, `StorageNode` and `StoragePool` |
//! | [`schedule`] | takes scheduled snapshots |
//! | [`groups`] | decides which PVCs a schedule takes at one instant |
//! | [`lost_snapshots`] | marks VolumeSnapshots whose snapshot is gone |
//! | [`hooks`] | runs commands in pods around scheduled snapshots and backups |
//! | [`branch`] | clones and restores PVCs into another namespace |
//! | [`binding`], [`backup_owner`] | decide which volumes, snapshots and backups belong to a namespace |
//! | [`backups`] | reconciles backup targets and schedules, in a separate pod |
//! | [`pki`], [`certificate_renewal`] | issue and renew the certificates for mutual TLS between engines and their clients |
//! | [`failover`] | releases the volumes of a failed node |
//! | [`drain`] | blocks a drain while volumes need the node, and has replicas rebuilt once it is gone |
//! | [`volume`] | reports and expands volumes, and marks orphans |
//! | [`health`] | asks the engines which nodes are unreachable, and which have drain approval |
#![forbid(unsafe_code)]

mod affinity;
mod args;
mod backoff;
mod backup_owner;
mod backups;
mod binding;
mod branch;
mod budgets;
mod cache;
mod certificate_renewal;
mod changed_blocks;
mod claims;
mod cluster;
mod conditions;
mod context;
mod crds;
mod decoding;
mod defaults;
mod directories;
mod drain;
mod drain_verdict;
mod engines;
mod error;
mod failover;
#[cfg(test)]
mod fakes;
mod field_managers;
mod groups;
mod hash;
mod health;
mod hooks;
mod leader;
mod lost_snapshots;
mod metrics;
mod node;
mod objects;
mod owners;
mod pki;
mod pods;
mod pool;
mod quota;
mod revert;
mod run;
mod schedule;
mod scrapes;
mod snapshot_api;
mod snapshots;
mod undo;
mod volume;

use std::path::PathBuf;
use std::process::ExitCode;

use cairn_telemetry::{LineFormat, LogQueue, Logging, filter_from_env, to_stderr};
use clap::{Parser, Subcommand};

/// Reconciles StorageCluster and StoragePool objects with Cairn's engines.
#[derive(Debug, Parser)]
#[command(name = "cairn-operator", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the controllers.
    Run(args::OperatorArgs),
    /// Run the controllers of BackupTarget and BackupSchedule objects.
    Backups(args::BackupArgs),
    /// Wait for a signal. This runs in the guard pods, which block a node's drain until it is approved.
    Guard,
    /// Manage an engine's key and certificate. This runs in the engines' pods.
    #[command(hide = true)]
    Certificate {
        task: pki::host::Task,
        #[arg(long, env = "CAIRN_NODE_NAME")]
        node: String,
    },
    /// Install the VolumeSnapshot CRDs. This runs before the chart's snapshot controller.
    #[command(hide = true)]
    SnapshotApi {
        /// The directory with the CRDs.
        dir: PathBuf,
        /// Classes to create, as JSON.
        classes: Vec<String>,
    },
    /// Write the CRDs, one file each.
    Definitions {
        /// The directories to write to.
        #[arg(required = true)]
        dirs: Vec<PathBuf>,
    },
}

fn main() -> ExitCode {
    cairn_tls::private::forbid_core_dumps();
    let command: Command = Arguments::parse().command;
    let _log = LogQueue::start();
    let _traces = Logging::new(LineFormat::TextWithModule).start(filter_from_env());
    cairn_listener::descriptors::raise_limit();
    match carry_out(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            to_stderr(&format!("Error: {error:?}"));
            ExitCode::FAILURE
        }
    }
}

fn carry_out(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Run(args) => tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?
            .block_on(run::run(args)),
        Command::Backups(args) => backups::run(args),
        Command::Guard => on_one_thread(run::until_ended()),
        Command::Certificate { task, node } => on_one_thread(async {
            tokio::select! {
                done = pki::host::run(task, node) => done,
                ended = run::until_ended() => ended,
            }
        }),
        Command::SnapshotApi { dir, classes } => on_one_thread(snapshot_api::install(&dir, &classes)),
        Command::Definitions { dirs } => crds::write(&dirs),
    }
}

fn on_one_thread(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}
