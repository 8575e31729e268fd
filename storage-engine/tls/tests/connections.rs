//! Authentication on real sockets: by certificate, or by the client's address if it has none.
#![cfg(feature = "connections")]
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::{
    Authority, Connector, Credentials, Enrolled, Identity, Issuer, JoinToken, Paths, PlainFrom, Standing, accept,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tonic::codegen::Service as _;
use tonic::transport::server::Connected as _;

const ENGINE: &str = "prod/engine/a";
const MINUTE: Duration = Duration::from_secs(60);
const ALICE: &str = "prod/administrator/alice";

struct Certificates {
    dir: TempDir,
}

impl Certificates {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Writes what proves that somebody is `who`, as `authority` says for so many days.
    fn issue(&self, authority: &Authority, who: &str, days: u32) -> Paths {
        let identity: Identity = who.parse().unwrap();
        let issued = authority.issue(&identity, days).unwrap();
        let write = |name: &str, text: &str| -> PathBuf {
            let path = self.dir.path().join(format!("{}.{name}", who.replace('/', "-")));
            std::fs::write(&path, text).unwrap();
            path
        };
        Paths {
            certificate: write("certificate", &issued.certificate),
            key: write("key", &issued.key),
            authority: write("authority", authority.certificate()),
        }
    }
}

fn authority() -> Authority {
    Authority::create("prod").unwrap().0
}

fn load(paths: &Paths) -> Credentials {
    Credentials::load(paths.clone()).unwrap()
}

/// Somebody connects to an engine: whom each takes the other for, or why it came to nothing.
async fn knock(
    engine: Option<&Credentials>,
    asker: Option<Credentials>,
    plain: PlainFrom,
) -> (Result<Option<Identity>, String>, Result<(), String>) {
    knock_at(TcpListener::bind("127.0.0.1:0").await.unwrap(), engine, asker, plain).await
}

async fn knock_at(
    listener: TcpListener,
    engine: Option<&Credentials>,
    asker: Option<Credentials>,
    plain: PlainFrom,
) -> (Result<Option<Identity>, String>, Result<(), String>) {
    let address = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let serve = async {
        // One that finds no TLS asks again without.
        let mut result = Err("nobody came".to_owned());
        while let Ok(Ok((stream, _))) = tokio::time::timeout(Duration::from_millis(300), listener.accept()).await {
            result = match accept(stream, engine, plain, None).await.map(Option::unwrap) {
                Ok(mut accepted) => {
                    accepted.write_all(b"!").await.unwrap();
                    accepted.flush().await.unwrap();
                    Ok(accepted.connect_info().identity)
                }
                Err(error) => Err(error.to_string()),
            };
        }
        result
    };
    let ask = async {
        let mut connector = Connector::new(asker.map(Arc::new), false);
        let connected = connector.call(address).await.map_err(|error| error.to_string())?;
        let mut stream = connected.into_inner();
        stream.write_all(b"?").await.map_err(|error| error.to_string())?;
        let answer = stream.read_u8().await.map_err(|error| error.to_string())?;
        if answer == b'!' {
            Ok(())
        } else {
            Err("refused".to_owned())
        }
    };
    tokio::join!(serve, ask)
}

#[tokio::test]
async fn who_has_a_certificate_is_known_by_it() {
    let (files, authority) = (Certificates::new(), authority());
    let engine = load(&files.issue(&authority, ENGINE, 1));
    let alice = load(&files.issue(&authority, ALICE, 1));
    let (known, answer) = knock(Some(&engine), Some(alice), PlainFrom::Nobody).await;
    assert_eq!(known.unwrap().unwrap().to_string(), ALICE);
    answer.unwrap();
}

#[tokio::test]
async fn whoever_has_none_that_counts_gets_nowhere() {
    let (files, authority) = (Certificates::new(), authority());
    let engine = load(&files.issue(&authority, ENGINE, 1));
    let expired = load(&files.issue(&authority, "prod/viewer/late", 0));
    let other = load(&files.issue(&authority, "lab/administrator/alice", 1));
    let stranger = load(&Certificates::new().issue(&self::authority(), ALICE, 1));
    tokio::time::sleep(Duration::from_millis(1100)).await;
    for asker in [None, Some(expired), Some(other), Some(stranger)] {
        let (known, answer) = knock(Some(&engine), asker, PlainFrom::Nobody).await;
        assert!(known.is_err() && answer.is_err(), "{known:?} {answer:?}");
    }
}

#[tokio::test]
async fn a_client_with_a_certificate_sends_no_plaintext_to_another_user_s_port() {
    if !nix::unistd::geteuid().is_root() {
        return cairn_skip::skip("only root can give a socket to another user");
    }
    let (files, authority) = (Certificates::new(), authority());
    for (user, is_sent) in [(0, true), (65534, false)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        std::os::unix::fs::fchown(&listener, Some(user), None).unwrap();
        let alice = load(&files.issue(&authority, ALICE, 1));
        let (_, answer) = knock_at(listener, None, Some(alice), PlainFrom::ThisMachine).await;
        assert_eq!(answer.is_ok(), is_sent, "{user}: {answer:?}");
    }
}

#[tokio::test]
async fn whose_time_is_over_is_told_with_dates() {
    let (files, authority) = (Certificates::new(), authority());
    let [engine, alice] = [ENGINE, ALICE].map(|who| load(&files.issue(&authority, who, 1)));
    let late = Certificates::new();
    let [late_engine, late_alice] = [ENGINE, ALICE].map(|who| load(&late.issue(&authority, who, 0)));
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let (refusal, _) = knock(Some(&engine), Some(late_alice), PlainFrom::Nobody).await;
    let (_, answer) = knock(Some(&late_engine), Some(alice), PlainFrom::Nobody).await;
    for said in [refusal.unwrap_err(), answer.unwrap_err()] {
        assert!(
            said.contains("it was valid until 2") && said.contains("clock says 2"),
            "{said}"
        );
    }
}

#[test]
fn an_authority_stands_by_what_it_has_issued_for_most_of_its_time() {
    let (authority, key) = Authority::create("prod").unwrap();
    let known = Authority::from_pem(authority.certificate(), &key).unwrap();
    let [engine, alice] = [ENGINE, ALICE].map(|who| who.parse::<Identity>().unwrap());
    let issued = authority.issue(&engine, 30).unwrap().certificate;
    assert_eq!(known.standing(issued.as_bytes(), &engine), Standing::Good);
    assert_eq!(
        known.standing(issued.as_bytes(), &alice),
        Standing::Useless,
        "it names another"
    );
    assert_eq!(
        self::authority().standing(issued.as_bytes(), &engine),
        Standing::Foreign
    );
    let ended = authority.issue(&engine, 0).unwrap().certificate;
    assert_eq!(
        known.standing(ended.as_bytes(), &engine),
        Standing::Useless,
        "its time is over"
    );
    assert_eq!(known.standing(b"nothing", &engine), Standing::Useless);
}

#[tokio::test]
async fn only_an_engine_is_taken_for_one() {
    let (files, authority) = (Certificates::new(), authority());
    let impostor = load(&files.issue(&authority, "prod/viewer/bob", 1));
    let alice = load(&files.issue(&authority, ALICE, 1));
    let (_, answer) = knock(Some(&impostor), Some(alice), PlainFrom::Nobody).await;
    assert!(answer.unwrap_err().contains("not an engine of cluster prod"));
}

#[tokio::test]
async fn processes_of_this_machine_and_engines_without_certificates_do_without() {
    let (files, authority) = (Certificates::new(), authority());
    let engine = load(&files.issue(&authority, ENGINE, 1));
    let (known, answer) = knock(Some(&engine), None, PlainFrom::ThisMachine).await;
    assert_eq!((known, answer), (Ok(None), Ok(())));
    let alice = load(&files.issue(&authority, ALICE, 1));
    let (known, answer) = knock(None, Some(alice), PlainFrom::ThisMachine).await;
    assert_eq!((known, answer), (Ok(None), Ok(())));
}

#[tokio::test]
async fn new_files_are_taken_up_and_useless_ones_are_not() {
    let (files, authority) = (Certificates::new(), authority());
    let paths = files.issue(&authority, ENGINE, 1);
    let engine = load(&paths);
    let pause = || tokio::time::sleep(Duration::from_millis(1100));
    let replace = |path: &Path, text: &str| {
        let new = path.with_extension("new");
        std::fs::write(&new, text).unwrap();
        std::fs::rename(new, path).unwrap();
    };
    replace(&paths.certificate, "nothing");
    pause().await;
    assert_eq!(engine.current().identity.to_string(), ENGINE);
    let next = authority.issue(&"prod/engine/b".parse().unwrap(), 1).unwrap();
    replace(&paths.key, &next.key);
    replace(&paths.certificate, &next.certificate);
    pause().await;
    assert_eq!(engine.current().identity.to_string(), "prod/engine/b");
}

/// An engine that makes tokens and takes whoever comes, and the address where it is.
async fn issuing(files: &Certificates, authority: &Authority, key: &str) -> (Arc<Issuer>, String) {
    let paths = files.issue(authority, ENGINE, 1);
    let key_file = files.dir.path().join("authority.key");
    std::fs::write(&key_file, key).unwrap();
    let issuer = Arc::new(Issuer::new(paths.authority.clone(), key_file));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (engine, serving) = (load(&paths), Arc::clone(&issuer));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let entered = accept(stream, Some(&engine), PlainFrom::Nobody, Some(&serving)).await;
            assert!(
                !matches!(entered, Ok(Some(_))),
                "nobody with a token reaches the control API"
            );
        }
    });
    (issuer, address)
}

