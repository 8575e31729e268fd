//! Ceph from Debian's packages: a monitor and three file-backed OSDs on loopback, and an RBD image.
//!
//! Ceph's defaults assume dedicated machines. Here authentication is off, replicas share one host, and the SSD settings
//! are forced, because a virtual disk may report itself as rotational. The RBD client cache and the placement group
//! autoscaler are off, and each OSD's memory target is 2 GiB.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_support::progress;
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Tool, ports};
use serde_json::Value;

use super::server::Server;
use super::{Load, Peer, REPLICAS};
use crate::bench::report::System;
use crate::bench::{REGION_BYTES, write_file};

/// The monitor counts on it that identifiers are unique; there is one cluster at a time.
const CLUSTER: &str = "6f0d1d80-9d3f-4f0c-8a40-0d3b5c1e7a01";

/// A cluster with one image.
pub(in crate::bench) struct Ceph {
    conf: PathBuf,
    monitor: Server,
    osds: Vec<Server>,
}

fn osd_uuid(number: usize) -> String {
    format!("6f0d1d80-9d3f-4f0c-8a40-0d3b5c1e7b{number:02}")
}

fn configuration(dir: &Path, port: u16, osd_settings: &str) -> String {
    let dir = dir.display();
    format!(
        "[global]\n\
         fsid = {CLUSTER}\n\
         mon_host = v2:127.0.0.1:{port}\n\
         public_addr = 127.0.0.1\n\
         cluster_addr = 127.0.0.1\n\
         auth_cluster_required = none\n\
         auth_service_required = none\n\
         auth_client_required = none\n\
         run_dir = {dir}\n\
         admin_socket = {dir}/$name.$pid.asok\n\
         log_file = {dir}/$name.ceph.log\n\
         crash_dir = {dir}/crash\n\
         osd_crush_chooseleaf_type = 0\n\
         osd_pool_default_size = {REPLICAS}\n\
         osd_pool_default_pg_autoscale_mode = off\n\
         [mon]\n\
         mon_data = {dir}/mon\n\
         mon_data_avail_crit = 1\n\
         mon_osd_reporter_subtree_level = osd\n\
         [osd]\n\
         osd_data = {dir}/osd.$id\n\
         bluestore_block_create = false\n\
         bluestore_debug_enforce_settings = ssd\n\
         osd_op_num_shards = 8\n\
         osd_op_num_threads_per_shard = 2\n\
         osd_memory_target = 2147483648\n\
         {osd_settings}\
         [client]\n\
         rbd_cache = false\n"
    )
}

impl Ceph {
    /// Starts a cluster. `osd_settings` are further lines of its configuration.
    pub(in crate::bench) fn start(dir: &Path, disk_bytes: u64, osd_settings: &str) -> Result<Self> {
        progress::during("starting Ceph: a monitor and three OSDs", |_| {
            Self::bootstrap(dir, disk_bytes, osd_settings)
        })
    }

    /// How full the first OSD says it is, with its metadata.
    pub(in crate::bench) fn full_percent(&self) -> Result<f64> {
        let ask: Tool = Tool::new("ceph").arg("--conf").arg(&self.conf);
        let counters: Value = ask.args(["tell", "osd.0", "perf", "dump", "osd"]).ok()?.json()?;
        let bytes = |name: &str| {
            counters["osd"][name]
                .as_f64()
                .with_context(|| format!("the OSD has no counter {name}"))
        };
        Ok(100.0 * bytes("stat_bytes_used")? / bytes("stat_bytes")?)
    }

    fn bootstrap(dir: &Path, disk_bytes: u64, osd_settings: &str) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let (port, conf, map) = (ports::free()?, dir.join("ceph.conf"), dir.join("monmap"));
        fs::write(&conf, configuration(dir, port, osd_settings))?;
        let with_conf = |program: &str| Tool::new(program).arg("--conf").arg(&conf);
        Tool::new("monmaptool")
            .args(["--create", "--clobber", "--fsid", CLUSTER, "--addv", "a"])
            .arg(format!("[v2:127.0.0.1:{port}]"))
            .arg(&map)
            .ok()?;
        fs::create_dir_all(dir.join("mon"))?;
        with_conf("ceph-mon")
            .args(["--mkfs", "-i", "a", "--monmap"])
            .arg(&map)
            .ok()?;
        let conf_text = conf.display().to_string();
        let server = |program: &str, id: &str, name: &str| {
            let words = [program, "--conf", &conf_text, "--foreground", "-i", id];
            Server::start(dir, name, words)
        };
        let mut monitor = server("ceph-mon", "a", "mon")?;
        let ceph = |words: &[&str]| with_conf("ceph").args(["--connect-timeout", "5"]).args(words).ok();
        monitor.wait_until(|| ceph(&["mon", "stat"]))?;
        let mut osds = Vec::new();
        for number in 0..REPLICAS {
            let (id, data) = (number.to_string(), dir.join(format!("osd.{number}")));
            fs::create_dir_all(&data)?;
            let disk = dir.join(format!("disk.{number}"));
            write_file(&disk, disk_bytes)?;
            symlink(&disk, data.join("block"))?;
            ceph(&["osd", "new", &osd_uuid(number), &id])?;
            with_conf("ceph-osd")
                .args(["-i", &id, "--mkfs", "--osd-uuid", &osd_uuid(number)])
                .ok()?;
            osds.push(server("ceph-osd", &id, &format!("osd.{number}"))?);
        }
        let all_up = format!("{REPLICAS} up");
        monitor.wait_until(|| {
            let said = ceph(&["osd", "stat"])?;
            anyhow::ensure!(
                said.stdout.contains(&all_up),
                "not all OSDs are up: {}",
                said.stdout.trim()
            );
            Ok(())
        })?;
        ceph(&["osd", "pool", "create", "bench", "32", "32", "replicated"])?;
        let size = format!("{}M", REGION_BYTES >> 20);
        with_conf("rbd").args(["create", "bench/image", "--size", &size]).ok()?;
        Ok(Self { conf, monitor, osds })
    }
}

impl Peer for Ceph {
    fn system(&self) -> System {
        System::Ceph
    }

    fn run(&self, load: &Load) -> Result<Figures> {
        let target = Target::Rbd {
            conf: self.conf.clone(),
            pool: "bench".to_owned(),
            image: "image".to_owned(),
        };
        load.fio(target).run()
    }

    fn processes(&self) -> Result<Vec<u32>> {
        let servers = std::iter::once(&self.monitor).chain(&self.osds);
        Ok(servers.map(Server::pid).collect())
    }

    fn replica(&self) -> Option<u32> {
        self.osds.last().map(Server::pid)
    }
}
