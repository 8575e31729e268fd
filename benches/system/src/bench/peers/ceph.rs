//! Ceph from Debian's packages: a monitor and three file-backed OSDs, and an RBD image.
//!
//! Ceph's defaults assume dedicated machines. Here authentication is off, replicas share one host, and the SSD settings
//! are forced, because a virtual disk may report itself as rotational. The RBD client cache and the placement group
//! autoscaler are off, and each OSD's memory target is 2 GiB.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use cairn_tests::command::Ran;
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Tool, ports, wait};
use serde_json::Value;

use super::server::Server;
use super::{Hosts, Load, Peer, REPLICAS, Recovering, VICTIM};
use crate::bench::report::System;
use crate::bench::{REGION_BYTES, write_file};

/// The monitor counts on it that identifiers are unique; there is one cluster at a time.
const CLUSTER: &str = "6f0d1d80-9d3f-4f0c-8a40-0d3b5c1e7a01";
const PLACEMENT_GROUPS: usize = 32;
/// The states of a placement group that needs no recovery, on its primary and on the other OSDs.
const CLEAN_STATES: [&str; 2] = ["Started/Primary/Active/Clean", "Started/ReplicaActive/RepNotRecovering"];
/// The states come with their history, which is too long to fetch more often.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// A cluster with one image.
pub(in crate::bench) struct Ceph {
    hosts: Hosts,
    conf: PathBuf,
    monitor: Server,
    osds: Vec<Server>,
}

fn osd_uuid(number: usize) -> String {
    format!("6f0d1d80-9d3f-4f0c-8a40-0d3b5c1e7b{number:02}")
}

