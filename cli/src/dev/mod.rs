//! `cairn dev`: runs a development cluster in one directory.
//!
//! It lays out the directory, formats the disks, starts the engines, bootstraps the cluster and prints how to use it.
//! Then it supervises the engines until a signal stops it.

pub(crate) mod binary;
mod fleet;
mod layout;
mod pidfile;
mod ports;

use std::path::PathBuf;
use std::time::Duration;

use cairn_api::control;
use cairn_api::units::ByteSize;
use cairn_client::{Engines, bootstrap};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::fleet::{Exit, Fleet};
use self::layout::{EnginePlan, Layout};
use crate::args::{DevArgs, FormatArgs, GlobalArgs};
use crate::commands::volume::{request_volume, wait_until_ready};
use crate::context::{Context, node_at};
use crate::disk;
use crate::error::{CliError, Kind};
use crate::output::{Output, remark};
use crate::progress::{self, Waiting};
use crate::views::{DevEngineView, DevView};

/// The pause between two polls of an engine that is starting.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The default of `--volume-size`.
const VOLUME_SIZE_DEFAULT: ByteSize = ByteSize(1 << 30);

/// Runs the cluster until a signal ends it.
pub(crate) async fn run(global: &GlobalArgs, args: &DevArgs) -> Result<(), CliError> {
    let output = Output(global.output);
    let program = binary::find(args.engine_binary.as_deref())?;
    let mut layout = Layout::open(args)?;
    let _lock = layout.lock()?;
    for engine in layout.engines() {
        pidfile::refuse_if_running(engine)?;
    }
    ports::refuse_if_taken(layout.engines())?;
    let blank = blank_disks(&layout);
    if let Some(path) = blank.first() {
        disk::refuse_if_too_small(path, layout.disk_size())?;
    }
    disk::refuse_if_too_full(layout.dir(), &blank, layout.disk_size())?;
    layout.write()?;
    for path in blank {
        disk::format(&FormatArgs {
            path,
            size: Some(layout.disk_size()),
            regions: None,
            force: false,
            no_zero: false,
        })?;
    }

    let mut signals = Signals::listen()?;
    let mut fleet = Fleet::start(&program, layout.engines())?;
    let result = supervise(global, args, output, &layout, &mut fleet, &mut signals).await;
    fleet.stop(&mut signals).await;
    result
}

/// Bootstraps the cluster, and supervises its engines until a signal or a failure ends it.
async fn supervise(
    global: &GlobalArgs,
    args: &DevArgs,
    output: Output,
    layout: &Layout,
    fleet: &mut Fleet,
    signals: &mut Signals,
) -> Result<(), CliError> {
    tokio::select! {
        () = signals.any() => return Ok(()),
        exit = fleet.next_exit() => return Err(died_at_start(&exit)),
        up = bring_up(global, args, layout.engines()) => up?,
    }
    output.show_line(&view(args, layout, fleet))?;
    let _log = cairn_telemetry::LogQueue::start();
    loop {
        let restart_at = fleet.next_restart();
        tokio::select! {
            () = signals.any() => return Ok(()),
            exit = fleet.next_exit() => fleet.handle_exit(&exit, args.restart)?,
            () = fleet::until(restart_at) => fleet.restart_due(),
        }
    }
}

/// The disk files to format: all of them on the first run, none later. If an engine has run before and its disk file is
/// gone, no empty one is created: the engine reports the missing disk.
fn blank_disks(layout: &Layout) -> Vec<PathBuf> {
    let never_ran = |engine: &&EnginePlan| !engine.data_dir.join("node.toml").exists();
    let engines = layout.engines().iter().filter(never_ran);
    engines
        .map(|engine| engine.disk.clone())
        .filter(|path| disk::is_blank(path))
        .collect()
}

async fn bring_up(global: &GlobalArgs, args: &DevArgs, engines: &[EnginePlan]) -> Result<(), CliError> {
    let addresses: Vec<String> = engines.iter().map(|engine| engine.control.to_string()).collect();
    wait_until_answering(&progress::engines(addresses.clone(), global.timeout), engines).await?;
    bootstrap::found(&progress::engines(addresses.clone(), global.timeout), None).await?;
    if let Some(name) = &args.volume {
        let context = Context {
            claims_in: None,
            engines: progress::engines(addresses, global.timeout),
            output: Output(global.output),
        };
        let size = args.volume_size.unwrap_or(VOLUME_SIZE_DEFAULT);
        let replicas = args.replicas.unwrap_or(if engines.len() < 3 { 1 } else { 3 });
        let request = control::CreateVolumeRequest {
            name: name.clone(),
            size_bytes: size.0,
            replicas,
            ..control::CreateVolumeRequest::default()
        };
        let volume = request_volume(&context, &request).await?;
        wait_until_ready(&context, volume).await?;
    }
    Ok(())
}

async fn wait_until_answering(asked: &Engines, engines: &[EnginePlan]) -> Result<(), CliError> {
    let waiting = Waiting::start();
    for engine in engines {
        let address = engine.control.to_string();
        let mut problem = String::new();
        loop {
            waiting.say(format!("waiting for engine {}", engine.name));
            problem = match node_at(asked, &address, "no answer").await {
                // An engine must finish recovering its disk before it can join a cluster.
                Ok(node) if node.state() == control::NodeState::Recovering => "it is still reading its disk".to_owned(),
                Ok(_) => break,
                Err(_) if asked.is_over() && !problem.is_empty() => problem,
                Err(error) => error.what,
            };
            if asked.is_over() {
                return Err(CliError::new(
                    Kind::Unavailable,
                    format!(
                        "engine {} is not ready within {:?}: {problem}",
                        engine.name,
                        asked.timeout()
                    ),
                    format!("see {}, or wait longer with --timeout", engine.log.display()),
                ));
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
    Ok(())
}

fn died_at_start(exit: &Exit) -> CliError {
    let log = exit.log.display();
    let said = match exit.last_output.as_str() {
        "" => "its log is empty".to_owned(),
        words => format!("its last output was: {words}"),
    };
    CliError::failed(
        format!("engine {} ended while it started ({}); {said}", exit.name, exit.how),
        format!("see {log}"),
    )
}

fn view(args: &DevArgs, layout: &Layout, fleet: &Fleet) -> DevView {
    let engines = layout
        .engines()
        .iter()
        .enumerate()
        .map(|(index, engine)| DevEngineView {
            name: engine.name.clone(),
            pid: fleet.pid(index).unwrap_or_default(),
            control_address: engine.control.to_string(),
            metrics_address: engine.metrics.to_string(),
            nbd_address: engine.nbd.to_string(),
            nbd_socket: engine.nbd_socket.as_ref().map(|path| path.display().to_string()),
            log: engine.log.display().to_string(),
        });
    DevView {
        dir: layout.dir().display().to_string(),
        engines: engines.collect(),
        volume: args.volume.clone(),
    }
}

/// The signals that stop the cluster: SIGINT, SIGTERM and SIGHUP.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    fn listen() -> Result<Self, CliError> {
        let listen =
            |kind| signal(kind).map_err(|error| CliError::failed(format!("signals cannot be handled: {error}"), ""));
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for any of the signals, and reports it.
    async fn any(&mut self) {
        let name = tokio::select! {
            _ = self.interrupt.recv() => "interrupted",
            _ = self.terminate.recv() => "asked to end",
            _ = self.hangup.recv() => "the terminal is gone",
        };
        remark(&format!("{name}: stopping the engines"));
    }
}
