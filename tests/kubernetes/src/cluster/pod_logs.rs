//! Follows what pods print by reading the log files on their nodes.
//!
//! Unlike `kubectl logs`, this misses nothing while the API server or a kubelet is down or starved, sees a pod's last lines before a power
//! loss, and costs the cluster no CPU time.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::{Cluster, entries, folder};

/// One line of a pod.
#[derive(Debug)]
pub(crate) struct Line {
    /// In RFC 3339, by the clock that all nodes share.
    time: String,
    pub(crate) pod: String,
    pub(crate) text: String,
}

/// One container's log. It stays open, so its end is read even if the kubelet rotates or deletes it.
struct Log {
    pod: String,
    file: File,
    /// What was read after the last newline.
    rest: Vec<u8>,
}

/// The logs of one namespace on all nodes, and how far each was read.
pub(crate) struct PodLogs {
    namespace: &'static str,
    roots: Vec<PathBuf>,
    by_inode: BTreeMap<u64, Log>,
}

impl Cluster {
    pub(crate) fn pod_logs(&self, namespace: &'static str) -> PodLogs {
        let nodes = self.plan.nodes.iter().map(|node| self.plan.node_dir(node));
        PodLogs {
            namespace,
            roots: nodes.map(|dir| dir.join(folder::KEPT).join("var/log/pods")).collect(),
            by_inode: BTreeMap::new(),
        }
    }
}

impl PodLogs {
    /// The lines that these pods have printed since the last call, oldest first.
    pub(crate) fn read(&mut self, pods: &[&str]) -> Vec<Line> {
        self.open(pods);
        let mut lines: Vec<Line> = Vec::new();
        self.by_inode.retain(|_, log| {
            let is_linked: bool = log.file.metadata().is_ok_and(|file| file.nlink() > 0);
            // After an error, the next call continues where this one stopped.
            let _ = log.file.read_to_end(&mut log.rest);
            let end: usize = log
                .rest
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |last| last + 1);
            lines.extend(
                String::from_utf8_lossy(&log.rest[..end])
                    .lines()
                    .filter_map(|line| parse(&log.pod, line)),
            );
            log.rest.drain(..end);
            is_linked
        });
        // By whole seconds, since fractions differ in length. The sort is stable, and a pod takes longer than that to restart.
        lines.sort_by(|one, other| one.time.split('.').next().cmp(&other.time.split('.').next()));
        lines
    }

    /// Opens the new files among `NAMESPACE_POD_UID/CONTAINER/RESTARTS.log`.
    fn open(&mut self, pods: &[&str]) {
        for dir in self.roots.iter().flat_map(|root| entries(root)) {
            let name: Option<&str> = dir.file_name().and_then(|name| {
                name.to_str()?
                    .strip_prefix(self.namespace)?
                    .strip_prefix('_')?
                    .split('_')
                    .next()
            });
            let Some(pod) = name.filter(|name| pods.contains(name)) else {
                continue;
            };
            for path in entries(&dir).flat_map(|container| entries(&container)) {
                if path.extension().is_some_and(|extension| extension == "log")
                    && let Ok(file) = File::open(path)
                    && let Ok(metadata) = file.metadata()
                {
                    self.by_inode.entry(metadata.ino()).or_insert_with(|| Log {
                        pod: pod.to_owned(),
                        file,
                        rest: Vec::new(),
                    });
                }
            }
        }
    }
}

/// The container runtime writes `TIME STREAM TAG TEXT`.
fn parse(pod: &str, line: &str) -> Option<Line> {
    let mut fields = line.splitn(4, ' ');
    Some(Line {
        time: fields.next()?.to_owned(),
        pod: pod.to_owned(),
        text: fields.nth(2)?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn each_whole_line_is_read_once_and_in_order_also_from_a_deleted_log() {
        let root: tempfile::TempDir = tempfile::tempdir().unwrap();
        let [mut new, mut old, mut other]: [File; 3] = ["default_a_2", "default_a_1", "default_b_3"].map(|pod| {
            let dir: PathBuf = root.path().join(pod).join("main");
            std::fs::create_dir_all(&dir).unwrap();
            File::create(dir.join("0.log")).unwrap()
        });
        let mut logs: PodLogs = PodLogs {
            namespace: "default",
            roots: vec![root.path().to_owned()],
            by_inode: BTreeMap::new(),
        };
        let mut read = || -> Vec<String> { logs.read(&["a"]).into_iter().map(|line| line.text).collect() };
        write!(
            old,
            "2026-01-01T00:00:01.5Z stdout F wrote 9\n2026-01-01T00:00:01.55Z stdout F wrote 1"
        )
        .unwrap();
        writeln!(other, "2026-01-01T00:00:01.6Z stdout F unrelated").unwrap();
        assert_eq!(read(), ["wrote 9"]);
        writeln!(old, "0").unwrap();
        std::fs::remove_dir_all(root.path().join("default_a_1")).unwrap();
        writeln!(new, "2026-01-01T00:00:04.1Z stdout F holds 10").unwrap();
        assert_eq!(read(), ["wrote 10", "holds 10"]);
        assert!(read().is_empty());
    }
}
