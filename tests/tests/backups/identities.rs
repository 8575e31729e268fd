//! Identities, against one server on loopback that stands in for every cloud's token and metadata services.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::s3::{KEY_ID, SECRET, Server};
use cairn_tests::{Cluster, MIB, Tool};

use crate::user::{backup, noisy};

/// What the platform has put into the pod's token file.
const PROOF: &str = "proof-of-the-pod";
/// Those of the caller must not count.
const UNSET: [&str; 13] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_CLIENT_ID",
    "AZURE_TENANT_ID",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_APPLICATION_CREDENTIALS",
];
const WEB: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=trusting";
const POD: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token";
const FEDERATED: &str = "AZURE_FEDERATED_TOKEN_FILE=token AZURE_CLIENT_ID=client AZURE_TENANT_ID=tenant";

/// It is a store too, below `/store`, which refuses everything.
#[derive(Clone)]
struct Platform {
    host: String,
    requests: Arc<Mutex<Vec<String>>>,
}

/// Each service gives a token with its own name. Amazon's have always expired, so that they are renewed.
fn answer(request: &str) -> (u16, String) {
    let aws = |token: &str| {
        format!(
            r#"{{"AccessKeyId": "{KEY_ID}", "SecretAccessKey": "{SECRET}", "Token": "{token}", "Expiration": "2000-01-01T00:00:00Z"}}"#
        )
    };
    let bearer =
        |token: &str| format!(r#"{{"access_token": "{token}", "expires_in": 3600, "expires_on": "9000000000"}}"#);
    let has_proof: bool = request.contains(PROOF);
    let body: String = match request.split([' ', '?']).nth(1).unwrap_or_default() {
        "/sts" if has_proof && request.contains("RoleArn=trusting") => String::from(
            "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>id</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>\
             <SessionToken>of-sts</SessionToken><Expiration>2000-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>",
        ),
        "/agent" if has_proof => aws("of-agent"),
        // VersityGW refuses any token.
        "/gateway" if has_proof => aws(""),
        "/once" if has_proof => aws("").replace("2000-01-01T00:00:00Z", soon().unwrap_or_default().trim()),
        "/latest/api/token" => "session".to_owned(),
        "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" => aws("of-ec2"),
        "/computeMetadata/v1/instance/service-accounts/default/token" => bearer("of-google"),
        "/tenant/oauth2/v2.0/token" if has_proof => bearer("of-entra"),
        "/managed" => bearer("of-azure"),
        _ => return (403, "<Error><Code>AccessDenied</Code></Error>".to_owned()),
    };
    (200, body)
}

/// The expiry of a token that is valid, and due for renewal.
fn soon() -> Result<String> {
    Ok(Tool::new("date")
        .args(["-u", "-d", "+295 seconds", "+%FT%TZ"])
        .ok()?
        .stdout)
}

/// A transient error, in the service's own form.
fn busy(request: &str) -> (u16, String) {
    match request.split([' ', '?']).nth(1) {
        Some("/sts") => (
            400,
            "<ErrorResponse><Error><Code>IDPCommunicationError</Code></Error></ErrorResponse>".to_owned(),
        ),
        Some("/managed") => (410, String::new()),
        Some("/tenant/oauth2/v2.0/token") => (400, r#"{"error": "temporarily_unavailable"}"#.to_owned()),
        _ => (503, String::new()),
    }
}

impl Platform {
    fn start(cluster: &Cluster) -> Result<Self> {
        fs::write(cluster.dir().join("token"), PROOF)?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let platform = Self {
            host: listener.local_addr()?.to_string(),
            requests: Arc::default(),
        };
        let own: Self = platform.clone();
        thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| drop(own.serve(&stream)));
        });
        Ok(platform)
    }

    /// The first two requests since [`Self::take`] find it busy. Adding an S3 target survives one failure anyway.
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> = (&mut reader)
            .lines()
            .map_while(io::Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let length: Option<u64> = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut request: String = head.join("\n") + "\n\n";
        reader.take(length.unwrap_or(0)).read_to_string(&mut request)?;
        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let (status, body): (u16, String) = if requests.len() < 2 {
            busy(&request)
        } else if requests.len() > 2 && request.starts_with("GET /once") {
            (403, String::new())
        } else {
            answer(&request)
        };
        requests.push(request);
        write!(
            stream,
            "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// `cairn backup WORDS` without keys, and with this server's address for every service, whether it should be asked or not.
    fn backup(&self, cluster: &Cluster, variables: &str, words: &str) -> Tool {
        let host: &str = &self.host;
        let all: String = format!(
            "GCE_METADATA_HOST={host} GCE_METADATA_IP={host} AWS_EC2_METADATA_SERVICE_ENDPOINT=http://{host}/ \
             AWS_ENDPOINT_URL_STS=http://{host}/sts AWS_CONTAINER_CREDENTIALS_FULL_URI=http://{host}/agent \
             AZURE_AUTHORITY_HOST=http://{host}/ IDENTITY_ENDPOINT=http://{host}/managed {variables}"
        );
        let pairs = all.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs = UNSET.map(|name| (name, "")).into_iter().chain(pairs);
        pairs
            .fold(backup(cluster, words), |tool, (name, value)| tool.env(name, value))
            .env("HOME", cluster.dir())
    }

    fn add(&self, cluster: &Cluster, variables: &str, kind: &str) -> Tool {
        self.backup(
            cluster,
            variables,
            &format!(
                "target add vault {kind} http://{}/store/bucket --recovery-key-file key",
                self.host
            ),
        )
    }
}

#[test]
fn only_the_identity_that_a_target_names_is_asked() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let platform = Platform::start(cluster)?;
        let all: String = format!("{WEB} {POD} {FEDERATED}");
        for (variables, kind, told) in [
            (all.as_str(), "s3", "no credentials"),
            (&all, "gcs", "GOOGLE_SERVICE_ACCOUNT_KEY"),
            (&all, "azure", "AZURE_STORAGE_KEY"),
            (
                "AWS_ROLE_ARN=trusting",
                "s3 --identity workload",
                "AWS_WEB_IDENTITY_TOKEN_FILE",
            ),
            (
                "AZURE_CLIENT_ID=client",
                "azure --identity workload",
                "AZURE_FEDERATED_TOKEN_FILE",
            ),
            ("GOOGLE_SERVICE_ACCOUNT_KEY=key.json", "gcs", "content of"),
            ("AZURE_STORAGE_KEY=!", "azure", "Base64"),
            ("AZURE_STORAGE_SAS_TOKEN=sv=1", "azure", "not a SAS token"),
        ] {
            platform.add(cluster, variables, kind).exits_with(2, &[told])?;
            ensure!(platform.take().is_empty(), "{kind} has asked somebody");
        }
        for (variables, kind, header) in [
            (WEB, "s3 --identity workload", "x-amz-security-token: of-sts"),
            (POD, "s3 --identity workload", "x-amz-security-token: of-agent"),
            (&all, "s3 --identity instance", "x-amz-security-token: of-ec2"),
            ("", "gcs --identity workload", "authorization: Bearer of-google"),
            (FEDERATED, "azure --identity workload", "authorization: Bearer of-entra"),
            (&all, "azure --identity instance", "authorization: Bearer of-azure"),
        ] {
            platform
                .add(cluster, variables, kind)
                .exits_with(1, &["the store at", "AccessDenied"])?;
            let last: String = platform.take().pop().unwrap_or_default();
            ensure!(last.contains(" /store") && last.contains(header), "{kind}: {last}");
        }
        let distrusted: Tool = platform.add(cluster, &format!("{WEB} AWS_ROLE_ARN=other"), "s3 --identity workload");
        distrusted.exits_with(1, &["gets no credentials", "AccessDenied"])?;
        ensure!(
            platform.take().iter().all(|request| request.starts_with("POST /sts")),
            "another identity has stood in"
        );
        Ok(())
    })
}

