//! `cairn disk export`: from the disks of stopped engines, of earlier releases, and from corrupt ones.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, scratch_dir, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Tool, keys, wait};

const BLOCK: usize = 4096;
const MIB: usize = 1 << 20;

fn export(dir: &Path, words: &str) -> Result<Ran> {
    let cairn: Tool = Tool::new(&Binaries::for_tests()?.cli).dir(dir);
    cairn.args(["disk", "export"]).args(words.split(' ')).run()
}

/// Runs an export that must end with this code, and say all of these.
fn expect(dir: &Path, words: &str, code: i32, says: &[&str]) -> Result<Ran> {
    let ran: Ran = export(dir, words)?;
    let is_said: bool = says.iter().all(|part| ran.text().contains(part));
    ensure!(
        ran.code == Some(code) && is_said,
        "{words}: {:?}, not {code} and {says:?}:\n{}",
        ran.code,
        ran.text()
    );
    Ok(ran)
}

fn expect_image(dir: &Path, words: &str, content: &[u8]) -> Result<()> {
    expect(dir, &format!("{words} image --force"), 0, &["may lack"])?;
    ensure!(fs::read(dir.join("image"))? == content, "{words} has another content");
    Ok(())
}

/// Writes a block of one letter to a volume, and to what it is expected to hold.
fn put(client: &mut Client, content: &mut [u8], offset: usize, letter: u8) -> Result<()> {
    content[offset..offset + BLOCK].fill(letter);
    client.write(offset as u64, &[letter; BLOCK])
}

#[test]
fn volumes_snapshots_and_clones_are_exported_from_a_disk_with_regions() -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &alone())?;
    let home: PathBuf = cluster.dir().to_owned();
    let dir: &Path = &home;
    keys::write(dir, 1)?;
    cluster.engines[0].config.master_keys = Some(keys::path(dir));
    cluster.engines[0].config.flatten_rate = Some("1MiB");
    cluster.format_with(0, 256 << 20, &["--regions", "2"])?;
    cluster.start_engines()?;
    cluster.init()?;
    let connect = |name: &str| Client::connect(&cluster.engines[0].nbd_tcp(), name);
    cluster.create_volume("v", 32 << 20)?;
    let (mut client, mut volume): (Client, Vec<u8>) = (connect("v")?, vec![0; 32 * MIB]);
    volume[..12 * MIB].fill(b'a');
    (0..12).try_for_each(|at| client.write((at * MIB) as u64, &volume[..MIB]))?;
    cluster.typed("snapshot create v --name s")?;
    let (snapshot, mut clone): (Vec<u8>, Vec<u8>) = (volume.clone(), volume.clone());
    cluster.typed("volume resize v --size 40MiB")?;
    volume.resize(40 * MIB, 0);
    client.disconnect()?;
    put(&mut connect("v")?, &mut volume, 11 * MIB, b'b')?;
    put(&mut connect("v")?, &mut volume, 39 * MIB, b'c')?;
    cluster.typed("volume create 2 --size 4MiB --replicas 1 --encrypted")?;
    let mut secret: Vec<u8> = vec![0; 4 * MIB];
    put(&mut connect("2")?, &mut secret, MIB, b'd')?;
    cluster.typed("volume clone v@s copy")?;
    put(&mut connect("copy")?, &mut clone, 10 * MIB, b'e')?;
    expect(dir, "a.disk v image", 4, &["a.disk is in use", "stop its engine"])?;
    cluster.engines[0].kill()?;

    let before = fs::metadata(dir.join("a.disk"))?.modified()?;
    expect_image(dir, "a.disk v", &volume)?;
    ensure!(
        fs::metadata(dir.join("image"))?.blocks() * 512 < 14 << 20,
        "the image is not sparse"
    );
    expect_image(dir, "a.disk v@s", &snapshot)?;
    expect_image(dir, "a.disk copy", &clone)?;
    expect_image(dir, "a.disk name:2", &secret)?;
    let ran: Ran = expect(dir, "a.disk id:2 -", 0, &[])?;
    ensure!(
        ran.stdout.as_bytes() == volume && ran.stderr.contains("may lack"),
        "{}",
        ran.stderr
    );
    expect(dir, "a.disk 2 other", 2, &["several volumes", "id:2 or id:3"])?;
    expect(
        dir,
        "a.disk w other",
        3,
        &["volume 'v' (id:2)", "snapshot 's'", "volume 'copy'"],
    )?;
    expect(dir, "a.disk v@t other", 3, &["no snapshot 't'", "snapshot 's'"])?;
    expect(dir, "a.disk v image", 4, &["exists", "--force"])?;
    expect(dir, "a.disk v ./a.disk --force", 6, &["is the disk"])?;
    fs::remove_file(dir.join("a.toml"))?;
    expect(dir, "a.disk name:2 other", 6, &["encrypted", "--master-keys"])?;
    expect_image(dir, "a.disk --master-keys master-keys name:2", &secret)?;
    ensure!(!dir.join("other").exists(), "a refusal has left a file");
    ensure!(
        fs::metadata(dir.join("a.disk"))?.modified()? == before,
        "the disk was written"
    );
    Ok(())
}

