//! `cairn volume …`, and how engines are found.

use std::net::TcpListener;
use std::time::Duration;

use crate::engines::{member, volume};
use crate::fake::Deleted;
use crate::run::{run, run_within};

#[test]
fn create_waits_until_the_volume_is_ready_and_shows_it() {
    let fake = member();
    fake.state().polls_until_ready = 3;
    let text = fake.run("volume create data --size 10GiB").ok();
    assert_eq!(fake.state().polls_until_ready, 0);
    assert_eq!(
        text,
        "\
Volume:       data (number 7)
Size:         10 GiB
Allocated:    12 MiB
Shared:       4 MiB
Exclusive:    8 MiB
Snapshots:    2, which keep 1 MiB
Limits:       none
State:        ready
Health:       healthy
Leader:       1
Attached to:  nobody

REPLICA  NODE  ROLE      TERM  APPLIED  LAG  ALLOCATED  DISK    STATE
     11  1     leader       3      100    0     12 MiB  disk-1  online
     12  2     follower     3      100    0     12 MiB  disk-2  online
     13  3     follower     3       90   10     12 MiB  disk-3  online
"
    );
}

#[test]
fn a_name_in_use_is_a_conflict_also_with_an_engine_that_ignores_request_ids() {
    let fake = member();
    let create = |size| fake.run(&format!("volume create data --size {size}"));
    create("1GiB").ok();
    assert_eq!(create("1GiB").code, 4);
    fake.state().not_now = 1;
    assert_eq!(create("1GiB").code, 4, "an election is no sign that the name is free");
    let kept = create("1GiB --keep-existing");
    assert_eq!(
        (kept.code, kept.stderr.as_str()),
        (0, "The volume 'data' already exists.\n")
    );
    let ran = create("2GiB --keep-existing");
    assert_eq!(ran.code, 4);
    assert_eq!(
        ran.stderr,
        "The volume 'data' already exists.\nerror: cannot create volume 'data': its size is 1073741824 bytes, not 2147483648\n"
    );
    assert_eq!(ran.stdout, "");
}

#[test]
fn a_request_is_repeated_if_the_leader_dies_while_it_is_forwarded() {
    let fake = member();
    fake.state().creation_errors = vec![tonic::Code::Unknown];
    fake.run("volume create data --size 1GiB").ok();
    assert!(fake.state().volumes.contains_key("data"));
}

#[test]
fn a_deletion_whose_reply_is_lost_succeeds_and_a_second_one_finds_nothing() {
    let fake = member();
    fake.run("volume create data --size 1GiB").ok();
    fake.run("snapshot create data --name monday").ok();
    fake.state().loses_deletion_replies = true;
    for line in ["snapshot delete data@monday", "volume delete data"] {
        assert_eq!([fake.run(line).code, fake.run(line).code], [0, 3], "{line}");
    }
}

#[test]
fn a_deletion_whose_reply_is_lost_succeeds_and_spares_a_namesake() {
    let fake = member();
    fake.run("volume create data --size 1GiB").ok();
    fake.run("snapshot create data --name monday").ok();
    let key = ("data".to_owned(), "monday".to_owned());
    fake.state().snapshots.get_mut(&key).unwrap().snapshot_id = 3;
    fake.state().deleted = Deleted::HasNamesake;
    fake.state().loses_deletion_replies = true;
    for line in ["snapshot delete data@monday", "volume delete data --snapshots"] {
        let ran = fake.run(line);
        assert!(ran.code == 0 && ran.stderr.contains("is not deleted"), "{}", ran.stderr);
    }
    assert_eq!(fake.state().snapshots[&key].snapshot_id, 4);
    assert_eq!(fake.state().volumes["data"].volume_id, 8);
}

#[test]
fn a_deletion_waits_only_for_reachable_nodes() {
    let fake = member();
    let mut data = volume("data", 1 << 30, 3);
    data.replicas[2].status = None;
    fake.state().volumes.insert("data".to_owned(), data);
    fake.state().deleted = Deleted::Lingers;
    fake.state().cluster.nodes[2].reachable = true;
    assert_eq!(fake.run("--timeout 1s volume delete data --now").code, 5);
    fake.state().cluster.nodes[2].reachable = false;
    assert_eq!(fake.run("-o json volume delete data --now").json()["complete"], false);
}

