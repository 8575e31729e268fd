//! The command line: one file a noun, and the values they share.

mod access;
mod backup;
mod cluster;
mod dev;
mod disk;
mod key;
mod migrate;
mod node;
mod preflight;
mod snapshot;
mod values;
mod volume;
mod watch;

pub use access::{
    AuthorityCommand, AuthorityCreateArgs, AuthorityIssueArgs, AuthorityTokenArgs, ContextCommand, ContextUseArgs,
    LoginArgs,
};
pub use backup::{BackupCommand, BackupCreateArgs, RestoreArgs, StoreKind, TargetAddArgs, TargetCommand};
pub use cluster::{AddArgs, ClusterCommand, InitArgs, RemoveArgs};
pub use dev::{BASE_PORT_DEFAULT, DISK_SIZE_DEFAULT, DevArgs, ENGINES_DEFAULT};
pub use disk::{
    AddDiskArgs, ClearArgs, DevicesArgs, DiskCommand, FormatArgs, ListArgs, PoolsArgs, ReplaceArgs, ScrubArgs,
};
pub use key::{KeyCommand, RewrapArgs};
pub use migrate::MigrateArgs;
pub use node::{DrainArgs, NodeCommand, WhatIfArgs};
pub use preflight::PreflightArgs;
pub use snapshot::{
    Compared, SnapshotArgs, SnapshotCommand, SnapshotCreateArgs, SnapshotDeleteArgs, SnapshotDiffArgs,
    SnapshotListArgs, volume_and_snapshot,
};
pub use values::{parse_engine, parse_size, parse_timeout, parse_validity};
pub use volume::{
    AttachArgs, Ceiling, CloneArgs, CreateArgs, DeleteArgs, DetachArgs, LimitArgs, LimitFlags, MoveArgs, NameArgs,
    ReplicasArgs, ResizeArgs, Spread, VolumeCommand,
};
pub use watch::{AuditArgs, DashboardArgs, ReportArgs};

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

/// Where an engine listens by default, and so where the command looks for one.
pub const ENGINE_DEFAULT: &str = "127.0.0.1:7400";

/// Cairn: replicated block volumes on the local disks of your nodes
///
/// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 not found, 4 already exists or in conflict, 5 unavailable or timed
/// out, 6 refused (see --force).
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
  cairn --engine 10.0.0.1,10.0.0.2 cluster status    ask whichever engine answers first
  cairn -o json volume list                          the same facts, for programs"
)]
pub struct Cli {
    /// What applies to every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What applies to every command.
#[derive(Args, Debug, Clone)]
pub struct GlobalArgs {
    /// Control address of an engine (port 7400 if left out), or unix: and the path of its socket; repeat it, or separate several by commas, and they are
    /// tried in turn until one answers [default: 127.0.0.1:7400]
    #[arg(long = "engine", global = true, value_name = "HOST[:PORT]", env = "CAIRN_ENGINE", value_delimiter = ',',
          value_parser = parse_engine, help_heading = "Global options")]
    addresses: Vec<String>,
    /// The cluster to talk to, as `cairn login` called it; for commands that run kubectl, a context of kubectl [default: the current context, if there is one]
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "CAIRN_CONTEXT",
        help_heading = "Global options"
    )]
    pub context: Option<String>,
    /// How to print results: a table for people, JSON for programs (sizes in bytes)
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "table",
        help_heading = "Global options"
    )]
    pub output: OutputFormat,
    /// How long to wait for engines, altogether: a number and ms, s or m
    #[arg(long, global = true, value_name = "TIME", default_value = "30s", value_parser = parse_timeout,
          help_heading = "Global options")]
    pub timeout: Duration,
    /// Take the names of volumes for names of claims in this namespace, and list only those. Without it, NAMESPACE/CLAIM names a claim's volume
    #[arg(long, global = true, value_name = "NAMESPACE", help_heading = "Global options")]
    pub claims_in: Option<String>,
    /// For whom this is done; the audit log has it as a claim that nobody has checked
    #[arg(long, global = true, value_name = "USER", help_heading = "Global options")]
    pub on_behalf_of: Option<String>,
    /// Those that `kubectl cairn` was given for kubectl.
    #[arg(skip)]
    pub kubectl_flags: Vec<String>,
}

impl GlobalArgs {
    /// The same for these engines, and with another time.
    pub(crate) fn with_engines(&self, addresses: &[String], timeout: Duration) -> Self {
        Self {
            addresses: addresses.to_vec(),
            timeout,
            ..self.clone()
        }
    }

    /// What makes another process of this program ask the same engines, as the same user.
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
    /// Aligned columns for people.
    Table,
    /// JSON for programs, with stable field names and sizes in bytes.
    Json,
}

