//! A command that is given while the meta group elects a leader waits for it.

use std::fs::File;
use std::path::PathBuf;
use std::thread;

use anyhow::{Result, anyhow, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::Ran;
use cairn_tests::{Cluster, ClusterOptions, stalls};

use crate::life::cairn;

/// Kills the meta group's leader, and gives all commands at once. Each must succeed. Returns the engine that was killed.
pub(crate) fn during(cluster: &mut Cluster, commands: &[String]) -> Result<usize> {
    let leader: usize = cluster.meta_leader()?;
    cluster.engines[leader].kill()?;
    let cluster: &Cluster = cluster;
    let give = |words: &String| -> Result<()> {
        let ran: Ran = stalls::answer(
            || cluster.command_to(&[0, 1, 2], words).args(["--timeout", "60s"]),
            |ran| ran.text().contains("the meta group has no leader"),
        )?;
        ensure!(ran.code == Some(0), "{words}: {}", ran.text());
        Ok(())
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let running: Vec<_> = commands.iter().map(|words| scope.spawn(|| give(words))).collect();
        running
            .into_iter()
            .filter_map(|one| {
                one.join()
                    .unwrap_or_else(|_| Err(anyhow!("a thread has panicked")))
                    .err()
            })
            .map(|error| format!("{error:#}"))
            .collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(leader)
}

#[test]
fn changes_wait_for_the_next_meta_leader() -> Result<()> {
    let options = ClusterOptions::default().with_engines(4);
    with_fresh(&options, |cluster| {
        // All that the commands need is on d, which is not in the meta group.
        for name in [
            "grown", "limited", "captured", "source", "deleted", "binned", "attached",
        ] {
            cairn(
                cluster,
                &format!("volume create {name} --size 8MiB --replicas 1 --near d"),
            )?;
        }
        let [added, moved, removed]: [PathBuf; 3] = ["added", "moved", "removed"].map(|name| cluster.dir().join(name));
        for path in [&added, &moved, &removed] {
            File::create(path)?.set_len(256 << 20)?;
        }
        for words in [
            format!("disk add d:{} --pool first", moved.display()),
            format!("disk add d:{} --pool spare", removed.display()),
            "snapshot create source --name kept".to_owned(),
            "snapshot create source --name dropped".to_owned(),
            "volume delete binned".to_owned(),
        ] {
            cairn(cluster, &words)?;
        }
        let newcomer: usize = cluster.start_newcomer(&options, None)?;
        let mut commands: Vec<String> = vec![
            format!("cluster add {}", cluster.engines[newcomer].control_address()),
            format!("disk add d:{} --pool new", added.display()),
            format!("disk move d:{} --pool second", moved.display()),
            format!("disk remove d:{}", removed.display()),
        ];
        commands.extend(
            [
                "volume create new --size 8MiB --replicas 1 --near d",
                "volume resize grown --size 16MiB",
                "volume limit limited --iops 100",
                "volume clone source@kept clone",
                "volume delete deleted",
                "volume undelete binned",
                "volume attach attached --client x",
                "snapshot create captured --name s",
                "snapshot delete source dropped",
                "tenant set shop --capacity 1GiB",
                "cluster rebuilds --rate 100MiB",
            ]
            .map(str::to_owned),
        );
        during(cluster, &commands).map(drop)
    })
}
