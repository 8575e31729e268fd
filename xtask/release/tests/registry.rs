//! `push.sh` with the real skopeo, against Debian's registry on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

#[path = "registry/server.rs"]
mod server;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_release::oci::{Image, Layer, Layout};
use cairn_release::push;
use cairn_release::release::chart;
use cairn_release::release::folder::Folder;
use cairn_support::root;
use cairn_tests::Tool;
use serde_json::Value;
use tempfile::TempDir;

use server::{ENCODED, Mode, Registry};

const VERSION: &str = "1.2.3-rc.1";

/// An image with two names and one layer of some MiB.
fn image() -> Image {
    let mut layer: Layer = Layer::default();
    layer.text(
        "data",
        Vec::from_iter((0..3_000_001_u32).map(|number| number.to_le_bytes()[1])),
    );
    Image {
        names: vec!["localhost/cairn:1".to_owned(), "localhost/cairn:2".to_owned()],
        layers: vec![layer],
        ..Image::default()
    }
}

/// The script with this password for the user `me`, or without an account.
fn script(password: Option<&str>) -> Tool {
    Tool::new(push::script())
        .env("CAIRN_REGISTRY_USER", password.map_or("", |_| "me"))
        .env("CAIRN_REGISTRY_PASSWORD", password.unwrap_or_default())
        .env("NO_PROXY", "*")
}

fn refusal(tool: Tool) -> String {
    format!("{:#}", tool.ok().unwrap_err())
}

/// What `cargo xtask image` writes.
struct Archive {
    dir: TempDir,
    path: PathBuf,
    digest: String,
}

impl Archive {
    fn new() -> Self {
        let dir: TempDir = tempfile::tempdir().unwrap();
        let path: PathBuf = dir.path().join("an image: 1.tar");
        let digest: String = image().write(&path).unwrap();
        Self { dir, path, digest }
    }

    fn push(&self, host: &str, password: Option<&str>) -> Tool {
        script(password)
            .arg("archive")
            .arg(&self.path)
            .arg(format!("{host}/storage/cairn:0.1.0"))
    }

    fn assert_in(&self, registry: &Registry) {
        assert_eq!(registry.tagged("storage/cairn", "0.1.0").unwrap(), self.digest);
        assert_eq!(registry.verify(&self.digest), 3);
    }

    /// A `PATH` in which these shell commands run before each call of skopeo.
    fn before_skopeo(&self, commands: &str) -> String {
        let wrapper: PathBuf = self.dir.path().join("skopeo");
        fs::write(
            &wrapper,
            format!("#!/bin/sh\n{commands}\nPATH=${{PATH#*:}} exec skopeo \"$@\"\n"),
        )
        .unwrap();
        fs::set_permissions(wrapper, Permissions::from_mode(0o755)).unwrap();
        format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap())
    }
}

/// Writes the image and the chart of a release, and returns the image's digest too. `pinned` replaces it in the chart.
fn release(dir: &Path, registry: &str, pinned: Option<&str>) -> (Folder, String) {
    let folder: Folder = Folder {
        dir: dir.to_owned(),
        version: VERSION.to_owned(),
    };
    let [digest, nfs_digest]: [String; 2] = folder.images().map(|(archive, tag)| {
        let (mut layout, mut image): (Layout, Image) = (Layout::default(), image());
        image.labels.push(("tag", tag.clone()));
        let manifests: [Value; 2] = ["amd64", "arm64"].map(|architecture| layout.image(&image, architecture).unwrap());
        let index: Value = layout.index(&manifests);
        let digest: String = index["digest"].as_str().unwrap().to_owned();
        layout
            .write(index, &format!("{registry}/cairn"), &tag, &archive)
            .unwrap();
        digest
    });
    chart::write(&folder, root(), registry, [pinned.unwrap_or(&digest), &nfs_digest]).unwrap();
    folder.seal().unwrap();
    (folder, digest)
}

fn publish(folder: &Folder, registry: &str) -> Tool {
    script(Some("secret"))
        .arg("release")
        .arg(&folder.dir)
        .args([VERSION, registry])
}

