//! The command line's definition: one file for each group of commands, and the value parsers that they share.

mod access;
mod backup;
mod branch;
mod cluster;
mod copy;
mod dev;
mod disk;
pub(crate) mod help;
mod key;
mod migrate;
mod node;
mod preflight;
pub mod settings;
mod snapshot;
mod tenant;
mod undo;
mod values;
mod volume;
mod watch;

pub use access::{
    AuthorityCommand, AuthorityCreateArgs, AuthorityIssueArgs, AuthorityTokenArgs, ContextCommand, ContextUseArgs,
    LoginArgs,
};
pub use backup::{BackupCommand, BackupCreateArgs, IdentityKind, RestoreArgs, StoreKind, TargetAddArgs, TargetCommand};
pub use branch::BranchArgs;
pub use cluster::{AddArgs, ClusterCommand, ClusterSalvageArgs, InitArgs, RebuildsArgs, RemoveArgs};
pub use copy::{CopyArgs, CopyCommand, CopyPath, CopySettingsArgs, CopyWorkerArgs};
pub use dev::{BASE_PORT_DEFAULT, DISK_SIZE_DEFAULT, DevArgs, ENGINES_DEFAULT};
pub use disk::{
    AddDiskArgs, ClearArgs, DevicesArgs, DiskCommand, DiskExportArgs, FormatArgs, ListArgs, MoveDiskArgs, PoolsArgs,
    RemoveDiskArgs, ReplaceArgs, ScrubArgs,
};
pub use key::{KeyCommand, RewrapArgs};
pub use migrate::MigrateArgs;
pub use node::{DrainArgs, NodeCommand, WhatIfArgs};
pub use preflight::PreflightArgs;
pub use snapshot::{
    Compared, SnapshotArgs, SnapshotCommand, SnapshotCreateArgs, SnapshotDeleteArgs, SnapshotDiffArgs,
    SnapshotListArgs, volume_and_snapshot,
};
pub use tenant::{Grouping, QuotaArgs, TenantCommand, UsageArgs};
pub use undo::{BinCommand, ProtectArgs, RevertArgs, UndeleteArgs, UndeleteClaimsArgs, UndoArgs};
pub use values::{parse_engine, parse_size, parse_timeout, parse_validity};
pub use volume::{
    AttachArgs, Ceiling, CloneArgs, CreateArgs, DeleteArgs, DetachArgs, ExportArgs, LimitArgs, MoveArgs, NameArgs,
    ReplicasArgs, ResizeArgs, SetArgs, VolumeCommand, VolumeRepairArgs, VolumeSalvageArgs,
};
pub use watch::{AuditArgs, DashboardArgs, ReportArgs};

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

/// An engine's default control address, which the CLI uses if no engine is named.
pub const ENGINE_DEFAULT: &str = "127.0.0.1:7400";

