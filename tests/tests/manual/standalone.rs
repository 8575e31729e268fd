//! The life of a cluster of three machines without Kubernetes: installation, a rollback, a rolling upgrade, and wiping the disks.
//!
//! The machines have no systemd, so the unit's `ExecStart` stands in for `systemctl`. The package has its own test.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::manual::example;
use cairn_tests::manual::{STANDALONE, Section, UNINSTALL, UPGRADE};
use cairn_tests::net::Fabric;
use cairn_tests::{stalls, wait};

use crate::machine::{Daemon, Machine, TIMEOUT};

const UNIT: &str = include_str!("../../../xtask/release/src/deb/engine.service");
const PACKAGED: &str = include_str!("../../../xtask/release/src/deb/engine.toml");
const EXPORT: &str = "'nbd+unix:///data?socket=/run/cairn/nbd.sock'";

struct Node {
    machine: Machine,
    address: String,
    engine: Option<Daemon>,
    /// A loop device, which the kernel detaches when it is no longer open.
    disk: String,
    _open_disk: File,
}

/// The packaged configuration with the page's lines in place of its own, and the page's new tables at the end.
fn edited(changes: &str) -> String {
    let mut lines: Vec<&str> = PACKAGED.lines().collect();
    let mut at: usize = 0;
    for change in changes.lines().filter(|line| !line.is_empty()) {
        let has_same_key = |line: &&str| line.split(' ').next() == change.split(' ').next();
        at += lines[at..].iter().take_while(|line| !has_same_key(line)).count();
        match lines.get_mut(at) {
            Some(line) => *line = change,
            None => lines.push(change),
        }
    }
    lines.join("\n")
}

impl Node {
    fn configure(mut machine: Machine, address: String) -> Result<Self> {
        let disk: String = machine
            .run("truncate -s 256M disk; losetup --find --show disk")?
            .trim()
            .to_owned();
        let open_disk: File = File::open(&disk)?;
        machine.run(&format!("losetup --detach {disk}"))?;
        STANDALONE.follow("1. Configure each machine", |page| {
            page.replace("10.0.0.1", &address)?;
            page.replace("/dev/disk/by-id/nvme-EXAMPLE", &disk)?;
            fs::write(machine.home.join("etc/cairn/engine.toml"), edited(&page.file()?))?;
            machine.run(&page.command("disk format")?)?;
            page.command("export").map(|line| machine.assign(&line))
        })?;
        Ok(Self {
            machine,
            address,
            engine: None,
            disk,
            _open_disk: open_disk,
        })
    }

    fn restart(&mut self) -> Result<()> {
        let line: &str = UNIT
            .lines()
            .find_map(|line| line.strip_prefix("ExecStart=/usr/bin/"))
            .context("the unit starts nothing")?;
        self.engine = None;
        self.engine = Some(self.machine.start(line)?);
        wait::until("the engine runs", TIMEOUT, || {
            self.machine.run("curl -sSf 127.0.0.1:7402/healthz")
        })
        .map(drop)
    }

    /// The three commands that get a certificate and start the engine.
    fn enable(&mut self, page: &mut Section) -> Result<()> {
        self.machine.run(&page.command("cairn-engine")?)?;
        self.machine.run(&page.command("--check")?)?;
        page.skip(
            "systemctl enable --now cairn-engine",
            "the test starts the unit's program without systemd",
        )?;
        self.restart()
    }

    fn wipe(&mut self) -> Result<()> {
        self.engine = None;
        let format: String = format!("cairn disk format {}", self.disk);
        UNINSTALL.follow("Wipe the disks", |page| {
            page.replace("/dev/disk/by-id/DEVICE", &self.disk)?;
            self.machine.assign(&page.command("DISK=")?);
            page.run_rest(|line| {
                stalls::refused("--force", || self.machine.shell(&format))?;
                self.machine.run(line)
            })
        })?;
        self.machine.run(&format).map(drop)
    }
}

/// Runs a command that prints a join token, and returns the token.
fn create_token(machine: &Machine, line: &str) -> Result<String> {
    let printed: String = machine.run(line)?;
    let longest: Option<&str> = printed.split_whitespace().max_by_key(|word| word.len());
    Ok(longest.context("no token")?.to_owned())
}

