//! The cluster's certificate authority (CA). Anyone with its key can issue a certificate for any identity.

use std::net::IpAddr;
use std::path::Path;
use std::sync::OnceLock;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, UnixTime};
use time::{Duration, OffsetDateTime};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::identity::{self, Identity, Role, SCHEME};
use crate::pem::{self, PemError};
use crate::public_key::PublicKey;

/// The DNS name that all servers of metrics share, and the `serverName` of the chart's monitors.
pub const METRICS_NAME: &str = "cairn-metrics";

/// The lifetime of a CA certificate, in days.
const AUTHORITY_DAYS: i64 = 3650;
/// How far certificates are backdated. Clocks differ, most of all where a machine runs on local time.
const CLOCK_SKEW: Duration = Duration::days(1);

/// Why the CA cannot be loaded, or cannot issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] PemError),
    /// Key or certificate cannot be used.
    #[error("the CA cannot issue the certificate: {0}")]
    Unusable(#[from] rcgen::Error),
    /// The key matches none of the CA certificates, so everything that it signed would be rejected.
    #[error("the CA's key belongs to none of the CA certificates: put the key and the certificate of one CA together")]
    Mismatch,
}

/// A certificate authority (CA) with its private key, which can issue certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate that matches the private key.
    own: CertificateDer<'static>,
    /// The PEM bundle of this CA's certificate and, during a rotation, those of other CAs.
    certificate: String,
    cluster: Option<String>,
    may_sign_metrics_name: OnceLock<bool>,
}

/// Whether a certificate is usable, and whether it needs renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The certificate is valid, and not due for renewal. This is also reported if this machine's clock is clearly
    /// wrong.
    Good,
    /// The certificate is valid, but less than a third of its lifetime is left.
    Due,
    /// The certificate is valid, but another CA has issued it.
    Foreign,
    /// The certificate has another identity, is expired or not yet valid, or is corrupt.
    Useless,
}

/// A certificate with its key, both as PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The certificate's private key.
    pub key: String,
}

impl Authority {
    /// Creates a CA for the named cluster, and returns it with its private key as PEM.
    pub fn create(cluster: &str) -> Result<(Self, String), AuthorityError> {
        let key = KeyPair::generate()?;
        let mut params = named(
            format!("Cairn cluster {cluster}"),
            AUTHORITY_DAYS,
            OffsetDateTime::now_utc(),
        );
        let uri = format!("{SCHEME}{cluster}");
        params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate: rcgen::Certificate = params.self_signed(&key)?;
        let key_pem = key.serialize_pem();
        let authority = Self {
            issuer: Issuer::new(params, key),
            own: certificate.der().clone(),
            certificate: certificate.pem(),
            cluster: Some(cluster.to_owned()),
            may_sign_metrics_name: OnceLock::from(true),
        };
        Ok((authority, key_pem))
    }

