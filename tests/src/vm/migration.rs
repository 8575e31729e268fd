//! Live migration of a guest to another QEMU process.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use super::{COMMAND_LIMIT, Machine, START_LIMIT, X86};
use crate::{ports, wait};

impl Machine {
    /// Moves the guest to a new process with these flags and its logs in `dir`. This one stays, paused, with its disks open.
    pub fn migrate(&self, dir: &Path, flags: &[&str]) -> Result<Self> {
        let uri: String = format!("tcp:127.0.0.1:{}", ports::free()?);
        let target: Self = Self::spawn(dir, &self.image, &[&X86, flags, &["-incoming", "defer"]].concat(), &[])?;
        wait::until("QEMU waits for the guest", START_LIMIT, || {
            target.ask("migrate-incoming", &json!({"uri": uri}))
        })?;
        self.ask("migrate-set-parameters", &json!({"max-bandwidth": 1_u64 << 32}))?;
        self.ask("migrate", &json!({"uri": uri}))?;
        wait::until("the guest runs in the new process", START_LIMIT, || {
            let status: Value = target.ask("query-status", &json!({}))?;
            ensure!(status["running"] == true, "{status}");
            Ok(())
        })?;
        Ok(target)
    }

    /// A command of the QEMU Machine Protocol.
    fn ask(&self, command: &str, arguments: &Value) -> Result<Value> {
        let mut stream: TcpStream = TcpStream::connect(("127.0.0.1", self.monitor))?;
        stream.set_read_timeout(Some(COMMAND_LIMIT))?;
        let request: Value = json!({"execute": command, "arguments": arguments, "id": 1});
        stream.write_all(format!("{}{request}", json!({"execute": "qmp_capabilities"})).as_bytes())?;
        for line in BufReader::new(stream).lines() {
            let mut reply: Value = serde_json::from_str(&line?)?;
            if reply["id"] == 1 {
                ensure!(reply["error"].is_null(), "{command}: {reply}");
                return Ok(reply["return"].take());
            }
        }
        bail!("QEMU did not answer {command}")
    }
}