/// Leaves the administrator logged in on `desk`.
fn install(nodes: &mut [Node], desk: &Machine) -> Result<()> {
    let addresses: String = Vec::from_iter(nodes.iter().map(|node| node.address.as_str())).join(",");
    let (first, others): (&mut Node, &mut [Node]) = nodes.split_first_mut().context("no nodes")?;
    let (tokens, own): (Vec<String>, String) = STANDALONE.follow("2. Start the first engine", |page| {
        first.enable(page)?;
        let token = |line: &str| create_token(&first.machine, line);
        let line: String = page.command("engine/node-b")?;
        let tokens: Result<Vec<String>> = others
            .iter()
            .map(|node| token(&line.replace("node-b", node.machine.name)))
            .collect();
        page.replace("YOU", "admin")?;
        Ok((tokens?, token(&page.command("administrator/")?)?))
    })?;
    for (node, token) in others.iter_mut().zip(&tokens) {
        STANDALONE.follow("3. Start the other engines", |page| {
            page.replace("TOKEN", token)?;
            node.enable(page)
        })?;
    }
    STANDALONE.follow("4. Initialise the cluster", |page| {
        page.replace("TOKEN", &own)?;
        page.replace("10.0.0.1,10.0.0.2,10.0.0.3", &addresses)?;
        page.run_rest(|line| desk.run(line)).map(drop)
    })
}

/// Follows the steps of a rollback. The engine restarts with the same build.
fn roll_back(node: &mut Node, desk: &Machine) -> Result<()> {
    example::follow("operations/upgrade.md", |page| {
        page.run_through("node drain", desk)?;
        node.restart()?;
        page.run_section("Roll back one machine without Kubernetes", desk)
    })
}

fn access_control(desk: &Machine, mut laptop: Machine) -> Result<()> {
    // A page does not hand its outputs to the test, so the viewer gets a second token.
    let token: String = create_token(desk, "cairn authority token viewer/bob")?;
    laptop.assign(&format!("TOKEN='{token}'"));
    example::follow("operations/access-control.md", |page| {
        page.run_through("authority token", desk)?;
        page.run_rest(&laptop)
    })
}

#[test]
fn three_machines_are_installed_upgraded_and_wiped() -> Result<()> {
    let (dir, fabric): (PathBuf, Fabric) = (scratch_dir("standalone")?, Fabric::new(4)?);
    let desk: Machine = Machine::new("desk", &dir, fabric.namespace(3))?;
    let mut nodes: Vec<Node> = Vec::new();
    for (index, name) in ["node-a", "node-b", "node-c"].into_iter().enumerate() {
        let machine: Machine = Machine::new(name, &dir, fabric.namespace(index))?;
        nodes.push(Node::configure(machine, fabric.address(index).to_string())?);
    }
    install(&mut nodes, &desk)?;
    example::follow("standalone/install.md", |page| {
        page.run_section("5. Check the cluster", &desk)
    })?;
    desk.run("cairn volume create data --size 4MiB")?;
    nodes[0]
        .machine
        .run(&format!("head -c 4M /dev/urandom >written; nbdcopy written {EXPORT}"))?;
    access_control(&desk, Machine::new("laptop", &dir, fabric.namespace(3))?)?;
    roll_back(&mut nodes[1], &desk)?;
    for node in &mut nodes {
        UPGRADE.follow("Upgrade without Kubernetes", |page| {
            page.replace("NODE", node.machine.name)?;
            desk.run(&page.command("drain")?)?;
            page.skip(
                "apt install ./cairn_*.deb",
                "the package's test runs it; this one restarts the engine",
            )?;
            node.restart()?;
            page.run_rest(|line| desk.run(line))
        })?;
    }
    nodes[0]
        .machine
        .run(&format!("nbdcopy {EXPORT} read; cmp written read"))?;
    nodes.iter_mut().try_for_each(Node::wipe)?;
    Ok(fs::remove_dir_all(dir)?)
}