/// Cairn: replicated block volumes on the local disks of your nodes
///
/// Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 already exists or conflict, 5 unavailable or timed
/// out, 6 refused (see --force), 7 a command of `cairn copy` has failed after it had changed something.
#[derive(Parser, Debug)]
#[command(
    name = "cairn",
    version,
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "Examples:
  cairn dev --dir /tmp/cairn                         a three-engine cluster on this machine, to try Cairn out
  cairn volume create data --size 10GiB              a volume with three replicas
  cairn volume export data                           how to attach it over NBD
  cairn --engine 10.0.0.1,10.0.0.2 cluster status    use the first engine that is reachable
  cairn -o json volume list                          machine-readable output"
)]
pub struct Cli {
    /// The options that every command accepts.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// What applies to every command.
#[derive(Args, Debug, Clone)]
pub struct GlobalArgs {
    /// Control address of an engine (default port 7400), or unix:PATH for its socket. Repeat the flag or separate
    /// addresses by commas to try them in order [default: 127.0.0.1:7400]
    #[arg(long = "engine", global = true, value_name = "HOST[:PORT]", env = "CAIRN_ENGINE", value_delimiter = ',',
          value_parser = parse_engine, help_heading = "Global options")]
    addresses: Vec<String>,
    /// The context to use, as named in `cairn login`; for commands that run kubectl, a kubectl context
    /// [default: the current context, if there is one]
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "CAIRN_CONTEXT",
        help_heading = "Global options"
    )]
    pub context: Option<String>,
    /// Output format: a table, or JSON with sizes in bytes
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "table",
        help_heading = "Global options"
    )]
    pub output: OutputFormat,
    /// Total time to wait for engines: a number and ms, s or m
    #[arg(long, global = true, value_name = "TIME", default_value = "30s", value_parser = parse_timeout,
          help_heading = "Global options")]
    pub timeout: Duration,
    /// Treat volume names as names of PVCs in this namespace, and list only those. Without this flag, name a PVC's
    /// volume as NAMESPACE/PVC
    #[arg(long, global = true, value_name = "NAMESPACE", help_heading = "Global options")]
    pub claims_in: Option<String>,
    /// The user on whose behalf the command runs; the audit log records the name as unverified
    #[arg(long, global = true, value_name = "USER", help_heading = "Global options")]
    pub on_behalf_of: Option<String>,
    /// The flags that `kubectl cairn` received and passes on to kubectl, such as `--kubeconfig`.
    #[arg(skip)]
    pub kubectl_flags: Vec<String>,
}

impl GlobalArgs {
    /// Copies these options, with other engine addresses and another timeout.
    pub(crate) fn with_engines(&self, addresses: &[String], timeout: Duration) -> Self {
        Self {
            addresses: addresses.to_vec(),
            timeout,
            ..self.clone()
        }
    }

    /// The flags that make a child `cairn` process use the same engines, user and timeout.
    pub(crate) fn flags(&self) -> Vec<String> {
        let named = [("context", &self.context), ("on-behalf-of", &self.on_behalf_of)].into_iter();
        let named = named.filter_map(|(flag, value)| Some(format!("--{flag}={}", value.as_ref()?)));
        let engines = self.addresses.iter().map(|address| format!("--engine={address}"));
        named
            .chain(engines)
            .chain([format!("--timeout={}ms", self.timeout.as_millis())])
            .collect()
    }

    /// The engines to try: those named, or the default.
    pub fn engines_or_default(&self) -> Vec<String> {
        if self.addresses.is_empty() {
            vec![ENGINE_DEFAULT.to_owned()]
        } else {
            self.engines_named()
        }
    }

    /// The engines that were named by flag or environment, each once, in the order given.
    pub fn engines_named(&self) -> Vec<String> {
        let mut engines: Vec<String> = Vec::with_capacity(self.addresses.len());
        for engine in &self.addresses {
            if !engines.contains(engine) {
                engines.push(engine.clone());
            }
        }
        engines
    }
}

/// How results are printed.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputFormat {
    /// Human-readable columns.
    Table,
    /// Machine-readable JSON, with stable field names and sizes in bytes.
    Json,
    /// For spreadsheets; only `cairn usage` has it.
    Csv,
}

