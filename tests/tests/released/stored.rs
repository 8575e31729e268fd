//! Clusters that earlier releases stored, each opened by `cairn dev` in a network of its own: it stays at the ports that it was made with.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cairn_tests::binaries::Binaries;
use cairn_tests::cluster::scratch_dir;
use cairn_tests::command::system;
use cairn_tests::fio::{Job, Target};
use cairn_tests::metrics::Page;
use cairn_tests::net::Namespace;
use cairn_tests::{Tool, image, stalls, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Where the archives say that they lie.
const MADE_IN: &str = "/tmp/cairn-compat/c";
/// The control API and the NBD port of the first engine.
const CONTROL: &str = "127.0.0.1:27400";
const NBD: &str = "127.0.0.1:27403";
/// The names of its engines.
const ENGINES: [&str; 3] = ["a", "b", "c"];
/// More commands than the log of a small catalogue may have.
const COMMANDS: u32 = 260;
/// How long the cluster may take to serve.
const TIMEOUT: Duration = Duration::from_secs(60);

/// `cairn dev`, ended with its engines when the test is over.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        if let Ok(pid) = i32::try_from(self.0.id()) {
            // It ends its engines first. It may have exited already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        let _ = self.0.wait();
    }
}

#[test]
fn a_cluster_that_was_killed_opens_whole() -> Result<()> {
    open_all("killed.tar.xz")
}

#[test]
fn a_cluster_that_was_stopped_opens_whole() -> Result<()> {
    open_all("stopped.tar.xz")
}

fn open_all(archive: &str) -> Result<()> {
    for release in super::releases()? {
        let archive = release.join(archive);
        // A thread that has entered a network does not leave it again.
        let opened = thread::spawn(move || open(&release, &archive));
        opened.join().map_err(|_| anyhow!("the test panicked"))??;
    }
    Ok(())
}

/// With so little memory the maps count as large, so the first checkpoint converts each disk.
#[test]
fn full_disks_are_converted_while_they_serve_and_survive_kills() -> Result<()> {
    thread::spawn(convert_full)
        .join()
        .map_err(|_| anyhow!("the test panicked"))?
}

fn convert_full() -> Result<()> {
    let release: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/551ba86");
    let (archive, binaries): (PathBuf, Binaries) = (release.join("full.tar.xz"), Binaries::for_tests()?);
    let (dir, _network): (PathBuf, Namespace) = unpack(&archive, "map_memory = \"256KiB\"\n")?;
    let fio = |rw: &str, mib: Range<u64>, pattern: &str| {
        Job::new(Target::Nbd(format!("nbd://{NBD}/aged")), rw, "4k", 32)
            .with(&format!("offset={}M", mib.start))
            .with(&format!("size={}M", mib.end - mib.start))
            .with("verify=pattern")
            .with(&format!("verify_pattern={pattern}"))
            .with(&format!("do_verify={}", u8::from(rw == "read")))
            .dir(&dir)
            .run()
    };
    let versions = || {
        ENGINES
            .iter()
            .map(|engine| table_version(&dir.join("c").join(engine).join("disk.img")))
    };
    for version in versions() {
        ensure!(version? < 3, "a stored disk has a directory already");
    }
    let (stored, rewritten): (&str, &str) = ("%o", "0x5a%o");
    for mib in [0..1, 1..16] {
        serve(&binaries, &dir, &archive, || {
            check(&release, &binaries, &dir)?;
            fio("randwrite", mib, rewritten)?;
            ENGINES.iter().try_for_each(|engine| {
                let pid: String = fs::read_to_string(dir.join("c").join(engine).join("engine.pid"))?;
                Ok(kill(Pid::from_raw(pid.trim().parse()?), Signal::SIGKILL)?)
            })
        })?;
    }
    serve(&binaries, &dir, &archive, || {
        check(&release, &binaries, &dir)?;
        fio("read", 0..16, rewritten)?;
        ensure!(fio("read", 0..1, stored).is_err(), "fio does not verify");
        fio("read", 16..96, stored).map(drop)
    })?;
    for version in versions() {
        ensure!(version? == 3, "a disk was not converted");
    }
    Ok(fs::remove_dir_all(&dir)?)
}

/// The version of a disk's newest checkpoint table, which must be one chunk.
fn table_version(path: &Path) -> Result<u64> {
    let disk: File = File::open(path)?;
    let number = |offset: u64, length: usize| -> Result<u64> {
        let mut bytes: [u8; 8] = [0; 8];
        disk.read_exact_at(&mut bytes[..length], offset)?;
        Ok(u64::from_le_bytes(bytes))
    };
    let ([first, second], generation, table_block, chunks, chunk_body): ([u64; 2], u64, u64, u64, u64) =
        ([64 << 10, 128 << 10], 32, 76, 88, 80);
    let is_first_newer: bool = number(first + generation, 8)? > number(second + generation, 8)?;
    let anchor: u64 = if is_first_newer { first } else { second };
    ensure!(number(anchor + chunks, 4)? == 1, "the table is not one chunk");
    number(number(anchor + table_block, 8)? * 4096 + chunk_body, 2)
}

