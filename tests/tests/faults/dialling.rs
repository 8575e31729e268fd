//! One name for several engines works while some of its addresses are dead.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use anyhow::Result;
use cairn_tests::Tool;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::system;
use cairn_tests::net::{Namespace, Relay};

#[test]
fn neither_a_stopped_engine_nor_a_dead_machine_hides_the_next_address() -> Result<()> {
    let namespace: Namespace = Namespace::new()?;
    namespace.enter()?;
    Tool::new(system("ip")).args(["link", "set", "lo", "up"]).ok()?;
    with_fresh(&alone(), |cluster| {
        let relay = Relay::start_on([127, 0, 0, 9].into(), cluster.engines[0].control_address().parse()?)?;
        let port: u16 = relay.address().port();
        // The kernel accepts connections for it, as it does for a stopped process.
        let _stopped = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let rules = "add table ip dead; add chain ip dead out { type filter hook output priority 0; }; add rule ip dead out ip daddr 127.0.0.2 drop";
        Tool::new(system("nft")).arg(rules).ok()?;
        let hosts: PathBuf = cluster.dir().join("hosts");
        fs::write(&hosts, "127.0.0.1 engines\n127.0.0.2 engines\n127.0.0.9 engines\n")?;
        Tool::new("unshare")
            .args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#])
            .args([&hosts, &cluster.binaries().cli])
            .env("RESOLV_MULTI", "on")
            .args(["--engine", &format!("engines:{port}"), "--timeout", "90s"])
            .args(["volume", "list"])
            .ok()
            .map(drop)
    })
}
