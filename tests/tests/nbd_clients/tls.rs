//! TLS, with certificates that `openssl` makes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{scratch_dir, with_fresh};
use cairn_tests::config::Tls;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, ClusterOptions, Tool, wait};

/// A certificate authority in the files that libnbd expects, and a server's certificate for loopback.
struct Authority {
    dir: PathBuf,
}

impl Authority {
    fn make(dir: &Path) -> Result<Self> {
        let openssl = |line: &str| Tool::new("openssl").args(line.split(' ')).dir(dir);
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let root = openssl(&format!(
            "req -x509 -days 2 -keyout ca-key.pem -out ca-cert.pem {key} \
             -addext basicConstraints=critical,CA:TRUE -addext keyUsage=keyCertSign"
        ));
        root.args(["-subj", "/CN=test authority"]).ok()?;
        let request = format!("req -subj /CN=localhost -keyout server-key.pem -out server.csr {key}");
        openssl(&request).ok()?;
        let names = "subjectAltName=DNS:localhost,IP:127.0.0.1,URI:spiffe://cairn/engine/a\n\
                     basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth\n";
        fs::write(dir.join("server.ext"), names)?;
        let sign = "x509 -req -days 2 -in server.csr -out server-cert.pem \
                    -CA ca-cert.pem -CAkey ca-key.pem -CAcreateserial -extfile server.ext";
        openssl(sign).ok()?;
        Ok(Self { dir: dir.to_path_buf() })
    }

    /// Makes `client-cert.pem` with these alternative names, and its key.
    fn issue_client(&self, names: &str) -> Result<()> {
        Tool::new("openssl")
            .args(["req", "-x509", "-days", "2", "-subj", "/CN=client", "-nodes"])
            .args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
            .args(["-CA", "ca-cert.pem", "-CAkey", "ca-key.pem"])
            .args(["-keyout", "client-key.pem", "-out", "client-cert.pem"])
            .args(["-addext", "basicConstraints=CA:FALSE", "-addext"])
            .arg(format!("subjectAltName={names}"))
            .dir(&self.dir)
            .ok()?;
        Ok(())
    }

    fn server(&self, required: bool) -> Tls {
        Tls {
            certificate: self.dir.join("server-cert.pem"),
            key: self.dir.join("server-key.pem"),
            client_ca: None,
            allow_unnamed_clients: false,
            required,
        }
    }
}

/// One engine is enough: TLS is between the client and its engine.
fn one_engine(tls: Tls) -> ClusterOptions {
    ClusterOptions {
        engines: 1,
        tls: Some(tls),
        ..ClusterOptions::default()
    }
}

#[test]
fn a_client_that_trusts_the_authority_reads_and_writes() -> Result<()> {
    let dir = scratch_dir("tls")?;
    let authority = Authority::make(&dir)?;
    with_fresh(&one_engine(authority.server(true)), |cluster| {
        cluster.create_volume("secret", 16 << 20)?;
        let port = cluster.engines[0].config.nbd;
        let uri = format!("nbds://127.0.0.1:{port}/secret?tls-certificates={}", dir.display());
        let report = Tool::new("nbdinfo").args(["--json", &uri]).ok()?.json()?;
        ensure!(report["TLS"] == true, "{report}");
        let file = dir.join("data");
        Tool::new("dd")
            .args(["if=/dev/urandom", "bs=1M", "count=16", "status=none"])
            .arg(format!("of={}", file.display()))
            .ok()?;
        Tool::new("nbdcopy").arg(&file).arg(&uri).ok()?;
        let back = dir.join("back");
        Tool::new("nbdcopy").arg(&uri).arg(&back).ok()?;
        Tool::new("cmp").args([&file, &back]).ok()?;

        // Without TLS the port serves nobody, and says why.
        let error = Client::connect(&cluster.engines[0].nbd_tcp(), "secret")
            .map(|_| ())
            .unwrap_err();
        ensure!(format!("{error:#}").contains("refused"), "{error:#}");
        // The unix socket does without: whoever may open it is on this machine and has its permissions.
        Client::connect(&cluster.engines[0].nbd_unix(), "secret")?.disconnect()
    })?;
    fs::remove_dir_all(&dir)?;
    Ok(())
}