#[test]
fn a_finished_move_whose_reply_is_lost_succeeds_and_a_second_one_is_refused() {
    let fake = member();
    fake.state()
        .volumes
        .insert("data".to_owned(), volume("data", 1 << 30, 1));
    fake.run("volume move data --from node-1").ok();
    let again = fake.run("volume move data --from node-1");
    assert!(again.code != 0 && again.stderr.contains("no replica there"));
}

#[test]
fn a_volume_with_its_own_limit_is_not_kept_for_one_without() {
    let fake = member();
    let create = |flags: &str| fake.run(&format!("volume create data --size 1GiB {flags}"));
    create("--iops 500 --bandwidth none --keep-existing").ok();
    let ran = create("--iops none --keep-existing");
    ran.fails(4, "iops 'none'");
    assert_eq!(create("--bandwidth none --keep-existing").code, 0);
    fake.state().volumes.get_mut("data").unwrap().iops_explicit = Some(false);
    assert_eq!(
        create("--iops none --keep-existing").code,
        0,
        "it is the tenant's default"
    );
}

#[test]
fn a_clone_has_its_sources_size_says_how_far_it_is_on_its_own_and_is_waited_for() {
    let fake = member();
    let volume = |rest: &str| fake.run(&format!("volume {rest}"));
    volume("create data --size 8GiB").ok();
    let text = volume("clone data@nightly copy").ok();
    assert!(text.contains("Size:         8 GiB\n"), "{text}");
    assert!(text.contains("Clone of:     data@nightly, 25 % flattened\n"), "{text}");
    volume("clone data@nightly copy --keep-existing").ok();
    let list = volume("list").ok();
    assert!(
        list.contains("CLONE OF") && list.contains("data@nightly, 25 % flattened"),
        "{list}"
    );
    let ran = volume("clone data@nightly copy --keep-existing --wait --timeout 700ms");
    ran.fails(5, "is ready but not flattened within 700ms: 2 GiB of 8 GiB are copied");
    if let Some(origin) = &mut fake.state().volumes.get_mut("copy").unwrap().origin {
        origin.whole = true;
    }
    let json = volume("clone data@nightly copy --keep-existing --wait -o json").ok();
    let shown: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(shown["origin"]["whole"], true);
    assert!(
        volume("show copy")
            .ok()
            .contains("Clone of:     data@nightly, fully flattened\n")
    );
    let larger = volume("clone data larger --size 9GiB").ok();
    assert!(
        larger.contains("Size:         9 GiB\n") && larger.contains("Clone of:     data, 2"),
        "{larger}"
    );
    for (source, words) in [("data@", "'data@' names no volume"), ("@s", "'@s' names no volume")] {
        let ran = volume(&format!("clone {source} other"));
        ran.fails(2, words);
    }
    assert_eq!(volume("clone nothing other").code, 3);
}

#[test]
fn create_that_is_not_ready_in_time_says_what_is_missing() {
    let fake = member();
    fake.state().polls_until_ready = u32::MAX;
    let ran = fake.run("volume create data --size 1GiB --no-wait");
    assert_eq!(ran.code, 0, "{ran:?}");
    let mut state = fake.state();
    let unmade = &mut state.volumes.get_mut("data").unwrap().replicas[2];
    (unmade.created, unmade.node) = (false, "c".to_owned());
    drop(state);
    let ran = fake.run("--timeout 700ms volume create data --size 1GiB --keep-existing");
    ran.fails(
        5,
        "accepted but not ready within 700ms: 2 of 3 replicas are created, waiting for node c",
    );
}