/// Unpacks a cluster with further settings for its disks, and moves this thread into a network for it.
fn unpack(archive: &Path, disk_settings: &str) -> Result<(PathBuf, Namespace)> {
    let dir = scratch_dir("released")?;
    Tool::new("tar").arg("-xJf").arg(archive).arg("-C").arg(&dir).ok()?;
    let cluster = dir.join("c");
    for engine in ENGINES {
        let config = cluster.join(engine).join("engine.toml");
        let text = fs::read_to_string(&config)?.replace("[[disk]]\n", &format!("[[disk]]\n{disk_settings}"));
        fs::write(&config, text.replace(MADE_IN, &cluster.display().to_string()))?;
    }
    let network = Namespace::new()?;
    network.enter()?;
    Tool::new(system("ip")).args(["link", "set", "lo", "up"]).ok()?;
    Ok((dir, network))
}

fn open(release: &Path, archive: &Path) -> Result<()> {
    let binaries: Binaries = Binaries::for_tests()?;
    let (dir, _network): (PathBuf, Namespace) = unpack(archive, "")?;
    // How a cluster ended makes no difference to a cut, which takes a while.
    if archive.ends_with("killed.tar.xz") {
        serve(&binaries, &dir, archive, || {
            check(release, &binaries, &dir)?;
            cut(&binaries, &dir)
        })?;
        // All that the release had written of the catalogue is gone now, but for the state in the log.
        for engine in ENGINES {
            fs::remove_dir_all(dir.join("c").join(engine).join("data/catalogue"))?;
        }
    }
    serve(&binaries, &dir, archive, || {
        check(release, &binaries, &dir)?;
        go_on(&binaries)
    })?;
    Ok(fs::remove_dir_all(&dir)?)
}

/// Runs the cluster while `work` is done.
fn serve(binaries: &Binaries, dir: &Path, archive: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let log = File::create(dir.join("dev.log"))?;
    let dev = Command::new(&binaries.cli)
        .args(["dev", "--dir"])
        .arg(dir.join("c"))
        .arg("--engine-binary")
        .arg(&binaries.engine)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    let dev = Dev(dev);
    work().with_context(|| {
        let said = fs::read_to_string(dir.join("dev.log")).unwrap_or_default();
        format!("{} in {}; `cairn dev` said:\n{said}", archive.display(), dir.display())
    })?;
    drop(dev);
    Ok(())
}

/// All that was stored is there.
fn check(release: &Path, binaries: &Binaries, dir: &Path) -> Result<()> {
    let cairn = |args: &[&str]| Tool::new(&binaries.cli).args(["--engine", CONTROL]).args(args).ok();
    wait::until("the cluster serves, with all volumes healthy", TIMEOUT, || {
        let volumes = cairn(&["volume", "list", "-o", "json"])?.json()?;
        let volumes = volumes["volumes"].as_array().context("no volumes")?;
        ensure!(!volumes.is_empty(), "there is no volume");
        let ill = volumes.iter().find(|volume| volume["health"] != "healthy");
        ill.map_or(Ok(()), |ill| Err(anyhow!("{} is {}", ill["name"], ill["health"])))
    })?;
    for line in fs::read_to_string(release.join("exports.txt"))?.lines() {
        let (export, sum) = line.split_once(' ').context("a line is an export and its sum")?;
        let copy = dir.join("export");
        Tool::new("nbdcopy")
            .arg(format!("nbd://{NBD}/{export}"))
            .arg(&copy)
            .ok()?;
        let found = image::sha256(&copy)?;
        ensure!(found == sum, "{export} has another content: {found} instead of {sum}");
        fs::remove_file(&copy)?;
    }
    Ok(())
}

/// The catalogue's log grows until every engine cuts it.
fn cut(binaries: &Binaries, dir: &Path) -> Result<()> {
    for quota in 1..=COMMANDS {
        let line: String = format!("--engine {CONTROL} tenant set shop --volumes {quota}");
        let set = || Tool::new(&binaries.cli).args(line.split(' ')).ok();
        wait::until("the quota is set", TIMEOUT, set)?;
    }
    for engine in ENGINES {
        let config: String = fs::read_to_string(dir.join("c").join(engine).join("engine.toml"))?;
        let section: Option<&str> = config.split("[metrics]").nth(1);
        let address: &str = section
            .and_then(|section| section.split('"').nth(1))
            .context("no address of metrics")?;
        wait::until("the catalogue's log is cut", TIMEOUT, || {
            let entries: Option<f64> = Page::fetch(address.parse()?)?.sum("cairn_meta_log_entries");
            ensure!(
                entries.is_some_and(|entries| entries < f64::from(COMMANDS / 2)),
                "{engine} has {entries:?} entries"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// The cluster goes on with what was stored.
fn go_on(binaries: &Binaries) -> Result<()> {
    let cairn = |args: &[&str]| stalls::ok(|| Tool::new(&binaries.cli).args(["--engine", CONTROL]).args(args));
    cairn(&["snapshot", "create", "data", "--name", "later"])?;
    cairn(&["volume", "create", "later", "--size", "8MiB"])?;
    let uri = format!("nbd://{NBD}/later");
    Tool::new("qemu-io")
        .args(["-f", "raw", "-c", "write -P 7 0 1M", &uri])
        .ok()?;
    let read = Tool::new("qemu-io")
        .args(["-f", "raw", "-c", "read -P 7 0 1M", &uri])
        .ok()?;
    ensure!(!read.text().contains("failed"), "{}", read.text());
    cairn(&["volume", "delete", "copy"])?;
    Ok(())
}
