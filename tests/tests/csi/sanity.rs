//! The specification's own suite, `csi-sanity`, on both modes of the driver.

use anyhow::{Context, Result, ensure};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Controller, Node, cluster, go};

#[test]
fn the_specification_s_own_suite_passes_for_filesystems() -> Result<()> {
    println!(
        "filesystems: {}",
        suite("mount", &Binaries::for_tests()?, &Binaries::for_tests()?)?
    );
    Ok(())
}

#[test]
fn the_specification_s_own_suite_passes_for_devices() -> Result<()> {
    println!(
        "devices: {}",
        suite("block", &Binaries::for_tests()?, &Binaries::for_tests()?)?
    );
    Ok(())
}

/// Runs the suite with volumes that are used this way, and returns how it went.
pub(crate) fn suite(access: &str, driver: &Binaries, engines: &Binaries) -> Result<String> {
    let program = go::csi_sanity()?;
    let mut told = String::new();
    cluster::with(Cluster::start(engines, &ClusterOptions::default())?, |cluster| {
        let dir = cluster.dir().to_owned();
        // A node of the orchestrator is one of the cluster's, by its name.
        let mut node = Node::new(driver, &dir, "a", &cluster.engines[0])?;
        node.start_driver(&["--device", "fuse", "--volumes-max", "6"])?;
        let controller = Controller::start(driver, &cluster.engines[1], &dir, &[("CAIRN_VOLUMES_MAX", "6")])?;
        let at = |name: &str| node.kubelet_dir().join(name).display().to_string();
        let ran = node
            .run(&program.display().to_string())
            .args(["-csi.endpoint", &format!("unix://{}", node.socket().display())])
            .args([
                "-csi.controllerendpoint",
                &format!("unix://{}", controller.socket().display()),
            ])
            .args([
                "-csi.mountdir",
                &at("mount"),
                "-csi.stagingdir",
                &at("staging"),
                "-csi.testnodevolumeattachlimit",
                "-csi.testvolumeaccesstype",
                access,
                "-ginkgo.no-color",
            ])
            .run()?;
        let summary = ran.stdout.lines().find(|line| line.contains("Passed"));
        summary.context("no summary")?.clone_into(&mut told);
        ensure!(ran.code == Some(0), "{}\n{}", ran.stdout, node.log());
        Ok(())
    })?;
    Ok(told)
}