#[test]
fn a_target_with_an_identity_keeps_no_key_and_renews_its_credentials() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let (platform, server) = (Platform::start(cluster)?, Server::new(cluster.dir())?);
        server.create_bucket("bucket", false)?;
        let pod: String = format!(
            "{POD} AWS_CONTAINER_CREDENTIALS_FULL_URI=http://{}/gateway",
            platform.host
        );
        let add: String = format!(
            "target add vault s3 {} --identity workload --recovery-key-file key",
            server.url("bucket")
        );
        platform.backup(cluster, &pod, &add).ok()?;
        for file in crate::user::files(&cluster.dir().join("backup-targets")) {
            ensure!(
                !fs::read_to_string(file)?.contains(SECRET),
                "short-lived credentials were saved"
            );
        }
        noisy(cluster, "data", MIB)?;
        platform.take();
        let strangers: String = format!("{pod} AWS_ACCESS_KEY_ID=other AWS_SECRET_ACCESS_KEY=wrong");
        platform.backup(cluster, &strangers, "create data --to vault").ok()?;
        ensure!(platform.take().len() > 3, "expired credentials were not renewed");
        // This service gives one token, and refuses to renew it.
        let unrenewable: String = pod.replace("/gateway", "/once");
        platform
            .backup(cluster, &unrenewable, "create data --to vault --name unrenewed")
            .ok()?;
        platform.backup(cluster, &pod, "verify vault/data").ok().map(drop)
    })
}
