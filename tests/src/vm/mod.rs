//! A small virtual machine with Debian's kernel, for what this machine's kernel may lack: it boots in seconds without KVM.
//!
//! The host's 127.0.0.1 is [`HOST`] in the guest. Everything lives in memory, and is gone with the machine.

mod image;
mod migration;
pub mod writer;

pub use image::Kernel;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::{Running, ports, wait};

/// This machine, as the guest sees it.
pub const HOST: &str = "10.0.2.2";
/// The guest's port on which each connection is a shell.
const SHELL: u16 = 2000;
/// The environment variable with the guest's memory in MiB, for tests that are told to do more than usual.
const MEMORY_MIB: &str = "CAIRN_GUEST_MIB";
/// How long the guest may take to come up. It takes ten seconds when nothing else runs.
const START_LIMIT: Duration = Duration::from_secs(120);
/// How often a guest that dies while it boots is started again.
const REBOOTS_MAX: usize = 2;
/// How long a command may run.
const COMMAND_LIMIT: Duration = Duration::from_secs(120);

/// What is switched off is slow under emulation: `rep movsb` copies single bytes, a fifth level of page tables lengthens each TLB miss,
/// and a program at a random address is translated again each time that it starts.
const X86: [&str; 5] = [
    "qemu-system-x86_64",
    "-cpu",
    "max,erms=off,la57=off",
    "-append",
    "console=ttyS0 quiet panic=1 norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests",
];

/// What a guest has beyond the usual.
#[derive(Debug, Default)]
pub struct Extras<'a> {
    /// Kernel modules to load.
    pub modules: &'a [&'a str],
    /// A folder of unpacked Debian packages.
    pub packages: Option<&'a Path>,
    /// A folder whose content is copied to its root.
    pub files: Option<&'a Path>,
    /// Which of Debian's kernels it runs.
    pub kernel: Kernel,
    /// Its ports that are forwarded.
    pub ports: &'a [u16],
    /// Flags for QEMU, which override the usual ones.
    pub flags: &'a [&'a str],
}

/// The machine, while it runs.
#[derive(Debug)]
pub struct Machine {
    child: Running,
    console: PathBuf,
    /// Ports of the guest, and those of this machine that lead there.
    forwards: Vec<(u16, u16)>,
    command: Command,
    /// The port of QEMU's monitor.
    monitor: u16,
    image: image::Image,
}

impl Machine {
    /// Starts a machine that has these programs in its path, beside those of [`image`], and waits until it can be used. Its files are
    /// in `dir`.
    pub fn start(dir: &Path, kernel: Kernel, programs: &[&Path], guest_ports: &[u16]) -> Result<Self> {
        let image: image::Image = image::build(dir, programs, kernel, &Extras::default())?;
        Self::boot(dir, &image, &X86, guest_ports)
    }

    /// Starts a machine with these additions.
    pub fn start_with(dir: &Path, programs: &[&Path], extras: &Extras<'_>) -> Result<Self> {
        let image: image::Image = image::build(dir, programs, extras.kernel, extras)?;
        Self::boot(dir, &image, &[&X86, extras.flags].concat(), extras.ports)
    }

    /// Starts an arm64 machine from the folders `guest` and `kernel` in `dir`, with further flags for QEMU.
    pub fn start_arm64(dir: &Path, flags: &[&str], guest_ports: &[u16]) -> Result<Self> {
        let qemu: [&str; 7] = [
            "qemu-system-aarch64",
            "-machine",
            "virt",
            "-cpu",
            "cortex-a72",
            "-append",
            "console=ttyAMA0 quiet panic=1 norandmaps",
        ];
        Self::boot(dir, &image::of_unpacked(dir)?, &[&qemu, flags].concat(), guest_ports)
    }