#[test]
fn an_image_arrives_intact_and_once() {
    let archive: Archive = Archive::new();
    for mode in [Mode::Open, Mode::Password, Mode::Token] {
        let registry: Registry = Registry::start(mode);
        for _ in 0..2 {
            let said: String = archive.push(&registry.host, Some("secret")).ok().unwrap().stdout;
            assert!(said.ends_with(&format!(" is {}\n", archive.digest)), "{said}");
            archive.assert_in(&registry);
            assert_eq!(
                registry.log().matches("\"PUT /v2/storage/cairn/blobs/").count(),
                2,
                "{mode:?}"
            );
        }
        assert!(
            registry
                .log()
                .contains("request.contenttype=application/vnd.oci.image.manifest.v1+json")
        );
    }
}

#[test]
fn a_refused_login_is_reported() {
    let archive: Archive = Archive::new();
    for (mode, password, message) in [
        (Mode::Password, Some("mistyped"), "authentication required"),
        (Mode::Password, None, "set CAIRN_REGISTRY_USER"),
        (Mode::Token, Some("mistyped"), "bearer token"),
    ] {
        let registry: Registry = Registry::start(mode);
        let error: String = refusal(archive.push(&registry.host, password));
        assert!(error.contains(message) && !error.contains("mistyped"), "{error}");
        assert!(registry.is_empty());
    }
}

#[test]
fn what_is_no_image_is_not_pushed() {
    let (archive, registry): (Archive, Registry) = (Archive::new(), Registry::start(Mode::Open));
    fs::write(&archive.path, "hello").unwrap();
    assert!(refusal(archive.push(&registry.host, None)).contains("not an archive in OCI layout"));
    assert!(registry.is_empty());
}

#[test]
fn a_token_is_requested_for_the_service_and_the_repository() {
    let registry: Registry = Registry::start(Mode::Token);
    Archive::new().push(&registry.host, Some("secret")).ok().unwrap();
    let first: String = registry.token_requests.lock().unwrap()[0].clone();
    for part in [
        "GET /token?",
        "service=test",
        "scope=repository%3Astorage%2Fcairn%3Apull%2Cpush",
    ] {
        assert!(first.contains(part), "{first}");
    }
}

#[test]
fn an_upload_follows_relative_and_absolute_locations() {
    let archive: Archive = Archive::new();
    for mode in [Mode::RelativeUrls, Mode::Open] {
        let registry: Registry = Registry::start(mode);
        archive.push(&registry.host, None).ok().unwrap();
        archive.assert_in(&registry);
    }
}

#[test]
fn the_password_is_only_in_a_private_file_that_is_removed() {
    let (archive, registry): (Archive, Registry) = (Archive::new(), Registry::start(Mode::Password));
    let path: String = archive.before_skopeo(
        r#"{ echo "$@"; printenv CAIRN_REGISTRY_PASSWORD; stat -c 'mode %a' "$TMPDIR"/*/auth.json; } >&2"#,
    );
    for (password, code) in [("secret", 0), ("no secret", 1)] {
        let temporary: TempDir = tempfile::tempdir().unwrap();
        let tool: Tool = archive
            .push(&registry.host, Some(password))
            .env("PATH", &path)
            .env("TMPDIR", temporary.path());
        let (found, said): (Option<i32>, String) = tool.run().map(|ran| (ran.code, ran.text())).unwrap();
        assert_eq!(found, Some(code), "{said}");
        assert!(
            said.contains("mode 600") && !said.contains("secret") && !said.contains(ENCODED),
            "{said}"
        );
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
    }
}

#[test]
fn a_remote_registry_needs_a_trusted_certificate() {
    let (archive, registry): (Archive, Registry) = (Archive::new(), Registry::start(Mode::Tls));
    let error: String = refusal(archive.push(&registry.as_remote(), None));
    assert!(error.contains("x509") && registry.is_empty(), "{error}");
    archive
        .push(&registry.as_remote(), None)
        .env("SSL_CERT_FILE", registry.certificate())
        .ok()
        .unwrap();
    archive.assert_in(&registry);
}

