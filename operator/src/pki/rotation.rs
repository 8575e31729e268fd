//! CA rotation with overlapping trust, so that at no moment two engines reject each other.
//!
//! | step | action | when |
//! |---|---|---|
//! | [`Step::Trust`] | add the new CA to every trust bundle, and keep the old one | immediately |
//! | [`Step::Issue`] | reissue every certificate from the new CA | [`PROPAGATION_TIME`] after all bundles have the new CA |
//! | [`Step::Forget`] | remove the old CA from every bundle | [`PROPAGATION_TIME`] after all certificates are reissued |
//!
//! The current step is derived from the Secrets and the engines' pods alone, so any operator replica can resume a rotation. The wait
//! counts from when that replica first saw the state, and starts over after a restart. The trust bundle is the list of PEM
//! sections in `authority.pem`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_tls::Authority;
use k8s_openapi::ByteString;

/// The key of the trust bundle in a Secret: the certificates of all trusted CAs.
pub(crate) const BUNDLE: &str = "authority.pem";
/// How long a rotation step waits for a change to propagate. Kubelets show a changed Secret within two minutes.
pub(crate) const PROPAGATION_TIME: Duration = Duration::from_secs(300);
pub(crate) const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The step of a CA rotation that is safe to take now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Only add the new CA to trust bundles, and remove nothing.
    Trust,
    Issue,
    Forget,
}

/// The rotation step that the Secrets are ready for, and since when they have been.
#[derive(Default)]
pub(crate) struct Rotation {
    since: Option<(Step, Instant)>,
}

impl Rotation {
    /// The step to take now, given the files of all components. It is [`Step::Trust`] until their state has propagated.
    pub(crate) fn next(&mut self, own: &Authority, there: &[&BTreeMap<String, ByteString>], now: Instant) -> Step {
        let ready = ready(own, there);
        let since = match self.since {
            Some((step, since)) if step == ready => since,
            _ => now,
        };
        self.since = Some((ready, since));
        if now.duration_since(since) >= PROPAGATION_TIME {
            ready
        } else {
            Step::Trust
        }
    }
}

/// The furthest rotation step that the files of all components allow.
fn ready(own: &Authority, there: &[&BTreeMap<String, ByteString>]) -> Step {
    if !there.iter().all(|data| has(&bundle_of(data), own.certificate())) {
        return Step::Trust;
    }
    let mut certificates = there.iter().filter_map(|data| data.get("certificate.pem"));
    if certificates.any(|certificate| !own.has_issued(&certificate.0)) {
        Step::Issue
    } else {
        Step::Forget
    }
}

/// The trust bundle that a Secret should have at this step. A Secret that was deleted gets all CAs that the operator
/// trusts, because engines may still present their certificates.
pub(crate) fn bundle(own: &Authority, there: &BTreeMap<String, ByteString>, believed: &str, step: Step) -> String {
    let old = match step {
        Step::Forget => String::new(),
        _ if there.contains_key(BUNDLE) => bundle_of(there),
        _ => believed.to_owned(),
    };
    join([own.certificate(), old.as_str()])
}

pub(crate) fn bundle_of(data: &BTreeMap<String, ByteString>) -> String {
    let bundle = data
        .get(BUNDLE)
        .map(|bundle| String::from_utf8_lossy(&bundle.0).into_owned());
    bundle.unwrap_or_default()
}

/// Whether a PEM bundle contains every certificate of `other`.
pub(crate) fn has(bundle: &str, other: &str) -> bool {
    let there: Vec<&str> = sections(bundle).collect();
    sections(other).all(|section| there.contains(&section))
}

/// Concatenates PEM bundles without duplicates.
pub(crate) fn join<const N: usize>(bundles: [&str; N]) -> String {
    let mut all: Vec<&str> = Vec::new();
    for section in bundles.into_iter().flat_map(sections) {
        if !all.contains(&section) {
            all.push(section);
        }
    }
    all.iter().map(|section| format!("{section}{END}\n")).collect()
}

/// The first certificate in a text, and nothing around it.
pub(crate) fn first_certificate(text: &str) -> Option<&str> {
    let rest: &str = &text[text.find(BEGIN)?..];
    Some(&rest[..rest.find(END)? + END.len()])
}

/// The certificates in a PEM text, each without its `END` line.
fn sections(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split_inclusive(END).filter_map(|part| part.strip_suffix(END));
    parts.filter_map(|part| part.find("-----BEGIN").map(|start| &part[start..]))
}

#[cfg(test)]
mod tests {
    use cairn_tls::Role;

    use super::*;
    use crate::pki::certificates::identity;

    fn secret(bundle: &str, issuer: &Authority) -> BTreeMap<String, ByteString> {
        let issued = issuer.issue(&identity(Role::Engine, "a"), 90).unwrap();
        let text = |text: &str| ByteString(text.as_bytes().to_vec());
        BTreeMap::from([
            (BUNDLE.to_owned(), text(bundle)),
            ("certificate.pem".to_owned(), text(&issued.certificate)),
        ])
    }

    #[test]
    fn each_step_waits_until_everybody_has_taken_up_the_one_before() {
        let [old, new] = [(); 2].map(|()| Authority::create("cairn").unwrap().0);
        let mut rotation = Rotation::default();
        let start = Instant::now();
        let both = join([new.certificate(), old.certificate()]);
        let (before, told, issued) = (
            secret(old.certificate(), &old),
            secret(&both, &old),
            secret(&both, &new),
        );
        let mut at = |seconds: u64, there: &BTreeMap<String, ByteString>, other: &BTreeMap<String, ByteString>| {
            rotation.next(&new, &[there, other], start + Duration::from_secs(seconds))
        };
        assert_eq!(at(0, &before, &before), Step::Trust);
        assert_eq!(at(1000, &told, &before), Step::Trust, "one secret does not tell of it");
        assert_eq!(at(1001, &told, &told), Step::Trust, "not everybody has read it");
        assert_eq!(at(1301, &told, &told), Step::Issue);
        assert_eq!(at(1302, &issued, &told), Step::Issue, "one certificate is left");
        assert_eq!(
            at(1303, &issued, &issued),
            Step::Trust,
            "not everybody shows the new one"
        );
        assert_eq!(at(1603, &issued, &issued), Step::Forget);
        assert_eq!(bundle(&new, &before, "", Step::Trust), both);
        assert_eq!(bundle(&new, &issued, &both, Step::Forget), new.certificate());
        let deleted = BTreeMap::new();
        assert_eq!(bundle(&new, &deleted, &both, Step::Trust), both);
    }

    #[test]
    fn bundles_are_joined_without_repetition() {
        let [one, two] = ["x", "y"].map(|text| format!("-----BEGIN CERTIFICATE-----\n{text}\n{END}\n"));
        let both = join([&one, &format!("# a remark\n{two}{one}")]);
        assert_eq!(both, format!("{one}{two}"));
        assert!(has(&both, &two) && !has(&one, &both) && has(&both, ""));
    }
}
