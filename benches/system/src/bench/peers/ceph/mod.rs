//! Ceph from Debian's packages: a monitor, a file-backed OSD for each replica, and an RBD image.
//!
//! Ceph's defaults assume dedicated machines. Here authentication is off, replicas share one host, and the SSD settings
//! are forced, because a virtual disk may report itself as rotational. The RBD client cache and the placement group
//! autoscaler are off, and each OSD's memory target is 2 GiB.

mod image;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Tool, ports, wait};
use serde_json::Value;

use super::server::Server;
use super::{Hosts, Load, Peer, Recovering, Shape, Snapshotting, VICTIM};
use crate::bench::report::System;
use crate::bench::write_file;

pub(in crate::bench) use image::OsdImage;

/// The monitor counts on it that identifiers are unique; there is one cluster at a time.
const CLUSTER: &str = "6f0d1d80-9d3f-4f0c-8a40-0d3b5c1e7a01";
const PLACEMENT_GROUPS: usize = 32;
const IMAGE: &str = "bench/image";
const START_LIMIT: Duration = Duration::from_secs(300);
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

/// The files of an OSD that stand for its devices.
const DATA_FILE: &str = "block";
const ROCKSDB_FILE: &str = "block.db";

fn osd_dir(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("osd.{number}"))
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
         mon_allow_pool_size_one = true\n\
         osd_pool_default_pg_autoscale_mode = off\n\
         [mon]\n\
         mon_data = {dir}/mon\n\
         mon_data_avail_crit = 1\n\
         mon_osd_reporter_subtree_level = osd\n\
         [osd]\n\
         osd_data = {dir}/osd.$id\n\
         bluestore_block_create = false\n\
         bluestore_block_db_create = false\n\
         bluestore_debug_enforce_settings = ssd\n\
         osd_snap_trim_sleep_hdd = 0\n\
         osd_snap_trim_sleep_hybrid = 0\n\
         osd_op_num_shards = 8\n\
         osd_op_num_threads_per_shard = 2\n\
         osd_memory_target = 2147483648\n\
         {osd_settings}\
         [client]\n\
         rbd_cache = false\n"
    )
}

impl Ceph {
    /// Starts a new cluster. Each OSD's RocksDB shares its disk.
    pub(in crate::bench) fn start(hosts: Hosts, dir: &Path, shape: Shape) -> Result<Self> {
        Self::create(hosts, dir, shape, None, "")
    }

    /// With `rocksdb_bytes`, each OSD has another file for RocksDB. `osd_settings` are further lines of the configuration.
    fn create(hosts: Hosts, dir: &Path, shape: Shape, rocksdb_bytes: Option<u64>, osd_settings: &str) -> Result<Self> {
        fs::create_dir_all(dir.join("mon"))?;
        let mut cluster: Self = Self::start_monitor(hosts, dir, osd_settings, &["--mkfs", "--monmap"])?;
        for number in 0..shape.replicas + usize::from(cluster.hosts.has_spare()) {
            let (id, data): (String, PathBuf) = (number.to_string(), osd_dir(dir, number));
            fs::create_dir_all(&data)?;
            write_file(&data.join(DATA_FILE), shape.disk_bytes)?;
            if let Some(bytes) = rocksdb_bytes {
                write_file(&data.join(ROCKSDB_FILE), bytes)?;
            }
            ceph(&cluster.conf, &["osd", "new", &osd_uuid(number), &id])?;
            let format: Tool = cluster.tool("ceph-osd").args(["-i", &id, "--mkfs"]);
            format.args(["--osd-uuid", &osd_uuid(number)]).ok()?;
        }
        let groups: String = PLACEMENT_GROUPS.to_string();
        ceph(
            &cluster.conf,
            &["osd", "pool", "create", "bench", &groups, &groups, "replicated"],
        )?;
        cluster.start_osds(shape.replicas)?;
        let size: String = format!("{}M", shape.volume_bytes >> 20);
        cluster.tool("rbd").args(["create", IMAGE, "--size", &size]).ok()?;
        Ok(cluster)
    }

