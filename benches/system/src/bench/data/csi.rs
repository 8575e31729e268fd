//! CSI benchmark: the latency of the driver's calls, made sequentially against three engines.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_support::{product, progress};
use cairn_tests::{Controller, Node};
use serde_json::Value;

use super::core::number;
use super::{Report, Stage};

const DISK_BYTES: u64 = 8 << 30;
/// The longest calls that are promised, in milliseconds.
const PROMISED: [(&str, &str); 4] = [
    ("CreateVolume", "200"),
    ("ControllerPublishVolume", "200"),
    ("NodeStageVolume, formatted", "1000"),
    ("CreateSnapshot", "200"),
];
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let cluster = stage.cluster("csi", DISK_BYTES)?;
    let (driver, program): (PathBuf, PathBuf) = product::build_csi()?;
    let mut binaries = cluster.binaries().clone();
    binaries.csi = driver;
    let dir = cluster.dir().to_owned();
    let mut node = Node::new(&binaries, &dir, "a", &cluster.engines[0])?;
    node.start_driver(&[])?;
    let controller = Controller::start(&binaries, &cluster.engines[1], &dir, &[])?;
    let ran = progress::during("csi: volumes made, used and deleted", |_| {
        let measure = node.run(&program.display().to_string());
        let measure = measure.arg("--controller").arg(controller.socket());
        let measure = measure.arg("--node").arg(node.socket()).args(["--name", "a"]);
        let dir = node.kubelet_dir().join("staging");
        measure.arg("--dir").arg(dir).timeout(TIMEOUT).ok()
    })
    .with_context(|| node.log())?;
    let mut report = Report::new(
        "calls of the CSI driver",
        &["call", "p50 ms", "p95 ms", "max ms", "p95 at most"],
        "20 volumes of 10 GiB with ext4, one after the other; controller and node as two processes, three engines on this machine.",
    );
    for line in ran.stdout.lines() {
        let object: Value = serde_json::from_str(line).with_context(|| format!("unexpected output: {line}"))?;
        let call = object["call"].as_str().unwrap_or_default().to_owned();
        let promised = PROMISED.iter().find(|(name, _)| *name == call);
        let figure = |name: &str| number(&object, name).map(|figure| format!("{figure:.0}"));
        let cells = vec![
            call.clone(),
            figure("p50_ms")?,
            figure("p95_ms")?,
            figure("max_ms")?,
            promised.map_or("", |(_, most)| most).to_owned(),
        ];
        report.add(cells, object);
    }
    Ok(vec![report])
}