    /// Loads a CA from its certificate file and key file.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, AuthorityError> {
        Self::from_pem(&pem::text(certificate)?, &pem::text(key)?)
    }

    /// Parses a CA from its certificate and key, both as PEM. The certificate may be in a bundle with others.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        let key: KeyPair = KeyPair::from_pem(key)?;
        let has_key = |one: &CertificateDer<'_>| {
            X509Certificate::from_der(one)
                .is_ok_and(|(_, parsed)| *parsed.public_key().subject_public_key.data == *key.der_bytes())
        };
        let own: CertificateDer<'static> = bundle(certificate).find(has_key).ok_or(AuthorityError::Mismatch)?;
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&own, key)?,
            cluster: identity::cluster_of(&own),
            own,
            certificate: certificate.to_owned(),
            may_sign_metrics_name: OnceLock::new(),
        })
    }

    /// Judges whether a PEM certificate is usable for `identity`, and whether it needs renewal.
    pub fn standing(&self, certificate: &[u8], identity: &Identity) -> Standing {
        self.standing_at(certificate, identity, OffsetDateTime::now_utc().unix_timestamp())
    }

    fn standing_at(&self, certificate: &[u8], identity: &Identity, now: i64) -> Standing {
        let Ok(certificate) = CertificateDer::from_pem_slice(certificate) else {
            return Standing::Useless;
        };
        let Some((begin, end)) = validity(&certificate) else {
            return Standing::Useless;
        };
        if !Identity::of(&certificate).is_ok_and(|named| named == *identity) {
            return Standing::Useless;
        }
        let own: Option<(i64, i64)> = validity(&self.own);
        // If the CA itself seems invalid, this machine's clock is wrong, and a certificate issued here would be
        // rejected elsewhere.
        if own.is_some_and(|(begin, end)| !(begin..=end).contains(&now)) {
            return Standing::Good;
        }
        if !(begin..end).contains(&now) {
            return Standing::Useless;
        }
        if !self.has_signed(&certificate, begin) {
            return Standing::Foreign;
        }
        if now < end - (end - begin) / 3 {
            Standing::Good
        } else {
            Standing::Due
        }
    }

    /// Whether this CA has issued a PEM certificate, even one that has expired.
    pub fn has_issued(&self, certificate: &[u8]) -> bool {
        let certificate = CertificateDer::from_pem_slice(certificate).ok();
        certificate.is_some_and(|certificate| {
            validity(&certificate).is_some_and(|(begin, _)| self.has_signed(&certificate, begin))
        })
    }

    /// Whether this CA's key has signed a certificate that is valid at `time`.
    fn has_signed(&self, certificate: &CertificateDer<'_>, time: i64) -> bool {
        has_signed(self.own.clone(), certificate, time)
    }

    /// Whether a certificate, as PEM, is from any CA of the bundle.
    pub fn trusts(&self, certificate: &[u8]) -> bool {
        let now: i64 = OffsetDateTime::now_utc().unix_timestamp();
        CertificateDer::from_pem_slice(certificate)
            .is_ok_and(|certificate| bundle(&self.certificate).any(|root| has_signed(root, &certificate, now)))
    }

    /// The cluster that the CA is for, if its certificate names one.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// The CA's certificate bundle as PEM, which peers use as their trust roots.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Merges `bundle` into the CA's own certificates. Returns the merged PEM, and the number of certificates that were
    /// added.
    pub fn beside(&self, bundle: &str) -> (String, usize) {
        const END: &str = "-----END CERTIFICATE-----";
        let own: Vec<CertificateDer<'static>> = self::bundle(&self.certificate).collect();
        let is_other = |section: &&str| self::bundle(section).any(|one| !own.contains(&one));
        let others: Vec<&str> = bundle.split_inclusive(END).filter(is_other).map(str::trim).collect();
        (
            [&[self.certificate.trim_end()], &others[..], &[""]].concat().join("\n"),
            others.len(),
        )
    }

    /// The CA certificate that matches the private key, without the rest of the bundle.
    pub(crate) fn own(&self) -> &CertificateDer<'static> {
        &self.own
    }

    /// Whether `identity` serves metrics, and this CA may sign [`METRICS_NAME`]. Cairn's own programs would reject a certificate that
    /// violates the CA's name constraints, so one trial certificate is put to their verifier.
    pub(crate) fn gives_metrics_name(&self, identity: &Identity) -> bool {
        matches!(identity.role, Role::Engine | Role::Operator | Role::CsiController)
            && *self.may_sign_metrics_name.get_or_init(|| {
                self.issue_at(identity, 1, &[METRICS_NAME.to_owned()])
                    .is_ok_and(|trial| self.has_issued(trial.certificate.as_bytes()))
            })
    }

    /// The host names for the certificate of `identity`: its `own`, plus [`METRICS_NAME`] if it serves metrics and this
    /// CA may sign that name.
    pub fn hosts_for(&self, identity: &Identity, own: &[String]) -> Vec<String> {
        let mut hosts: Vec<String> = own.to_vec();
        if own.iter().all(|host| host != METRICS_NAME) && self.gives_metrics_name(identity) {
            hosts.push(METRICS_NAME.to_owned());
        }
        hosts
    }

    /// Issues a new key, and a certificate for `identity` that is valid for `days` days. A metrics server also gets the
    /// DNS name that scrapers check.
    pub fn issue(&self, identity: &Identity, days: u32) -> Result<Issued, AuthorityError> {
        self.issue_at(identity, days, &self.hosts_for(identity, &[]))
    }

    /// Issues a PEM certificate for an existing public key, as `identity`, valid for `days` days.
    ///
    /// # Errors
    /// If the key's algorithm is unknown, or the CA's key cannot sign.
    pub fn issue_for(&self, identity: &Identity, days: u32, key: &PublicKey) -> Result<String, AuthorityError> {
        self.certify(identity, days, &rcgen::SubjectPublicKeyInfo::from_der(&key.0)?)
    }

    /// Issues a key and a certificate with exactly these host names and IP addresses. Cairn's own programs ignore them,
    /// but scrapers and NBD clients check them.
    ///
    /// # Errors
    /// If a host is neither a DNS name nor an IP address, or the CA's key cannot sign.
    pub fn issue_at(&self, identity: &Identity, days: u32, hosts: &[String]) -> Result<Issued, AuthorityError> {
        self.issue_from(identity, days, hosts, OffsetDateTime::now_utc())
    }

    /// Issues a new key and a certificate that keeps the host names of the `old` one.
    pub fn renew(&self, identity: &Identity, days: u32, old: &CertificateDer<'_>) -> Result<Issued, AuthorityError> {
        let mut own: Vec<String> = hosts_of(old);
        // The CA may have changed to one that must not sign the metrics name, so `hosts_for` decides again.
        own.retain(|host| host != METRICS_NAME);
        self.issue_at(identity, days, &self.hosts_for(identity, &own))
    }

    pub(crate) fn issue_from(
        &self,
        identity: &Identity,
        days: u32,
        hosts: &[String],
        now: OffsetDateTime,
    ) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate()?;
        Ok(Issued {
            certificate: self.certify_from(identity, days, hosts, &key, now)?,
            key: key.serialize_pem(),
        })
    }

    /// Issues a PEM certificate that binds `identity` to a public key.
    pub(crate) fn certify(
        &self,
        identity: &Identity,
        days: u32,
        key: &impl PublicKeyData,
    ) -> Result<String, AuthorityError> {
        let hosts: Vec<String> = self.hosts_for(identity, &[]);
        self.certify_from(identity, days, &hosts, key, OffsetDateTime::now_utc())
    }

    fn certify_from(
        &self,
        identity: &Identity,
        days: u32,
        hosts: &[String],
        key: &impl PublicKeyData,
        now: OffsetDateTime,
    ) -> Result<String, AuthorityError> {
        let mut params = named(identity.to_string(), i64::from(days), now);
        params.subject_alt_names = vec![SanType::URI(identity.uri().try_into()?)];
        for host in hosts {
            params.subject_alt_names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// Whether the key of `root` has signed a certificate that is valid at `time`.
pub(crate) fn has_signed(root: CertificateDer<'_>, certificate: &CertificateDer<'_>, time: i64) -> bool {
    let mut roots = RootCertStore::empty();
    if roots.add(root).is_err() {
        return false;
    }
    let algorithms = crate::algorithms().signature_verification_algorithms.all;
    let time: UnixTime = UnixTime::since_unix_epoch(std::time::Duration::from_secs(time.try_into().unwrap_or(0)));
    let parsed = ParsedCertificate::try_from(certificate);
    parsed.is_ok_and(|parsed| verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], time, algorithms).is_ok())
}

