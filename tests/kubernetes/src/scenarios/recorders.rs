//! Pods that write records, and what is known of them outside.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::{Tool, wait};

use super::stall;
use super::typing::calmly;
use crate::cluster::pod_logs::PodLogs;
use crate::cluster::{Cluster, with_slowdown};

const SCRIPTS: &str = include_str!("recorder_scripts.yaml");
const MANIFEST: &str = include_str!("recorders.yaml");
/// All of them: the last one writes a block device.
const PODS: [&str; 4] = ["recorder-0", "recorder-1", "recorder-2", "blocks-0"];
/// Those that write files.
pub(crate) const FILES: [&str; 3] = ["recorder-0", "recorder-1", "recorder-2"];
/// The one whose volume has one replica.
pub(crate) const SINGLE: &str = "single-0";
const TIMEOUT: Duration = Duration::from_secs(600);
const LISTEN_PAUSE: Duration = Duration::from_millis(200);
/// A request to a node that has lost its power would hang for minutes.
const REACH_LIMIT: Duration = Duration::from_secs(30);

/// What a pod has said so far.
#[derive(Debug, Default, Clone)]
struct Told {
    /// The last record that it has written.
    written: u64,
    /// When that was heard.
    at: Option<Instant>,
    /// Records that it had told of and did not find when it was started.
    lost: u64,
    errors: Vec<String>,
    /// The starts that it has told of.
    starts: BTreeSet<String>,
    /// When its first write after the last of them ended, by [`uptime_ms`].
    first_ms: Option<u64>,
    /// The longest that a write took.
    stall_ms: u64,
}

/// What all have said together.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counts {
    /// Records that were told of.
    pub(crate) records: u64,
    /// Those that were not there later.
    pub(crate) records_lost: u64,
    /// Errors that a pod saw.
    pub(crate) io_errors: u64,
}

impl Counts {
    /// Whether nothing happened that may never happen.
    pub(crate) fn is_clean(&self) -> bool {
        self.records_lost == 0 && self.io_errors == 0
    }
}

/// Three pods with a file each, and one with a raw block device.
pub(crate) struct Recorders {
    kubectl: PathBuf,
    told: Arc<Mutex<BTreeMap<&'static str, Told>>>,
    is_over: Arc<AtomicBool>,
}

