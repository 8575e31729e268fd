//! Without a quorum of the meta group, read-only commands still work, and changes fail with the
//! names of the unreachable nodes.

use std::fs::File;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{ClusterOptions, wait};

use crate::scene::{self, TIMEOUT};

#[test]
fn looking_needs_no_meta_leader_and_a_change_names_the_missing_members() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("v", 8 << 20)?;
        cluster.typed("snapshot create v --name s")?;
        let disk: String = format!("c:{}", cluster.dir().join("added").display());
        File::create(cluster.dir().join("added"))?.set_len(256 << 20)?;
        cluster.json(&["disk", "add", &disk, "--pool", "first"])?;
        scene::settled(cluster, &[0, 1, 2])?;
        let newcomer: usize = cluster.start_newcomer(&ClusterOptions::default(), None)?;
        cluster.engines[0].kill()?;
        cluster.engines[1].kill()?;
        wait::until_true("c knows of no leader", TIMEOUT, || {
            Ok(cluster.typed("cluster status")?["meta_leader"].is_null())
        })?;
        let missing: &str = "1 of 3 members: a does not answer, b does not answer";
        for (words, expected) in [
            ("node list", missing),
            ("node list -o json", "\"silent\""),
            ("volume explain v", missing),
            ("volume show v -o json", "\"node\": \"a\""),
            ("volume list", "unavailable"),
            ("what-if --without c", "volume 'v'"),
            ("node drain c --dry-run", "volume 'v'"),
            ("disk list", "unknown"),
            ("disk pools", "default"),
            ("snapshot list", "ready"),
            ("snapshot show v s", "ready"),
            ("key status", ""),
            ("audit", ""),
        ] {
            let said: String = cluster.command_to(&[0, 1, 2], words).ok()?.stdout;
            ensure!(said.contains(expected), "{words}: {said}");
        }
        // A command that waited for this time to run out would outlast the test's own limit.
        for words in [
            "volume create w --size 8MiB",
            "node drain c",
            "volume explain unknown",
            "bin list",
            &format!("disk move {disk} --pool second"),
            &format!("cluster add {}", cluster.engines[newcomer].control_address()),
        ] {
            let said: String = cluster
                .command_to(&[0, 1, 2], words)
                .args(["--timeout", "60m"])
                .run()?
                .text();
            ensure!(
                said.contains(missing) && said.contains("cairn cluster salvage"),
                "{words}: {said}"
            );
        }
        Ok(())
    })
}
