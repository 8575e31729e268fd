//! The certificates for mutual TLS between engines, the operator and the CSI driver. The operator is their certificate authority (CA).
//!
//! | Secret | for | content |
//! |---|---|---|
//! | `cairn-authority` | the operator | the CA's `tls.crt` and `tls.key`. An existing Secret, such as one from cert-manager, is used |
//! | `cairn-csi-controller` | the CSI controller | its certificate and key, and the CA bundle |
//! | `cairn-viewer` | the dashboard, if there is one | the same |
//!
//! Engines generate their own keys, and get their certificates through their pods ([`crate::pki::pods`]).
//!
//! A certificate is renewed when a third of its lifetime is left. Renewals are staggered, so that a fault shows on the first one, and
//! components reload the files without a restart. The CSI node plugin needs no certificate: it uses its own engine's socket, which only
//! root can open.
//!
//! `cairn-authority` may change at any time. [`crate::pki::rotation`] then moves to the new CA in steps, each of which waits for the
//! previous one to propagate. Engines reject an operator that starts in between until they trust its CA.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_client::Engines;
use cairn_tls::{Authority, Connector, Credentials, Identity, Issued, Paths, PublicKey, Role, Standing, scrape};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Client;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::args::OperatorArgs;
use crate::error::Error;
use crate::pki::pods::{Applicant, CERTIFICATE};
use crate::pki::rotation::{self, BUNDLE, PROPAGATION_TIME, Rotation, Step};

/// The Secret with the CA's certificate and key.
const AUTHORITY: &str = "cairn-authority";
pub(crate) const CSI_CONTROLLER: &str = "cairn-csi-controller";
/// The Secret with the dashboard's read-only certificate.
pub(crate) const VIEWER: &str = "cairn-viewer";
/// The file with the private key in a component's Secret.
const KEY: &str = "key.pem";
/// The cluster's name in certificates.
const CLUSTER: &str = "cairn";
/// The lifetime of a component's certificate.
const DAYS: u32 = 90;
/// The lifetime of the operator's own certificate. It can be long, because the key exists only for the life of its pod.
const OWN_DAYS: u32 = 3650;
/// The pause between the renewals of two certificates. A thousand nodes take two of the thirty days that are left.
const RENEWAL_PAUSE: Duration = Duration::from_secs(180);

/// The files of a Secret, or of a pod's annotations.
pub(crate) type Files = BTreeMap<String, ByteString>;

pub(crate) struct Certificates {
    own: Mutex<Own>,
    paths: Paths,
    credentials: Arc<Credentials>,
}

/// The operator's CA, its own certificate, and the state of a CA rotation.
pub(super) struct Own {
    authority: Arc<Authority>,
    issued: Issued,
    /// The certificate of the CA that has issued `issued`.
    issuer: String,
    /// The CAs that the operator trusts, as PEM: its own, and those that the engines trust.
    trusted: String,
    /// Since when the engines' trust bundle has included the current CA.
    told: Option<Instant>,
    rotation: Rotation,
    renewed: Option<Instant>,
}

impl Certificates {
    /// Reads or creates the CA, and issues the operator's own certificate.
    pub(crate) async fn open(client: &Client, args: &OperatorArgs) -> Result<Self, Error> {
        let authority: Authority = authority(client, args).await?;
        let own: Own = Own::new(authority, &known_to_engines(client, args).await?)?;
        let paths = Paths::in_folder(&args.identity);
        own.write(&paths)?;
        Ok(Self {
            own: Mutex::new(own),
            credentials: Arc::new(Credentials::load(paths.clone())?),
            paths,
        })
    }

    fn own(&self) -> MutexGuard<'_, Own> {
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Picks up a changed CA and the engines' trust bundle. Every operator replica does this, since each calls engines.
    pub(crate) async fn refresh(&self, client: &Client, args: &OperatorArgs) -> Result<(), Error> {
        let authority = authority(client, args).await?;
        let known = known_to_engines(client, args).await?;
        self.own().adopt(authority, &known, &self.paths, Instant::now())
    }