impl Recorders {
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        Self::start_with(cluster, MANIFEST, &PODS)
    }

    /// The same on volumes with two replicas and a witness.
    pub(crate) fn start_with_witness(cluster: &Cluster) -> Result<Self> {
        Self::start_with(
            cluster,
            &MANIFEST.replace(r#"replicas: "3""#, r#"replicas: "2""#),
            &PODS,
        )
    }

    /// Other pods, which run the scripts of the ConfigMap `recorder`.
    pub(crate) fn start_with(cluster: &Cluster, manifest: &str, pods: &[&'static str]) -> Result<Self> {
        cluster.apply("recorders", &[SCRIPTS, manifest].join("---\n"))?;
        let recorders = Self {
            kubectl: cluster.commands().join("kubectl"),
            told: Arc::default(),
            is_over: Arc::default(),
        };
        for pod in pods {
            recorders.follow(pod);
        }
        recorders.listen(cluster.pod_logs("default"));
        recorders.await_all()?;
        Ok(recorders)
    }

    /// Adds [`SINGLE`]. From then on no node may go without asking.
    pub(crate) fn add_single(&self, cluster: &Cluster) -> Result<()> {
        self.add(cluster, "single", include_str!("single.yaml"), &[SINGLE])
    }

    /// Adds the pods of a manifest.
    pub(crate) fn add(&self, cluster: &Cluster, name: &str, manifest: &str, pods: &[&'static str]) -> Result<()> {
        cluster.apply(name, manifest)?;
        for pod in pods {
            self.follow(pod);
        }
        self.await_all()
    }

    fn follow(&self, pod: &'static str) {
        self.all().insert(pod, Told::default());
    }

    fn listen(&self, mut logs: PodLogs) {
        let (told, is_over) = (Arc::clone(&self.told), Arc::clone(&self.is_over));
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(LISTEN_PAUSE);
                let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
                for line in logs.read(&Vec::from_iter(told.keys().copied())) {
                    if let Some(told) = told.get_mut(line.pod.as_str()) {
                        hear(told, &line.text);
                    }
                }
            }
        });
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<&'static str, Told>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does something, and returns the longest that one write took meanwhile, in milliseconds by the pod's own count.
    pub(crate) fn stall_ms(&self, work: impl FnOnce() -> Result<()>) -> Result<u64> {
        self.await_all()?;
        self.all().values_mut().for_each(|told| told.stall_ms = 0);
        work()?;
        self.await_all()?;
        Ok(self.all().values().map(|told| told.stall_ms).max().unwrap_or(0))
    }

    /// Waits until a pod has started and written after `since_ms`, and returns when that was, both by [`uptime_ms`].
    pub(crate) fn await_start(&self, pod: &str, since_ms: u64) -> Result<u64> {
        wait::until(&format!("{pod} starts anew and writes"), with_slowdown(TIMEOUT), || {
            self.told(pod)
                .first_ms
                .filter(|first| *first > since_ms)
                .context("it has not said so")
        })
        .inspect_err(|_| println!("{}", stall::describe(&self.kubectl)))
    }

    /// Restarts each pod, so that it reads all its records.
    pub(crate) fn read_again(&self, cluster: &Cluster) -> Result<()> {
        self.restarted_by(|| {
            cluster
                .typed_words(&["delete", "pods", "-l", "test=records", "--wait=false"])
                .map(drop)
        })
    }

    /// Does something, and waits until each pod has restarted, read its records and written another.
    pub(crate) fn restarted_by(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let before: Vec<(&str, usize)> = self.all().iter().map(|(pod, told)| (*pod, told.starts.len())).collect();
        work()?;
        before
            .into_iter()
            .try_for_each(|(pod, starts)| self.await_more_starts(pod, starts))
    }

    /// How often a pod has started.
    pub(crate) fn starts(&self, pod: &str) -> usize {
        self.told(pod).starts.len()
    }

    /// Waits until it has started more often than that, and has written since. This needs no common clock.
    pub(crate) fn await_more_starts(&self, pod: &str, starts: usize) -> Result<()> {
        wait::until(&format!("{pod} starts anew and writes"), with_slowdown(TIMEOUT), || {
            let told: Told = self.told(pod);
            ensure!(
                told.starts.len() > starts && told.first_ms.is_some(),
                "it has not said so"
            );
            Ok(())
        })
        .inspect_err(|_| println!("{}", stall::describe(&self.kubectl)))
    }

    fn told(&self, pod: &str) -> Told {
        self.all().get(pod).cloned().unwrap_or_default()
    }

    /// Waits until each of these pods has written another record from now on, and can be reached through the API server.
    pub(crate) fn await_progress<'a>(&self, pods: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let start = Instant::now();
        for pod in pods {
            wait::until(&format!("{pod} writes"), with_slowdown(TIMEOUT), || {
                let told = self.told(pod);
                ensure!(
                    told.at.is_some_and(|at| at > start),
                    "its last record is {}, errors: {:?}",
                    told.written,
                    told.errors
                );
                Ok(())
            })
            .and_then(|()| {
                calmly(&format!("{pod} writes, and Kubernetes reaches it"), TIMEOUT, || {
                    Tool::new(&self.kubectl)
                        .args(["logs", "--tail=1", pod])
                        .timeout(REACH_LIMIT)
                        .ok()
                })
            })
            .inspect_err(|_| println!("{}", stall::describe(&self.kubectl)))?;
        }
        Ok(())
    }

    /// All of them write on.
    pub(crate) fn await_all(&self) -> Result<()> {
        let pods: Vec<&str> = self.all().keys().copied().collect();
        self.await_progress(pods)
    }

    /// How many records a pod has told of.
    pub(crate) fn written(&self, pod: &str) -> u64 {
        self.told(pod).written
    }

    /// How many of them it did not find again.
    pub(crate) fn lost(&self, pod: &str) -> u64 {
        self.told(pod).lost
    }

    /// A volume is made larger, and its pod sees that without a restart.
    pub(crate) fn grow(&self, cluster: &Cluster, pod: &str) -> Result<()> {
        let size = || -> Result<u64> {
            let table: String = cluster.ask(&format!("exec {pod} -- df -P -k /data"))?;
            let blocks = table.lines().nth(1).and_then(|line| line.split_whitespace().nth(1));
            Ok(blocks.context("df says nothing")?.parse()?)
        };
        let before = calmly(&format!("{pod} answers"), TIMEOUT, size)?;
        let claim = format!("data-{pod}");
        let asked = "jsonpath={.spec.resources.requests.storage}";
        let asked = cluster.typed_words(&["get", "pvc", &claim, "-o", asked])?;
        let mebibytes: u64 = asked.trim_end_matches("Mi").parse().context("a claim in other units")?;
        let larger = format!(
            r#"{{"spec":{{"resources":{{"requests":{{"storage":"{}Mi"}}}}}}}}"#,
            mebibytes + 192
        );
        cluster.typed_words(&["patch", "pvc", &claim, "--patch", &larger])?;
        calmly("the filesystem is larger", TIMEOUT, || {
            // The kubelet looks at a pod's volumes about once a minute, or when the pod changes.
            let note = format!("test-grown={}", uptime_ms()? / 3000);
            let changed = ["annotate", "pod", pod, "--overwrite", &note];
            cluster.kubectl().args(changed).ok()?;
            let now = size()?;
            ensure!(now > before + (100 << 10), "it has {now} KiB, and had {before}");
            Ok(())
        })?;
        self.await_progress([pod])
    }

    /// Ends the pods, and keeps their volumes.
    pub(crate) fn stop(&self, cluster: &Cluster) -> Result<()> {
        scale(cluster, 0, 0)?;
        let line: &str = "get pods -l test=records -o name";
        cluster.await_answer("the recorders are gone", TIMEOUT, line, "")
    }

    /// Starts them again.
    pub(crate) fn resume(&self, cluster: &Cluster) -> Result<()> {
        scale(cluster, 3, 1)?;
        self.await_all()
    }

    /// Ends to listen, and counts what they have said.
    pub(crate) fn count(self, counts: &mut Counts) {
        self.is_over.store(true, Ordering::Relaxed);
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        for (pod, told) in told.iter() {
            counts.records += told.written;
            counts.records_lost += told.lost;
            counts.io_errors += told.errors.len() as u64;
            for error in &told.errors {
                println!("{pod}: {error}");
            }
        }
    }
}

