//! Engines that get their certificates with tokens: no file is copied from one machine to another.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Tool};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn engines_and_people_join_with_a_token_and_nothing_else() -> Result<()> {
    let options = ClusterOptions::default().with_disks(256 << 20);
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    for index in 0..cluster.engines.len() {
        cluster.format(index, options.disk_bytes)?;
    }
    let binaries = cluster.binaries().clone();
    let dir = cluster.dir().to_owned();
    let enrol = |cluster: &Cluster, index: usize, how: [&str; 2]| {
        let config = cluster.engines[index].write_config()?;
        let engine = Tool::new(&binaries.engine).timeout(LIMIT).arg("--config").arg(config);
        engine.args(how).run()
    };
    let cairn = |who: &str, args: &[&str]| {
        let tool = Tool::new(&binaries.cli).timeout(LIMIT).args(args);
        tool.env("CAIRN_CONFIG", dir.join(who).join("config.toml")).run()
    };
    let first = cluster.engines[0].control_address();
    let token = |who: &str| -> Result<String> {
        let made = cairn("root", &["authority", "token", who, "--engine", &first, "-o", "json"])?;
        ensure!(made.code == Some(0), "{}", made.text());
        let told: serde_json::Value = serde_json::from_str(&made.stdout)?;
        Ok(told["token"].as_str().unwrap_or_default().to_owned())
    };

    let founded = enrol(&cluster, 0, ["--new-authority", "prod"])?;
    ensure!(
        founded.text().contains("this engine is prod/engine/a now"),
        "{}",
        founded.text()
    );
    cluster.engines[0].start()?;
    cluster.engines[0].wait_healthy(LIMIT)?;
    let for_b = token("engine/b")?;
    let stolen = enrol(&cluster, 2, ["--join", &for_b])?;
    ensure!(
        stolen.text().contains("the token is for engine/b, not for engine/c"),
        "{}",
        stolen.text()
    );
    for (index, token) in [(1, for_b), (2, token("engine/c")?)] {
        let joined = enrol(&cluster, index, ["--join", &token])?;
        ensure!(joined.code == Some(0), "{}", joined.text());
    }
    cluster.start_engines()?;

    std::fs::create_dir_all(dir.join("alice"))?;
    let login = cairn("alice", &["login", "prod", "--token", &token("administrator/alice")?])?;
    ensure!(
        login.stdout.contains("knows you as prod/administrator/alice"),
        "{}",
        login.text()
    );
    cluster.init()?;
    cluster.wait_ready()?;
    let status = cairn("alice", &["cluster", "status", "-o", "json"])?;
    ensure!(
        status.stdout.matches("\"certificates\"").count() == 3,
        "{}",
        status.text()
    );
    let created = cairn("alice", &["volume", "create", "data", "--size", "16MiB"])?;
    ensure!(created.code == Some(0), "{}", created.text());
    Client::connect(&cluster.engines[1].nbd_tcp(), "data")?.write(0, &[7; 4096])?;
    no_command_replaces_the_files_of_another_cluster(&cluster, &token("administrator/alice")?)?;
    an_expired_login_says_so(&cluster)
}

/// Bob is logged in to a cluster that has the same name. Alice is logged in to that of the token.
fn no_command_replaces_the_files_of_another_cluster(cluster: &Cluster, token: &str) -> Result<()> {
    let (home, address) = (cluster.dir().join("bob"), cluster.engines[0].control_address());
    let cairn = |line: &str, config: &str| {
        let tool = Tool::new(&cluster.binaries().cli).timeout(LIMIT).dir(&home);
        tool.args(line.split(' ')).env("CAIRN_CONFIG", home.join(config))
    };
    cluster.make_authority(&home.join("namesake"), "prod")?;
    cluster.make_authority(&home.join("staging"), "staging")?;
    cluster.issue("administrator/bob", &home.join("namesake"), &home.join("prod"))?;
    let files = || ["key.pem", "authority.pem"].map(|file| std::fs::read(home.join("prod").join(file)).ok());
    let before = files();
    for line in [
        &format!("login prod --token {token}"),
        &format!("login prod --identity ../alice/prod --engine {address}"),
        "authority issue viewer/bob --authority staging --to prod",
        "authority create prod",
    ] {
        let ran = cairn(line, "config.toml").run()?;
        ensure!(ran.code == Some(4) && files() == before, "{line}: {}", ran.text());
    }
    // The token is not used up, and renews a login to its own cluster.
    cairn(&format!("login prod --token {token}"), "../alice/config.toml")
        .ok()
        .map(drop)
}

/// The first engine has the CA's key. Alice's folder also trusts another CA, as during a rotation.
fn an_expired_login_says_so(cluster: &Cluster) -> Result<()> {
    let (home, other) = (cluster.dir().join("alice"), cluster.dir().join("other"));
    let cairn = |line: &str| {
        let tool = Tool::new(&cluster.binaries().cli).timeout(LIMIT).dir(&home);
        tool.args(line.split(' ')).env("CAIRN_CONFIG", home.join("config.toml"))
    };
    ensure!(cairn("volume list").ok()?.stderr.is_empty());
    let listed = cairn("context list -o json").ok()?.json()?;
    ensure!(listed["contexts"][0]["expires_unix_s"].is_i64(), "{listed}");

    let (own, login) = (cluster.engines[0].config.data_dir.join("tls"), home.join("prod"));
    cluster.make_authority(&other, "prod")?;
    cluster.issue("administrator/alice", &other, &login)?;
    let trusted = std::fs::read_to_string(login.join("authority.pem"))?;
    ensure!(trusted.contains(&std::fs::read_to_string(own.join("authority.pem"))?));
    ensure!(trusted.matches("BEGIN").count() == 2, "{trusted}");

    // `cairn` issues none for less than a day.
    let expire = r#"openssl pkey -in key.pem -pubout -out public.pem
        echo subjectAltName=URI:spiffe://prod/administrator/alice >names
        openssl x509 -new -subj /CN=alice -days 0 -force_pubkey public.pem -extfile names \
            -CA "$0/authority.pem" -CAkey "$0/authority.key" -out certificate.pem"#;
    Tool::new("sh").args(["-ec", expire]).arg(&own).dir(&login).ok()?;
    cairn_tests::wait::until("the command warns", LIMIT, || {
        let said = cairn("volume list").run()?.stderr;
        ensure!(said.contains("cairn runbook LoginEnds"), "{said}");
        Ok(())
    })
}