    /// A client of the engines at `addresses`, which authenticates with the operator's certificate.
    pub(crate) fn engines(&self, addresses: Vec<String>, timeout: Duration) -> Engines {
        let connector = Connector::new(Some(Arc::clone(&self.credentials)), false);
        Engines::new(addresses, timeout).reached_by(connector)
    }

    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        Arc::clone(&self.credentials)
    }

    /// The CAs whose certificates are in use or about to be, as PEM.
    pub(crate) fn trusted(&self) -> String {
        self.own().trusted.clone()
    }

    /// The next step of a CA rotation, given the files that all components have.
    pub(crate) fn step(&self, there: &[&BTreeMap<String, ByteString>]) -> Step {
        let mut own = self.own();
        let authority = Arc::clone(&own.authority);
        own.rotation.next(&authority, there, Instant::now())
    }

    /// The desired content of the Secret for `whom`, whose current content is `there`.
    pub(crate) fn complete(&self, there: &Files, whom: &Identity, step: Step) -> Result<Files, Error> {
        let mut own = self.own();
        let bundle = rotation::bundle(&own.authority, there, &own.trusted, step);
        let pair = there.get(CERTIFICATE).zip(there.get(KEY));
        let stays = pair.filter(|(certificate, _)| own.keeps(&certificate.0, whom, step));
        let (certificate, key): (ByteString, ByteString) = if let Some((certificate, key)) = stays {
            (certificate.clone(), key.clone())
        } else {
            let issued = own.authority.issue(whom, DAYS)?;
            (bytes(&issued.certificate), bytes(&issued.key))
        };
        Ok(Files::from([
            (BUNDLE.to_owned(), bytes(&bundle)),
            (CERTIFICATE.to_owned(), certificate),
            (KEY.to_owned(), key),
        ]))
    }

    /// The desired certificate and trust bundle for the annotations of an engine's pod.
    pub(crate) fn grant(&self, applicant: &Applicant, step: Step) -> Result<Files, Error> {
        let whom: Identity = identity(Role::Engine, &applicant.node);
        self.own().grant(&applicant.granted, &applicant.request, &whom, step)
    }
}

impl Own {
    /// Issues the operator's certificate from `authority`. `known` has the CAs that the engines trust.
    pub(super) fn new(authority: Authority, known: &str) -> Result<Self, Error> {
        Ok(Self {
            issued: authority.issue(&operator(), OWN_DAYS)?,
            issuer: authority.certificate().to_owned(),
            trusted: rotation::join([authority.certificate(), known]),
            authority: Arc::new(authority),
            told: None,
            rotation: Rotation::default(),
            renewed: None,
        })
    }

    /// Whether an existing certificate is kept for now, instead of being reissued.
    fn keeps(&mut self, certificate: &[u8], identity: &Identity, step: Step) -> bool {
        let lacks_name: bool = scrape::lacks_name(&self.authority, certificate, identity);
        match self.authority.standing(certificate, identity) {
            Standing::Good => !lacks_name,
            Standing::Due => !lacks_name && !self.takes_turn(Instant::now()),
            Standing::Foreign => step != Step::Issue,
            Standing::Useless => false,
        }
    }

    /// The trust bundle and certificate for a pod whose annotations have `there`. If its request has no key, the key
    /// that was certified last is used.
    pub(super) fn grant(&mut self, there: &Files, request: &str, whom: &Identity, step: Step) -> Result<Files, Error> {
        let bundle: String = rotation::bundle(&self.authority, there, &self.trusted, step);
        let mut wanted: Files = Files::from([(BUNDLE.to_owned(), bytes(&bundle))]);
        let granted: &str = there
            .get(CERTIFICATE)
            .and_then(|text| std::str::from_utf8(&text.0).ok())
            .unwrap_or_default();
        let certified: Option<PublicKey> = PublicKey::of_certificate(granted);
        let Some(key) = PublicKey::from_pem(request).or_else(|| certified.clone()) else {
            tracing::warn!(node = whom.name, "an engine's pod has reported no key: delete the pod");
            return Ok(wanted);
        };
        let stays: Option<&str> = if certified.as_ref() == Some(&key) {
            self.keeps(granted.as_bytes(), whom, step).then_some(granted)
        } else {
            rotation::first_certificate(request).filter(|installed| {
                step == Step::Trust
                    && self.authority.standing(installed.as_bytes(), whom) == Standing::Foreign
                    && cairn_tls::is_issued_by(&self.trusted, installed)
            })
        };
        let certificate: ByteString = match stays {
            Some(certificate) => bytes(certificate),
            None => bytes(&self.authority.issue_for(whom, DAYS, &key)?),
        };
        wanted.insert(CERTIFICATE.to_owned(), certificate);
        Ok(wanted)
    }

    fn write(&self, paths: &Paths) -> Result<(), Error> {
        let written = paths.write(&self.issued.certificate, &self.issued.key, &self.trusted);
        written.map_err(|error| Error::Secret(format!("the operator's certificate: {error}")))
    }

