//! Certificates for a private key that never leaves its owner: the CA sees only the public half.

use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::authority::{self, AuthorityError};

/// A public key, as the DER of its `SubjectPublicKeyInfo`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicKey(pub(crate) Vec<u8>);

impl PublicKey {
    /// The first public key in a PEM text, if it is one that can be certified.
    pub fn from_pem(text: &str) -> Option<Self> {
        let der: SubjectPublicKeyInfoDer<'_> = SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()).ok()?;
        let parsed: rcgen::SubjectPublicKeyInfo = rcgen::SubjectPublicKeyInfo::from_der(&der).ok()?;
        Some(Self(parsed.subject_public_key_info()))
    }

    /// The subject's key of the first certificate in a PEM text.
    pub fn of_certificate(text: &str) -> Option<Self> {
        let der: CertificateDer<'_> = CertificateDer::from_pem_slice(text.as_bytes()).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        Some(Self(parsed.public_key().raw.to_vec()))
    }
}

/// A new private key, as PEM.
pub fn new_key() -> Result<String, AuthorityError> {
    Ok(KeyPair::generate()?.serialize_pem())
}

/// The public half of a private key, both as PEM.
///
/// # Errors
/// If the text does not start with a private key.
pub fn public_half(key: &str) -> Result<String, AuthorityError> {
    Ok(KeyPair::from_pem(key)?.public_key_pem())
}

/// Whether the first certificate in a PEM text is valid by this machine's clock.
pub fn is_valid_now(certificate: &str) -> bool {
    let der: Option<CertificateDer<'_>> = CertificateDer::from_pem_slice(certificate.as_bytes()).ok();
    let validity: Option<(i64, i64)> = der.as_ref().and_then(authority::validity);
    validity.is_some_and(|(begin, end)| (begin..end).contains(&OffsetDateTime::now_utc().unix_timestamp()))
}

/// Whether one of the CAs in `bundle` has issued the certificate, both as PEM.
pub fn is_issued_by(bundle: &str, certificate: &str) -> bool {
    let Ok(certificate) = CertificateDer::from_pem_slice(certificate.as_bytes()) else {
        return false;
    };
    let mut authorities = CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten();
    authority::validity(&certificate)
        .is_some_and(|(begin, _)| authorities.any(|root| authority::has_signed(root, &certificate, begin)))
}
