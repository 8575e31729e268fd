//! Of an engine's own machine, only root and the engine's user get in without a certificate.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;

use anyhow::{Result, ensure};
use cairn_tests::cluster::alone;
use cairn_tests::command::system;
use cairn_tests::config::Credentials;
use cairn_tests::net::Namespace;
use cairn_tests::{Binaries, Cluster, Tool};

fn refuses_other_users(has_certificate: bool) -> Result<()> {
    let namespace: Namespace = Namespace::new()?;
    namespace.enter()?;
    Tool::new(system("ip")).args(["link", "set", "lo", "up"]).ok()?;
    let options = alone().with_disks(256 << 20);
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    if has_certificate {
        let (authority, folder) = (cluster.dir().join("authority"), cluster.dir().join("tls"));
        cluster.make_authority(&authority, "prod")?;
        let engine = format!("engine/{}", cluster.engines[0].config.name);
        cluster.issue(&engine, &authority, &folder)?;
        cluster.engines[0].config.credentials = Some(Credentials {
            folder,
            required: false,
        });
    }
    cluster.found(options.disk_bytes)?;
    let create = ["volume", "create", "data", "--size", "4MiB", "--replicas", "1"];
    cluster.cairn().args(create).ok()?;

    // The build's own folder may be closed to other users.
    let home = tempfile::tempdir()?;
    fs::set_permissions(&home, fs::Permissions::from_mode(0o755))?;
    let program = home.path().join("cairn");
    fs::copy(&cluster.binaries().cli, &program)?;
    let as_nobody = |engine: &str, words: &str| {
        Tool::new("setpriv")
            .args(["--reuid", "65534", "--regid", "65534", "--clear-groups"])
            .arg(&program)
            .env("CAIRN_CONFIG", home.path().join("config.toml"))
            .args(["--engine", engine])
            .args(words.split(' '))
            .run()
    };
    for words in ["volume delete data --force --now", "authority token administrator/x"] {
        let ran = as_nobody(&cluster.engines[0].control_address(), words)?;
        ran.failed_with("asks for a certificate")?;
    }
    // Users are told apart behind a translated address too.
    let (translated, engine) = ("127.0.0.9:9", cluster.engines[0].control_address());
    let rules = format!(
        "add table ip t; add chain ip t out {{ type nat hook output priority -100; }}; add rule ip t out ip daddr 127.0.0.9 tcp dport 9 dnat to {engine}"
    );
    Tool::new(system("nft")).arg(rules).ok()?;
    as_nobody(translated, "volume list")?.failed_with("asks for a certificate")?;
    Tool::new(&program)
        .args(["--engine", translated, "volume", "list"])
        .ok()?;
    let socket = home.path().join("control.sock");
    let _listener = UnixListener::bind(&socket)?;
    fs::set_permissions(&socket, fs::Permissions::from_mode(0o600))?;
    let said: String = as_nobody(&format!("unix:{}", socket.display()), "volume list")?.text();
    ensure!(said.contains("may not open") && said.contains("as root"), "{said}");
    cluster.volume("data").map(drop)
}

#[test]
fn another_local_user_needs_a_certificate() -> Result<()> {
    refuses_other_users(true)
}

#[test]
fn an_engine_without_a_certificate_refuses_other_local_users() -> Result<()> {
    refuses_other_users(false)
}
