//! A target's whole life in other makers' stores. A landing does not run these: CONTRIBUTING.md says how to.

use std::fs::File;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::s3::{self, KEY_ID, SECRET};
use cairn_tests::{Cluster, MIB, Running, Tool, ports, wait};

use crate::user::{backup, json, noisy, read};

const START_TIME_MAX: Duration = Duration::from_secs(180);
/// [`SECRET`] in Base64.
const ACCOUNT_KEY: &str = "b25seS1mb3ItdGVzdHM=";
/// Prints a SAS token for all blobs of an account, given its name and its key.
const SIGN: &str = r#"const [account, key] = process.argv.slice(1);
    const token = {sp: "rwdlc", ss: "b", srt: "sco", se: "2999-01-01T00:00:00Z", sv: "2020-08-04"};
    const text = [account, token.sp, token.ss, token.srt, "", token.se, "", "", token.sv, ""].join("\n");
    token.sig = require("crypto").createHmac("sha256", key).update(text).digest("base64");
    console.log(new URLSearchParams(token).toString());"#;

/// Starts a program from the path.
fn start(cluster: &Cluster, words: &str, variables: &[(&str, &str)]) -> Result<Running> {
    let log: File = File::create(cluster.dir().join("store.log"))?;
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).args(words.split_whitespace());
    command.current_dir(cluster.dir()).env("HOME", cluster.dir());
    command.envs(variables.iter().copied());
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Ok(Running(command.spawn()?))
}

/// Repeats the request until the store has made its bucket.
fn make_bucket(store: &mut Running, request: impl Fn() -> Tool) -> Result<()> {
    wait::until("the store makes a bucket", START_TIME_MAX, || {
        match store.0.try_wait()? {
            Some(_) => Ok(()),
            None => request().ok().map(drop),
        }
    })?;
    ensure!(
        store.0.try_wait()?.is_none(),
        "the store has ended, or is not in the path: see store.log"
    );
    Ok(())
}

/// Adds a target, backs up twice, restores, and frees everything. `run` gives a command its credentials.
fn life(cluster: &Cluster, name: &str, place: &str, run: impl Fn(&str) -> Tool) -> Result<()> {
    let added = run(&format!("target add {name} {place} --recovery-key-file {name}.key"))
        .timeout(START_TIME_MAX)
        .ok()?;
    ensure!(!added.stderr.contains("warning"), "{}", added.stderr);
    let data: Vec<u8> = noisy(cluster, name, 3 * MIB)?;
    for words in [
        "create N --to N --name one",
        "create N --to N --name two",
        "delete N/N@one --yes",
        "verify N/N",
        "restore N/N N-back --replicas 1",
    ] {
        run(&words.replace('N', name)).ok()?;
    }
    ensure!(
        read(cluster, &format!("{name}-back"))? == data,
        "{name} restores something else"
    );
    let freed: Option<u64> = run(&format!("delete {name}/{name}@two --force")).ok()?.json()?["freed_bytes"].as_u64();
    ensure!(freed.context("no figure")? >= 3 * MIB, "{name} has freed {freed:?}");
    Ok(())
}

fn with_and_without_locks(cluster: &Cluster, mut store: Running, port: u16) -> Result<()> {
    for (name, with_locks) in [("plain", false), ("vault", true)] {
        let url: String = format!("http://127.0.0.1:{port}/{name}");
        make_bucket(&mut store, || {
            s3::request("PUT", &url).args(["--header", &format!("x-amz-bucket-object-lock-enabled: {with_locks}")])
        })?;
        life(cluster, name, &format!("s3 {url}/prefix"), |words| {
            backup(cluster, words)
        })?;
    }
    json(cluster, "create plain --to vault --name day --lock 1d")?;
    json(cluster, "create plain --to vault --name year --lock 365d")?;
    backup(cluster, "delete vault/plain@year --force").exits_with(6, &["locked until"])?;
    backup(
        cluster,
        &format!("target add plain s3 http://127.0.0.1:{port}/plain/prefix"),
    )
    .env("AWS_SECRET_ACCESS_KEY", "wrong")
    .exits_with(1, &["credentials are wrong"])
}

#[test]
#[ignore = "needs `minio` in the path"]
fn minio() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let port: u16 = ports::free()?;
        let variables = [
            ("MINIO_ROOT_USER", KEY_ID),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
        ];
        let store = start(
            cluster,
            &format!("minio server --address 127.0.0.1:{port} minio"),
            &variables,
        )?;
        with_and_without_locks(cluster, store, port)
    })
}

#[test]
#[ignore = "needs `weed` in the path"]
fn seaweedfs() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let port: u16 = ports::free()?;
        let mut words: String = format!(
            "weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=64 \
             -s3 -s3.port={port} -s3.port.iceberg=0 -s3.port.grpc={}",
            ports::free()?
        );
        for part in ["master", "volume", "filer"] {
            words += &format!(" -{part}.port={} -{part}.port.grpc={}", ports::free()?, ports::free()?);
        }
        let store = start(
            cluster,
            &words,
            &[("AWS_ACCESS_KEY_ID", KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET)],
        )?;
        with_and_without_locks(cluster, store, port)
    })
}

#[test]
#[ignore = "needs `azurite-blob` and `node` in the path"]
fn azurite() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let port: u16 = ports::free()?;
        let words: String =
            format!("azurite-blob --blobHost 127.0.0.1 --blobPort {port} --inMemoryPersistence --disableTelemetry");
        let mut store = start(
            cluster,
            &words,
            &[("AZURITE_ACCOUNTS", &format!("{KEY_ID}:{ACCOUNT_KEY}"))],
        )?;
        let token: String = Tool::new("node")
            .args(["-e", SIGN, KEY_ID, SECRET])
            .ok()?
            .stdout
            .trim()
            .to_owned();
        let url: String = format!("http://127.0.0.1:{port}/{KEY_ID}/container");
        let curl: [&str; 6] = ["--silent", "--fail-with-body", "--noproxy", "*", "--request", "PUT"];
        make_bucket(&mut store, || {
            Tool::new("curl")
                .args(curl)
                .arg(format!("{url}?restype=container&{token}"))
        })?;
        let with = |words: &str, key: &str, token: &str| {
            backup(cluster, words)
                .env("AZURE_STORAGE_KEY", key)
                .env("AZURE_STORAGE_SAS_TOKEN", token)
        };
        life(cluster, "keyed", &format!("azure {url}/keyed"), |words| {
            with(words, ACCOUNT_KEY, "")
        })?;
        life(cluster, "signed", &format!("azure {url}/signed"), |words| {
            with(words, "", &token)
        })?;
        with("create keyed --to keyed --lock 1d", "", "").exits_with(2, &["cannot lock"])?;
        let again: String = format!("target add keyed azure {url}/keyed");
        with(&again, "d3Jvbmc=", "").exits_with(1, &["credentials"])?;
        let absent: String = format!("target add absent azure {url}-absent --recovery-key-file key");
        with(&absent, ACCOUNT_KEY, "").exits_with(1, &["make the container"])
    })
}