#[tokio::test]
async fn a_token_gets_one_certificate_for_whom_it_is_and_no_second() {
    let (files, (authority, key)) = (Certificates::new(), Authority::create("prod").unwrap());
    let (issuer, address) = issuing(&files, &authority, &key).await;
    let engine: Identity = "prod/engine/b".parse().unwrap();
    let token = issuer.token(engine.clone(), &address, MINUTE).unwrap().to_string();
    let token: JoinToken = token.parse().unwrap();
    let error = |result: std::io::Result<Enrolled>| result.err().map(|error| error.to_string()).unwrap_or_default();
    let other = token.redeem(Some("engine/c"), MINUTE).await;
    assert!(error(other).contains("the token is for engine/b, not for engine/c"));
    let enrolled = token.redeem(Some("engine/b"), MINUTE).await.unwrap();
    assert_eq!(
        authority.standing(enrolled.certificate.as_bytes(), &engine),
        Standing::Good
    );
    assert_eq!(
        (enrolled.authority.as_str(), enrolled.authority_key.as_deref()),
        (authority.certificate(), Some(key.as_str()))
    );
    let paths = Paths::in_folder(&files.dir.path().join("b"));
    paths
        .write(&enrolled.certificate, &enrolled.key, &enrolled.authority)
        .unwrap();
    assert_eq!(load(&paths).current().identity, engine);
    assert!(
        error(token.redeem(Some("engine/b"), MINUTE).await).contains("knows no such token"),
        "used"
    );

    let alice = issuer.token(ALICE.parse().unwrap(), &address, MINUTE).unwrap();
    assert_eq!(
        alice.redeem(None, MINUTE).await.unwrap().authority_key,
        None,
        "only engines get the authority's key"
    );
    let late = issuer.token(ALICE.parse().unwrap(), &address, Duration::ZERO).unwrap();
    assert!(error(late.redeem(None, MINUTE).await).contains("has expired"));
}