    /// Moves the operator to a new CA as engines do: it trusts both, and presents a certificate from the new one only
    /// once the engines trust it.
    fn adopt(&mut self, authority: Authority, known: &str, paths: &Paths, now: Instant) -> Result<(), Error> {
        let certificate = authority.certificate().to_owned();
        if certificate != self.authority.certificate() {
            tracing::info!("there is a new CA: engines are first made to trust it, and then get certificates from it");
            self.authority = Arc::new(authority);
            self.told = None;
        }
        if !rotation::has(known, &certificate) {
            self.told = None;
        } else if self.told.is_none() {
            self.told = Some(now);
        }
        // If the Secrets were deleted, the engines may still present certificates of any CA that was trusted so far.
        let known = if known.is_empty() { &self.trusted } else { known };
        let trusted = rotation::join([&certificate, known]);
        let is_known = self
            .told
            .is_some_and(|told| now.duration_since(told) >= PROPAGATION_TIME);
        let is_late = is_known && self.issuer != certificate;
        if is_late {
            self.issued = self.authority.issue(&operator(), OWN_DAYS)?;
            self.issuer = certificate;
        }
        if is_late || trusted != self.trusted {
            self.trusted = trusted;
            self.write(paths)?;
        }
        Ok(())
    }

    /// Whether another certificate may be renewed now. If so, the next renewal waits for [`RENEWAL_PAUSE`].
    fn takes_turn(&mut self, now: Instant) -> bool {
        let is_free = self
            .renewed
            .is_none_or(|renewed| now.duration_since(renewed) >= RENEWAL_PAUSE);
        if is_free {
            self.renewed = Some(now);
        }
        is_free
    }
}

fn bytes(text: &str) -> ByteString {
    ByteString(text.as_bytes().to_vec())
}

fn operator() -> Identity {
    identity(Role::Operator, "cairn-operator")
}

pub(crate) fn identity(role: Role, name: &str) -> Identity {
    Identity {
        cluster: CLUSTER.to_owned(),
        role,
        name: name.to_owned(),
    }
}

pub(crate) fn secret(
    name: &str,
    data: BTreeMap<String, ByteString>,
    namespace: &str,
    owners: &[OwnerReference],
) -> Secret {
    Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(namespace.to_owned()),
            labels: Some(BTreeMap::from([(
                "app.kubernetes.io/name".to_owned(),
                "cairn".to_owned(),
            )])),
            owner_references: Some(owners.to_vec()).filter(|owners| !owners.is_empty()),
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..Secret::default()
    }
}

/// The CAs that the engines are told to trust. Every component's Secret gets the same bundle, and any may have been
/// deleted.
async fn known_to_engines(client: &Client, args: &OperatorArgs) -> Result<String, Error> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), &args.namespace);
    for name in [CSI_CONTROLLER, VIEWER] {
        if let Some(there) = secrets.get_opt(name).await?.and_then(|secret| secret.data) {
            return Ok(rotation::bundle_of(&there));
        }
    }
    Ok(String::new())
}

/// Reads the CA, or creates one. If two operator replicas create it at once, the first one's is used.
async fn authority(client: &Client, args: &OperatorArgs) -> Result<Authority, Error> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), &args.namespace);
    let secret = match secrets.get_opt(AUTHORITY).await? {
        Some(secret) => free(&secrets, secret, args).await?,
        None => make_authority(&secrets, args).await?,
    };
    let text = |name: &str| {
        let bytes = secret.data.as_ref().and_then(|data| data.get(name));
        let text = bytes.and_then(|bytes| String::from_utf8(bytes.0.clone()).ok());
        text.ok_or_else(|| Error::Secret(format!("secret '{AUTHORITY}' has no text '{name}'")))
    };
    Ok(Authority::from_pem(&text("tls.crt")?, &text("tls.key")?)?)
}

async fn make_authority(secrets: &Api<Secret>, args: &OperatorArgs) -> Result<Secret, Error> {
    let (authority, key) = Authority::create(CLUSTER)?;
    let data = [("tls.crt", authority.certificate()), ("tls.key", &key)];
    let data = data.map(|(name, text)| (name.to_owned(), ByteString(text.as_bytes().to_vec())));
    // The Secret has no owner, so that it outlives the installation as the data does. It has the type that cert-manager
    // and others use, because a type cannot be changed.
    let secret = Secret {
        type_: Some("kubernetes.io/tls".to_owned()),
        ..secret(AUTHORITY, BTreeMap::from(data), &args.namespace, &[])
    };
    match secrets.create(&PostParams::default(), &secret).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(secrets.get(AUTHORITY).await?),
        made => Ok(made?),
    }
}

/// This is for stored objects: builds before 0.1.0 made the operator's Deployment own the CA's Secret. If both were deleted, every engine
/// would need another certificate at once.
async fn free(secrets: &Api<Secret>, secret: Secret, args: &OperatorArgs) -> Result<Secret, Error> {
    let owners = secret.metadata.owner_references.as_ref();
    let is_bound = |owner: &OwnerReference| owner.kind == "Deployment" && owner.name == args.deployment;
    if !owners.is_some_and(|owners| owners.iter().any(is_bound)) {
        return Ok(secret);
    }
    let patch = Patch::Merge(json!({"metadata": {"ownerReferences": null}}));
    Ok(secrets.patch(AUTHORITY, &PatchParams::default(), &patch).await?)
}
