//! `cairn-engine`: see the crate's documentation.
#![forbid(unsafe_code)]

use std::io::Write as _;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use cairn_engine::args::Args;
use cairn_engine::config::{COMMENTED_DEFAULT, Config, address_in};
use cairn_engine::disks::real::Reactors;
use cairn_engine::{certificate, check, daemon, export, limits, logs, relay};
use cairn_telemetry::{LogQueue, to_stderr};
use clap::{CommandFactory as _, Parser as _};
use nix::sys::stat::{Mode, umask};

/// The configuration or the command line is wrong.
const EXIT_USAGE: u8 = 2;

/// With glibc's allocator, a seventh of a write's instructions are spent on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cairn_tls::private::forbid_core_dumps();
    // Files that the engine creates are private, unless it sets their mode explicitly.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let args = Args::parse();
    // mimalloc has disabled transparent huge pages for the process. The disks' buffers can use them, but need not.
    let _ = nix::sys::prctl::set_thp_disable(false);
    if args.print_config || args.print_manual {
        let mut out = std::io::stdout();
        let printed = if args.print_config {
            out.write_all(COMMENTED_DEFAULT.as_bytes())
        } else {
            clap_mangen::Man::new(Args::command()).section("8").render(&mut out)
        };
        return match printed {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE,
        };
    }
    if let Some(request) = &args.export {
        return export::run(request);
    }
    if !args.check_network.is_empty() {
        return check_network(&args);
    }
    let Some(path) = &args.config else {
        return ExitCode::from(EXIT_USAGE);
    };
    // Memory reclaim may wait for a volume's writes, and those for this process, whose allocations must then start no I/O. Threads inherit
    // the flag, so it is set before the first. It needs CAP_SYS_RESOURCE.
    let flusher: rustix::io::Result<()> = rustix::process::configure_io_flusher_behavior(true);
    let _log = LogQueue::start();
    let config = match Config::load(path, &args.overrides()) {
        Ok(config) => config,
        Err(error) => {
            to_stderr(&format!("cairn-engine: {error}"));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    if let Some(enrolled) = enrol(&args, &config) {
        return match enrolled {
            Ok(next) => {
                eprintln!("cairn-engine: {next}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("cairn-engine: {error:#}");
                ExitCode::FAILURE
            }
        };
    }
    if args.check {
        return check_config(&config, path);
    }
    let _traces = logs::start(&config.log);
    if let Err(error) = flusher {
        tracing::debug!(%error, "cannot become an I/O flusher");
    }
    match run(config, args.relay) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Handles `--check`.
fn check_config(config: &Config, path: &Path) -> ExitCode {
    for warning in check::warnings(config) {
        eprintln!("cairn-engine: warning: {warning}");
    }
    let problems = check::problems(config);
    for problem in &problems {
        eprintln!("cairn-engine: {problem}");
    }
    if !problems.is_empty() {
        return ExitCode::from(EXIT_USAGE);
    }
    eprintln!("cairn-engine: {} is valid", path.display());
    ExitCode::SUCCESS
}

/// Handles `--new-authority` and `--join`. `None` if neither was given.
fn enrol(args: &Args, config: &Config) -> Option<anyhow::Result<String>> {
    if let Some(cluster) = &args.new_authority {
        return Some(certificate::create_authority(config, cluster));
    }
    let token = args.join.as_ref()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Some(match runtime {
        Ok(runtime) => runtime.block_on(certificate::join(config, token)),
        Err(error) => Err(error.into()),
    })
}

fn run(config: Config, is_relay: bool) -> anyhow::Result<()> {
    if config.encryption.is_some()
        && let Some(warning) = limits::keep_out_of_swap()
    {
        tracing::warn!("{warning}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("cairn-control")
        .build()
        .map_err(daemon::DaemonError::Runtime)?;
    let disks = Arc::new(Reactors::new(config.nbd.move_leadership, config.full_wait));
    let result = runtime.block_on(async {
        tokio::spawn(daemon::outlive_hangups());
        if is_relay {
            return relay::run(&config, daemon::signalled()).await;
        }
        Ok(daemon::run(config, disks, daemon::signalled()).await?)
    });
    // The remaining tasks have nothing left to do, so waiting for them would only delay the exit.
    runtime.shutdown_background();
    result
}

fn check_network(args: &Args) -> ExitCode {
    let listen: Option<SocketAddr> = args.data_listen.as_ref().and_then(|text| text.parse().ok());
    match address_in(
        "data.network",
        &args.check_network,
        listen.map_or(Ipv6Addr::UNSPECIFIED.into(), |own| own.ip()),
    ) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cairn-engine: {error}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}
