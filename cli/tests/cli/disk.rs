//! `cairn disk …` on files.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::time::Duration;

use crate::engines::{member, volume};
use crate::run::{Ran, run, run_within, scratch};

#[test]
fn format_makes_a_file_that_is_written_from_end_to_end() {
    let dir = scratch();
    let path = dir.path().join("disk.img");
    let json = run(&format!("-o json disk format {} --size 130MiB", path.display())).json();
    assert_eq!(json["size_bytes"], 130 << 20);
    assert!(
        path.metadata().unwrap().blocks() * 512 >= 130 << 20,
        "the file has holes"
    );

    let listed = run(&format!("-o json disk list {}", path.display())).json();
    assert_eq!(listed["disks"][0]["content"], "cairn");
    assert_eq!(listed["disks"][0]["disk_id"], json["disk_id"]);
    assert_eq!(listed["disks"][0]["cluster_id"], serde_json::Value::Null);

    let ran = run(&format!("disk format {}", path.display()));
    ran.fails(6, "Cairn disk");
    let again = run(&format!("-o json disk format {} --size 140MiB --force", path.display())).json();
    assert_ne!(again["disk_id"], json["disk_id"]);
    assert_eq!(path.metadata().unwrap().len(), 140 << 20);
}

#[test]
fn no_zero_reserves_a_new_file_and_leaves_nothing_in_an_old_one() {
    let dir: tempfile::TempDir = scratch();
    let path: PathBuf = dir.path().join("disk.img");
    let line: String = format!("disk format {} --size 130MiB --no-zero", path.display());
    run(&line).ok();
    let file: fs::File = fs::File::options().read(true).write(true).open(&path).unwrap();
    assert!(
        file.metadata().unwrap().blocks() * 512 >= 130 << 20,
        "the file has holes"
    );
    file.write_all_at(b"old", 64 << 20).unwrap();
    assert_eq!(run(&line).code, 6, "it holds a Cairn disk");
    run(&format!("{line} --force")).ok();
    let mut found: [u8; 3] = [1; 3];
    file.read_exact_at(&mut found, 64 << 20).unwrap();
    assert_eq!(found, [0; 3]);
}

#[test]
fn format_refuses_what_it_recognises_and_names_it() {
    let dir = scratch();
    let path = dir.path().join("ext4.img");
    let file = fs::File::create(&path).unwrap();
    file.set_len(200 << 20).unwrap();
    file.write_all_at(&[0x53, 0xef], 1080).unwrap();
    let ran = run(&format!("disk format {}", path.display()));
    ran.fails(6, "ext2 file system");
    ran.fails(6, "--force");
    run(&format!("disk format {} --force", path.display())).ok();
}

#[test]
fn format_refuses_sizes_that_cannot_be() {
    let dir = scratch();
    let path = dir.path().join("disk.img");
    let ran = run(&format!("disk format {} --size 32MiB", path.display()));
    ran.fails(2, "the least is 34607104 bytes");
    let ran = run(&format!("disk format {} --size 4000TiB", path.display()));
    ran.fails(1, "4000 TiB are needed for");
    let ran = run(&format!("disk format {}", path.display()));
    ran.fails(3, "does not exist\n  try: give --size");
    let ran = run(&format!(
        "disk format {}/none/disk.img --size 1GiB",
        dir.path().display()
    ));
    ran.fails(1, "its directory");
    assert!(!path.exists(), "a refusal made the file");
}

#[test]
fn list_tells_what_else_is_on_a_disk() {
    let dir = scratch();
    let (zeros, swap, gone) = (
        dir.path().join("zeros"),
        dir.path().join("swap"),
        dir.path().join("gone"),
    );
    fs::File::create(&zeros).unwrap().set_len(8 << 20).unwrap();
    fs::File::create(&swap).unwrap().set_len(8 << 20).unwrap();
    fs::File::options()
        .write(true)
        .open(&swap)
        .unwrap()
        .write_all_at(b"SWAPSPACE2", 4086)
        .unwrap();
    let line = format!(
        "-o json disk list {} {} {}",
        zeros.display(),
        swap.display(),
        gone.display()
    );
    let json = run(&line).json();
    assert_eq!(json["disks"][0]["content"], "empty");
    assert!(json["disks"][1]["content"].as_str().unwrap().contains("swap"), "{json}");
    assert!(
        json["disks"][2]["problem"]
            .as_str()
            .unwrap()
            .contains("could not be opened"),
        "{json}"
    );
}

