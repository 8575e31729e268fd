//! Envelope encryption for volumes: generates data keys, and has a key service wrap and unwrap them. See
//! `docs/internals/encryption.md`.
//!
//! [`service`] is the interface of a key service, and [`file`] and [`vault`] implement it. [`ring`] is what the engine calls, and [`token`]
//! keeps the Vault token valid.
//!
//! A plain data key is in this process only briefly: from its generation until it is wrapped; when a volume is opened, until it is expanded
//! into the gateway's cipher; and while it is wrapped for a clone, or rewrapped and verified. It is zeroed each time. A key service's
//! response is zeroed as soon as it is decoded, but the HTTP library's own buffers are not.

mod check;
mod config;
mod endpoint;
mod file;
mod kms;
mod name;
mod random;
mod ring;
mod service;
mod text;
mod token;
mod vault;

pub use config::EncryptionConfig;
pub(crate) use endpoint::Endpoint;
pub use file::KeyFile;
pub use kms::Kms;
pub(crate) use name::is_key_name;
pub use ring::{Keyring, Rewrapped};
pub use service::{KeyError, KeyService};
pub use token::{TokenEnd, TokenLife};
pub use vault::{Vault, VaultConfig};

#[cfg(test)]
mod fake_vault;
#[cfg(test)]
mod tests;
