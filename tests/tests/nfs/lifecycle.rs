//! A shared filesystem from its source to its end: conversion, readers, expansion, clones, migration, a dead client and no server.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::node::Node;
use cairn_tests::vm::Kernel;
use cairn_tests::{Binaries, ClusterOptions, wait};

use crate::kubelet::Kubelet;
use crate::site::{Site, TIMEOUT, VOLUME, change_address, start_pod, with_site};

/// Uses a volume as ReadWriteOnce, on the first node.
fn directly(site: &Site<'_>, volume: &str, work: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let node: &Node = &site.nodes[0];
    let pod: Kubelet = Kubelet::new(
        format!("unix:{}", node.socket().display()),
        node.kubelet_dir(),
        volume,
        "xfs",
    )?;
    pod.start()?;
    work(&node.see(&pod.target()))?;
    pod.stop()
}

fn refused<T>(result: Result<T>, words: &str) -> Result<()> {
    let said: String = format!("{:#}", result.err().context("it was not refused")?);
    ensure!(said.contains(words), "{said}");
    Ok(())
}

/// The copier's node has cached what another node then changes.
fn migrate(site: &Site<'_>, copier: &Kubelet, writer: &Kubelet) -> Result<()> {
    site.run(
        writer,
        "mkdir -p from/dir to; echo 1 >from/dir/a; echo 1 >from/b; ln from/b from/c; ln -s b from/d; chown 5:6 from/b",
    )?;
    let change: String = format!(
        "cd {}/from; echo 22 >dir/a; echo 3 >dir/new; chown -h 7 d",
        writer.target().display()
    );
    let passes: String = format!(
        r#"echo '"Live"'; until grep -q 'Done\|Failed' /tmp/copied; do sleep 0.2; done; {change}; echo '"LastOfAll"'"#
    );
    let said: String = site.run(
        copier,
        &format!("ls >/tmp/copied; ({passes}) | cairn copy from to >/tmp/copied; cat /tmp/copied"),
    )?;
    ensure!(said.matches("Done").count() == 2, "{said}");
    let found: String = site.run(
        writer,
        "cat to/dir/a to/dir/new; stat -c '%u %h' to/c to/d; rm -r from to",
    )?;
    ensure!(found == "22\n3\n5 2\n7 1\n", "{found}");
    Ok(())
}

