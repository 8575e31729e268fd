//! Bad input is refused by name, and costs no backup.

use std::fs;
use std::path::PathBuf;
use std::process::Child;

use anyhow::{Result, ensure};
use cairn_history::bulk;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::{Client, Command};
use cairn_tests::s3::{self, Server};
use cairn_tests::{Cluster, MIB, Tool, wait};

use crate::gate::Gate;
use crate::sites::TIMEOUT;
use crate::user::{add_vault, backup, files, json, noisy, read, restores, typed, write};

fn wrong_names(cluster: &Cluster) -> Result<()> {
    cluster.create_volume("empty", MIB)?;
    for (words, code, told) in [
        ("create nothing --to s3", 3, "'nothing'"),
        ("create data --to nowhere", 3, "other, s3"),
        ("create data --to s3 --name ../up", 2, "../up"),
        ("show s3/data@never", 3, "'never'"),
        ("delete s3/data", 6, "--force"),
        ("delete s3 --force", 2, "names no volume"),
        ("restore s3/data empty", 4, "'empty' exists"),
    ] {
        backup(cluster, words).exits_with(code, &[told])?;
    }
    Ok(())
}

/// For the target `s3` in `bucket/one`.
fn keeps_its_key_until_it_is_added_again(cluster: &Cluster, url: &str) -> Result<()> {
    let with_wrong_key = |words: &str| backup(cluster, words).env("AWS_SECRET_ACCESS_KEY", "wrong");
    let again: String = format!("target add s3 s3 {url}/bucket/one");
    with_wrong_key(&again).exits_with(1, &["credentials are wrong"])?;
    with_wrong_key("list s3").ok()?;
    backup(cluster, &format!("target add s3 s3 {url}/bucket/two")).exits_with(2, &["--recovery-key-file"])?;
    backup(cluster, &again).ok().map(drop)
}

#[test]
fn wrong_buckets_keys_credentials_and_clocks() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let server = Server::new(cluster.dir())?;
        let gate = Gate::before(server.port)?;
        let add = |name: &str, place: &str, key: &str| {
            backup(
                cluster,
                &format!("target add {name} s3 {}/{place} --recovery-key-file {key}", gate.url),
            )
        };
        add("s3", "bucket", "key").exits_with(1, &["NoSuchBucket", "make the bucket"])?;
        server.create_bucket("bucket", false)?;
        server
            .request("PUT", "bucket/photos/cat.jpg")
            .args(["--data", "cat"])
            .ok()?;
        add("s3", "bucket", "key").exits_with(4, &["photos/cat.jpg", "empty"])?;
        ensure!(!cluster.dir().join("key").exists(), "a key was written for nothing");
        add("s3", "bucket/one", "key").ok()?;
        add("other", "bucket/two", "other-key").ok()?;
        add("s3", "bucket/two", "other-key").exits_with(4, &["already exists"])?;
        add("again", "bucket/one", "other-key").exits_with(2, &["recovery key is not that of"])?;
        add("again", "bucket/one", "lost-key").exits_with(3, &["lost-key"])?;
        add("again", "bucket/three", "a.toml").exits_with(2, &["a.toml holds no recovery key"])?;

        let data: Vec<u8> = noisy(cluster, "data", MIB)?;
        let create = || backup(cluster, "create data --to s3");
        create().ok()?;
        keeps_its_key_until_it_is_added_again(cluster, &gate.url)?;
        for (head, code, words) in [
            ("400 Bad Request", "ExpiredToken", "credentials have expired"),
            (
                "403 Forbidden\r\nDate: Sat, 01 Jan 2000 00:00:00 GMT",
                "AccessDenied",
                "the clock here",
            ),
            ("404 Not Found", "", "S3 API"),
        ] {
            gate.rules().answer = Some(format!(
                "HTTP/1.1 {head}\r\nConnection: close\r\n\r\n<Error><Code>{code}</Code></Error>"
            ));
            create().exits_with(1, &[words])?;
        }
        gate.rules().answer = None;
        wrong_names(cluster)?;
        restores(cluster, "s3/data", &data)
    })
}