#[test]
fn a_certificate_for_one_volume_opens_that_one_only() -> Result<()> {
    let dir = scratch_dir("tls")?;
    let authority = Authority::make(&dir)?;
    let binaries = Binaries::for_tests()?;
    let (users, own) = (dir.join("authority"), dir.join("own"));
    let cairn = || Tool::new(&binaries.cli).arg("authority");
    cairn().arg("create").arg(&users).ok()?;
    cairn()
        .args(["issue", "volume/own", "--authority"])
        .arg(&users)
        .arg("--to")
        .arg(&own)
        .ok()?;
    // The names that libnbd expects; the server's authority is another one than its clients'.
    fs::copy(dir.join("ca-cert.pem"), own.join("ca-cert.pem"))?;
    fs::rename(own.join("certificate.pem"), own.join("client-cert.pem"))?;
    fs::rename(own.join("key.pem"), own.join("client-key.pem"))?;
    let server = Tls {
        client_ca: Some(users.join("authority.pem")),
        ..authority.server(true)
    };
    with_fresh(&one_engine(server), |cluster| {
        cluster.create_volume("own", 16 << 20)?;
        cluster.create_volume("other", 16 << 20)?;
        let port = cluster.engines[0].config.nbd;
        let ask = |volume: &str, certificates: &Path| {
            let uri = format!(
                "nbds://127.0.0.1:{port}/{volume}?tls-certificates={}",
                certificates.display()
            );
            Tool::new("nbdinfo").arg(&uri).run()
        };
        let opened = ask("own", &own)?;
        ensure!(opened.code == Some(0), "{}", opened.text());
        let refused = ask("other", &own)?;
        // libnbd does not pass on the server's words.
        let words = "server replied with error to opt_go request";
        refused.failed_with(words)?;
        ensure!(
            ask("own", &dir)?.code != Some(0),
            "somebody without a certificate was served"
        );
        Ok(())
    })?;
    fs::remove_dir_all(&dir)?;
    Ok(())
}

