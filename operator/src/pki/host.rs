//! The node's side of [`super::pods`]: `cairn-operator certificate`, which runs beside the engine. It never talks to the API server.
//!
//! It is part of the operator's program because the StorageCluster may pin the engines to an earlier release.
//!
//! The key and its certificate are one file on the host, replaced atomically, so that no crash leaves a pair that does not match.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cairn_tls::{Credentials, Paths, PublicKey, pem};

use super::pods::CERTIFICATE;
use super::rotation::{self, BUNDLE};

/// The path at which the pod's containers mount the host's certificate directory.
pub(crate) const INSTALLED_DIR: &str = "/etc/cairn-tls";
/// The path at which the downward API shows the granted certificate and CA bundle.
pub(crate) const GRANTED_DIR: &str = "/etc/cairn-granted";
/// The in-memory directory that holds the pod's new key until its certificate arrives.
pub(crate) const PENDING_DIR: &str = "/run/cairn-key";
const TERMINATION_LOG: &str = "/dev/termination-log";
const PENDING_KEY: &str = "key.pem";
/// How often the annotations are polled before the engine starts. Afterwards it is [`KEEP_PAUSE`].
const WAIT_PAUSE: Duration = Duration::from_millis(100);
const KEEP_PAUSE: Duration = Duration::from_secs(1);
/// After this many failures in a row the sidecar exits. That makes the problem visible, and its restart mounts the
/// host's directory again, which may have been deleted.
const FAILURES_MAX: u32 = 30;

/// What a container does.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Task {
    /// Generate a key, and request its certificate.
    Request,
    /// Wait until the host has a certificate.
    Wait,
    /// Install each new certificate.
    Keep,
}

pub(super) struct Host {
    pub(super) node: String,
    pub(super) installed: PathBuf,
    pub(super) granted: PathBuf,
    pub(super) pending: PathBuf,
}

/// Returns when the task is done, which [`Task::Keep`] never is.
pub(crate) async fn run(task: Task, node: String) -> Result<()> {
    let host = Host {
        node,
        installed: INSTALLED_DIR.into(),
        granted: GRANTED_DIR.into(),
        pending: PENDING_DIR.into(),
    };
    let pause: Duration = match task {
        Task::Request => return fs::write(TERMINATION_LOG, host.request()?).context(TERMINATION_LOG),
        Task::Wait => WAIT_PAUSE,
        Task::Keep => KEEP_PAUSE,
    };
    let (mut logged, mut failures): (Option<String>, u32) = (None, 0);
    loop {
        let installed: Result<(), String> = host.install().map_err(|error| error.to_string());
        failures = if installed.is_ok() { 0 } else { failures + 1 };
        if let (Task::Keep, Err(problem), FAILURES_MAX) = (task, &installed, failures) {
            bail!("cannot install the engine's certificate in /var/lib/cairn/certificates on this node: {problem}");
        }
        let problem: Option<String> = match task {
            Task::Wait if host.is_usable() => return Ok(()),
            Task::Wait => installed.err().or_else(|| Some("waiting for the operator".to_owned())),
            _ => installed.err(),
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            tracing::warn!(problem, "the engine's certificate is not installed yet");
        }
        logged = problem;
        tokio::time::sleep(pause).await;
    }
}

impl Host {
    pub(super) fn paths(&self) -> Paths {
        Paths {
            certificate: self.installed.join(format!("{}.{CERTIFICATE}", self.node)),
            key: self.installed.join(format!("{}.key.pem", self.node)),
            authority: self.installed.join(BUNDLE),
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        Credentials::load(self.paths()).is_ok()
    }

    /// The certificate request: the public half of the pod's key, followed by the host's certificate if that is usable.
    pub(super) fn request(&self) -> Result<String> {
        let file: PathBuf = self.pending.join(PENDING_KEY);
        if !file.exists() {
            pem::write_private(&file, &cairn_tls::new_key()?)?;
        }
        let installed: String = text(&self.paths().key);
        let certificate: Option<&str> = rotation::first_certificate(&installed).filter(|_| self.is_usable());
        Ok(cairn_tls::public_half(&pem::text(&file)?)? + certificate.unwrap_or_default())
    }

    /// Installs the certificate and CA bundle from the pod's annotations on the host. Unusable ones replace nothing.
    pub(super) fn install(&self) -> io::Result<()> {
        let paths: Paths = self.paths();
        let bundle: String = text(&self.granted.join(BUNDLE));
        if PublicKey::of_certificate(&bundle).is_some() && bundle != text(&paths.authority) {
            pem::write_private(&paths.authority, &bundle)?;
        }
        let installed: String = text(&paths.key);
        let Some(pair) = self.granted_pair(&installed).filter(|pair| *pair != installed) else {
            return Ok(());
        };
        if cairn_tls::is_valid_now(&installed) && !cairn_tls::is_valid_now(&pair) {
            return Err(io::Error::other(
                "the new certificate is not valid now: check the clocks of this node and of the operator's",
            ));
        }
        fs::set_permissions(&self.installed, fs::Permissions::from_mode(0o700))?;
        match symlink(paths.key.file_name().unwrap_or_default(), &paths.certificate) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
        pem::write_private(&paths.key, &pair)?;
        tracing::info!(node = self.node, "installed a new certificate");
        Ok(())
    }

    /// The matching private key, new or installed, followed by the granted certificate. `None` if neither key matches,
    /// as after a reboot.
    fn granted_pair(&self, installed: &str) -> Option<String> {
        let granted: String = text(&self.granted.join(CERTIFICATE));
        let certificate: &str = rotation::first_certificate(&granted)?;
        let certified: PublicKey = PublicKey::of_certificate(certificate)?;
        let pending: String = text(&self.pending.join(PENDING_KEY));
        let old: &str = installed.split(rotation::BEGIN).next()?;
        let key: &str = [pending.as_str(), old].into_iter().find(|key| {
            let public: Option<String> = cairn_tls::public_half(key).ok();
            public.as_deref().and_then(PublicKey::from_pem).as_ref() == Some(&certified)
        })?;
        Some(format!("{key}{certificate}\n"))
    }
}

fn text(file: &Path) -> String {
    pem::text(file).unwrap_or_default()
}
