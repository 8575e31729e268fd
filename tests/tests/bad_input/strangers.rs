//! mTLS and RBAC: a client without a certificate of the cluster is refused, and others are limited to their role.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::config::Credentials;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Tool, procfs};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);
/// What thousands of strangers may take of three engines' memory.
const STRANGERS_BYTES_MAX: u64 = 128 << 20;

/// A cluster, and everybody who has a certificate.
struct Guarded {
    cluster: Cluster,
    dir: PathBuf,
}

impl Guarded {
    /// Three engines that ask everybody, and an administrator who has made them one cluster.
    fn start() -> Result<Self> {
        let options = ClusterOptions::default().with_disks(256 << 20);
        let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
        let dir = cluster.dir().to_owned();
        for index in 0..cluster.engines.len() {
            cluster.format(index, options.disk_bytes)?;
            cluster.engines[index].config.credentials = Some(Credentials {
                folder: dir.join("tls").join(index.to_string()),
                required: true,
            });
        }
        let mut guarded = Self { cluster, dir };
        guarded.authority("authority", "prod")?;
        guarded.name_engines("authority")?;
        guarded.cluster.start_engines()?;
        guarded.log_in("administrator/alice", "authority")?.ok("login")?;
        guarded
            .ask(
                "administrator/alice",
                &["cluster", "init", "--engine", &guarded.addresses()],
            )?
            .ok("init")?;
        guarded.cluster.wait_ready()?;
        Ok(guarded)
    }

    fn addresses(&self) -> String {
        let addresses: Vec<String> = self
            .cluster
            .engines
            .iter()
            .map(|engine| engine.control_address())
            .collect();
        addresses.join(",")
    }

    /// What all engines have in memory, in bytes.
    fn memory(&self) -> Result<u64> {
        let engines = self.cluster.engines.iter();
        engines.map(|engine| procfs::resident_bytes(engine.pid()?)).sum()
    }

    fn cairn(&self) -> Tool {
        Tool::new(&self.cluster.binaries().cli).timeout(LIMIT)
    }

    fn authority(&self, name: &str, cluster: &str) -> Result<()> {
        self.cluster.make_authority(&self.dir.join(name), cluster)
    }

    fn issue(&self, who: &str, authority: &str, output: &Path) -> Result<()> {
        self.cluster.issue(who, &self.dir.join(authority), output)
    }

    /// Gives every engine a new certificate. They run on.
    fn name_engines(&self, authority: &str) -> Result<()> {
        for engine in &self.cluster.engines {
            let credentials = engine.config.credentials.as_ref().context("no folder")?;
            self.issue(
                &format!("engine/{}", engine.config.name),
                authority,
                &credentials.folder,
            )?;
        }
        Ok(())
    }

    /// Each has a file of contexts of his own.
    fn config(&self, who: &str) -> PathBuf {
        self.dir.join("users").join(who.replace('/', "-")).join("config.toml")
    }

    fn log_in(&self, who: &str, authority: &str) -> Result<Told> {
        let folder = self.dir.join("issued").join(who.replace('/', "-"));
        self.issue(who, authority, &folder)?;
        fs::create_dir_all(self.config(who).parent().context("no folder")?)?;
        let (folder, addresses) = (folder.display().to_string(), self.addresses());
        self.ask(who, &["login", "prod", "--engine", &addresses, "--identity", &folder])
    }

    fn ask(&self, who: &str, args: &[&str]) -> Result<Told> {
        let tool = self.cairn().env("CAIRN_CONFIG", self.config(who)).args(args);
        tool.run().map(Told)
    }
}

/// What the command said.
struct Told(Ran);

impl Told {
    fn ok(self, what: &str) -> Result<Ran> {
        ensure!(self.0.code == Some(0), "{what}: {}", self.0.text());
        Ok(self.0)
    }

