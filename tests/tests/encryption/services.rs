//! Key services that others wrote: Vault, and moto's emulation of AWS KMS. `cargo xtask test --long key-services` installs and runs them.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Running, Tool, ports, wait};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The policy that the manual asks for.
const VAULT: &str = r#"vault secrets enable transit; vault write -f transit/keys/main; vault write -f transit/keys/team
echo 'path "transit/keys/*" { capabilities = ["read"] }' >policy
for call in encrypt decrypt rewrap; do echo "path \"transit/$call/*\" { capabilities = [\"update\"] }" >>policy; done
vault policy write cairn policy; vault token create -policy=cairn -period=10s -field=token >token"#;
/// From its last line on, moto checks signatures and the policy.
const KMS: &str = r#"
import boto3, json, requests, sys
url, step = sys.argv[1:]
iam, kms = (boto3.client(name, endpoint_url=url, region_name="eu-west-1", aws_access_key_id="a", aws_secret_access_key="b")
            for name in ("iam", "kms"))
check_after = lambda count: requests.post(url + "/moto-api/reset-auth", data=count).raise_for_status()
check_after("1000")
if step == "start":
    iam.create_user(UserName="cairn")
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["kms:Encrypt", "kms:Decrypt"], "Resource": "*"}]}
    iam.put_user_policy(UserName="cairn", PolicyName="keys", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="cairn")["AccessKey"]
    open("credentials", "w").write("[default]\naws_access_key_id = %(AccessKeyId)s\naws_secret_access_key = %(SecretAccessKey)s" % key)
for name in ("alias/main", "alias/team"):
    if step != "start":
        kms.delete_alias(AliasName=name)
    kms.create_alias(AliasName=name, TargetKeyId=kms.create_key()["KeyMetadata"]["KeyId"])
check_after("0")
"#;

/// Starts a service whose command line ends before its port, and returns that port too.
fn start(line: &str) -> Result<(Running, u16)> {
    // Vault also takes the next port, so no other service may have chosen that meanwhile.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let (port, _next): (u16, u16) = (ports::free()?, ports::free()?);
    let script: String = format!("exec {line}{port} >/dev/null 2>&1");
    let service = Running(Tool::new("sh").args(["-c", &script]).start()?);
    wait::until(line, TIMEOUT, || Ok(std::net::TcpStream::connect(("127.0.0.1", port))?))?;
    Ok((service, port))
}

fn prove(settings: &str, rotate: impl Fn() -> Result<()>, revoke: impl Fn() -> Result<()>) -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &ClusterOptions::default())?;
    cluster
        .engines
        .iter_mut()
        .for_each(|engine| engine.config.settings = format!("{settings}\n"));
    cluster.found(ClusterOptions::default().disk_bytes)?;
    let before = cluster.typed("volume create v --size 1MiB --encrypted --key-name team")?;
    ensure!(
        cluster
            .typed("volume create w --size 1MiB --encrypted --key-name missing")
            .is_err(),
        "there is no such key"
    );
    Client::connect(&cluster.engines[0].nbd_unix(), "v")?.write(0, &[7; 4096])?;
    rotate()?;
    for line in ["volume rewrap v", "key status", "volume clone v copy"] {
        cluster.typed(line)?;
    }
    ensure!(
        cluster.volume("v")?["encryption"] != before["encryption"],
        "it is wrapped as before"
    );
    ensure!(
        Client::connect(&cluster.engines[1].nbd_unix(), "copy")?.read(0, 4096)? == [7; 4096],
        "another content"
    );
    revoke()?;
    ensure!(
        Client::connect(&cluster.engines[2].nbd_unix(), "v").is_err(),
        "it opens without its key"
    );
    Ok(())
}

#[test]
#[ignore = "needs vault"]
fn vault() -> Result<()> {
    let dir: PathBuf = scratch_dir("vault")?;
    let (_service, port) =
        start("vault server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address=127.0.0.1:")?;
    let url: String = format!("http://127.0.0.1:{port}");
    let shell = |script: &str| {
        Tool::new("sh")
            .args(["-ec", script])
            .env("VAULT_ADDR", &url)
            .env("VAULT_TOKEN", "root")
            .dir(&dir)
            .ok()
            .map(drop)
    };
    wait::until("Vault is unsealed", TIMEOUT, || shell("vault token lookup"))?;
    shell(VAULT)?;
    // The token lives that long only if engines renew it.
    prove(
        &format!(
            "encryption.vault = {{ address = {url:?}, token_file = {:?} }}",
            dir.join("token")
        ),
        || shell("sleep 25; vault write -f transit/keys/team/rotate"),
        || shell("vault operator seal"),
    )
}

#[test]
#[ignore = "needs moto"]
fn kms() -> Result<()> {
    let dir: PathBuf = scratch_dir("kms")?;
    let (_service, port) = start("moto_server -H 127.0.0.1 -p ")?;
    let (url, file): (String, PathBuf) = (format!("http://127.0.0.1:{port}"), dir.join("credentials"));
    let script = |step: &str| {
        Tool::new("python")
            .args(["-c", KMS, &url, step])
            .dir(&dir)
            .ok()
            .map(drop)
    };
    script("start")?;
    prove(
        &format!("encryption.kms = {{ region = \"eu-west-1\", endpoint = {url:?}, credentials = {file:?} }}"),
        || script("rotate"),
        || Ok(fs::write(&file, fs::read_to_string(&file)? + "wrong")?),
    )
}
