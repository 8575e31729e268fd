//! Portals that move, die or lose their quorum, and what the commands show of them.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::{Cluster, Engine, Tool, wait};
use serde_json::{Value, json};

use crate::target::{export, with_portals};

const TIMEOUT: Duration = Duration::from_secs(180);

/// Starts the third engine with its listener at this host, or without one.
fn move_portal(cluster: &mut Cluster, port: u16, host: Option<&'static str>) -> Result<()> {
    let engine: &mut Engine = &mut cluster.engines[2];
    engine.config.iscsi = host.map(|host| (port, host));
    engine.start()
}

fn await_states(cluster: &Cluster, volume: &str, third: &str, has_warning: bool) -> Result<()> {
    wait::until(&format!("the third portal is {third}"), TIMEOUT, || {
        let shown: Value = cluster.volume(volume)?;
        let states: [&Value; 3] = [0, 1, 2].map(|portal| &shown["iscsi_portals"][portal]["state"]);
        ensure!(states == ["listening", "listening", third], "{shown}");
        let status: String = cluster.run(&["status"])?.stdout;
        ensure!(status.contains("IscsiPortalDead") == has_warning, "{status}");
        Ok(())
    })
}

/// Waits for so many portals at the first address, and at the third engine's new one.
fn await_discovery(cluster: &Cluster, expected: [usize; 2]) -> Result<()> {
    let portal: String = cluster.engines[0].iscsi_url("", "").replace("//0", "");
    wait::until(&format!("discovery lists {expected:?} portals"), TIMEOUT, || {
        let listed: String = Tool::new("iscsi-ls").arg(&portal).ok()?.stdout;
        let counts: [usize; 2] = ["Portal:127.0.0.1:", "Portal:127.0.0.9:"].map(|words| listed.matches(words).count());
        ensure!(counts == expected, "{listed}");
        Ok(())
    })
}

#[test]
fn discovery_and_status_follow_the_portals_and_a_long_name_can_log_in() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let volume: &str = &"sql_data".repeat(16);
        let url: String = cluster.engines[0].iscsi_url("", &export(cluster, volume, &["--multipath"])?);
        ensure!(Tool::new("iscsi-inq").arg(&url).ok()?.stdout.contains("Vendor:CAIRN"));
        let port: u16 = cluster.engines[2].config.iscsi.map_or(0, |(port, _)| port);
        cluster.engines[2].kill()?;
        await_states(cluster, volume, "unreachable", false)?;
        move_portal(cluster, port, None)?;
        await_states(cluster, volume, "dead", true)?;
        await_discovery(cluster, [2, 0])?;
        cluster.engines[2].kill()?;
        move_portal(cluster, port, Some("127.0.0.9"))?;
        await_states(cluster, volume, "listening", false)?;
        await_discovery(cluster, [2, 1])?;
        cluster.await_json("volume list", TIMEOUT, |listed| {
            listed.to_string().contains("127.0.0.9:")
        })?;
        cluster.engines[2].kill()?;
        await_discovery(cluster, [2, 1])
    })
}

#[test]
fn a_session_is_shown_and_an_engine_without_a_quorum_refuses_logins() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let url: String = cluster.engines[1].iscsi_url("", &export(cluster, "disk", &["--multipath"])?);
        let mut qemu: Command = Command::new("qemu-io");
        let mut qemu: Child = qemu.args(["-f", "raw", &url]).stdin(Stdio::piped()).spawn()?;
        let await_sessions =
            |sessions: Value| cluster.await_volume("disk", TIMEOUT, |shown| shown["iscsi_sessions"] == sessions);
        let shown: Result<()> = await_sessions(json!([{"initiator": "iqn.2008-11.org.linux-kvm", "node": "b"}]));
        // This closes its input.
        qemu.wait()?;
        shown.and_then(|()| await_sessions(Value::Null))?;

        [0, 2]
            .into_iter()
            .try_for_each(|engine| cluster.engines[engine].kill())?;
        wait::until("a login is refused for want of a quorum", TIMEOUT, || {
            let said: String = Tool::new("iscsi-inq").arg(&url).run()?.text();
            let is_logged: bool = cluster.engines[1].log().contains("knows no leader of the meta group");
            ensure!(said.contains("Service unavailable") && is_logged, "{said}");
            Ok(())
        })
    })
}
