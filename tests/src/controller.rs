//! The CSI driver's controller, as a process beside a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::binaries::Binaries;
use crate::command::Running;
use crate::engine::Engine;
use crate::{ports, wait};

/// It ends with this.
#[derive(Debug)]
pub struct Controller {
    _process: Running,
    socket: PathBuf,
}

impl Controller {
    /// One that asks this engine, with its socket and its log in `dir`, with these variables in its environment.
    pub fn start(binaries: &Binaries, engine: &Engine, dir: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        let socket = dir.join("controller.sock");
        let mut command = Command::new(&binaries.csi);
        command.arg("controller").arg("--endpoint").arg(&socket);
        command.args(["--engine", &engine.control_address()]);
        command.args(["--health", &format!("127.0.0.1:{}", ports::free()?)]);
        command.envs(variables.iter().copied());
        let log = File::create(dir.join("controller.log"))?;
        let process = command.stdin(Stdio::null()).stderr(log).spawn();
        let started = Self {
            _process: Running(process.context("cannot run cairn-csi")?),
            socket,
        };
        wait::until("the controller listens", Duration::from_secs(60), || {
            std::os::unix::net::UnixStream::connect(&started.socket)
                .map(|_| ())
                .context("no socket")
        })?;
        Ok(started)
    }

    /// Where it listens.
    pub fn socket(&self) -> &Path {
        &self.socket
    }
}