    /// Starts QEMU: the program of `qemu`, with the usual flags and then its others.
    fn spawn(dir: &Path, image: &image::Image, qemu: &[&str], guest_ports: &[u16]) -> Result<Self> {
        let console = dir.join("console.log");
        let mut forwards = Vec::new();
        let mut network = "user,id=n".to_owned();
        for guest in std::iter::once(&SHELL).chain(guest_ports) {
            let host = ports::free()?;
            network.push_str(&format!(",hostfwd=tcp:127.0.0.1:{host}-:{guest}"));
            forwards.push((*guest, host));
        }
        let memory = std::env::var(MEMORY_MIB).unwrap_or_else(|_| "1024".to_owned());
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).args(qemu.first());
        command.args(["-accel", "tcg,thread=multi", "-smp", "2", "-m", &memory]);
        command.args(["-nographic", "-nodefaults", "-no-reboot"]);
        command.args(["-serial", &format!("file:{}", console.display())]);
        command.arg("-kernel").arg(&image.kernel);
        command.arg("-initrd").arg(&image.files);
        command.args(["-netdev", &network]);
        command.args(["-device", "virtio-net-pci,netdev=n,romfile="]);
        let monitor: u16 = ports::free()?;
        command.args(["-qmp", &format!("tcp:127.0.0.1:{monitor},server=on,wait=off")]);
        command.args(qemu.iter().skip(1));
        let log = File::create(dir.join("qemu.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(Self {
            child: Running(command.spawn().context("cannot run QEMU")?),
            console,
            forwards,
            command,
            monitor,
            image: image.clone(),
        })
    }

    fn boot(dir: &Path, image: &image::Image, qemu: &[&str], guest_ports: &[u16]) -> Result<Self> {
        let mut machine: Self = Self::spawn(dir, image, qemu, guest_ports)?;
        // A kernel that patches its own code on one emulated CPU now and then traps on the other, before anything of Cairn runs.
        for _ in 0..REBOOTS_MAX {
            if machine.comes_up()? {
                return Ok(machine);
            }
            eprintln!("the virtual machine has ended while booting: {}", machine.console());
            machine.child = Running(machine.command.spawn().context("cannot run QEMU")?);
        }
        ensure!(machine.comes_up()?, "QEMU has ended: {}", machine.console());
        Ok(machine)
    }

    /// Waits until the guest answers, or QEMU has ended.
    fn comes_up(&mut self) -> Result<bool> {
        wait::until("the virtual machine is up", START_LIMIT, || {
            match self.child.0.try_wait()? {
                Some(_) => Ok(false),
                None => self.run("true").map(|_| true),
            }
        })
    }

    /// This machine's port that leads to the guest's.
    pub fn port(&self, guest: u16) -> Result<u16> {
        let found = self.forwards.iter().find(|(port, _)| *port == guest);
        found
            .map(|(_, host)| *host)
            .with_context(|| format!("port {guest} is not forwarded"))
    }

    /// Runs shell commands in the guest, and returns what they print. What stays in the background must not keep its output.
    pub fn run(&self, script: &str) -> Result<String> {
        const MARK: &str = "exit code ";
        let mut stream = TcpStream::connect(("127.0.0.1", self.port(SHELL)?))?;
        stream.set_read_timeout(Some(COMMAND_LIMIT))?;
        write!(stream, "{{ {script}\n}} 2>&1; echo \"{MARK}$?\"; exit\n")?;
        let mut output = String::new();
        let read = stream.read_to_string(&mut output);
        // It may have ended already.
        let _ = stream.shutdown(Shutdown::Both);
        read.with_context(|| format!("`{script}` in the guest does not end: {output}"))?;
        match output.rsplit_once(MARK) {
            Some((output, "0\n")) => Ok(output.to_owned()),
            Some((output, code)) => bail!("`{script}` in the guest exited with {}\n{output}", code.trim()),
            None => bail!("`{script}` in the guest was cut off: {output}"),
        }
    }

    /// Starts a program in the guest, with its output in `/tmp/NAME.log` and its id in `/tmp/NAME.pid`.
    pub fn background(&self, name: &str, command: &str) -> Result<()> {
        let script: String = format!("setsid {command} >>/tmp/{name}.log 2>&1 </dev/null & echo $! >/tmp/{name}.pid");
        self.run(&script).map(drop)
    }

    /// The end of what the guest's kernel has said.
    pub fn console(&self) -> String {
        let text = fs::read(&self.console).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}