/// The live pass must refuse it: the pods are evicted after that one.
fn migrate_attribute(site: &Site<'_>, copier: &Kubelet) -> Result<()> {
    let said: String = site.run(
        copier,
        r#"mkdir to /tmp/plain /tmp/old; mkfs.ext4 -q /tmp/disk 8M; mount -o loop /tmp/disk /tmp/old
        touch /tmp/plain/f; chown 5 /tmp/plain/f; rsync -a --fake-super /tmp/plain/f /tmp/old/
        echo '"Live"' | cairn copy /tmp/old to; umount /tmp/old; rmdir to"#,
    )?;
    ensure!(
        said.contains(r#"{"Unsupported":"\"./f\" has the extended attribute"#),
        "{said}"
    );
    Ok(())
}

/// Ids of each length. With 24 bytes of attributes, what follows them on Ganesha's heap is never a NUL.
fn change_owners(site: &Site<'_>, writer: &Kubelet) -> Result<()> {
    let ids: &str = "12345678:87654321 1234567890:1000 1000:1001 5:65533";
    let owners: String = site.run(
        writer,
        &format!("for id in {ids}; do chown $id data; stat -c %u:%g data; done"),
    )?;
    ensure!(owners.lines().eq(ids.split(' ')), "{owners}");
    Ok(())
}

/// Each round leaves a file and its directory with the sizes and the future modification times that the reader has cached.
fn restore_future_times(site: &Site<'_>, reader: &Kubelet, writer: &Kubelet) -> Result<()> {
    site.run(writer, "mkdir ahead")?;
    for round in 1..=3 {
        site.run(
            writer,
            &format!(
                "rm -f ahead/name?; echo {round} >ahead/file; : >ahead/name{round}; touch -d @2145916800 ahead/file ahead"
            ),
        )?;
        let seen: String = site.run(reader, "cat ahead/file; ls ahead; stat -c %Y ahead/file ahead")?;
        ensure!(
            seen == format!("{round}\nfile\nname{round}\n2145916800\n2145916800\n"),
            "{seen}"
        );
    }
    site.run(writer, "rm -r ahead").map(drop)
}

/// Makes the volume `copy` by way of a backup and a clone.
fn copy_volume(site: &Site<'_>) -> Result<()> {
    let dir: &Path = site.cluster.dir();
    let socket: PathBuf = site.cluster.engines[0]
        .config
        .control_socket()
        .context("no control socket")?;
    fs::create_dir(dir.join("vault"))?;
    for line in [
        format!(
            "backup target add vault dir {} --recovery-key-file vault.key",
            dir.join("vault").display()
        ),
        format!("backup create {VOLUME} --to vault"),
        format!("backup restore vault/{VOLUME} restored"),
        "volume clone restored copy".to_owned(),
    ] {
        site.cluster
            .cairn_to(&[])
            .arg(format!("--engine=unix:{}", socket.display()))
            .dir(dir)
            .env("CAIRN_CONFIG", dir.join("config.toml"))
            .args(line.split(' '))
            .timeout(TIMEOUT)
            .ok()?;
    }
    Ok(())
}

#[test]
fn a_filesystem_is_shared_expanded_cloned_and_released() -> Result<()> {
    let cli: PathBuf = Binaries::for_tests()?.cli;
    let options = ClusterOptions::default().with_disks(2 << 30);
    with_site(
        options,
        Kernel::Stock,
        &[&cli, Path::new("/usr/bin/rsync"), Path::new("/usr/bin/setpriv")],
        |site| {
            site.cluster.create_volume(VOLUME, 320 << 20)?;
            directly(site, VOLUME, |dir| Ok(fs::write(dir.join("data"), "old\n")?))?;
            let (mut writer, mut other): (Kubelet, Kubelet) =
                (site.kubelet(0, VOLUME, "xfs")?, site.kubelet(1, VOLUME, "xfs")?);
            for flag in ["soft", "rsize=x"] {
                writer.flags = vec![flag.to_owned()];
                refused(start_pod(&writer), flag)?;
            }
            (writer.flags, other.flags, other.reads) =
                (vec!["noatime".to_owned()], vec!["actimeo=600".to_owned()], true);
            [&writer, &other].into_iter().try_for_each(start_pod)?;
            change_owners(site, &writer)?;
            site.run(&writer, "echo new >>data; chown 1234:5678 data")?;
            let seen: String = site.run(&other, "ls -A; cat data; stat -c %u:%g data")?;
            ensure!(seen == "data\nold\nnew\n1234:5678\n", "{seen}");
            refused(site.run(&other, "touch data"), "Read-only")?;
            other.reads = false;
            start_pod(&other)?;
            // As git does.
            let reopen: &str = "cd open; umask 333; set -C; exec 3>pack; cat pack";
            site.run(
                &writer,
                &format!("mkdir -m 777 open; setpriv --reuid 9 dash -ec '{reopen}'; rm -r open"),
            )?;
            restore_future_times(site, &other, &writer)?;
            migrate(site, &other, &writer)?;
            migrate_attribute(site, &other)?;

            let size = || wait::until("statistics are served", TIMEOUT, || Ok(other.usage()?.0));
            let before: i64 = size()?;
            site.cluster.json(&["volume", "resize", VOLUME, "--size", "400MiB"])?;
            ensure!(wait::until("it is expanded", TIMEOUT, || writer.expand())? == 400 << 20);
            ensure!(size()? == before + (80 << 20));

            copy_volume(site)?;
            directly(site, "copy", |dir| {
                ensure!(fs::read_dir(dir)?.count() == 1 && fs::read_to_string(dir.join("data"))? == "old\nnew\n");
                Ok(())
            })?;
            let copy: Kubelet = site.kubelet(0, "copy", "xfs")?;
            start_pod(&copy)?;
            ensure!(site.run(&copy, "cat data")? == "old\nnew\n");
            [&copy, &other, &writer].into_iter().try_for_each(Kubelet::stop)?;
            site.guest.run("! grep 'nfs4\\|nsfs' /proc/mounts")?;
            wait::until("the file server has detached", TIMEOUT, || {
                site.cluster.typed("volume delete copy")
            })
            .map(drop)
        },
    )
}

/// Starts the process `dirty`, which has written a file of that name, and keeps it open.
fn leave_unflushed(site: &Site<'_>, pod: &Kubelet) -> Result<()> {
    let path: PathBuf = pod.target().join("dirty");
    site.guest.background(
        "dirty",
        &format!("dash -c 'exec >{}; echo data; exec sleep 999'", path.display()),
    )?;
    site.guest
        .run("until grep -q sleep /proc/$(cat /tmp/dirty.pid)/comm; do sleep 0.1; done")
        .map(drop)
}

#[test]
fn an_unmount_waits_for_a_file_server_until_the_volume_is_deleted() -> Result<()> {
    with_site(ClusterOptions::default(), Kernel::Stock, &[], |site| {
        site.cluster.create_volume(VOLUME, 32 << 20)?;
        let pods: [Kubelet; 2] = [site.kubelet(0, VOLUME, "ext4")?, site.kubelet(1, VOLUME, "ext4")?];
        pods.iter().try_for_each(start_pod)?;
        let [writer, other]: &[Kubelet; 2] = &pods;
        leave_unflushed(site, writer)?;
        site.nodes.iter_mut().try_for_each(Node::kill_driver)?;
        let unstaged = writer.ask(|mut driver| async move { driver.node_unstage_volume(writer.unstage()).await });
        refused(unstaged, "may have unflushed data")?;

        (0..site.nodes.len()).try_for_each(|node| site.start_plugin(node))?;
        site.end("$(cat /tmp/dirty.pid)", "KILL")?;
        wait::until("the volume is unstaged", TIMEOUT, || writer.stop())?;
        ensure!(site.run(other, "cat dirty")? == "data\n");

        site.nodes.iter_mut().try_for_each(Node::kill_driver)?;
        wait::until("the volume is deleted", TIMEOUT, || {
            site.cluster.json(&["volume", "delete", VOLUME, "--force"])
        })?;
        wait::until("the deleted volume is unstaged", TIMEOUT, || other.stop())?;
        site.guest.run("! grep 'nfs4\\|nsfs' /proc/mounts").map(drop)
    })
}

#[test]
fn a_full_filesystem_fails_over_without_a_dead_client_and_unmounts_without_a_server() -> Result<()> {
    with_site(ClusterOptions::default(), Kernel::Stock, &[], |site| {
        site.cluster.create_volume(VOLUME, 32 << 20)?;
        let pods: [Kubelet; 2] = [site.kubelet(0, VOLUME, "ext4")?, site.kubelet(1, VOLUME, "ext4")?];
        pods.iter().try_for_each(start_pod)?;
        refused(
            site.run(
                &pods[0],
                "echo kept >kept; dd if=/dev/zero of=large bs=1M count=32 conv=fsync",
            ),
            "No space",
        )?;
        site.kill_client(1)?;
        change_address("del", 1)?;
        let node: usize = site.server()?;
        site.nodes[node].kill_driver()?;
        ensure!(site.run(&pods[0], "cat kept; rm large")? == "kept\n");
        let server: usize = site.server()?;
        wait::until_true("one client is logged as gone", TIMEOUT, || {
            Ok(site.nodes[server].log().matches("a client that is gone").count() == 1)
        })?;

        leave_unflushed(site, &pods[0])?;
        site.nodes.iter_mut().try_for_each(Node::kill_driver)?;
        wait::until("statistics are refused", TIMEOUT, || {
            refused(pods[0].usage(), "has no file server")
        })?;
        site.guest.run(&format!(
            "p=$(cat /tmp/dirty.pid); kill -9 $p; cairn-csi abort {VOLUME} --kubelet-dir /tmp/client0 && while [ -e /proc/$p ]; do sleep 0.1; done"
        ))?;
        wait::until("new pods are refused", TIMEOUT, || {
            refused(pods[0].start(), "was aborted")
        })?;
        pods[0].stop()?;
        site.guest.run("! grep client0 /proc/mounts && sync").map(drop)
    })
}