#[test]
fn limits_are_set_changed_one_by_one_and_lifted() {
    let fake = member();
    let volume = |rest: &str| fake.run(&format!("volume {rest}"));
    let created = volume("create v --size 1GiB --iops 1000").ok();
    assert!(
        created.contains("Limits:       1000 IOPS, bursts of 100 ms\n"),
        "{created}"
    );
    let limited = volume("limit v --bandwidth 50MiB/s --burst 2s").ok();
    assert!(
        limited.contains("Limits:       1000 IOPS, 50 MiB/s, bursts of 2000 ms\n"),
        "{limited}"
    );
    let json = volume("limit v --iops none -o json").json();
    let expected = serde_json::json!({"iops": null, "bytes_per_s": 50 << 20, "burst_ms": 2000});
    assert_eq!(json["limits"], expected);
    assert!(volume("list").ok().contains("50 MiB/s\n"));
    for (rest, words) in [
        ("limit v", "no limit was given for volume 'v'"),
        (
            "limit v --iops 0",
            "the IOPS limit must be 10 to 10000000, or none; write `none`",
        ),
        ("limit v --iops many", "'many' is not a valid number of IOPS"),
        (
            "limit v --bandwidth 4KiB",
            "the bandwidth limit must be 1 MiB to 1 TiB per second",
        ),
        ("limit v --burst 61s", "a burst is 0 to 60 s of the limits"),
        ("limit v --burst 5", "'5' is not a time"),
        ("create w --size 1GiB --bandwidth 2000TiB", "1 MiB to 1 TiB"),
    ] {
        let ran = volume(rest);
        ran.fails(2, words);
    }
}

#[test]
fn resize_waits_until_the_leader_serves_the_size() {
    let fake = member();
    fake.state().volumes = [("v".to_owned(), volume("v", 1 << 30, 3))].into();
    let resize = |rest: &str| fake.run(&format!("volume resize {rest}"));
    fake.state().polls_until_ready = u32::MAX;
    let ran = resize("v --size 2GiB --no-wait");
    assert!(
        ran.ok()
            .contains("Size:         2 GiB, of which 1 GiB are available so far\n")
    );
    let ran = resize("v --size 2GiB --timeout 900ms");
    ran.fails(5, "accepted but not served within 900ms: 1 GiB of 2 GiB are served");
    fake.state().polls_until_ready = 2;
    assert!(resize("v --size 2GiB").ok().contains("Size:         2 GiB\n"));
    assert_eq!(fake.state().polls_until_ready, 0);
    for (rest, code, words) in [
        ("v --size 1GiB", 1, "cannot resize volume 'v': a volume cannot shrink"),
        ("v --size 5000", 2, "not a multiple of the block of 4096"),
        ("w --size 1GiB", 3, "there is no volume 'w'"),
    ] {
        let ran = resize(rest);
        ran.fails(code, words);
    }
}

#[test]
fn a_namesake_is_not_deleted_by_an_engine_that_ignores_ids() {
    let fake = member();
    fake.state().volumes = [("v".to_owned(), volume("v", 1 << 30, 1))].into();
    let ran = fake.run("volume delete v --id 999");
    assert_eq!(ran.code, 4, "{ran:?}");
    assert!(fake.state().volumes.contains_key("v"));
}

#[test]
fn replicas_waits_until_they_are_there() {
    let fake = member();
    fake.state().volumes = [("v".to_owned(), volume("v", 1 << 30, 1))].into();
    let replicas = |rest: &str| fake.run(&format!("volume replicas {rest}"));
    fake.state().polls_until_ready = u32::MAX;
    let ran = replicas("v --count 3 --timeout 900ms");
    let words = "accepted but not reached within 900ms: 2 replicas are being built";
    ran.fails(5, words);
    fake.state().polls_until_ready = 2;
    replicas("v --count 3").ok();
    assert_eq!(fake.state().polls_until_ready, 0);
    assert_eq!(replicas("v --count 4").code, 2);
    assert_eq!(replicas("w --count 3").code, 3);
}

#[test]
fn list_as_table_and_as_json() {
    let fake = member();
    let list = |format| fake.run(&format!("-o {format} volume list"));
    assert_eq!(
        list("table").ok(),
        "No volumes yet: `cairn volume create NAME --size 10GiB` makes one.\n"
    );
    assert_eq!(list("json").ok(), "{\n  \"volumes\": []\n}\n");
    let mut attached = volume("b", 4096, 1);
    attached.attached_to = "2".to_owned();
    fake.state().volumes = [("b".to_owned(), attached), ("a".to_owned(), volume("a", 3 << 29, 3))].into();
    assert_eq!(
        list("table").ok(),
        "\
VOLUME     SIZE  REPLICAS  STATE  HEALTH   LEADER  ATTACHED TO  LIMITS
a       1.5 GiB         3  ready  healthy  1       -            -
b         4 KiB         1  ready  healthy  1       2            -
"
    );
    let json = list("json").json();
    assert_eq!(json["volumes"][0]["size_bytes"], 3u64 << 29);
    assert_eq!(json["volumes"][1]["attached_to"], "2");
}