    fn refused(self, words: &str) -> Result<()> {
        let text = self.0.text();
        ensure!(self.0.code != Some(0), "this was allowed: {}", self.0.line);
        ensure!(text.contains(words), "'{words}' is not in: {text}");
        Ok(())
    }
}

#[test]
fn the_user_of_an_engines_socket_reaches_the_devices_of_other_nodes() -> Result<()> {
    let guarded = Guarded::start()?;
    let socket: PathBuf = guarded.cluster.engines[0]
        .config
        .control_socket()
        .context("no socket")?;
    let ask = |words: &str| {
        let line: String = format!("{words} --engine unix:{}", socket.display());
        guarded.ask("nobody", &Vec::from_iter(line.split(' ')))?.ok(words)
    };
    let place: String = format!("b:{}", guarded.dir.display());
    ask("disk devices b")?;
    ask(&format!("disk add {place} --size 100MiB --reserve 0% --pool first"))?;
    ask(&format!("disk move {place}/cairn.disk --pool second"))?;
    let listed: Value = ask("disk list -o json")?.json()?;
    let mut disks = listed["disks"].as_array().into_iter().flatten();
    ensure!(
        disks.any(|disk| disk["node"] == "b" && disk["pool"] == "second"),
        "{listed}"
    );
    Ok(())
}

#[test]
fn everybody_is_asked_and_gets_as_far_as_his_role_goes() -> Result<()> {
    let guarded = Guarded::start()?;
    let admin = "administrator/alice";
    let create = ["volume", "create", "data", "--size", "16MiB"];
    guarded.ask(admin, &create)?.ok("create")?;

    let addresses = guarded.addresses();
    let list = ["volume", "list", "--engine", &addresses];
    guarded.ask("nobody", &list)?.refused("asks for a certificate")?;
    guarded.authority("elsewhere", "prod")?;
    guarded
        .log_in("administrator/mallory", "elsewhere")?
        .refused("certificate")?;

    guarded.log_in("viewer/bob", "authority")?.ok("login of a viewer")?;
    let listed = guarded.ask("viewer/bob", &["volume", "list"])?.ok("list")?;
    ensure!(listed.stdout.contains("data"), "{}", listed.stdout);
    let delete = ["volume", "delete", "data"];
    guarded
        .ask("viewer/bob", &delete)?
        .refused("may not call DeleteVolume")?;

    guarded.log_in("csi-node/b", "authority")?.ok("login of a node")?;
    let attach_as = |client: &str| guarded.ask("csi-node/b", &["volume", "attach", "data", "--client", client]);
    attach_as("a")?.refused("for its own node only")?;
    attach_as("b")?.ok("attach")?;

    let logs = guarded.cluster.engines.iter();
    let written: String = logs
        .map(|engine| fs::read_to_string(engine.config.data_dir.join("audit.log")).unwrap_or_default())
        .collect();
    for words in [
        "\"identity\":\"prod/administrator/alice\"",
        "PermissionDenied: prod/viewer/bob",
    ] {
        ensure!(written.contains(words), "{words} is not in the audit logs:\n{written}");
    }
    Ok(())
}

