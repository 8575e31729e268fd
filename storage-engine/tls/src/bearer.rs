//! Bearer tokens (RFC 6750), for callers such as Prometheus that have no certificate.
//!
//! A token's file has the token, or its [digest]. So a node can check a token that it could not present itself.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::credentials::hash;
use crate::pem;

const DIGEST_PREFIX: &str = "sha256:";

/// A random token.
pub fn new_token() -> io::Result<String> {
    let mut bytes: [u8; 32] = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| io::Error::other("cannot get random numbers from the system"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// A token's SHA-256 digest, to be stored where the token itself must not be readable.
pub fn digest(token: &str) -> String {
    format!(
        "{DIGEST_PREFIX}{}",
        URL_SAFE_NO_PAD.encode(hash(token.trim().as_bytes()))
    )
}

/// Whether an `Authorization` header has the token of `file`. The file is read on each call, so a new token needs no
/// restart.
pub fn admits(file: &Path, authorization: &[u8]) -> bool {
    let header: Option<(&str, &str)> = std::str::from_utf8(authorization)
        .ok()
        .and_then(|text| text.split_once(' '));
    let Some((_, token)) =
        header.filter(|(scheme, token)| scheme.eq_ignore_ascii_case("Bearer") && !token.trim().is_empty())
    else {
        return false;
    };
    // Digests are compared instead of tokens, so that timing reveals nothing about the token.
    pem::text(file).is_ok_and(|text| match text.trim() {
        known if known.starts_with(DIGEST_PREFIX) => digest(token) == known,
        known => digest(token) == digest(known),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_itself_is_admitted() {
        let folder = tempfile::tempdir().unwrap();
        let (file, token) = (folder.path().join("token"), new_token().unwrap());
        let admitted = |shown: &str| admits(&file, format!("Bearer {shown}").as_bytes());
        assert!(!admitted(&token));
        let utf16: Vec<u8> = format!("\u{feff}{token}\r\n")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for known in [format!("{token}\r\n").into_bytes(), digest(&token).into_bytes(), utf16] {
            std::fs::write(&file, known).unwrap();
            assert!(admitted(&token));
            assert!(!admitted(&digest(&token)) && !admitted(&new_token().unwrap()) && !admits(&file, b""));
        }
        for empty in [String::new(), digest("")] {
            std::fs::write(&file, empty).unwrap();
            assert!(!admitted(" "));
        }
    }
}