#[test]
fn show_as_json_has_the_documented_fields() {
    let fake = member();
    let mut half = volume("v", 1 << 30, 3);
    half.replicas[2].status = None;
    fake.state().volumes = [("v".to_owned(), half)].into();
    let json = fake.run("-o json volume show v").json();
    let expected = serde_json::json!({
        "name": "v", "volume_id": 7, "size_bytes": 1u64 << 30, "served_bytes": 1u64 << 30,
        "limits": {"iops": null, "bytes_per_s": null, "burst_ms": 100}, "pool": null, "state": "ready", "health": "healthy", "leader": "1",
        "attached_to": null, "epoch": 2, "allocated_bytes": 12 << 20,
        "shared_bytes": 4 << 20, "exclusive_bytes": 8 << 20, "snapshot_bytes": 1 << 20, "snapshots": 2,
        "replicas": [
            {"replica_id": 11, "node": "1", "disk_id": "disk-1", "created": true, "answering": true, "role": "leader",
             "term": 3, "committed": 100, "applied": 100, "last": 100, "lag": 0, "allocated_bytes": 12 << 20},
            {"replica_id": 12, "node": "2", "disk_id": "disk-2", "created": true, "answering": true, "role": "follower",
             "term": 3, "committed": 100, "applied": 100, "last": 100, "lag": 0, "allocated_bytes": 12 << 20},
            {"replica_id": 13, "node": "3", "disk_id": "disk-3", "created": true, "answering": false, "role": null,
             "term": null, "committed": null, "applied": null, "last": null, "lag": null, "allocated_bytes": null},
        ],
        "joining": [],
        "encryption": null, "changing_pool": false, "spread": "best", "labels": {}, "claim": null,
        "tenant": null, "zones": [], "follows": false, "cold_pool": null, "cold_after_s": 0, "warm_pool": null,
        "sleep_target": null, "sleep_after_s": 0, "asleep": false,
    });
    assert_eq!(json, expected);
}

#[test]
fn show_tells_of_a_replica_that_takes_anothers_place() {
    let fake = member();
    let mut swapped = volume("v", 1 << 30, 3);
    let mut newcomer = swapped.replicas[1].clone();
    newcomer.replica_id = 20;
    newcomer.disk_id = "disk-4".to_owned();
    let status = newcomer.status.as_mut().unwrap();
    (status.role, status.applied) = ("learner".to_owned(), 40);
    swapped.joining.push(newcomer);
    fake.state().volumes = [("v".to_owned(), swapped)].into();
    let text = fake.run("volume show v").ok();
    let row = text.lines().find(|line| line.contains("disk-4")).unwrap();
    let words: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(words[..6], ["20", "2", "learner", "3", "40", "60"], "{text}");
    let list = fake.run("volume list").ok();
    assert!(list.contains("3  ready"), "a newcomer is not counted yet: {list}");
}

#[test]
fn what_is_not_there_exits_with_3() {
    let fake = member();
    for line in ["volume show v", "volume delete v", "volume detach v", "volume export v"] {
        let ran = fake.run(line);
        ran.fails(3, "there is no volume 'v'\n  try: `cairn volume list`");
    }
}

#[test]
fn delete_of_an_attached_volume_needs_force() {
    let fake = member();
    let mut attached = volume("v", 1 << 30, 3);
    attached.attached_to = "2".to_owned();
    fake.state().volumes = [("v".to_owned(), attached)].into();
    let ran = fake.run("volume delete v");
    assert_eq!(ran.code, 6);
    assert_eq!(
        ran.stderr,
        "error: cannot delete volume 'v': it is attached to node 2\n  \
         try: disconnect its clients and `cairn volume detach v`, or delete it with --force\n"
    );
    let text = fake.run("volume delete v --force").ok();
    assert_eq!(text, "Deleted volume v. This cannot be undone.\n");
    assert!(fake.state().volumes.is_empty());
}

#[test]
fn detach_tells_the_epoch() {
    let fake = member();
    fake.state().volumes = [("v".to_owned(), volume("v", 1 << 30, 3))].into();
    let json = fake.run("-o json volume detach v").json();
    assert_eq!(json, serde_json::json!({"name": "v", "epoch": 4}));
}

