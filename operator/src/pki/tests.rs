//! Both sides of [`super::pods`] together, with directories in place of a pod's volumes.

use std::fs;
use std::path::PathBuf;

use cairn_tls::{Authority, Identity, PublicKey, Role, Standing};
use k8s_openapi::ByteString;
use tempfile::TempDir;

use super::certificates::{Files, Own, identity};
use super::host::Host;
use super::pods::CERTIFICATE;
use super::rotation::{self, Step};

/// A node with one pod at a time.
struct Node {
    dir: TempDir,
    host: Host,
    request: String,
    granted: Files,
}

impl Node {
    fn new() -> Self {
        let dir: TempDir = tempfile::tempdir().unwrap();
        let [installed, granted, pending]: [PathBuf; 3] = ["i", "g", "p"].map(|name| dir.path().join(name));
        fs::create_dir(&installed).unwrap();
        let host = Host {
            node: "a".to_owned(),
            installed,
            granted,
            pending,
        };
        let mut node = Self {
            dir,
            host,
            request: String::new(),
            granted: Files::new(),
        };
        node.replace_pod();
        node
    }

    fn empty(&self, name: &str) {
        let _ = fs::remove_dir_all(self.dir.path().join(name));
        fs::create_dir(self.dir.path().join(name)).unwrap();
    }

    fn replace_pod(&mut self) {
        self.empty("g");
        self.granted.clear();
        self.reboot();
    }

    fn reboot(&mut self) {
        self.empty("p");
        self.request = self.host.request().unwrap();
        assert!(!self.request.contains("PRIVATE"), "{}", self.request);
        self.host.install().unwrap();
    }

    fn ask(&mut self, operator: &mut Own, step: Step) {
        self.granted = operator.grant(&self.granted, &self.request, &engine(), step).unwrap();
        self.show();
        self.host.install().unwrap();
    }

    fn show(&self) {
        for (name, text) in &self.granted {
            fs::write(self.host.granted.join(name), &text.0).unwrap();
        }
    }

    /// The certificate that the engine would start with.
    fn certificate(&self) -> String {
        assert!(self.host.is_usable());
        let pair: String = fs::read_to_string(self.host.paths().certificate).unwrap();
        rotation::first_certificate(&pair).unwrap().to_owned()
    }

    fn standing(&self, authority: &Authority) -> Standing {
        authority.standing(self.certificate().as_bytes(), &engine())
    }

    fn key(&self) -> PublicKey {
        PublicKey::of_certificate(&self.certificate()).unwrap()
    }
}

fn engine() -> Identity {
    identity(Role::Engine, "a")
}

/// An operator with a new CA, which also trusts `known`.
fn operator(known: &str) -> (Own, Authority) {
    let (authority, key): (Authority, String) = Authority::create("cairn").unwrap();
    let same: Authority = Authority::from_pem(authority.certificate(), &key).unwrap();
    (Own::new(same, known).unwrap(), authority)
}

#[test]
fn each_pod_and_each_boot_has_a_new_key_and_starts_without_the_operator() {
    let ((mut operator, authority), mut node): ((Own, Authority), Node) = (operator(""), Node::new());
    assert!(!node.host.is_usable(), "the first engine waits");
    node.ask(&mut operator, Step::Trust);
    assert_eq!(node.standing(&authority), Standing::Good);
    for restart in [Node::replace_pod, Node::reboot] {
        let before: String = node.certificate();
        node.ask(&mut operator, Step::Forget);
        restart(&mut node);
        assert_eq!(node.certificate(), before);
        node.ask(&mut operator, Step::Forget);
        assert_ne!(Some(node.key()), PublicKey::of_certificate(&before));
    }
    node.empty("i");
    node.reboot();
    assert!(!node.host.is_usable(), "reinstalled: the annotation is for a lost key");
    node.ask(&mut operator, Step::Forget);
    assert!(node.host.is_usable());
}

#[test]
fn a_certificate_is_renewed_even_if_the_kubelet_has_lost_the_request() {
    let ((mut operator, authority), mut node): ((Own, Authority), Node) = (operator(""), Node::new());
    node.ask(&mut operator, Step::Trust);
    let (first, key): (String, PublicKey) = (node.certificate(), node.key());
    let expired: String = authority.issue_for(&engine(), 0, &key).unwrap();
    node.granted.insert(CERTIFICATE.to_owned(), ByteString(expired.into()));
    node.show();
    assert!(node.host.install().is_err());
    assert_eq!(node.certificate(), first, "it replaces none that is valid");
    node.request.clear();
    node.ask(&mut operator, Step::Forget);
    assert!(node.certificate() != first && node.key() == key);
    assert_eq!(node.standing(&authority), Standing::Good);
}

#[test]
fn a_pod_that_starts_during_a_rotation_keeps_the_old_certificate_until_the_new_ca_is_trusted() {
    let ((mut before, old), mut node): ((Own, Authority), Node) = (operator(""), Node::new());
    node.ask(&mut before, Step::Trust);
    let (first, key): (String, PublicKey) = (node.certificate(), node.key());
    let (mut after, new): (Own, Authority) = operator(old.certificate());
    let trusts = |node: &Node, authority: &Authority| {
        let bundle: String = fs::read_to_string(node.host.paths().authority).unwrap();
        rotation::has(&bundle, authority.certificate())
    };
    node.replace_pod();
    for _ in 0..2 {
        node.ask(&mut after, Step::Trust);
        assert!(node.certificate() == first && trusts(&node, &old) && trusts(&node, &new));
    }
    node.ask(&mut after, Step::Issue);
    assert!(new.has_issued(node.certificate().as_bytes()) && node.key() != key);
    node.ask(&mut after, Step::Forget);
    assert!(!trusts(&node, &old));

    // Reinstalled with another CA: nobody trusts what the host has, so there is nothing to wait for.
    let (mut fresh, third): (Own, Authority) = operator("");
    node.replace_pod();
    node.ask(&mut fresh, Step::Trust);
    assert!(third.has_issued(node.certificate().as_bytes()));
}

#[test]
fn a_request_that_is_no_key_gets_no_certificate() {
    let (mut operator, _): (Own, Authority) = operator("");
    let request: &str = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n";
    let granted: Files = operator.grant(&Files::new(), request, &engine(), Step::Trust).unwrap();
    assert!(!granted.contains_key(CERTIFICATE));
}

#[test]
fn a_certificate_without_the_name_for_scrapers_is_replaced() {
    let authority: Authority = Authority::create("cairn").unwrap().0;
    let old: String = authority.issue_at(&engine(), 90, &[]).unwrap().certificate;
    let there: Files = Files::from([(CERTIFICATE.to_owned(), ByteString(old.into_bytes()))]);
    let mut own: Own = Own::new(authority, "").unwrap();
    let granted: Files = own.grant(&there, "", &engine(), Step::Trust).unwrap();
    assert!(cairn_tls::scrape::has_name(&granted[CERTIFICATE].0));
    assert_eq!(own.grant(&granted, "", &engine(), Step::Trust).unwrap(), granted);
}