#[test]
fn a_certificate_must_name_this_cluster_unless_unnamed_ones_are_allowed() -> Result<()> {
    let dir = scratch_dir("tls")?;
    let authority = Authority::make(&dir)?;
    for allow_unnamed_clients in [false, true] {
        let server = Tls {
            client_ca: Some(dir.join("ca-cert.pem")),
            allow_unnamed_clients,
            ..authority.server(true)
        };
        with_fresh(&one_engine(server), |cluster| {
            cluster.create_volume("own", 16 << 20)?;
            let port = cluster.engines[0].config.nbd;
            let uri = format!("nbds://127.0.0.1:{port}/own?tls-certificates={}", dir.display());
            for (names, is_served) in [
                ("URI:spiffe://cairn/volume/own", true),
                ("DNS:client", allow_unnamed_clients),
                ("URI:spiffe://staging/administrator/x", false),
                ("URI:spiffe://cairn/volumes/own", false),
                ("URI:SPIFFE://cairn/viewer/x", false),
                ("URI:spiffe://cairn/volume/a,URI:spiffe://cairn/volume/b", false),
            ] {
                authority.issue_client(names)?;
                let ran = Tool::new("nbdinfo").arg(&uri).run()?;
                ensure!((ran.code == Some(0)) == is_served, "{names}: {}", ran.text());
            }
            Ok(())
        })?;
    }
    fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Other people's clients compare the server's certificate with the address that they connect to.
#[test]
fn the_commands_that_export_prints_work_with_certificates_that_cairn_makes() -> Result<()> {
    let dir = scratch_dir("tls")?;
    let binaries = Binaries::for_tests()?;
    let authority = dir.join("authority");
    let cairn = |verb: &str| Tool::new(&binaries.cli).args(["authority", verb]);
    cairn("create").arg(&authority).ok()?;
    let issue = |who: &str, to: &Path| {
        let issue = cairn("issue").args([who, "--host", "node-a,127.0.0.1", "--authority"]);
        issue.arg(&authority).arg("--to").arg(to).ok()
    };
    let (server, client) = (dir.join("server"), dir.join("client"));
    issue("engine/a", &server)?;
    // A renewal keeps the hosts.
    let renewal = cairn("issue").args(["engine/a", "--authority"]);
    renewal.arg(&authority).arg("--to").arg(&server).ok()?;
    issue("volume/own", &client)?;
    for (from, to) in [
        ("certificate", "client-cert"),
        ("key", "client-key"),
        ("authority", "ca-cert"),
    ] {
        fs::rename(client.join(format!("{from}.pem")), client.join(format!("{to}.pem")))?;
    }
    let tls = Tls {
        certificate: server.join("certificate.pem"),
        key: server.join("key.pem"),
        client_ca: Some(server.join("authority.pem")),
        allow_unnamed_clients: false,
        required: true,
    };
    with_fresh(&one_engine(tls), |cluster| {
        cluster.create_volume("own", 16 << 20)?;
        let text = cluster.command("volume export own").ok()?.stdout;
        let mut tried = 0;
        for line in text.lines().map(str::trim) {
            if line.starts_with("nbdinfo ") || line.starts_with("qemu-img ") {
                let line = line.replace("DIR", &client.display().to_string());
                Tool::new("sh").args(["-c", &line]).ok()?;
                tried += 1;
            }
        }
        ensure!(tried == 2, "{text}");
        Ok(())
    })?;
    fs::remove_dir_all(&dir)?;
    Ok(())
}

#[test]
fn another_certificate_is_shown_to_the_next_client_and_the_last_one_goes_on() -> Result<()> {
    let (dir, other) = (scratch_dir("tls")?, scratch_dir("tls")?);
    let authority = Authority::make(&dir)?;
    Authority::make(&other)?;
    with_fresh(&one_engine(authority.server(true)), |cluster| {
        cluster.create_volume("secret", 16 << 20)?;
        let port = cluster.engines[0].config.nbd;
        let uri = |trusted: &Path| format!("nbds://127.0.0.1:{port}/secret?tls-certificates={}", trusted.display());
        let work = "h.pwrite(b'1' * 4096, 0); sys.stdin.read(); h.pwrite(b'2' * 4096, 0); print(bytes(h.pread(1, 0)))";
        let script = format!(
            "import nbd, sys; h = nbd.NBD(); h.set_uri_allow_local_file(True); h.connect_uri('{}'); {work}",
            uri(&dir)
        );
        let mut old = std::process::Command::new("/usr/bin/python3")
            .args(["-c", &script])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()?;
        std::thread::sleep(Duration::from_secs(1));
        for file in ["server-key.pem", "server-cert.pem"] {
            fs::rename(other.join(file), dir.join(file))?;
        }
        wait::until("the new certificate is shown", Duration::from_secs(10), || {
            Tool::new("nbdinfo").arg(uri(&other)).ok()
        })?;
        drop(old.stdin.take());
        let said = old.wait_with_output()?;
        ensure!(said.status.success() && said.stdout == b"b'2'\n", "{said:?}");
        Ok(())
    })?;
    fs::remove_dir_all(&dir)?;
    fs::remove_dir_all(&other)?;
    Ok(())
}

#[test]
fn a_client_that_trusts_another_authority_turns_away() -> Result<()> {
    let (dir, other) = (scratch_dir("tls")?, scratch_dir("tls")?);
    let authority = Authority::make(&dir)?;
    Authority::make(&other)?;
    with_fresh(&one_engine(authority.server(false)), |cluster| {
        cluster.create_volume("secret", 16 << 20)?;
        let port = cluster.engines[0].config.nbd;
        let uri = format!("nbds://127.0.0.1:{port}/secret?tls-certificates={}", other.display());
        let ran = Tool::new("nbdinfo").arg(&uri).run()?;
        ensure!(
            ran.code != Some(0),
            "a certificate of a stranger was trusted: {}",
            ran.text()
        );
        // The engine took no harm from the broken handshake, and TLS is not required here.
        Client::connect(&cluster.engines[0].nbd_tcp(), "secret")?.write(0, &[1; 4096])
    })?;
    fs::remove_dir_all(&dir)?;
    fs::remove_dir_all(&other)?;
    Ok(())
}