#[tokio::test]
async fn a_token_s_secret_is_told_to_nobody_but_its_authority() {
    let (files, (authority, key)) = (Certificates::new(), Authority::create("prod").unwrap());
    let (_, address) = issuing(&files, &authority, &key).await;
    let (others, (other, other_key)) = (Certificates::new(), Authority::create("prod").unwrap());
    let (issuer, _) = issuing(&others, &other, &other_key).await;
    let token = issuer.token(ALICE.parse().unwrap(), &address, MINUTE).unwrap();
    let error = token.redeem(None, MINUTE).await.err().unwrap().to_string();
    assert!(error.contains("the server's CA is not the one"), "{error}");
    for text in ["", "cairn1.x.y", "cairn1.eA.eA@a:1", "cairn2.a.b@a:1"] {
        assert!(text.parse::<JoinToken>().is_err(), "{text}");
    }
}

#[tokio::test]
async fn a_token_works_while_the_authority_is_rotated() {
    let (files, (old, _), (new, key)) = (
        Certificates::new(),
        Authority::create("prod").unwrap(),
        Authority::create("prod").unwrap(),
    );
    let both: String = [old.certificate(), new.certificate()].concat();
    let (issuer, address): (Arc<Issuer>, String) =
        issuing(&files, &Authority::from_pem(&both, &key).unwrap(), &key).await;
    let token: JoinToken = issuer.token(ALICE.parse().unwrap(), &address, MINUTE).unwrap();
    let enrolled: Enrolled = token.redeem(None, MINUTE).await.unwrap();
    assert!(new.has_issued(enrolled.certificate.as_bytes()));
    assert_eq!(enrolled.authority, both);
}
