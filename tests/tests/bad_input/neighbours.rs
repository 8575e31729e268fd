//! What another user of an engine's machine can get from its listeners, its files and its crashes: no data, secret or tenant's name.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{Cluster, Tool};
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_secs(60);

fn as_nobody(program: &str) -> Tool {
    Tool::new("setpriv").args(["--reuid", "65534", "--regid", "65534", "--clear-groups", program])
}

fn restart(cluster: &mut Cluster, meanwhile: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    cluster.engines[0].terminate(LIMIT)?;
    meanwhile(cluster)?;
    cluster.engines[0].start()?;
    cluster.wait_ready()
}

fn is_private(path: &Path) -> Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode().trailing_zeros() >= 6)
}

fn nbd_refuses(cluster: &Cluster) -> Result<()> {
    let engine = &cluster.engines[0];
    let uri = engine.uri("data,access=read");
    Tool::new("nbdinfo").args(["--size", &uri]).ok()?;
    let refused = as_nobody("nbdinfo").args(["--size", &uri]).run()?;
    ensure!(refused.code == Some(1) && refused.stdout.is_empty(), "{refused:?}");
    let listed = as_nobody("nbdinfo").args(["--list", &engine.uri("")]).run()?;
    ensure!(!listed.stdout.contains("data"), "{listed:?}");
    Ok(())
}

fn metrics_need_authority_for_names(cluster: &mut Cluster) -> Result<()> {
    let token = cluster.dir().join("token");
    fs::write(&token, "the-scrapers-token\n")?;
    restart(cluster, |cluster| {
        let variable = ("CAIRN_METRICS_TOKEN_FILE".to_owned(), token.display().to_string());
        cluster.engines[0].config.variables.push(variable);
        Ok(())
    })?;
    let config = &cluster.engines[0].config;
    let url = format!("http://{}/metrics", config.at(config.metrics));
    for (curl, token, has_names) in [
        (Tool::new("curl"), "", true),
        (as_nobody("curl"), "the-scrapers-token", true),
        (as_nobody("curl"), "another", false),
        (as_nobody("curl"), "", false),
    ] {
        let header = format!("Authorization: Bearer {token}");
        let page = curl.args(["-sSf", "--noproxy", "*", "-H", &header, &url]).ok()?.stdout;
        ensure!(
            page.contains("cairn_volume_info{")
                && ["acme", "volume=\"data\""]
                    .iter()
                    .all(|name| page.contains(name) == has_names),
            "with '{token}': {page}"
        );
    }
    Ok(())
}

fn open_files_are_closed(cluster: &mut Cluster) -> Result<()> {
    let config = cluster.engines[0].config.clone();
    let paths = [
        config.data_dir.join("catalogue"),
        config.data_dir,
        config.disks[0].clone(),
    ];
    restart(cluster, |_| {
        let open = |path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
        Ok(paths.iter().try_for_each(open)?)
    })?;
    for path in &paths {
        ensure!(is_private(path)?, "{} is open", path.display());
    }
    ensure!(is_private(&paths[0].join("db"))?);

    let (bucket, key) = (cluster.dir().join("bucket"), cluster.dir().join("vault.key"));
    let (dir, key) = (bucket.display(), key.display());
    cluster.typed(&format!("backup target add vault dir {dir} --recovery-key-file {key}"))?;
    for entry in fs::read_dir(&bucket)? {
        let path = entry?.path();
        ensure!(is_private(&path)?, "{} is open", path.display());
    }
    Ok(())
}

fn control_characters_are_refused(cluster: &Cluster) -> Result<()> {
    let path = cluster.dir().join("disk\u{1b}[2J\nforged.img");
    fs::File::create(&path)?.set_len(128 << 20)?;
    let refused = cluster
        .cairn()
        .args(["disk", "add", &format!("a:{}", path.display())])
        .run()?;
    ensure!(
        refused.code == Some(2) && !refused.text().contains('\u{1b}'),
        "{refused:?}"
    );
    Ok(())
}

/// The kernel decides by a flag that no other process can read. It reports whether it has written a dump, whichever the limit is.
fn a_crash_leaves_no_dump(cluster: &mut Cluster) -> Result<()> {
    let engine = &mut cluster.engines[0];
    let pid = engine.pid()?.to_string();
    ensure!(fs::read_to_string(format!("/proc/{pid}/coredump_filter"))?.trim() == "00000000");
    Tool::new("prlimit").args(["--pid", &pid, "--core=unlimited"]).run()?;
    engine.signal(Signal::SIGABRT)?;
    let status = engine.wait_exit(LIMIT)?;
    ensure!(!std::os::unix::process::ExitStatusExt::core_dumped(&status), "{status}");
    Ok(())
}

fn a_host_name_renames_nothing(cluster: &mut Cluster) -> Result<()> {
    let engine = &mut cluster.engines[0];
    engine
        .config
        .variables
        .push(("CAIRN_NODE_NAME".to_owned(), "DHCP-17".to_owned()));
    engine.start_ready(LIMIT)?;
    engine.await_log("this node keeps its name a", LIMIT)?;
    let nodes = cluster.typed("node list")?.to_string();
    ensure!(!nodes.contains("dhcp"), "{nodes}");
    Ok(())
}

#[test]
fn another_user_gets_nothing_and_a_careless_administrator_breaks_nothing() -> Result<()> {
    with_fresh(&alone().with_disks(256 << 20), |cluster| {
        cluster.typed("volume create data --size 4MiB --replicas 1 --tenant acme")?;
        nbd_refuses(cluster)?;
        metrics_need_authority_for_names(cluster)?;
        open_files_are_closed(cluster)?;
        control_characters_are_refused(cluster)?;
        a_crash_leaves_no_dump(cluster)?;
        a_host_name_renames_nothing(cluster)
    })
}