#[test]
fn a_remote_registry_gets_no_plain_http() {
    let registry: Registry = Registry::start(Mode::Password);
    let error: String = refusal(Archive::new().push(&registry.as_remote(), Some("secret")));
    assert!(error.contains("HTTP response to HTTPS client"), "{error}");
    assert!(!registry.log().contains("/v2/"));
}

#[test]
fn another_digest_in_the_registry_is_an_error() {
    let (archive, registry): (Archive, Registry) = (Archive::new(), Registry::start(Mode::Open));
    let path: String = archive.before_skopeo(r#"[ "$1" = inspect ] && echo '{}' && exit"#);
    let error: String = refusal(archive.push(&registry.host, None).env("PATH", path));
    assert!(error.contains(&format!("1.tar is {}", archive.digest)), "{error}");
}

#[test]
fn a_release_arrives_with_all_platforms_and_then_its_chart() {
    let (dir, registry): (TempDir, Registry) = (tempfile::tempdir().unwrap(), Registry::start(Mode::Password));
    let place: String = format!("{}/team", registry.host);
    let (folder, digest): (Folder, String) = release(dir.path(), &place, None);
    publish(&folder, &place).ok().unwrap();
    assert_eq!(registry.tagged("team/cairn", VERSION).unwrap(), digest);
    assert_eq!(registry.verify(&digest), 7);
    let chart: Value =
        serde_json::from_slice(&registry.blob(&registry.tagged("team/charts/cairn", VERSION).unwrap())).unwrap();
    assert_eq!(chart["config"]["mediaType"], "application/vnd.cncf.helm.config.v1+json");
    let package: Vec<u8> = fs::read(dir.path().join(format!("cairn-{VERSION}.tgz"))).unwrap();
    assert!(registry.blob(chart["layers"][0]["digest"].as_str().unwrap()) == package);
    let log: String = registry.log();
    assert!(
        log.find(&format!("PUT /v2/team/cairn/manifests/{VERSION}")).unwrap() < log.find("/v2/team/charts/").unwrap()
    );
}

#[test]
fn an_inconsistent_release_is_not_pushed() {
    let registry: Registry = Registry::start(Mode::Open);
    let dirs: [TempDir; 4] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let host: &str = &registry.host;
    let pinned: Folder = release(dirs[0].path(), host, Some("sha256:0")).0;
    let elsewhere: Folder = release(dirs[1].path(), "localhost", None).0;
    let [changed, mixed]: [Folder; 2] = [2, 3].map(|number| release(dirs[number].path(), host, None).0);
    for folder in [&changed, &mixed] {
        fs::copy(pinned.chart_archive(), folder.chart_archive()).unwrap();
    }
    fs::remove_file(mixed.dir.join("SHA256SUMS")).unwrap();
    mixed.seal().unwrap();
    for (folder, message) in [
        (pinned, "the chart pins sha256:0"),
        (elsewhere, "names the image localhost/cairn"),
        (changed, "do not match their checksums"),
        (mixed, "does not contain"),
    ] {
        let error: String = refusal(publish(&folder, host));
        assert!(error.contains(message) && registry.is_empty(), "{error}");
    }
}

#[test]
fn a_retargeted_release_equals_one_built_for_that_registry() {
    let registry: Registry = Registry::start(Mode::Open);
    let dirs: [TempDir; 3] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let (original, digest): (Folder, String) = release(dirs[0].path(), "localhost", None);
    let copy: Folder = chart::retarget(&original, &registry.host, dirs[1].path()).unwrap();
    let direct: Folder = release(dirs[2].path(), &registry.host, None).0;
    assert!(fs::read(copy.chart_archive()).unwrap() == fs::read(direct.chart_archive()).unwrap());
    publish(&copy, &registry.host).ok().unwrap();
    assert_eq!(registry.tagged("cairn", VERSION).unwrap(), digest);
}
