//! Results of commands that change something: a short message in table output, and a small object in JSON.

use cairn_api::units::counted;
use serde::Serialize;

use super::{ReplacementView, View};

/// The result of `cairn volume delete`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DeletedView {
    pub(crate) name: String,
    /// Whether every replica is dropped already.
    pub(crate) complete: bool,
    /// When the entry in the bin expires; absent after a permanent deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) in_bin_until: Option<String>,
}

impl View for DeletedView {
    fn table(&self) -> String {
        if let Some(until) = &self.in_bin_until {
            format!(
                "Deleted volume {0}.\nUntil {until}, `cairn volume undelete {1}{0}` brings it back, unless its space is needed.",
                self.name,
                if self.name.starts_with('-') { "-- " } else { "" }
            )
        } else if self.complete {
            format!("Deleted volume {}. This cannot be undone.", self.name)
        } else {
            format!("Volume {} is being deleted. This cannot be undone.", self.name)
        }
    }
}

/// The result of `cairn cluster remove`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct RemovedView {
    /// The node's name or ID, as the user gave it.
    pub(crate) node: String,
    /// The replacement of each of the node's disks.
    pub(crate) disks: Vec<ReplacementView>,
    /// The volumes that have no quorum without the node.
    pub(crate) lost_volumes: Vec<super::FindingView>,
    /// How many of the node's replicas can be rebuilt elsewhere, if the engine reports that.
    pub(crate) rebuilt: Option<u32>,
    /// Why the remaining replicas are not rebuilt yet.
    pub(crate) waiting: Vec<super::FindingView>,
}

impl View for RemovedView {
    fn table(&self) -> String {
        let left: u32 = self
            .disks
            .iter()
            .map(|disk| disk.groups - disk.groups_done.min(disk.groups))
            .sum();
        let with_quorum: usize = (left as usize).saturating_sub(self.lost_volumes.len());
        let rest: String = match self.rebuilt.map_or(with_quorum, |count| count as usize) {
            0 if left == 0 && self.lost_volumes.is_empty() => ": nothing of it was left.".to_owned(),
            0 => ".".to_owned(),
            left => format!(
                ". {} {} rebuilt on other nodes; `cairn disk list` shows the progress.",
                super::count(left, "replica"),
                if left == 1 { "is" } else { "are" }
            ),
        };
        format!("Node {} is removed{rest}", self.node)
            + &super::FindingView::paragraph("Not rebuilt yet", &self.waiting)
            + &super::FindingView::paragraph("Not rebuilt, unless a missing node returns", &self.lost_volumes)
    }
}

/// A volume whose attachment has ended.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DetachedView {
    pub(crate) name: String,
    /// The new attachment epoch. Writes with an older epoch are refused.
    pub(crate) epoch: u64,
}

impl View for DetachedView {
    fn table(&self) -> String {
        if self.epoch == 0 {
            return format!("Nothing to detach: that client does not have volume {}.", self.name);
        }
        format!(
            "Detached volume {}: writes of earlier attachments are refused from epoch {} on.",
            self.name, self.epoch
        )
    }
}

/// A node's mount of a shared filesystem was fenced.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct FencedMountView {
    pub(crate) name: String,
    pub(crate) node: String,
}

impl View for FencedMountView {
    fn table(&self) -> String {
        format!(
            "Fenced the mount of volume {} on {}: its pods there can change no file, and can be deleted.",
            self.name, self.node
        )
    }
}

/// The result of `cairn volume attach`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct AttachedView {
    pub(crate) volume: String,
    pub(crate) client: String,
    /// The client's generation number, which increases with each attachment.
    pub(crate) generation: u64,
    /// The NBD export name that the client connects to, at any engine.
    pub(crate) export: String,
}

impl View for AttachedView {
    fn table(&self) -> String {
        let Self {
            volume,
            client,
            generation,
            export,
        } = self;
        format!(
            "Volume {volume} is attached to {client}, in generation {generation}.\nConnect to the NBD export \
             {export}, at any engine (`cairn volume export {volume}` lists them)."
        )
    }
}

/// A running development cluster.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DevView {
    pub(crate) dir: String,
    pub(crate) engines: Vec<DevEngineView>,
    /// The volume from `--volume`, if any.
    pub(crate) volume: Option<String>,
}

/// An engine of a development cluster.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DevEngineView {
    pub(crate) name: String,
    pub(crate) pid: u32,
    /// Where its control API listens.
    pub(crate) control_address: String,
    /// Where its metrics are served.
    pub(crate) metrics_address: String,
    /// Where NBD is served.
    pub(crate) nbd_address: String,
    /// Where NBD is served for local programs, if the path was short enough for a socket.
    pub(crate) nbd_socket: Option<String>,
    pub(crate) log: String,
}

impl View for DevView {
    fn table(&self) -> String {
        let engines: Vec<&str> = self
            .engines
            .iter()
            .map(|engine| engine.control_address.as_str())
            .collect();
        let flag = match engines.first() {
            Some(&crate::args::ENGINE_DEFAULT) => String::new(),
            Some(first) => format!(" --engine {first}"),
            None => String::new(),
        };
        let mut lines = vec![
            format!(
                "Cairn runs in {}: {}. Ctrl-c stops it; the data stays.",
                self.dir,
                counted(engines.len(), "engine")
            ),
            String::new(),
        ];
        for engine in &self.engines {
            lines.push(format!(
                "  {}  process {}, control {}, NBD {}, metrics http://{}/metrics, log {}",
                engine.name, engine.pid, engine.control_address, engine.nbd_address, engine.metrics_address, engine.log
            ));
        }
        lines.push(String::new());
        lines.push("In another terminal:".to_owned());
        lines.push(format!("  cairn{flag} cluster status"));
        let volume = self.volume.as_deref().unwrap_or("data");
        if self.volume.is_none() {
            lines.push(format!("  cairn{flag} volume create {volume} --size 1GiB"));
        }
        lines.push(format!("  cairn{flag} volume export {volume}"));
        if let Some(engine) = self.engines.first() {
            lines.push(format!("  nbdinfo nbd://{}/{volume}", engine.nbd_address));
        }
        // A cluster of fewer than three engines would lose its quorum with one of them.
        if let [engine, _, _, ..] = &self.engines[..] {
            lines.push(format!(
                "  kill -9 {}    # node {} dies: a volume with 3 replicas stays available",
                engine.pid, engine.name
            ));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_is_suggested_only_if_a_quorum_survives_it() {
        let engine: DevEngineView = DevEngineView {
            name: "a".to_owned(),
            pid: 7,
            control_address: String::new(),
            metrics_address: String::new(),
            nbd_address: String::new(),
            nbd_socket: None,
            log: String::new(),
        };
        for (count, counted, kills) in [
            (1, "1 engine.", false),
            (2, "2 engines.", false),
            (3, "3 engines.", true),
        ] {
            let view: DevView = DevView {
                dir: "d".to_owned(),
                engines: vec![engine.clone(); count],
                volume: None,
            };
            let text: String = view.table();
            assert!(text.contains(counted) && text.contains("kill -9 7") == kills, "{text}");
        }
    }
}