fn configuration(dir: &Path, monitor: SocketAddr, osd_settings: &str) -> String {
    let dir = dir.display();
    format!(
        "[global]\n\
         fsid = {CLUSTER}\n\
         mon_host = v2:{monitor}\n\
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
    /// Starts a cluster on loopback. `osd_settings` are further lines of its configuration.
    pub(in crate::bench) fn start(dir: &Path, disk_bytes: u64, osd_settings: &str) -> Result<Self> {
        progress::during("starting Ceph: a monitor and three OSDs", |_| {
            Self::start_on(Hosts::Loopback, dir, disk_bytes, osd_settings)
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

    /// As [`Self::start`], on these hosts.
    pub(in crate::bench) fn start_on(hosts: Hosts, dir: &Path, disk_bytes: u64, osd_settings: &str) -> Result<Self> {
        fs::create_dir_all(dir.join("mon"))?;
        let address: SocketAddr = SocketAddr::new(hosts.address(0), ports::free()?);
        let (conf, map): (PathBuf, PathBuf) = (dir.join("ceph.conf"), dir.join("monmap"));
        fs::write(&conf, configuration(dir, address, osd_settings))?;
        let with_conf = |program: &str| Tool::new(program).arg("--conf").arg(&conf);
        Tool::new("monmaptool")
            .args(["--create", "--clobber", "--fsid", CLUSTER, "--addv", "a"])
            .arg(format!("[v2:{address}]"))
            .arg(&map)
            .ok()?;
        with_conf("ceph-mon")
            .args(["--mkfs", "-i", "a", "--monmap"])
            .arg(&map)
            .ok()?;
        let words: [&str; 6] = [
            "ceph-mon",
            "--conf",
            &conf.display().to_string(),
            "--foreground",
            "-i",
            "a",
        ];
        let mut monitor: Server = hosts.start(0, dir, "mon", &words)?;
        monitor.wait_until(|| ceph(&conf, &["mon", "stat"]))?;
        for number in 0..REPLICAS + usize::from(hosts.has_spare()) {
            let (id, data) = (number.to_string(), dir.join(format!("osd.{number}")));
            fs::create_dir_all(&data)?;
            let disk = dir.join(format!("disk.{number}"));
            write_file(&disk, disk_bytes)?;
            symlink(&disk, data.join("block"))?;
            ceph(&conf, &["osd", "new", &osd_uuid(number), &id])?;
            with_conf("ceph-osd")
                .args(["-i", &id, "--mkfs", "--osd-uuid", &osd_uuid(number)])
                .ok()?;
        }
        let osds: Vec<Server> = (0..REPLICAS)
            .map(|node| start_osd(&hosts, &conf, node))
            .collect::<Result<_>>()?;
        let all_up = format!("{REPLICAS} up");
        monitor.wait_until(|| {
            let said = ceph(&conf, &["osd", "stat"])?;
            ensure!(
                said.stdout.contains(&all_up),
                "not all OSDs are up: {}",
                said.stdout.trim()
            );
            Ok(())
        })?;
        let groups: String = PLACEMENT_GROUPS.to_string();
        ceph(
            &conf,
            &["osd", "pool", "create", "bench", &groups, &groups, "replicated"],
        )?;
        let size = format!("{}M", REGION_BYTES >> 20);
        with_conf("rbd").args(["create", "bench/image", "--size", &size]).ok()?;
        Ok(Self {
            hosts,
            conf,
            monitor,
            osds,
        })
    }

    /// Fails unless all placement groups are active on this OSD and need no recovery. Without a manager, only OSDs know that.
    fn ensure_clean(&self, node: usize, osd: &Server) -> Result<()> {
        let mut socket: UnixStream =
            UnixStream::connect(self.conf.with_file_name(format!("osd.{node}.{}.asok", osd.pid())))?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        socket.write_all(b"{\"prefix\": \"dump_pgstate_history\", \"format\": \"json\"}\0")?;
        let mut reply: Vec<u8> = Vec::new();
        socket.read_to_end(&mut reply)?;
        let history: Value = serde_json::from_slice(reply.get(4..).context("the reply lacks its length")?)?;
        let groups: &Vec<Value> = history["pgs"].as_array().context("the OSD lists no placement groups")?;
        let clean: usize = groups
            .iter()
            .filter(|group| CLEAN_STATES.iter().any(|state| group["currently"] == *state))
            .count();
        ensure!(
            clean == PLACEMENT_GROUPS,
            "{clean} placement groups are clean on OSD {node}"
        );
        Ok(())
    }
}

fn ceph(conf: &Path, words: &[&str]) -> Result<Ran> {
    Tool::new("ceph")
        .arg("--conf")
        .arg(conf)
        .args(["--connect-timeout", "5"])
        .args(words)
        .ok()
}

fn start_osd(hosts: &Hosts, conf: &Path, node: usize) -> Result<Server> {
    let words: [&str; 6] = [
        "ceph-osd",
        "--foreground",
        &format!("--conf={}", conf.display()),
        &format!("--id={node}"),
        &format!("--public-addr={}", hosts.address(node)),
        &format!("--cluster-addr={}", hosts.address(node)),
    ];
    hosts.start(
        node,
        conf.parent().context("the configuration has no directory")?,
        &format!("osd.{node}"),
        &words,
    )
}

impl Recovering for Ceph {
    fn kill(&mut self) -> Result<()> {
        self.osds.truncate(VICTIM);
        ceph(&self.conf, &["osd", "down", &VICTIM.to_string()]).map(drop)
    }

    fn recover(&mut self, node: usize, limit: Duration) -> Result<()> {
        self.osds.push(start_osd(&self.hosts, &self.conf, node)?);
        if node != VICTIM {
            ceph(&self.conf, &["osd", "out", &VICTIM.to_string()])?;
        }
        wait::timed("Ceph has recovered", limit, || {
            thread::sleep(POLL_PAUSE);
            // The new OSD is asked first: until it has peered, the others are clean without it.
            self.ensure_clean(node, &self.osds[VICTIM])?;
            (0..VICTIM).try_for_each(|other| self.ensure_clean(other, &self.osds[other]))
        })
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
        self.hosts.as_client(|| load.fio(target).run())
    }

    fn processes(&self) -> Result<Vec<u32>> {
        let servers = std::iter::once(&self.monitor).chain(&self.osds);
        Ok(servers.map(Server::pid).collect())
    }

    fn replica(&self) -> Option<u32> {
        self.osds.last().map(Server::pid)
    }
}
