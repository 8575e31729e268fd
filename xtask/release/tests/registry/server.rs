//! Debian's registry on loopback, with a token service for the tests that need one.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Child;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cairn_support::{KillOnDrop, hex};
use cairn_tests::Tool;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

/// `me:secret`, as an HTTP header and an auth file carry it.
pub(crate) const ENCODED: &str = "bWU6c2VjcmV0";
/// The same account, hashed with bcrypt.
const HTPASSWD: &str = "me:$2b$04$mjlinBiHwF2P.ylWiESXOOwsCCTFcVXtC/AJk7adifLUOVNfstuoW\n";

/// How a registry is configured.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Mode {
    Open,
    Password,
    Token,
    Tls,
    RelativeUrls,
}

pub(crate) struct Registry {
    pub(crate) host: String,
    /// The request lines that the token service has seen.
    pub(crate) token_requests: Arc<Mutex<Vec<String>>>,
    /// Declared before `dir`, so that the server ends before its files are removed.
    child: KillOnDrop,
    dir: TempDir,
}

impl Registry {
    pub(crate) fn start(mode: Mode) -> Self {
        let server: PathBuf = std::env::var_os("CAIRN_REGISTRY_SERVER")
            .map(PathBuf::from)
            .filter(|path| path.is_file())
            .expect(
                "set CAIRN_REGISTRY_SERVER to usr/bin/docker-registry of Debian's unpacked package docker-registry",
            );
        let dir: TempDir = tempfile::tempdir().unwrap();
        let token_requests: Arc<Mutex<Vec<String>>> = Arc::default();
        // The registry picks its port and logs it, so that tests in one network cannot collide.
        let mut settings: Value = json!({
            "version": 0.1, "storage": {"filesystem": {"rootdirectory": dir.path()}}, "http": {"addr": "127.0.0.1:0"},
        });
        match mode {
            Mode::Open => {}
            Mode::Password => {
                fs::write(dir.path().join("htpasswd"), HTPASSWD).unwrap();
                settings["auth"] = json!({"htpasswd": {"realm": "test", "path": "htpasswd"}});
            }
            // This scheme issues a real bearer challenge but takes any token, so nothing has to be signed.
            Mode::Token => {
                let realm: String = format!("http://{}/token", serve_tokens(Arc::clone(&token_requests)));
                settings["auth"] = json!({"silly": {"realm": realm, "service": "test"}});
            }
            Mode::Tls => {
                let request: &str = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=registry -addext subjectAltName=IP:0.0.0.0";
                Tool::new("openssl")
                    .args(request.split(' '))
                    .dir(dir.path())
                    .ok()
                    .unwrap();
                settings["http"]["tls"] = json!({"certificate": "cert.pem", "key": "key.pem"});
            }
            Mode::RelativeUrls => settings["http"]["relativeurls"] = json!(true),
        }
        fs::write(dir.path().join("settings"), settings.to_string()).unwrap();
        let child: Child = Tool::new("sh")
            .args(["-c", r#"exec "$0" serve settings >log 2>&1"#])
            .arg(server.canonicalize().unwrap())
            .dir(dir.path())
            .start()
            .unwrap();
        let mut registry: Self = Self {
            host: String::new(),
            token_requests,
            child: KillOnDrop(child),
            dir,
        };
        while registry.host.is_empty() {
            thread::sleep(Duration::from_millis(20));
            let log: String = registry.log();
            assert!(
                registry.child.0.try_wait().unwrap().is_none(),
                "the registry exited: {log}"
            );
            let address: Option<(&str, &str)> = log
                .split_once("listening on ")
                .and_then(|(_, rest)| rest.split_once(['"', ',']));
            address.unwrap_or_default().0.clone_into(&mut registry.host);
        }
        registry
    }

    /// The same server by an address that `push.sh` treats as remote: Linux connects 0.0.0.0 to loopback.
    pub(crate) fn as_remote(&self) -> String {
        self.host.replace("127.0.0.1", "0.0.0.0")
    }

    pub(crate) fn certificate(&self) -> PathBuf {
        self.dir.path().join("cert.pem")
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn stored(&self, path: &str) -> PathBuf {
        self.dir.path().join("docker/registry/v2").join(path)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.stored("").exists()
    }

    /// The digest that a tag stands for.
    pub(crate) fn tagged(&self, name: &str, tag: &str) -> Option<String> {
        fs::read_to_string(self.stored(&format!("repositories/{name}/_manifests/tags/{tag}/current/link"))).ok()
    }

    /// A stored blob, verified against its digest.
    pub(crate) fn blob(&self, digest: &str) -> Vec<u8> {
        let digits: &str = digest.strip_prefix("sha256:").unwrap();
        let bytes: Vec<u8> = fs::read(self.stored(&format!("blobs/sha256/{}/{digits}/data", &digits[..2]))).unwrap();
        assert_eq!(hex(&Sha256::digest(&bytes)), digits);
        bytes
    }

    /// Verifies all that a manifest or an index refers to, and counts the blobs, itself included.
    pub(crate) fn verify(&self, digest: &str) -> usize {
        let manifest: Value = serde_json::from_slice(&self.blob(digest)).unwrap();
        let list = |key: &str| manifest[key].as_array().into_iter().flatten();
        let mut count: usize = 1;
        for blob in list("layers").chain(manifest.get("config")) {
            assert_eq!(blob["size"], self.blob(blob["digest"].as_str().unwrap()).len());
            count += 1;
        }
        count
            + list("manifests")
                .map(|part| self.verify(part["digest"].as_str().unwrap()))
                .sum::<usize>()
    }
}

/// Gives a token to the one account, until the process ends.
fn serve_tokens(requests: Arc<Mutex<Vec<String>>>) -> SocketAddr {
    let listener: TcpListener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address: SocketAddr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream: TcpStream = stream.unwrap();
            let head: Vec<String> = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            requests.lock().unwrap().extend(head.first().cloned());
            let (status, body): (&str, &str) = if head.contains(&format!("Authorization: Basic {ENCODED}")) {
                ("200 OK", r#"{"token":"issued"}"#)
            } else {
                ("403 Forbidden", r#"{"errors":[]}"#)
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    address
}
