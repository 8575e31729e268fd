//! `qemu-io` and `qemu-img` without multipath, while engines are killed.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use cairn_history::bulk;
use cairn_tests::{Cluster, Tool, wait};

use crate::target::{export, serving, with_portals};

const TIMEOUT: Duration = Duration::from_secs(180);
/// Neither aligned to blocks, nor within one burst of unsolicited data.
const BYTES: u64 = 300 * 1024 + 512;
const PLACES: u64 = 16;

/// Checks and rewrites a few places until it is stopped, and returns the longest request.
fn load(url: &str, rounds: &AtomicU64, stop: &AtomicBool) -> Result<Duration> {
    let mut command: Command = Command::new("timeout");
    command
        .args(["600", "qemu-io", "-f", "raw", url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child: Child = command.spawn()?;
    let (mut input, output) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
    let (mut output, mut longest) = (BufReader::new(output).lines(), Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let round: u64 = rounds.load(Ordering::Relaxed);
        for (verb, pass) in [("read", round / PLACES), ("write", round / PLACES + 1)] {
            let start: Instant = Instant::now();
            input.write_all(format!("{verb} -P {} {} {BYTES}\n", pass % 256, round % PLACES * BYTES).as_bytes())?;
            let line: String = output.next().context("qemu-io has ended")??;
            ensure!(
                line.contains(&format!("{BYTES}/{BYTES} bytes")),
                "round {round}: {line}"
            );
            output.next();
            longest = longest.max(start.elapsed());
        }
        rounds.fetch_add(1, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(10));
    }
    drop(input);
    ensure!(child.wait()?.success());
    Ok(longest)
}

fn restart(cluster: &mut Cluster, engines: &[usize]) -> Result<()> {
    engines.iter().try_for_each(|engine| cluster.engines[*engine].kill())?;
    cluster.start_ready()
}

#[test]
fn qemu_io_sees_only_pauses_while_engines_are_killed() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let target: String = export(cluster, "disk", &[])?;
        let urls: [String; 2] = [0, 1].map(|engine| cluster.engines[engine].iscsi_url("", &target));
        let (rounds, stop): (AtomicU64, AtomicBool) = (AtomicU64::new(0), AtomicBool::new(false));
        thread::scope(|scope| {
            let running = scope.spawn(|| load(&urls[0], &rounds, &stop));
            let goes_on = || {
                let goal: u64 = rounds.load(Ordering::Relaxed) + PLACES + 1;
                wait::until_true("the load goes on", TIMEOUT, || {
                    Ok(rounds.load(Ordering::Relaxed) > goal || running.is_finished())
                })
            };
            let faults: Result<()> = goes_on().and_then(|()| {
                Tool::new("qemu-io")
                    .args(["-f", "raw", "-c", "write 64M 4k", &urls[1]])
                    .ok()?;
                ensure!(serving(cluster, "disk")? == 0, "the second login was not redirected");
                [&[0][..], &[1, 2], &[0, 1, 2]]
                    .into_iter()
                    .try_for_each(|engines| restart(cluster, engines).and_then(|()| goes_on()))
            });
            stop.store(true, Ordering::Relaxed);
            let longest: Duration = running.join().map_err(|_| anyhow!("the load panicked"))??;
            println!("qemu-io: no error; longest wait {longest:.1?}");
            faults
        })
    })
}

#[test]
fn qemu_img_copies_an_image_while_its_engine_is_killed() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let url: String = cluster.engines[0].iscsi_url("", &export(cluster, "disk", &[])?);
        let image: PathBuf = cluster.dir().join("image");
        let mut data: Vec<Vec<u8>> = (0..48).map(|mib| bulk::noise(mib, 1 << 20)).collect();
        data.iter_mut()
            .skip(1)
            .step_by(4)
            .for_each(|hole| *hole = vec![0; 1 << 20]);
        std::fs::write(&image, data.concat())?;
        let qemu_img = |flags: &str| {
            Tool::new("qemu-img")
                .args(flags.split(' '))
                .arg(&image)
                .arg(&url)
                .timeout(TIMEOUT)
                .ok()
        };
        thread::scope(|scope| {
            let copy = scope.spawn(|| qemu_img("convert -n -f raw -O raw -r 8M"));
            wait::until("the copy has begun", TIMEOUT, || {
                cluster.volume("disk")?["allocated_bytes"]
                    .as_u64()
                    .filter(|bytes| *bytes > 0)
                    .context("no data")
            })?;
            restart(cluster, &[0])?;
            copy.join().map_err(|_| anyhow!("the copy panicked"))?
        })?;
        qemu_img("compare -f raw -F raw").map(drop)
    })
}
