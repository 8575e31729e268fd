//! Copies of directories and devices that change between the passes.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{IFlags, XattrFlags, getxattr, ioctl_getflags, ioctl_setflags, setxattr};

use super::tree::{SETTLED_AFTER_S, Tree};
use super::{Pass, device};

fn sh(dir: &Path, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(dir).status();
    assert!(status.unwrap().success(), "{script}");
}

/// A directory in which the script has run, and the paths of the source `s` and the target `t` in it.
fn prepared(script: &str) -> (tempfile::TempDir, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    sh(dir.path(), script);
    let [source, target] = ["s", "t"].map(|name| dir.path().join(name));
    (dir, source, target)
}

#[test]
fn the_last_pass_finds_every_change_and_reads_little_else() {
    let (dir, source, target) = prepared(
        "mkdir -p s/a s/b t/stale outside; echo safe >outside/f; cd s
        head -c 3000000 /dev/urandom >large; echo 1 >a/f; echo 2 >b/f; echo 3 >sly; echo 4 >one; ln one two
        touch -d @1000 a/f b/f sly one; ln -s ../outside link; seq 999 >shrinks; echo >'-go ne'; mkfifo pipe",
    );
    std::thread::sleep(Duration::from_secs(SETTLED_AFTER_S + 1));
    let mut tree = Tree::new(&source, &target);
    assert!(tree.pass(Pass::Live, &|_, _, _| {}).unwrap() > 3_000_000);
    // Most of these changes keep the files' sizes and modification times.
    sh(
        &source,
        "mv a c; mv b a; mv c b; echo 5 >sly; rm two link ./-go*; echo 6 >two; touch -d @1000 sly two
        mkdir link; echo evil >link/f; seq 9 >shrinks; chmod 2750 a; ln sly twin",
    );
    let most: Cell<u64> = Cell::new(0);
    let note = |what: &str, _: u64, all: u64| {
        if what != "copying" {
            most.update(|most| most.max(all));
        }
    };
    tree.pass(Pass::Last, &note).unwrap();
    sh(
        dir.path(),
        "diff -r --no-dereference -x pipe s t; grep -q safe outside/f
        test -p t/pipe -a -g t/a -a t/sly -ef t/twin",
    );
    assert!(most.get() < 1000);
    tree.pass(Pass::LastOfAll, &note).unwrap();
    assert!(most.get() > 3_000_000);
}

#[test]
fn a_writer_during_the_last_pass_fails_it() {
    let (_dir, source, target) = prepared("mkdir s t; echo 1 >s/f; touch -d @1000 s/f");
    let meddle = |what: &str, _: u64, _: u64| {
        if what == "verifying" {
            sh(&source, "echo 2 >f; touch -d @1000 f");
        }
    };
    let error = Tree::new(&source, &target).pass(Pass::Last, &meddle).unwrap_err();
    assert!(error.to_string().contains("the copy of f differs"));
}

#[test]
fn a_backup_that_rsync_has_made_keeps_its_attributes() {
    let (_dir, source, target) = prepared("mkdir s t; echo 1 >s/f");
    let (name, value): (&str, &[u8]) = ("user.rsync.%stat", b"100644 0,0 5:6");
    setxattr(source.join("f"), name, value, XattrFlags::empty()).unwrap();
    Tree::new(&source, &target).pass(Pass::Last, &|_, _, _| {}).unwrap();
    let mut copied: [u8; 64] = [0; 64];
    let length: usize = getxattr(target.join("f"), name, &mut copied[..]).unwrap();
    assert_eq!(&copied[..length], value);
}

#[test]
fn root_copies_trusted_attributes_and_device_nodes() {
    let (_dir, source, target) = prepared("mkdir -p s/layer t; mknod s/whiteout c 0 0");
    assert!(super::attributes::sees_trusted(&target));
    let name: &str = "trusted.overlay.opaque";
    setxattr(source.join("layer"), name, b"y", XattrFlags::empty()).unwrap();
    Tree::new(&source, &target).pass(Pass::Last, &|_, _, _| {}).unwrap();
    assert_eq!(getxattr(target.join("layer"), name, &mut [0_u8; 8][..]), Ok(1));
    sh(&target, "test -c whiteout");
}

#[test]
fn an_inode_flag_is_dropped_only_on_request() {
    let (_dir, source, target) = prepared("mkdir s t; echo 1 >s/f");
    let file = File::open(source.join("f")).unwrap();
    ioctl_setflags(&file, ioctl_getflags(&file).unwrap() | IFlags::NODUMP).unwrap();
    let mut tree = Tree::new(&source, &target);
    let refusal: String = tree.pass(Pass::Live, &|_, _, _| {}).unwrap_err().to_string();
    assert!(refusal.contains("./f") && refusal.contains("no dump"), "{refusal}");
    tree.may_drop.inode_flags = true;
    tree.pass(Pass::Last, &|_, _, _| {}).unwrap();
}

#[test]
fn a_device_stays_thin_and_must_fit() {
    let (dir, source, target) = prepared("truncate -s 40M s; echo end >>s; echo stale >t");
    let error = device(&source, &target, &|_, _, _| {}).unwrap_err();
    assert!(error.to_string().contains("only 6"));
    sh(dir.path(), "truncate -r s t");
    device(&source, &target, &|_, _, _| {}).unwrap();
    sh(dir.path(), "cmp s t");
    assert!(target.metadata().unwrap().blocks() < 1000);
}

#[test]
fn a_directory_on_a_partition_has_the_sector_size_of_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(super::sector_bytes(dir.path(), dir.path()), None);
    sh(
        dir.path(),
        "mkdir -p sda/queue sda/sda1; echo 512 >sda/queue/logical_block_size; ln -s sda/sda1 $(stat -c %Hd:%Ld .)",
    );
    assert_eq!(super::sector_bytes(dir.path(), dir.path()), Some(512));
}

#[test]
fn a_logical_volume_on_luks_is_encrypted() {
    let device = tempfile::tempdir().unwrap();
    let describe = |folder: &str, uuid: &str| {
        let folder = device.path().join(folder);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("uuid"), uuid).unwrap();
        super::is_encrypted(device.path())
    };
    assert!(!describe("dm", "LVM-abc"));
    assert!(!describe("slaves/dm-0/dm", "CRYPT-INTEGRITY-data"));
    assert!(describe("slaves/dm-0/dm", "CRYPT-LUKS2-0123-data"));
}