fn bundle(pem: &str) -> impl Iterator<Item = CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten()
}

/// The DNS names and IP addresses of a certificate.
fn hosts_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Vec::new();
    };
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let address: Result<IpAddr, _> = <[u8; 4]>::try_from(bytes)
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.map_or_else(Vec::new, |names| {
        names.value.general_names.iter().filter_map(host).collect()
    })
}

/// The start and end of a certificate's validity, in seconds since 1970.
pub(crate) fn validity(certificate: &CertificateDer<'_>) -> Option<(i64, i64)> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let validity = parsed.validity();
    Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
}

fn named(name: String, days: i64, now: OffsetDateTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + Duration::days(days));
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_keeps_the_hosts() {
        let (authority, _) = Authority::create("prod").unwrap();
        let engine: Identity = "prod/engine/a".parse().unwrap();
        let hosts = ["node-a", "10.0.0.1", "fd00::1"].map(str::to_owned);
        let mut issued = authority.issue_at(&engine, 1, &hosts).unwrap();
        for _ in 0..2 {
            let old = bundle(&issued.certificate).next().unwrap();
            issued = authority.renew(&engine, 1, &old).unwrap();
            let found = hosts_of(&bundle(&issued.certificate).next().unwrap());
            assert_eq!(found, ["node-a", "10.0.0.1", "fd00::1", METRICS_NAME]);
        }
    }

    const DAY: i64 = 86_400;

    #[test]
    fn other_authorities_stay_in_a_bundle_and_none_is_repeated() {
        let [(old, _), (new, _)] = ["prod"; 2].map(|cluster| Authority::create(cluster).unwrap());
        assert_eq!(new.beside(""), (new.certificate().to_owned(), 0));
        let both = (new.certificate().to_owned() + old.certificate(), 1);
        assert_eq!(new.beside(old.certificate()), both);
        assert_eq!(new.beside(&both.0), both);
    }

    #[test]
    fn what_a_certificate_is_worth_depends_on_a_clock_that_can_be_right() {
        let (authority, _) = Authority::create("prod").unwrap();
        let engine: Identity = "prod/engine/a".parse().unwrap();
        let certificate = authority.issue(&engine, 90).unwrap().certificate;
        let at = |days: i64| {
            let now = OffsetDateTime::now_utc().unix_timestamp() + days * DAY;
            authority.standing_at(certificate.as_bytes(), &engine, now)
        };
        for (days, standing, why) in [
            (0, Standing::Good, "it is new"),
            (58, Standing::Good, "more than a third is left"),
            (62, Standing::Due, "less than a third is left"),
            (91, Standing::Useless, "its time is over"),
            (
                -3650,
                Standing::Good,
                "the clock is older than the authority, so it is wrong",
            ),
            (
                4000,
                Standing::Good,
                "the clock is later than the authority, so it is wrong",
            ),
        ] {
            assert_eq!(at(days), standing, "{why}");
        }
        let other = Authority::create("prod").unwrap().0;
        assert_eq!(other.standing(certificate.as_bytes(), &engine), Standing::Foreign);
    }
}