#[test]
fn replace_finds_the_disks_waits_and_tells_how_far_it_is() {
    let fake = member();
    let at = format!("--engine {}", fake.address);
    let text = run(&format!("disk replace disk-1 2:/disks/2.img {at}")).ok();
    assert!(
        text.contains("0 of 3 groups moved. This continues in the background"),
        "{text}"
    );
    assert!(text.contains("data    catch-up       40  100"), "{text}");
    let json = run(&format!("-o json disk replace disk-1 disk-2 --wait {at}")).json();
    assert_eq!((&json["done"], &json["groups_done"]), (&true.into(), &3.into()));
    assert_eq!(
        (&json["old_disk_id"], &json["new_disk_id"]),
        (&"disk-1".into(), &"disk-2".into())
    );
    let unknown = run(&format!("disk replace nothing disk-2 {at}"));
    unknown.fails(3, "the cluster has no disk 'nothing'\n  try: `cairn disk list`");
    let unclear = run(&format!("disk replace disk disk-2 {at}"));
    unclear.fails(2, "may be any of 3 disks");
}

#[test]
fn replace_puts_two_replicas_on_one_node_only_with_force() {
    let fake = member();
    let mut data = volume("data", 1 << 20, 3);
    data.replicas[1].disk_id = "another-disk-of-2".to_owned();
    fake.state().volumes.insert("data".to_owned(), data);
    let line = format!("disk replace disk-1 disk-2 --engine {}", fake.address);
    let ran = run(&line);
    ran.fails(6, "two replicas on node '2'");
    assert!(fake.state().replacement.is_none());
    run(&format!("{line} --force")).ok();
    let begun = fake.state().replacement.clone().unwrap();
    fake.state().cluster.replacements.push(begun);
    run(&line).ok();
}

#[test]
fn a_refused_cancellation_that_has_changed_nothing_fails() {
    let fake = member();
    fake.run("disk replace disk-1 disk-2").ok();
    fake.run("disk replace disk-1 --cancel")
        .fails(3, "is not being replaced");
}

/// What was added a moment before its leader died is known to the next one.
#[test]
fn a_disk_that_nobody_knows_is_looked_for_until_there_is_a_leader() {
    let fake = member();
    fake.state().cluster.meta_leader.clear();
    let line = format!("disk replace disk-1 nothing --timeout 1s --engine {}", fake.address);
    let ran = run(&line);
    assert!(ran.code == 3 && ran.took >= Duration::from_secs(1), "{ran:?}");
    fake.state().cluster.meta_leader = "1".to_owned();
    let ran: Ran = run_within(Duration::from_secs(1), &line);
    assert_eq!(ran.code, 3, "{ran:?}");
}

#[test]
fn replace_names_the_node_of_a_disk_that_is_gone_with_it() {
    let fake = member();
    fake.state().replacement = Some(cairn_api::control::Replacement {
        old_disk_id: "disk-3".to_owned(),
        old_node: "568bd818-8f2c-4f0e-9a44-6d3e6d1b2c11".to_owned(),
        done: true,
        ..Default::default()
    });
    let text = run(&format!("disk replace disk-3 disk-2 --engine {}", fake.address)).ok();
    assert!(text.starts_with("Disk disk-3 of 3 is replaced"), "{text}");
}

#[test]
fn replace_fails_while_the_old_disk_may_have_a_last_copy() {
    let fake = member();
    fake.state().replacement = Some(cairn_api::control::Replacement {
        old_disk_id: "disk-3".to_owned(),
        groups: 1,
        last_copies: vec!["volume 'data' has lost blocks".to_owned()],
        ..Default::default()
    });
    let ran = run(&format!("disk replace disk-3 disk-2 --wait --engine {}", fake.address));
    assert_eq!(ran.code, 1, "{ran:?}");
    assert!(ran.stdout.contains("Keep the old disk."), "{ran:?}");
    assert!(ran.stderr.contains("volume 'data' has lost blocks"), "{ran:?}");
}

#[test]
fn replace_that_takes_too_long_continues_in_the_background() {
    let fake = member();
    fake.state().replacement_is_stuck = true;
    let ran = run(&format!(
        "disk replace disk-1 disk-2 --wait --timeout 700ms --engine {}",
        fake.address
    ));
    ran.fails(5, "data: its new replica is catching up, 40 of 100 entries");
    ran.fails(5, "try: the replacement continues");
}