/// The nouns.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Check the cluster's health, and list each problem with its remedy
    ///
    /// The exit code is 0 if there is no problem, 1 if there is one, and 5 if no engine is reachable.
    #[command(after_help = "Examples:
  cairn status
  cairn status -o json | jq -r '.problems[].id'")]
    Status,
    /// Serve the web dashboard on localhost
    ///
    /// Prints a single-use sign-in link. The dashboard connects to the engines with your own certificate. Each action
    /// runs the command that is shown next to it.
    #[command(after_help = "Examples:
  cairn dashboard
  cairn dashboard --read-only --port 7480
  kubectl cairn dashboard")]
    Dashboard(DashboardArgs),
    /// Format, add, list, scrub and replace disks
    #[command(
        subcommand,
        after_help = "Examples:
  cairn disk format /dev/sdb                         a whole device
  cairn disk format /var/lib/cairn/disk.img --size 8GiB
  cairn disk list                                    every disk of the cluster
  cairn disk devices                                 devices that could be added
  cairn disk replace 5f0c1d7e 91ab33f0 --wait        rebuild a disk's replicas on another disk"
    )]
    Disk(DiskCommand),
    /// Initialise a cluster, add and remove nodes, and show its status
    #[command(
        subcommand,
        after_help = "Examples:
  cairn cluster init --engine 10.0.0.1,10.0.0.2,10.0.0.3
  cairn cluster add 10.0.0.4 --engine 10.0.0.1
  cairn cluster status"
    )]
    Cluster(ClusterCommand),
    /// List nodes, drain them for maintenance, and retire them
    #[command(
        subcommand,
        after_help = "Examples:
  cairn node list
  cairn node drain node-b
  cairn node return node-b"
    )]
    Node(NodeCommand),
    /// Show which volumes would be unavailable, degraded or without space to rebuild if some nodes were offline;
    /// changes nothing
    ///
    /// The command applies the same rule as drain approval. Nodes that are already drained or unreachable count as
    /// offline.
    #[command(after_help = "Examples:
  cairn what-if --without node-b
  cairn what-if --without node-b,zone=west")]
    WhatIf(WhatIfArgs),
    /// Create, list, show, export, detach and delete volumes
    #[command(
        subcommand,
        after_help = "Examples:
  cairn volume create data --size 10GiB
  cairn volume list
  cairn volume export data"
    )]
    Volume(VolumeCommand),
    /// Show the master keys of encrypted volumes
    #[command(
        subcommand,
        after_help = "Examples:
  cairn key status"
    )]
    Key(KeyCommand),
    /// Create, list, show and delete snapshots of volumes
    #[command(
        subcommand,
        after_help = "Examples:
  cairn snapshot create data --name monday
  cairn snapshot list data
  cairn snapshot delete data monday"
    )]
    Snapshot(SnapshotCommand),
    /// List and empty the recycle bin, which keeps deleted volumes and snapshots
    #[command(
        subcommand,
        after_help = "Examples:
  cairn bin list
  cairn volume undelete data"
    )]
    Bin(BinCommand),
    /// Set tenants' quotas, and show their usage
    #[command(
        subcommand,
        after_help = "Examples:
  cairn tenant set shop --volumes 20 --capacity 3TiB
  cairn tenant list"
    )]
    Tenant(TenantCommand),
    /// Report a month's usage and its cost
    #[command(after_help = "Examples:
  cairn usage
  cairn usage --month 2026-11 --prices prices.csv --by label:team -o csv")]
    Usage(UsageArgs),
    /// Back up volumes to an S3 bucket or a directory, and verify and restore backups
    #[command(
        subcommand,
        after_help = "Examples:
  cairn backup target add vault dir /mnt/backups --recovery-key-file vault.key
  cairn backup create data --to vault
  cairn backup verify vault/data
  cairn backup restore vault/data data-restored"
    )]
    Backup(BackupCommand),
    /// Show the audit logs of all engines: who requested which change
    #[command(after_help = "Examples:
  cairn audit --since 1d
  cairn audit shop/data --all")]
    Audit(AuditArgs),
    /// Show a problem's runbook, or list all known problems
    #[command(after_help = "Examples:
  cairn runbook
  cairn runbook VolumesDegraded")]
    Runbook {
        /// A problem's id, the reason of a condition, or the name of an alert
        id: Option<String>,
    },
    /// Print alerting rules for Prometheus
    #[command(after_help = "Examples:
  cairn alerts > /etc/prometheus/cairn.rules.yml")]
    Alerts,
    /// Write a support bundle: state, problems and changes; on Kubernetes also resources, events and logs
    ///
    /// The bundle contains no keys, tokens, Secrets or volume data. It does contain the names of nodes, volumes, PVCs
    /// and users.
    #[command(after_help = "Examples:
  cairn report
  kubectl cairn report --file /tmp/cairn.tar.gz")]
    Report(ReportArgs),
    /// Create a certificate authority (CA), certificates and join tokens
    #[command(
        subcommand,
        after_help = "Examples:
  cairn authority create /root/cairn-authority --cluster prod
  cairn authority issue engine/node-a --authority /root/cairn-authority --to /etc/cairn/tls"
    )]
    Authority(AuthorityCommand),
    /// Log in to a cluster that requires client certificates
    ///
    /// The command tests the connection to an engine immediately, and copies the files to ~/.config/cairn. The cluster
    /// becomes the current context, which commands use unless they name another one.
    #[command(after_help = "Examples:
  cairn login prod --engine 10.0.0.1,10.0.0.2,10.0.0.3 --identity alice
  cairn login prod --token cairn1.…@10.0.0.1:7400")]
    Login(LoginArgs),
    /// List and switch contexts: the clusters that you have logged in to
    #[command(
        subcommand,
        after_help = "Examples:
  cairn context list
  cairn context use prod
  cairn --context lab volume list"
    )]
    Context(ContextCommand),
    /// Check whether this machine or a Kubernetes cluster can run Cairn, before it is installed
    ///
    /// Checks the kernel, io_uring, block drivers, disks, the clock, security policies and the network between nodes.
    /// Nothing is written to the disks. The exit code is 1 if a check fails, and 0 if there are only warnings.
    #[command(after_help = "Examples:
  cairn preflight                                       this machine
  cairn preflight --peers 10.0.0.1,10.0.0.2,10.0.0.3    on each of them, within 30 seconds
  kubectl cairn preflight --image REGISTRY/cairn:1.0.0  every node of a Kubernetes cluster")]
    Preflight(PreflightArgs),
    /// Migrate PVCs from other storage to Cairn, keeping their names
    ///
    /// Each PVC is copied and verified while its pods run. Then the pods are evicted, the changes are copied and
    /// verified, and the pods restart on the new volume. The old PersistentVolume is retained. To resume after an
    /// interruption, run the same command again.
    #[command(after_help = "Examples:
  kubectl cairn migrate data -n shop --dry-run
  kubectl cairn migrate data-db-0 data-db-1 data-db-2 -n shop")]
    Migrate(MigrateArgs),
    /// Recover deleted PVCs from the bin, bound to their volumes
    #[command(after_help = "Examples:
  kubectl cairn undelete -n shop
  kubectl cairn undelete -n shop data-db-0
  kubectl cairn undelete -n shop --replace     after they were created again, empty")]
    Undelete(UndeleteClaimsArgs),
    /// Roll a workload back to its previous revision, together with its data
    ///
    /// Its volumes need recovery points. The command shows the images and the data that will change. The
    /// operator scales the workload to zero, reverts both, and scales it up, even if the command is interrupted.
    #[command(after_help = "Examples:
  kubectl cairn undo statefulset/db -n shop
  kubectl cairn undo statefulset/db -n shop --to 2026-03-01T11:59Z     only the data")]
    Undo(UndoArgs),
    /// Clone a namespace's PVCs into another namespace, as a crash-consistent group
    ///
    /// The source namespace needs a VolumeGrant for the other one, and the Helm value `branches.enabled` must be set.
    #[command(after_help = "Examples:
  kubectl cairn branch shop --to staging
  kubectl cairn branch shop --to staging --snapshot monday --as data")]
    Branch(BranchArgs),
    /// Replicate volumes asynchronously to a standby cluster, and fail over to it
    #[command(after_help = "Examples:
  cairn copy create vault/shop data wal      in the primary cluster
  cairn copy run vault/shop                  in both clusters
  cairn copy status vault")]
    Copy(CopyArgs),
    /// Run a whole cluster in one directory of this machine, to try Cairn out
    ///
    /// Creates DIR/a, DIR/b and DIR/c, each with a configuration file, a disk file and a log. Starts an engine in each,
    /// forms a cluster, and stays in the foreground until ctrl-c. The state is persistent: run the command on the same
    /// directory to resume the cluster.
    #[command(after_help = "Examples:
  cairn dev --dir /tmp/cairn                                        three engines, 2 GiB each
  cairn dev --dir /tmp/cairn --volume data --volume-size 1GiB       and a volume, ready to attach
  cairn dev --dir /tmp/other --base-port 7500                       a second cluster beside the first
  kill -9 $(cat /tmp/cairn/a/engine.pid)                            see a failover; --restart restarts the engine")]
    Dev(DevArgs),
    /// Print a shell completion script
    ///
    /// The Debian package already installs it.
    #[command(after_help = "Examples:
  cairn completions bash > /etc/bash_completion.d/cairn
  cairn completions fish > ~/.config/fish/completions/cairn.fish")]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write the manual pages
    #[command(
        hide = true,
        after_help = "Examples:
  cairn manual /usr/local/share/man/man1"
    )]
    Manual {
        /// The directory to write them to.
        dir: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    fn each_command(command: &clap::Command, visit: &mut dyn FnMut(&clap::Command)) {
        visit(command);
        for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
            each_command(sub, visit);
        }
    }

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_help_and_examples() {
        let mut commands = 0;
        each_command(&Cli::command(), &mut |command| {
            commands += 1;
            assert!(
                command.get_about().is_some(),
                "{} has no description",
                command.get_name()
            );
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(
                examples.starts_with("Examples:\n"),
                "{} has no examples",
                command.get_name()
            );
        });
        assert!(commands >= 17, "only {commands} commands were visited");
    }

    #[test]
    fn engines_may_be_repeated_or_separated_by_commas_and_come_after_the_command() {
        let cli = parse("cairn volume list --engine a,b:1 --engine 10.0.0.1 --engine a").unwrap();
        assert_eq!(cli.global.engines_named(), ["a:7400", "b:1", "10.0.0.1:7400"]);
        assert_eq!(
            parse("cairn volume list").unwrap().global.engines_or_default(),
            [ENGINE_DEFAULT]
        );
    }

    #[test]
    fn the_timeout_and_the_format_are_read_anywhere() {
        let cli = parse("cairn volume show v -o json --timeout 500ms").unwrap();
        assert_eq!(
            (cli.global.output, cli.global.timeout),
            (OutputFormat::Json, Duration::from_millis(500))
        );
        assert_eq!(
            parse("cairn volume list").unwrap().global.timeout,
            Duration::from_secs(30)
        );
    }

    #[test]
    fn a_commands_own_flags_do_not_collide_with_the_global_ones() {
        let cli = parse("cairn dev --dir d --engines 5 --engine 10.0.0.1 --base-port 7500 --disk-size 1GiB").unwrap();
        assert_eq!(cli.global.engines_named(), ["10.0.0.1:7400"]);
        let Command::Dev(dev) = cli.command else {
            panic!("not dev")
        };
        assert_eq!((dev.engines, dev.base_port), (Some(5), Some(7500)));
    }

    #[test]
    fn usage_errors_exit_with_2() {
        for line in [
            "cairn volume create v",
            "cairn volume create v --size 5000",
            "cairn volume create v --size 0",
            "cairn volume create v --size 1GiB --replicas 4",
            "cairn volume show",
            "cairn volume list --timeout soon",
            "cairn volume list --timeout 0s",
            "cairn volume list --engine :7400",
            "cairn volume list -o xml",
            "cairn disk format",
            "cairn disk replace 5f0c1d7e",
            "cairn cluster add",
            "cairn cluster remove",
            "cairn volume create v --size 1GiB --key-name k",
            "cairn volume rewrap",
            "cairn volume rewrap v --all",
            "cairn dev",
            "cairn dev --dir d --engines 0",
            "cairn dev --dir d --volume-size 1GiB",
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }
}