#[test]
fn certificates_and_their_authority_change_while_everything_goes_on() -> Result<()> {
    let guarded = Guarded::start()?;
    let admin = "administrator/alice";
    guarded
        .ask(admin, &["volume", "create", "data", "--size", "16MiB"])?
        .ok("create")?;
    let mut client = Client::connect(&guarded.cluster.engines[0].nbd_tcp(), "data")?;
    let mut longest = Duration::ZERO;
    let mut number = 0;
    let mut work = |what: &str, seconds: u64| -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(seconds) {
            let write = Instant::now();
            let (place, data) = ((number % 4096) * 4096, [(number % 251) as u8; 4096]);
            client.write(place, &data)?;
            longest = longest.max(write.elapsed());
            ensure!(client.read(place, 4096)? == data, "write {number} is not there");
            if number % 50 == 0 {
                let name = format!("v{number}");
                let ask = |args: &[&str]| guarded.ask(admin, args)?.ok(what).map(|_| ());
                ask(&["volume", "create", &name, "--size", "1MiB"])?;
                ask(&["volume", "delete", &name])?;
            }
            number += 1;
        }
        Ok(())
    };
    guarded.name_engines("authority")?;
    work("with new certificates", 3)?;

    // Another authority: first everybody trusts both, then everybody is named by the new one, then the old one is forgotten.
    guarded.authority("next", "prod")?;
    let (old, new) = (guarded.dir.join("authority"), guarded.dir.join("next"));
    let (old, new) = (
        fs::read_to_string(old.join("authority.pem"))?,
        fs::read_to_string(new.join("authority.pem"))?,
    );
    let trust = |text: &str| -> Result<()> {
        let engines = guarded.cluster.engines.iter();
        let credentials = engines.filter_map(|engine| engine.config.credentials.as_ref());
        let mut folders: Vec<PathBuf> = credentials.map(|credentials| credentials.folder.clone()).collect();
        folders.push(guarded.config(admin).with_file_name("prod"));
        for folder in folders {
            let next = folder.join("authority.next");
            fs::write(&next, text)?;
            fs::rename(&next, folder.join("authority.pem"))?;
        }
        Ok(())
    };
    trust(&format!("{old}{new}"))?;
    work("while both are trusted", 3)?;
    guarded.name_engines("next")?;
    trust(&format!("{new}{old}"))?;
    work("with engines named by the new one", 3)?;
    let folder = guarded.config(admin).with_file_name("prod");
    guarded.issue(admin, "next", &folder)?;
    trust(&new)?;
    work("with the new one only", 3)?;
    println!("longest write while all certificates changed: {longest:?}, of {number}");
    Ok(())
}

#[test]
fn who_is_silent_keeps_nobody_out() -> Result<()> {
    let guarded = Guarded::start()?;
    let admin = "administrator/alice";
    guarded
        .ask(admin, &["volume", "create", "data", "--size", "16MiB"])?
        .ok("create")?;
    let mut client = Client::connect(&guarded.cluster.engines[0].nbd_tcp(), "data")?;
    let mut longest = |writes: u64| -> Result<Duration> {
        let mut longest = Duration::ZERO;
        for number in 0..writes {
            let begun = Instant::now();
            client.write((number % 4096) * 4096, &[1; 4096])?;
            longest = longest.max(begun.elapsed());
        }
        Ok(longest)
    };
    let alone = longest(2000)?;
    let before = guarded.memory()?;
    let mut silent = Vec::new();
    for engine in &guarded.cluster.engines {
        for port in [engine.config.control, engine.config.data] {
            for _ in 0..1100 {
                silent.push(TcpStream::connect(("127.0.0.1", port))?);
            }
            // Others talk, and say nothing that counts: the beginning of a handshake as long as one can be, and what follows no protocol.
            for begin in [
                &[22, 3, 1, 64, 0, 1, 0, 63, 252][..],
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
                b"CAIR",
            ] {
                for _ in 0..50 {
                    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
                    stream.set_nonblocking(true)?;
                    // Who is not listened to any more cannot be written to.
                    let _ = stream.write(begin).and_then(|_| stream.write(&[0; 1 << 20]));
                    silent.push(stream);
                }
            }
        }
    }
    guarded
        .ask(admin, &["volume", "create", "more", "--size", "16MiB"])?
        .ok("create")?;
    let crowded = longest(2000)?;
    let grown = guarded.memory()?.saturating_sub(before);
    println!(
        "longest of 2000 writes: {alone:?} alone, {crowded:?} among {} strangers; the engines grew by {grown} bytes",
        silent.len()
    );
    ensure!(
        grown < STRANGERS_BYTES_MAX,
        "strangers take {grown} bytes of the engines' memory"
    );
    drop(silent);
    Ok(())
}
