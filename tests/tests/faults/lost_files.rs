//! The manual's commands that lead from a lost range to file names, on a device whose reads of that range fail.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_skip::skip;
use cairn_tests::cluster::scratch_dir;
use cairn_tests::{Tool, rot};

use crate::faulty_disk::FaultyDisk;

const PAGE: &str = include_str!("../../../docs/operations/lost-blocks.md");
/// The smallest XFS.
const DEVICE_BYTES: u64 = 300 << 20;
const FILES: [&str; 3] = ["intact", "lost one", "other"];

/// The first block of commands under a heading, as a script without the line that sets the example's range.
fn commands(heading: &str) -> Result<Vec<String>> {
    let (_, section) = PAGE.split_once(heading).context("the page lacks the heading")?;
    let block: &str = section.split("```").nth(1).context("the section has no commands")?;
    let mut commands: Vec<String> = Vec::new();
    for line in block.lines() {
        match (line.strip_prefix("# "), commands.last_mut()) {
            (Some(command), _) => commands.push(command.to_owned()),
            (None, Some(last)) if line.starts_with(' ') => *last += &format!("\n{line}"),
            (None, _) => {}
        }
    }
    ensure!(commands.remove(0).starts_with("at="), "the range is not set first");
    Ok(commands)
}

/// Makes a filesystem with [`FILES`], of which the second has lost a block. `work` gets a way to run commands while it is mounted.
fn with_lost_block(mkfs: &str, work: impl FnOnce(&dyn Fn(&[String]) -> Result<String>) -> Result<()>) -> Result<()> {
    let dir: PathBuf = scratch_dir("files")?;
    let [backing, source, mount]: [PathBuf; 3] = ["backing", "source", "mount"].map(|name| dir.join(name));
    [&source, &mount].into_iter().try_for_each(fs::create_dir)?;
    for (number, name) in (0..).zip(FILES) {
        let blocks = (0..3).flat_map(|block| rot::marked(number * 3 + block));
        fs::write(source.join(name), Vec::from_iter(blocks))?;
    }
    File::create(&backing)?.set_len(DEVICE_BYTES)?;
    let mounted: Option<FaultyDisk> = FaultyDisk::mount(&backing, &dir.join("device")).ok();
    let Some(disk) = mounted.filter(|_| nix::unistd::geteuid().is_root()) else {
        skip("it needs to mount a FUSE filesystem and a loop device");
        return Ok(fs::remove_dir_all(dir)?);
    };
    shell(
        &dir,
        &format!("{mkfs} -q backing; mount -o loop backing mount; cp source/* mount; umount mount"),
    )?;
    let lost_at: u64 = rot::places(&backing, &rot::marked(4))?[0];
    disk.spoil_for_good(lost_at);
    work(&|commands| {
        let commands: String = commands
            .join("\n")
            .replace("/dev/nbd0", "$loop")
            .replace("/mnt/data", "mount");
        let script: String = format!(
            "mount -o loop device mount; trap 'umount mount' EXIT; loop=$(findmnt -no SOURCE mount)\n\
             cat 'mount/lost one' >/dev/null && exit 1\n\
             at={lost_at} length=4096 size=4096\n{commands}"
        );
        shell(&dir, &script)
    })?;
    drop(disk);
    Ok(fs::remove_dir_all(dir)?)
}

/// Its mounts end with it.
fn shell(dir: &Path, script: &str) -> Result<String> {
    let shell: Tool = Tool::new("unshare").args(["--mount", "--propagation", "private", "bash", "-ec", script]);
    Ok(shell.dir(dir).ok()?.stdout)
}

fn names_only_the_damaged_file(output: &str) -> Result<()> {
    let named: Vec<&str> = Vec::from_iter(FILES.into_iter().filter(|name| output.contains(name)));
    ensure!(named == ["lost one"], "{output}");
    Ok(())
}

#[test]
fn a_lost_range_of_ext4_leads_to_its_file() -> Result<()> {
    with_lost_block("mkfs.ext4 -b 4096 -E lazy_journal_init", |run| {
        let commands: Vec<String> = commands("### ext4")?;
        let table: String = run(&commands[..1])?;
        let inode: &str = table.split_whitespace().last().context("no inode is listed")?;
        names_only_the_damaged_file(&run(&[commands[1].replace("13 14", inode)])?)
    })
}

#[test]
fn a_lost_range_of_xfs_leads_to_its_file() -> Result<()> {
    with_lost_block("mkfs.xfs", |run| {
        names_only_the_damaged_file(&run(&commands("### XFS")?)?)
    })
}
