//! A class names the master key of its volumes.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::{Cluster, ClusterOptions, Controller, Node, keys};

use crate::pod::Pod;
use crate::secrecy::create;

#[test]
fn a_volume_gets_the_key_of_its_class_and_never_another() -> Result<()> {
    let cluster: Cluster = keys::cluster(&ClusterOptions::default(), |cluster| {
        let file: PathBuf = keys::path(cluster.dir());
        let both: String = format!("{}team 1 {}\n", fs::read_to_string(&file)?, keys::digits(9));
        Ok(fs::write(file, both)?)
    })?;
    let mut node: Node = Node::new(cluster.binaries(), cluster.dir(), "node-1", &cluster.engines[0])?;
    let controller: Controller = Controller::start(cluster.binaries(), &cluster.engines[1], cluster.dir(), &[])?;
    let pod: Pod<'_> = Pod::new(&mut node, "data", "ext4")?;
    let with_key = |name: &str, key: &str| create(&controller, &pod, name, &[("encrypted", "true"), ("keyName", key)]);

    with_key("data", "team")?;
    let encryption: String = cluster.volume("data")?["encryption"].to_string();
    ensure!(encryption.contains(r#""team""#), "{encryption}");
    ensure!(with_key("data", "main").is_err(), "a repetition with another key");
    let refusal: String = format!("{:?}", with_key("other", "absent"));
    ensure!(
        refusal.contains("absent") && cluster.volume("other").is_err(),
        "{refusal}"
    );
    Ok(())
}
