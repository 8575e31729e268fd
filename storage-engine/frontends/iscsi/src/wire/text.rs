//! The `key=value` text of logins and text requests (RFC 7143, section 6.1).

use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// A list of `key=value` pairs, in the order of their transmission.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Text(pub Vec<(String, String)>);

impl Text {
    /// `None` unless the bytes are UTF-8 pairs, each with a key of 1 to 63 bytes.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let pairs = std::str::from_utf8(bytes)
            .ok()?
            .split('\0')
            .filter(|pair| !pair.is_empty());
        let split = |pair: &str| -> Option<(String, String)> {
            let (key, value) = pair.split_once('=').filter(|(key, _)| (1..=63).contains(&key.len()))?;
            Some((key.to_owned(), value.to_owned()))
        };
        pairs.map(split).collect::<Option<_>>().map(Self)
    }

    /// The first value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(own, _)| own == key)
            .map(|(_, value)| value.as_str())
    }

    /// Appends a pair.
    pub fn push(&mut self, key: &str, value: impl Display) {
        self.0.push((key.to_owned(), value.to_string()));
    }

    /// Encodes the pairs as a PDU's data segment.
    pub fn encode(&self) -> bytes::Bytes {
        self.0
            .iter()
            .flat_map(|(key, value)| [key, "=", value, "\0"])
            .collect::<String>()
            .into()
    }
}

/// Parses a decimal or hexadecimal number.
pub fn number(value: &str) -> Option<u32> {
    match value.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => u32::from_str_radix(digits, 16).ok(),
        _ => value.parse().ok(),
    }
}

/// Parses a binary value in hexadecimal (`0x`) or Base64 (`0b`).
pub fn binary(value: &str) -> Option<Vec<u8>> {
    match value.split_at_checked(2)? {
        ("0b" | "0B", digits) => STANDARD_NO_PAD.decode(digits.trim_end_matches('=')).ok(),
        ("0x" | "0X", digits) => {
            let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
            digits.as_bytes().rchunks(2).rev().map(byte).collect()
        }
        _ => None,
    }
}

/// A binary value in hexadecimal, with `0x`.
pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}
