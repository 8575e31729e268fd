//! CHAP in one or both directions (RFC 7143, section 12.1.3; RFC 1994), with MD5 or SHA-256.
//!
//! The target answers a challenge only after the initiator has authenticated, and never its own challenge, so that no response can be
//! reflected. Each login has a fresh challenge and one attempt.

use cairn_api::iscsi::Credential;
use md5::{Digest as _, Md5};
use sha2::Sha256;

use super::Access;
use crate::wire::text::{self, Text};

const MD5: u32 = 5;
const SHA256: u32 = 7;

/// The state of a CHAP exchange, named after what the initiator has to send next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Chap {
    Method,
    Algorithm,
    /// The response to the challenge, computed with this hash algorithm.
    Response(u32),
    Done,
}

fn response(algorithm: u32, id: u8, secret: &str, challenge: &[u8]) -> Vec<u8> {
    let message: Vec<u8> = [&[id], secret.as_bytes(), challenge].concat();
    match algorithm {
        MD5 => Md5::digest(message).to_vec(),
        _ => Sha256::digest(message).to_vec(),
    }
}

impl Chap {
    /// Whether the login may leave the security stage.
    pub(super) fn is_passed(self, access: &Access) -> bool {
        self == Self::Done || (self == Self::Method && !access.requires_chap)
    }

    /// Processes one login request of the security stage, and returns the next state.
    pub(super) fn step(
        self,
        access: &Access,
        random: &[u8; 17],
        offers: &Text,
        answers: &mut Text,
    ) -> Result<Self, &'static str> {
        let [id, challenge @ ..] = random;
        match self {
            Self::Method => {
                let Some(methods) = offers.get("AuthMethod") else {
                    return Ok(self);
                };
                let is_possible = |method: &&str| match *method {
                    "CHAP" => !access.credentials.is_empty(),
                    other => other == "None" && !access.requires_chap,
                };
                let method: &str = methods.split(',').find(is_possible).ok_or(match access.requires_chap {
                    true => "the target requires CHAP, and the initiator does not offer it",
                    false => "the initiator requires authentication, and the export has no CHAP secret",
                })?;
                answers.push("AuthMethod", method);
                Ok(if method == "CHAP" { Self::Algorithm } else { Self::Done })
            }
            Self::Algorithm => {
                let mut offered = offers
                    .get("CHAP_A")
                    .unwrap_or_default()
                    .split(',')
                    .filter_map(text::number);
                let algorithm: u32 = offered
                    .find(|algorithm| [MD5, SHA256].contains(algorithm))
                    .ok_or("the initiator offers neither MD5 nor SHA-256 for CHAP")?;
                answers.push("CHAP_A", algorithm);
                answers.push("CHAP_I", id);
                answers.push("CHAP_C", text::hex(challenge));
                Ok(Self::Response(algorithm))
            }
            Self::Response(algorithm) => {
                let given: Option<Vec<u8>> = offers.get("CHAP_R").and_then(text::binary);
                let is_proven = |(own, _): &&(Credential, Option<Credential>)| {
                    offers.get("CHAP_N") == Some(&own.user)
                        && given == Some(response(algorithm, *id, &own.secret, challenge))
                };
                let (_, mutual) = access
                    .credentials
                    .iter()
                    .find(is_proven)
                    .ok_or("the CHAP user or secret is wrong")?;
                if offers.get("CHAP_I").or(offers.get("CHAP_C")).is_some() {
                    let own: &Credential = mutual
                        .as_ref()
                        .ok_or("the initiator asks for mutual CHAP, and the export has no secret for it")?;
                    let (id, theirs) = challenge_in(offers)
                        .filter(|(_, theirs)| theirs != challenge)
                        .ok_or("the initiator's CHAP challenge is malformed, or is the target's own")?;
                    answers.push("CHAP_N", &own.user);
                    answers.push("CHAP_R", text::hex(&response(algorithm, id, &own.secret, &theirs)));
                }
                Ok(Self::Done)
            }
            Self::Done => Ok(self),
        }
    }
}

fn challenge_in(offers: &Text) -> Option<(u8, Vec<u8>)> {
    let id: u8 = text::number(offers.get("CHAP_I")?)?.try_into().ok()?;
    let challenge: Vec<u8> = text::binary(offers.get("CHAP_C")?)?;
    (1..=1024).contains(&challenge.len()).then_some((id, challenge))
}