#[test]
fn damaged_objects_and_a_directory_that_is_gone() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", 2 * MIB)?;
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        json(cluster, "create data --to nas --name first")?;
        let pack: PathBuf = files(&cluster.dir().join("nas/packs")).remove(0);
        let mut bytes: Vec<u8> = fs::read(&pack)?;
        ensure!(bulk::count(&bytes, &data[5000..5032]) == 0, "the pack holds plaintext");
        fs::write(&pack, &bytes[..bytes.len() / 2])?;
        backup(cluster, "verify nas/data").exits_with(1, &["packs/", "truncated or changed"])?;
        bytes[70_000] ^= 1;
        fs::write(&pack, bytes)?;
        backup(cluster, "restore nas/data broken").exits_with(1, &["packs/", "'broken' is not fully restored"])?;
        let mut salvage: Child = backup(cluster, "restore nas/data broken --salvage").start()?;
        let mut client = Client::connect(&cluster.engines[0].nbd_unix(), "broken")?;
        let (lost, intact) = (client.call(Command::Read, 0, 4096, &[]), client.read(MIB, 1 << 20));
        salvage.kill().and_then(|()| salvage.wait())?;
        ensure!(
            lost?.error == 5 && intact? == data[1 << 20..],
            "only what is damaged fails"
        );
        ensure!(json(cluster, "show nas/data")?["damaged"] == true);
        json(cluster, "create data --to nas --name second")?;

        let [mounted, away] = ["nas", "away"].map(|name| cluster.dir().join(name));
        fs::rename(&mounted, &away)?;
        fs::create_dir(&mounted)?;
        for words in [
            "list nas",
            "collect nas",
            "create data --to nas",
            "target add nas dir nas --recovery-key-file key",
        ] {
            backup(cluster, words).exits_with(5, &["not there", "mounted"])?;
        }
        fs::rename(away, mounted)?;
        backup(cluster, "delete nas/data@first").exits_with(6, &["nothing was deleted", "--yes"])?;
        json(cluster, "show nas/data@first")?;
        json(cluster, "delete nas/data@first --yes")?;
        backup(cluster, "delete nas/data@second --yes").exits_with(6, &["the last backup"])?;
        backup(cluster, "delete nas/data@second").exits_with(6, &["the last backup", "--force"])?;
        restores(cluster, "nas/data@second", &data)
    })
}

/// A shell script in a mount namespace of its own, in which `$0` is `cairn`.
fn with_own_mounts(cluster: &Cluster, script: &str) -> Tool {
    let shell = Tool::new("unshare").args(["--mount", "sh", "-c", script]);
    let shell = s3::as_user(shell.arg(&cluster.binaries().cli), cluster.dir());
    shell.env("CAIRN_ENGINE", cluster.engines[0].control_address())
}

#[test]
fn a_full_directory_keeps_its_backups_and_can_be_emptied() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "old", 3 * MIB)?;
        let data: Vec<u8> = noisy(cluster, "new", 2 * MIB)?;
        let script: &str = r#"set -e; mkdir small
            mkfs.ext4 -q -m 0 -b 4096 -N 256 -O ^has_journal,^resize_inode small.img 4900k
            mount -o loop small.img small
            backup() { "$0" backup "$@"; }
            backup target add small dir small --recovery-key-file key
            backup create old --to small
            if backup create new --to small --name again; then exit 9; fi
            cat /dev/zero >small/filler || true
            backup verify small/old
            backup delete small/old --force
            backup collect small --give-up-after 0
            backup create new --to small --name again
            backup restore small/new back"#;
        with_own_mounts(cluster, script).exits_with(0, &["small is full"])?;
        ensure!(read(cluster, "back")? == data);
        Ok(())
    })
}

#[test]
fn a_corrupt_backup_does_not_stand_in_for_the_last_intact_one() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        json(cluster, "create data --to vault --name first")?;
        let packs: PathBuf = cluster.dir().join("vault/packs");
        let earlier: Vec<PathBuf> = files(&packs);
        write(cluster, 0, "data", 0, &[7; 4096])?;
        json(cluster, "create data --to vault --name second")?;
        for pack in files(&packs).iter().filter(|pack| !earlier.contains(pack)) {
            fs::write(pack, "x")?;
        }
        backup(cluster, "verify vault/data@second").exits_with(1, &["packs/"])?;
        backup(cluster, "delete vault/data@first").exits_with(6, &["apart from corrupt", "--force"])?;
        json(cluster, "delete vault/data@second --yes").map(drop)
    })
}

#[test]
fn a_restored_volume_that_was_written_is_not_said_to_equal_its_backup() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        json(cluster, "create data --to vault")?;
        ensure!(json(cluster, "restore vault/data new")?["was_attached"] == false);
        write(cluster, 0, "new", 0, &[7; 4096])?;
        ensure!(json(cluster, "restore vault/data new --keep-existing")?["was_attached"] == true);
        Ok(())
    })
}

#[test]
fn a_target_that_is_added_again_still_takes_sleeping_volumes() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        json(
            cluster,
            "target add near dir near --recovery-key-file key --allow-local-sleep",
        )?;
        json(cluster, "target add near dir near --recovery-key-file key")?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep data --to near")).map(drop)
    })
}

#[test]
fn no_backup_goes_into_memory_and_a_volume_sleeps_on_a_local_disk_only_if_told() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        json(cluster, "target add near dir near --recovery-key-file key")?;
        json(cluster, "create data --to near")?;
        crate::user::cairn(cluster, "volume sleep data --to near").exits_with(6, &["--allow-local-sleep"])?;
        ensure!(crate::user::listed(cluster, "near")?.len() == 1 && cluster.volume("data")?["asleep"] != true);

        // A repository that was copied into memory can still be read.
        let script: &str = r#"mkdir memory && mount -t tmpfs none memory || exit
            "$0" backup target add new dir memory/new --recovery-key-file other.key && exit 9
            "$0" backup target add new dir memory --recovery-key-file other.key && exit 9
            test -z "$(ls -A memory)" -a ! -e other.key || exit 9
            cp -a near memory/copy && mount --bind memory/copy near || exit
            "$0" backup verify near/data || exit
            "$0" backup create data --to near"#;
        with_own_mounts(cluster, script).exits_with(2, &["near cannot hold backups, since it is on tmpfs"])
    })
}