#[test]
fn a_damaged_disk_without_the_catalogue_gives_all_that_it_has() -> Result<()> {
    let options = alone().with_disks(40 << 20);
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    let home: PathBuf = cluster.dir().to_owned();
    let dir: &Path = &home;
    cluster.engines[0].config.disks.push(dir.join("second.disk"));
    cluster.found(options.disk_bytes)?;
    let mut content: Vec<u8> = vec![0; MIB];
    for name in ["v", "w"] {
        cluster.create_volume(name, MIB as u64)?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), name)?;
        (0..8_u8).try_for_each(|at| put(&mut client, &mut content, usize::from(at) * BLOCK, b'a' + at))?;
    }
    cluster.engines[0].terminate(Duration::from_secs(30))?;
    fs::remove_file(dir.join("a.toml"))?;
    let mut disks: [&str; 2] = ["a.disk", "second.disk"];
    if export(dir, disks[0])?.text().contains('\'') {
        disks.reverse();
    }
    let [disk, member]: [&str; 2] = disks;
    let listed = expect(dir, &format!("{disk} --catalogue {member} -o json"), 0, &[])?.json()?;
    let name: &str = listed["volumes"][0]["name"]
        .as_str()
        .with_context(|| listed.to_string())?;
    let id = &listed["volumes"][0]["volume_id"];
    expect(
        dir,
        &format!("{disk} {name} image"),
        3,
        &["--catalogue", &format!("id:{id}")],
    )?;
    expect(dir, &format!("{disk} {id} image"), 0, &[])?;
    expect_image(dir, &format!("{disk} --catalogue a.d {name}"), &content)?;

    let file: File = OpenOptions::new().write(true).open(dir.join(disk))?;
    let stored: Vec<u8> = fs::read(dir.join(disk))?;
    let place = |letter: u8| {
        stored
            .chunks(BLOCK)
            .position(|block| block == [letter; BLOCK])
            .context("it is not stored")
    };
    file.write_all_at(b"rot", (place(b'c')? * BLOCK + 9) as u64)?;
    // The header of the frame with that block.
    file.write_all_at(b"rot", ((place(b'e')? - 1) * BLOCK + 70) as u64)?;
    file.write_all_at(&[0; MIB], 0)?;
    let says: [&str; 3] = ["4096 bytes at offset 8192", "1 of the volume's entries", "incomplete"];
    expect(dir, &format!("{disk} {id} image --force"), 1, &says)?;
    [2, 4]
        .into_iter()
        .for_each(|block: usize| content[block * BLOCK..][..BLOCK].fill(0));
    ensure!(
        fs::read(dir.join("image"))? == content,
        "more is missing than was damaged"
    );
    Ok(())
}

