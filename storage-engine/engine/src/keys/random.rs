//! Randomness for keys and nonces.

use super::service::KeyError;

/// Fills with the operating system's randomness.
pub(super) fn fill_random(bytes: &mut [u8]) -> Result<(), KeyError> {
    getrandom::fill(bytes)
        .map_err(|error| KeyError::Invalid(format!("cannot get random numbers from the system: {error}")))
}
