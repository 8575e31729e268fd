//! `kubectl cairn dashboard`: runs the dashboard in an engine's pod for as long as this process keeps its stdin open,
//! and forwards its port with kubectl.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::thread;

use super::pod::Pod;
use crate::args::{DashboardArgs, GlobalArgs};
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::cannot_run;
use crate::output::Output;
use crate::views::DashboardView;

/// A child process that is killed when this value is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Result<(Self, Lines<BufReader<ChildStdout>>), CliError> {
        let mut child: Child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| cannot_run(&error))?;
        let output: ChildStdout = child
            .stdout
            .take()
            .ok_or_else(|| CliError::failed("kubectl has no output", ""))?;
        Ok((Self(child), BufReader::new(output).lines()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Errors are ignored, since the process may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(super) fn forward(pod: &Pod, global: &GlobalArgs, args: &DashboardArgs) -> Result<ExitStatus, CliError> {
    if args.no_sign_in {
        let what: &str = "--no-sign-in would let in every process of an engine's node";
        return Err(CliError::new(
            Kind::Usage,
            what,
            "leave it out, or set the chart's dashboard.enabled",
        ));
    }
    let mut command: Command = pod.cairn(true);
    command
        .args(["dashboard", "--forwarded", "--output=json"])
        .args(args.read_only.then_some("--read-only"));
    command.args(global.on_behalf_of.iter().map(|user| format!("--on-behalf-of={user}")));
    let name: Option<&str> = args.name.as_deref().or(pod.kubectl.context());
    command.args(name.filter(|_| takes_name(pod)).map(|name| format!("--name={name}")));
    let (mut server, links) = Running::start(&mut command)?;
    #[cfg(unix)]
    pass_on_termination(server.0.id());
    let mut forwarded: Option<(Running, u16)> = None;
    for link in links
        .map_while(Result::ok)
        .filter_map(|line| serde_json::from_str::<DashboardView>(&line).ok())
    {
        let (_, port) = match &forwarded {
            Some(forwarded) => forwarded,
            None => forwarded.insert(forward_port(pod, args.port, link.port)?),
        };
        Output(global.output).show_line(&DashboardView { port: *port, ..link })?;
    }
    server.0.wait().map_err(|error| cannot_run(&error))
}

/// Whether `cairn dashboard` in the pod has `--name`, which release 0.1.0 lacks.
fn takes_name(pod: &Pod) -> bool {
    let help = pod.cairn(false).args(["dashboard", "--help"]).output();
    help.is_ok_and(|help| crate::compat::knows_flag(&String::from_utf8_lossy(&help.stdout), "--name <"))
}

/// Kills the `server` process on SIGTERM. Ctrl-C reaches every kubectl child, but `kill` only this process, which would
/// leave the port forwarded. Once the server's output ends, `forward` returns and stops the forwarding.
#[cfg(unix)]
fn pass_on_termination(server: u32) {
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use tokio::signal::unix::{SignalKind, signal};

    thread::spawn(move || -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async { std::io::Result::Ok(signal(SignalKind::terminate())?.recv().await) })?;
        Ok(kill(Pid::from_raw(server.cast_signed()), Signal::SIGKILL)?)
    });
}

/// Starts `kubectl port-forward`, and returns it with the local port.
fn forward_port(pod: &Pod, wanted: Option<u16>, remote: u16) -> Result<(Running, u16), CliError> {
    let ports: String = format!("{}:{remote}", wanted.map(|port| port.to_string()).unwrap_or_default());
    let (running, mut said) =
        Running::start(
            &mut pod
                .kubectl
                .command(&["port-forward", "--address=127.0.0.1", &pod.name, &ports]),
        )?;
    // kubectl's first line is like "Forwarding from 127.0.0.1:40000 -> 7480".
    let port: Option<u16> = said
        .next()
        .and_then(|line| line.ok()?.split_once(':')?.1.split(' ').next()?.parse().ok());
    // kubectl prints a line for each connection, so its output must be drained.
    thread::spawn(move || said.map_while(Result::ok).count());
    Ok((
        running,
        port.ok_or_else(|| CliError::failed("kubectl forwards no port", "name another --port"))?,
    ))
}