    /// Gives the monitor in `dir` a free port, and starts it. `taking_map` are the flags with which it takes a new map.
    fn start_monitor(hosts: Hosts, dir: &Path, osd_settings: &str, taking_map: &[&str]) -> Result<Self> {
        let address: SocketAddr = SocketAddr::new(hosts.address(0), ports::free()?);
        let (conf, map): (PathBuf, PathBuf) = (dir.join("ceph.conf"), dir.join("monmap"));
        fs::write(&conf, configuration(dir, address, osd_settings))?;
        Tool::new("monmaptool")
            .args(["--create", "--clobber", "--fsid", CLUSTER, "--addv", "a"])
            .arg(format!("[v2:{address}]"))
            .arg(&map)
            .ok()?;
        let named: [&str; 4] = ["--conf", &conf.display().to_string(), "-i", "a"];
        Tool::new("ceph-mon").args(named).args(taking_map).arg(&map).ok()?;
        let words: Vec<&str> = [&["ceph-mon", "--foreground"][..], &named].concat();
        let mut monitor: Server = hosts.start(0, dir, "mon", &words)?;
        monitor.wait_until(|| ceph(&conf, &["mon", "stat"]))?;
        Ok(Self {
            hosts,
            conf,
            monitor,
            osds: Vec::new(),
        })
    }

    /// Starts the OSDs that do not run yet, one for each replica, and waits until all placement groups are clean.
    fn start_osds(&mut self, replicas: usize) -> Result<()> {
        let size: String = replicas.to_string();
        let resize: [&str; 7] = ["osd", "pool", "set", "bench", "size", &size, "--yes-i-really-mean-it"];
        ceph(&self.conf, &resize)?;
        for node in self.osds.len()..replicas {
            self.osds.push(start_osd(&self.hosts, &self.conf, node)?);
        }
        let (conf, all_up): (&Path, String) = (&self.conf, format!(": {replicas} up"));
        self.monitor.wait_until(|| {
            let said: String = ceph(conf, &["osd", "stat"])?.stdout;
            ensure!(said.contains(&all_up), "not all OSDs are up: {}", said.trim());
            Ok(())
        })?;
        wait::until("Ceph's placement groups are clean", START_LIMIT, || {
            let mut osds = self.osds.iter().enumerate();
            osds.try_for_each(|(node, osd)| self.ensure_clean(node, osd))
        })
    }

    fn tool(&self, program: &str) -> Tool {
        Tool::new(program).arg("--conf").arg(&self.conf)
    }

    /// A counter of an OSD, such as `["bluestore", "bluestore_allocated"]`.
    fn counter(&self, node: usize, [section, name]: [&str; 2]) -> Result<u64> {
        let ask: [&str; 5] = ["tell", &format!("osd.{node}"), "perf", "dump", section];
        let counters: Value = ceph(&self.conf, &ask)?.json()?;
        counters[section][name]
            .as_u64()
            .with_context(|| format!("the OSD has no counter {name}"))
    }

    /// What the image takes of the first OSD's disk.
    pub(in crate::bench) fn allocated_bytes(&self) -> Result<u64> {
        self.counter(0, ["bluestore", "bluestore_allocated"])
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

impl Snapshotting for Ceph {
    fn snapshot(&self, name: &str) -> Result<()> {
        let create: Tool = self.tool("rbd").args(["snap", "create", IMAGE, "--snap", name]);
        create.timeout(START_LIMIT).ok().map(drop)
    }

    fn delete_snapshot(&self, name: &str) -> Result<()> {
        let delete: Tool = self.tool("rbd").args(["snap", "rm", IMAGE, "--snap", name]);
        delete.timeout(START_LIMIT).ok().map(drop)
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