/// The one clock that this program and all pods share, since they share a kernel.
pub(crate) fn uptime_ms() -> Result<u64> {
    let text: String = fs::read_to_string("/proc/uptime")?;
    text.split(' ')
        .next()
        .and_then(milliseconds)
        .context("/proc/uptime has no time")
}

/// Reads seconds with two decimals.
fn milliseconds(text: &str) -> Option<u64> {
    let (seconds, hundredths) = text.split_once('.')?;
    Some(seconds.parse::<u64>().ok()? * 1000 + hundredths.parse::<u64>().ok()? * 10)
}

fn scale(cluster: &Cluster, recorders: u8, blocks: u8) -> Result<()> {
    for (set, replicas) in [("recorder", recorders), ("blocks", blocks)] {
        cluster.ask(&format!("scale statefulset {set} --replicas={replicas}"))?;
    }
    Ok(())
}

/// `holds N START`: at this start all records up to N are there, as written. `wrote N BEGAN ENDED`: the next one is durable.
/// `error ...`: something went wrong. Lines may be heard several times.
fn hear(told: &mut Told, line: &str) {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    if let Some((holds, start)) = line.strip_prefix("holds ").and_then(|rest| rest.split_once(' ')) {
        if let Some(holds) = number(holds)
            && told.starts.insert(start.to_owned())
        {
            told.lost = told.lost.max(told.written.saturating_sub(holds));
            told.first_ms = None;
        }
    } else if let Some(rest) = line.strip_prefix("wrote ") {
        let mut words = rest.split(' ');
        if let Some(wrote) = words.next().and_then(number).filter(|wrote| *wrote > told.written) {
            told.written = wrote;
            told.at = Some(Instant::now());
            if let (Some(began), Some(ended)) =
                (words.next().and_then(milliseconds), words.next().and_then(milliseconds))
            {
                told.stall_ms = told.stall_ms.max(ended.saturating_sub(began));
                told.first_ms.get_or_insert(ended);
            }
        }
    } else if line.starts_with("error") && !told.errors.iter().any(|known| known == line) {
        told.errors.push(line.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_was_told_of_and_is_not_there_is_lost() {
        let mut told = Told::default();
        for line in [
            "holds 0 a",
            "wrote 1",
            "wrote 2",
            "wrote 3",
            "holds 3 b",
            "holds 0 a",
            "wrote 4",
        ] {
            hear(&mut told, line);
        }
        assert_eq!((told.written, told.lost), (4, 0));
        for line in ["holds 2 c", "wrote 3", "error: input/output", "error: input/output"] {
            hear(&mut told, line);
        }
        assert_eq!((told.written, told.lost, told.errors.len()), (4, 2, 1));
    }

    #[test]
    fn a_stall_is_the_longest_write_and_not_the_time_between_two_pods() {
        let mut told = Told::default();
        for line in [
            "holds 0 a",
            "wrote 1 1.95 2.30",
            "holds 1 b",
            "wrote 2 9.00 9.01",
            "wrote 3 9.05 9.06",
        ] {
            hear(&mut told, line);
        }
        assert_eq!((told.stall_ms, told.first_ms), (350, Some(9010)));
    }
}