/// The nouns.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Say whether all is well, or list each problem with its remedy
    ///
    /// The exit code is 0 if there is no problem, 1 if there is one, and 5 if no engine answers.
    #[command(after_help = "Examples:
  cairn status
  cairn status -o json | jq -r '.problems[].id'")]
    Status,
    /// Serve pages that show the cluster, on this machine only
    ///
    /// Prints a link that works once. The pages ask the engines with your own certificate, and each action runs the command that stands beside it.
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
  cairn disk devices                                 what could become one
  cairn disk replace 5f0c1d7e 91ab33f0 --wait        one takes the place of another"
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
    /// Show which volumes would stop, be degraded or find no room without some nodes; changes nothing
    ///
    /// It judges by the rule that grants drains, and counts nodes that are drained or silent already as away.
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
    /// Make, list, show and delete snapshots of volumes
    #[command(
        subcommand,
        after_help = "Examples:
  cairn snapshot create data --name monday
  cairn snapshot list data
  cairn snapshot delete data monday"
    )]
    Snapshot(SnapshotCommand),
    /// Copy volumes to a bucket or a directory, verify the copies, and restore them
    #[command(
        subcommand,
        after_help = "Examples:
  cairn backup target add vault dir /mnt/backups --recovery-key-file vault.key
  cairn backup create data --to vault
  cairn backup verify vault/data
  cairn backup restore vault/data data-restored"
    )]
    Backup(BackupCommand),
    /// List who has asked for which change, from the audit logs of all engines
    #[command(after_help = "Examples:
  cairn audit --since 1d
  cairn audit shop/data --all")]
    Audit(AuditArgs),
    /// Say what a problem means and what to do, or list all problems that there can be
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
    /// Write an archive for support: state, problems and changes; on Kubernetes also resources, events and logs
    ///
    /// It holds no keys, tokens, Secrets or data of volumes. It does hold the names of nodes, volumes, claims and users.
    #[command(after_help = "Examples:
  cairn report
  kubectl cairn report --file /tmp/cairn.tar.gz")]
    Report(ReportArgs),
    /// Create a certificate authority, certificates and join tokens
    #[command(
        subcommand,
        after_help = "Examples:
  cairn authority create /root/cairn-authority --cluster prod
  cairn authority issue engine/node-a --authority /root/cairn-authority --to /etc/cairn/tls"
    )]
    Authority(AuthorityCommand),
    /// Log in to a cluster that requires client certificates
    ///
    /// An engine is asked at once, so that what does not work is found now. The files are copied to ~/.config/cairn, and the cluster is used from now
    /// on by every command that names no other one.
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
    /// Checks the kernel, io_uring, block drivers, disks, the clock, security policies and the network between nodes. Disks are only read. The exit
    /// code is 1 if a check has failed; warnings leave it at 0.
    #[command(after_help = "Examples:
  cairn preflight                                       this machine
  cairn preflight --peers 10.0.0.1,10.0.0.2,10.0.0.3    on each of them, within 30 seconds
  kubectl cairn preflight --image REGISTRY/cairn:1.0.0  every node of a Kubernetes cluster")]
    Preflight(PreflightArgs),
    /// Move Kubernetes claims from other storage to Cairn, under their own names
    ///
    /// Each claim is copied and verified while its pods run. Then they are evicted, the changes are copied and verified, and the pods start again on
    /// the new volume. The old PersistentVolume is kept. After an interruption, run the same command again.
    #[command(after_help = "Examples:
  kubectl cairn migrate data -n shop --dry-run
  kubectl cairn migrate data-db-0 data-db-1 data-db-2 -n shop")]
    Migrate(MigrateArgs),
    /// Copy and verify for `cairn migrate`, in its pod
    #[command(
        hide = true,
        after_help = "Examples:
  cairn copy /source /target"
    )]
    Copy {
        /// A directory or a device.
        source: PathBuf,
        /// Another one, whose content is replaced.
        target: PathBuf,
    },
    /// Run a whole cluster in one directory of this machine, to try Cairn out
    ///
    /// Makes DIR/a, DIR/b, DIR/c with a configuration file, a disk file and a log each, starts an engine in each, makes
    /// a cluster of them and stays in the foreground until ctrl-c. The state survives: run it again on the same
    /// directory and the cluster goes on where it was.
    #[command(after_help = "Examples:
  cairn dev --dir /tmp/cairn                                        three engines, 2 GiB each
  cairn dev --dir /tmp/cairn --volume data --volume-size 1GiB       and a volume, ready to attach
  cairn dev --dir /tmp/other --base-port 7500                       a second cluster beside the first
  kill -9 $(cat /tmp/cairn/a/engine.pid)                            see a failover; --restart brings it up again")]
    Dev(DevArgs),
    /// Print a shell completion script
    ///
    /// Debian's package brings it along.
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
        /// The folder to write them to.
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
            "cairn volume create v --size 1GiB --replicas 2",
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