#[test]
fn list_shows_what_is_being_replaced_what_was_and_what_is_missing() {
    use cairn_api::control::{Disk, Replacement};
    let fake = member();
    let mut state = fake.state();
    let cluster = &mut state.cluster;
    for (old, done) in [("disk-2", 1), ("disk-3", 2)] {
        cluster.replacements.push(Replacement {
            old_disk_id: old.to_owned(),
            new_disk_id: "disk-1".to_owned(),
            done: done == 2,
            groups: 2,
            groups_done: done,
            ..Replacement::default()
        });
    }
    let spec = cluster.nodes[0].spec.as_mut().unwrap();
    spec.disks.push(Disk {
        disk_id: "disk-9".to_owned(),
        path: "/disks/9.img".to_owned(),
        size_bytes: 2 << 30,
        ..Disk::default()
    });
    drop(state);
    let text = run(&format!("disk list --engine {}", fake.address)).ok();
    for part in [
        "ok, being replaced by disk-1 (1 of 2 done)",
        "removed, replaced by disk-1",
        "missing",
    ] {
        assert!(text.contains(part), "'{part}' not in:\n{text}");
    }
    let json = run(&format!("-o json disk list --engine {}", fake.address)).json();
    let states: Vec<&str> = json["disks"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|disk| disk["state"].as_str())
        .collect();
    assert_eq!(states, ["ok", "missing", "ok", "removed"]);
    assert_eq!(json["disks"][2]["given_up"]["replaced_by"], "disk-1");
}

#[test]
fn scrub_shows_every_disk_and_sees_one_through() {
    let fake = member();
    let idle = run(&format!("disk scrub --engine {}", fake.address)).ok();
    assert!(
        idle.contains("next in 60 minutes") || idle.contains("next in 1 hour"),
        "{idle}"
    );
    let begun = run(&format!(
        "-o json disk scrub disk-1 --rate 64MiB --engine {}",
        fake.address
    ))
    .json();
    assert_eq!(begun["disks"][0]["bytes_per_s"], 64 << 20);
    assert_eq!(begun["disks"][0]["running"]["bytes"], 0);
    assert_eq!(begun["disks"][0]["expected_bytes"], 2 << 20);
    let ran: Ran = run(&format!("disk scrub disk-1 --wait --engine {}", fake.address));
    ran.fails(1, "has 4 KiB that could not be repaired");
    let seen: String = ran.stdout;
    let row = seen.lines().nth(1).unwrap();
    assert!(row.contains("2 MiB") && row.ends_with("2         1     1"), "{seen}");
    let stopped = run(&format!("-o json disk scrub disk-1 --stop --engine {}", fake.address)).json();
    assert_eq!(stopped["disks"][0]["running"], serde_json::Value::Null);
}

/// The third node is known not to answer, and the second one's engine dies in the middle.
#[test]
fn scrub_lists_the_disks_whose_engines_answer_and_waits_for_no_other() {
    let fake = member();
    let line: String = format!("-o json disk scrub --timeout 20s --engine {}", fake.address);
    let list = || run_within(Duration::from_secs(5), &line);
    let ran = list();
    let listed = |ran: &Ran| {
        let json: serde_json::Value = serde_json::from_str(&ran.stdout).ok()?;
        json["disks"].as_array().map(Vec::len)
    };
    assert_eq!((ran.code, listed(&ran)), (0, Some(2)), "{ran:?}");
    assert!(ran.stderr.contains("of node 3 is left out"), "{}", ran.stderr);
    fake.state().silent_disks = vec!["disk-2".to_owned()];
    let ran = list();
    assert_eq!((ran.code, listed(&ran)), (0, Some(1)), "{ran:?}");
    assert!(
        ran.stderr.contains("cannot get the scrub progress of disk disk-2"),
        "{}",
        ran.stderr
    );
    fake.state().silent_disks.push("disk-1".to_owned());
    let ran = list();
    ran.fails(5, "none of 3 disks could be asked");
    let named = run(&format!("disk scrub disk-2 --timeout 500ms --engine {}", fake.address));
    assert_eq!(named.code, 5, "{named:?}");
}

#[test]
fn scrub_that_takes_too_long_continues_in_the_background() {
    let fake = member();
    fake.state().scrub_is_stuck = true;
    let ran = run(&format!(
        "disk scrub disk-1 --wait --timeout 700ms --engine {}",
        fake.address
    ));
    ran.fails(5, "is being scrubbed but not within");
    ran.fails(5, "try: the scrub continues");
    for (line, words) in [
        ("disk scrub --wait", "<DISK>"),
        ("disk scrub disk-1 --stop --rate 1MiB", "cannot be used with"),
        ("disk scrub nothing", "the cluster has no disk 'nothing'"),
    ] {
        let ran = run(&format!("{line} --engine {}", fake.address));
        assert!(
            matches!(ran.code, 2 | 3) && ran.stderr.contains(words),
            "{line}: {ran:?}"
        );
    }
}