#[test]
fn export_lists_every_door_the_leaders_first() {
    let fake = member();
    let mut led_by_second = volume("v", 1 << 30, 3);
    led_by_second.leader = "2".to_owned();
    fake.state().volumes = [("v".to_owned(), led_by_second)].into();
    let text = fake.run("volume export v").ok();
    assert_eq!(
        text,
        "\
NODE  REACHABLE  REPLICA  TCP                     UNIX SOCKET, ON THE NODE ITSELF
2     yes        leader   nbd://10.0.0.2:10809/v  nbd+unix:///v?socket=/run/2/nbd.sock
1     yes        yes      nbd://10.0.0.1:10809/v  nbd+unix:///v?socket=/run/1/nbd.sock
3     no         yes      nbd://10.0.0.3:10809/v  -

Try:
  nbdinfo 'nbd://10.0.0.2:10809/v'
  qemu-img info 'nbd://10.0.0.2:10809/v'
  nbdcopy --progress image.raw 'nbd://10.0.0.2:10809/v'
  fio --name=try --ioengine=nbd --uri='nbd://10.0.0.2:10809/v' --rw=randwrite --bs=4k --iodepth=32 --size=64m   # overwrites data

For a kernel device, name its client, so that no write from an earlier connection can land late:
  cairn volume attach v --client NAME   # prints the generation N
  nbd-client 10.0.0.2 10809 /dev/nbd0 -name v,client=NAME,generation=N -b 4096 -C 4 -t 30   # as root: a kernel device, for as long as this engine runs
"
    );
    let json = fake.run("-o json volume export v").json();
    assert_eq!(json["exports"][0]["uri"], "nbd://10.0.0.2:10809/v");
    assert_eq!(json["exports"][2]["reachable"], false);
}

#[test]
fn export_has_addresses_that_work_where_tls_is_required() {
    let fake = member();
    let mut state = fake.state();
    state.volumes = [("v".to_owned(), volume("v", 1 << 30, 3))].into();
    let infos = state.cluster.nodes.iter_mut().filter_map(|node| node.info.as_mut());
    infos.for_each(|info| info.nbd_tls = "required".to_owned());
    drop(state);
    let text = fake.run("volume export v").ok();
    for part in [
        "nbds://10.0.0.1:10809/v",
        "cairn authority issue volume/v",
        "nbdinfo 'nbds://10.0.0.1:10809/v?tls-certificates=DIR'",
        "driver=nbd,host=10.0.0.1,port=10809,export=v,tls-creds=tls",
    ] {
        assert!(text.contains(part), "'{part}' not in:\n{text}");
    }
    assert!(!text.contains("'nbd://"), "{text}");
}

#[test]
fn engines_are_tried_in_turn_and_a_failure_lists_each_with_its_reason() {
    let fake = member();
    // Accepts connections, by its backlog, and never says a word.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let mute_address = mute.local_addr().unwrap();
    // Pings find the mute one out before its turn eats up the time.
    let ran = run_within(
        Duration::from_secs(3),
        &format!(
            "--engine 127.0.0.1:1,{mute_address},{} --timeout 3s volume list",
            fake.address
        ),
    );
    assert_eq!(ran.code, 0, "{ran:?}");
    let ran = run(&format!(
        "--engine 127.0.0.1:1 --engine {mute_address} --timeout 1s volume list"
    ));
    let first = "cannot list volumes: none of 2 engines could: 127.0.0.1:1: connection refused; ";
    ran.fails(5, first);
    ran.fails(5, &format!("{mute_address}: no "));
    ran.fails(5, "\n  try: start an engine");
}

#[test]
fn an_election_is_waited_for_but_not_for_ever() {
    let fake = member();
    fake.state().not_now = 3;
    fake.run("volume list").ok();
    fake.state().not_now = u32::MAX;
    let ran = run_within(
        Duration::from_secs(3),
        &format!("--engine {} --timeout 1s volume list", fake.address),
    );
    assert_eq!(ran.code, 5);
    let expected = format!(
        "error: cannot list volumes: {}: the meta group has no leader\n",
        fake.address
    );
    assert!(ran.stderr.starts_with(&expected), "{}", ran.stderr);
}