#[test]
fn neither_ciphertext_nor_a_sleeping_volume_becomes_an_image() -> Result<()> {
    let mut cluster: Cluster = keys::cluster(&alone().with_disks(64 << 20), |_| Ok(()))?;
    let home: PathBuf = cluster.dir().to_owned();
    let dir: &Path = &home;
    let run = |words: &str| {
        cairn_tests::s3::as_user(cluster.cairn(), dir)
            .args(words.split(' '))
            .ok()
    };
    run("disk format second.disk --size 64MiB")?;
    run(&format!("disk add a:{}/second.disk --pool second", dir.display()))?;
    run("volume create secret --size 1MiB --replicas 1 --pool second --encrypted")?;
    run("volume create cold --size 1MiB --replicas 1")?;
    run("backup target add vault dir vault --recovery-key-file key --allow-local-sleep")?;
    for name in ["secret", "cold"] {
        cluster.engines[0].write_once(name, 0, &[b'a'; BLOCK])?;
    }
    wait::until("it sleeps", Duration::from_secs(120), || {
        run("volume sleep cold --to vault")
    })?;
    cluster.engines[0].terminate(Duration::from_secs(30))?;
    let says: [&str; 2] = ["'cold' sleeps in the backup vault/cold@asleep.", "cairn backup restore"];
    expect(dir, "a.disk cold image", 1, &says)?;

    fs::remove_file(dir.join("a.toml"))?;
    let listed = expect(dir, "second.disk -o json", 0, &[])?.json()?;
    let words: String = format!("second.disk id:{} image", listed["volumes"][0]["volume_id"]);
    expect(dir, &words, 6, &["may be encrypted", "--catalogue", "--as-stored"])?;
    ensure!(!dir.join("image").exists(), "a refusal has left a file");
    expect(dir, &format!("{words} --as-stored"), 0, &["ciphertext"]).map(drop)
}

#[test]
fn a_salvaged_volume_is_exported_with_its_later_writes() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_disks(64 << 20), |cluster| {
        cluster.create_volume("v", MIB as u64)?;
        let (address, mut content) = (cluster.engines[0].nbd_tcp(), vec![0; MIB]);
        // From here on a has all that is acknowledged.
        cluster.engines[2].kill()?;
        put(&mut Client::connect(&address, "v")?, &mut content, 0, b'a')?;
        cluster.engines[1].kill()?;
        let timeout: Duration = Duration::from_secs(120);
        for words in [
            "cluster salvage --yes",
            "volume salvage v --yes",
            "snapshot create v --name s --keep-existing",
        ] {
            wait::until(words, timeout, || cluster.command_to(&[0], words).ok())?;
        }
        let snapshot: Vec<u8> = content.clone();
        wait::until("it serves", timeout, || {
            put(&mut Client::connect(&address, "v")?, &mut content, BLOCK, b'b')
        })?;
        cluster.engines[0].kill()?;
        // The names are to come from the disk alone.
        ["a", "b", "c"]
            .iter()
            .try_for_each(|name| fs::remove_file(cluster.dir().join(format!("{name}.toml"))))?;
        expect_image(cluster.dir(), "a.disk v", &content)?;
        expect_image(cluster.dir(), "a.disk v@s", &snapshot)
    })
}

#[test]
fn disks_of_earlier_releases_are_exported() -> Result<()> {
    for release in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released"))? {
        let (release, dir): (PathBuf, PathBuf) = (release?.path(), scratch_dir("export")?);
        Tool::new("tar")
            .arg("-xJf")
            .arg(release.join("killed.tar.xz"))
            .dir(&dir)
            .ok()?;
        for line in fs::read_to_string(release.join("exports.txt"))?.lines() {
            let (name, sum): (&str, &str) = line.split_once(' ').context("a line is an export and its sum")?;
            let script: &str = "for disk in c/[abc]/disk.img; do \"$0\" disk export $disk $1 - --master-keys c/master-keys; \
                 code=$?; [ $code = 3 ] || exit $code; done | sha256sum";
            let bash: Tool = Tool::new("bash").args(["-o", "pipefail", "-c", script]).dir(&dir);
            let ran: Ran = bash.arg(Binaries::for_tests()?.cli).arg(name).ok()?;
            ensure!(
                ran.stdout.starts_with(sum),
                "{name} of {}: {}",
                release.display(),
                ran.text()
            );
        }
        fs::remove_dir_all(&dir)?;
    }
    Ok(())
}
