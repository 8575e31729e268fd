//! The engine's certificate, when nothing external manages it. It is issued before the first start, from a new certificate authority (CA)
//! or with a join token from an engine that has one, and renewed while the engine runs.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cairn_tls::{Authority, DAYS, Identity, JoinToken, Paths, Role, Standing, pem, scrape};

use crate::config::{ClusterTls, Config};
use crate::state::Engine;

/// How often the engine checks whether its certificate is due for renewal, which it is with a third of its lifetime
/// left. The interval is short so that a corrected clock takes effect soon.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The timeout for redeeming a join token at the engine that issued it.
const ENROL_TIME_MAX: Duration = Duration::from_secs(10);

/// The paths of the engine's certificate files, and of the CA's key.
fn places(config: &Config) -> Result<(Paths, PathBuf)> {
    let tls = config.tls.clone().unwrap_or_else(|| ClusterTls::own(&config.data_dir));
    let key = tls.authority_key.context(
        "[tls] names an externally managed certificate: leave the section out, or name `authority_key` in it",
    )?;
    Ok((tls.paths, key))
}

/// `cairn-engine --new-authority`: creates a new cluster's CA and this engine's certificate, unless either exists.
/// Returns the next step for the user.
pub fn create_authority(config: &Config, cluster: &str) -> Result<String> {
    let (paths, key) = places(config)?;
    for there in [&key, &paths.certificate] {
        if there.exists() {
            bail!("{} already exists: this engine has a certificate", there.display());
        }
    }
    let identity: Identity = format!("{cluster}/{}/{}", Role::Engine.word(), config.name).parse()?;
    let (authority, authority_key) = Authority::create(cluster)?;
    let issued = authority.issue(&identity, DAYS)?;
    paths.write(&issued.certificate, &issued.key, authority.certificate())?;
    pem::write_private(&key, &authority_key)?;
    Ok(format!(
        "this engine is {identity} now. Start it; `cairn authority token engine/NAME` then makes a token for each other engine"
    ))
}

/// `cairn-engine --join`: obtains this engine's certificate with a join token. Returns the next step for the user.
pub async fn join(config: &Config, token: &str) -> Result<String> {
    let (paths, key) = places(config)?;
    let token: JoinToken = token.parse()?;
    let who = format!("{}/{}", Role::Engine.word(), config.name);
    let enrolled = token.redeem(Some(&who), ENROL_TIME_MAX).await?;
    paths.write(&enrolled.certificate, &enrolled.key, &enrolled.authority)?;
    if let Some(authority_key) = &enrolled.authority_key {
        pem::write_private(&key, authority_key)?;
    }
    Ok(format!("this engine is {who} now: start it"))
}

/// Renews the certificate if that is due, and returns whether it did.
fn renew(tls: &ClusterTls) -> Result<bool> {
    let Some(key) = tls.authority_key.as_ref().filter(|key| key.exists()) else {
        return Ok(false);
    };
    let current = pem::certificates(&tls.paths.certificate)?;
    let current = current.first().context("no certificate")?;
    let identity = Identity::of(current)?;
    let authority = Authority::load(&tls.paths.authority, key)?;
    let text: String = pem::text(&tls.paths.certificate)?;
    match authority.standing(text.as_bytes(), &identity) {
        Standing::Good if !scrape::lacks_name(&authority, text.as_bytes(), &identity) => return Ok(false),
        // The CA is being rotated, and a renewal would undo that.
        Standing::Foreign if authority.trusts(text.as_bytes()) => return Ok(false),
        Standing::Good | Standing::Foreign | Standing::Due | Standing::Useless => {}
    }
    let issued = authority.renew(&identity, DAYS, current)?;
    tls.paths
        .write(&issued.certificate, &issued.key, authority.certificate())?;
    tracing::info!(%identity, "the engine has renewed its certificate");
    Ok(true)
}

/// Renews the certificate if that is due, and logs a failure.
pub(crate) fn renew_if_due(config: &Config) {
    if let Some(Err(error)) = config.tls.as_ref().map(renew) {
        tracing::error!(
            error = format!("{error:#}"),
            "the engine's certificate cannot be renewed"
        );
    }
}

/// Checks the certificate periodically, for as long as the engine runs.
pub(crate) async fn keep_renewing(engine: Arc<Engine>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        renew_if_due(&engine.config);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Overrides;
    use crate::fakes::certify;
    use crate::tests::assert_fails;

    fn config(dir: &Path, name: &str) -> Config {
        let text = format!(
            "name = \"{name}\"\ndata_dir = \"{}\"\n[control]\nlisten = \"192.0.2.1:7400\"\n",
            dir.join(name).display()
        );
        let overrides = Overrides {
            is_enrolling: true,
            ..Overrides::default()
        };
        Config::parse(Path::new("engine.toml"), &text, &overrides).unwrap()
    }

    #[test]
    fn an_engine_with_its_authority_s_key_renews_its_certificate_when_a_third_is_left() {
        let dir = tempfile::tempdir().unwrap();
        create_authority(&config(dir.path(), "a"), "prod").unwrap();
        assert_fails(create_authority(&config(dir.path(), "a"), "prod"), "already exists");
        let config = config(dir.path(), "a");
        let tls = config.tls.expect("the files are found");
        assert!(!renew(&tls).unwrap(), "it is new");
        let identity: Identity = "prod/engine/a".parse().unwrap();
        let authority = Authority::load(&tls.paths.authority, tls.authority_key.as_ref().unwrap()).unwrap();
        certify(&authority, "prod/engine/a", 0, &tls.paths);
        assert!(renew(&tls).unwrap());
        let renewed = pem::text(&tls.paths.certificate).unwrap();
        assert_eq!(authority.standing(renewed.as_bytes(), &identity), Standing::Good);
        assert!(scrape::has_name(renewed.as_bytes()));

        let unnamed = authority.issue_at(&identity, DAYS, &[]).unwrap();
        tls.paths
            .write(&unnamed.certificate, &unnamed.key, authority.certificate())
            .unwrap();
        assert!(renew(&tls).unwrap(), "scrapers would reject it");
        assert!(!renew(&tls).unwrap());
    }

    #[test]
    fn a_rotation_of_the_authority_is_not_undone() {
        let dir: tempfile::TempDir = tempfile::tempdir().unwrap();
        create_authority(&config(dir.path(), "a"), "prod").unwrap();
        let tls: ClusterTls = config(dir.path(), "a").tls.unwrap();
        let identity: Identity = "prod/engine/a".parse().unwrap();
        let (new, new_key): (Authority, String) = Authority::create("prod").unwrap();
        let both: String = pem::text(&tls.paths.authority).unwrap() + new.certificate();
        let install = |days: u32, bundle: &str| {
            let issued: cairn_tls::Issued = new.issue(&identity, days).unwrap();
            tls.paths.write(&issued.certificate, &issued.key, bundle).unwrap();
        };
        install(DAYS, &both);
        assert!(!renew(&tls).unwrap());
        install(0, new.certificate());
        assert_fails(renew(&tls), "belongs to none");
        install(0, &both);
        pem::write_private(tls.authority_key.as_ref().unwrap(), &new_key).unwrap();
        assert!(renew(&tls).unwrap());
        assert!(new.has_issued(pem::text(&tls.paths.certificate).unwrap().as_bytes()));
        assert_eq!(pem::text(&tls.paths.authority).unwrap(), both);
    }
}
