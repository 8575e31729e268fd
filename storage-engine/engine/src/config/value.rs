//! Single values of the configuration.

use cairn_api::units::ByteSize;

use super::ConfigError;

/// The error for a value that breaks `rule`.
pub(super) fn invalid(key: impl Into<String>, value: impl std::fmt::Display, rule: impl Into<String>) -> ConfigError {
    ConfigError::Invalid {
        key: key.into(),
        value: value.to_string(),
        rule: rule.into(),
    }
}

/// A number of bytes with its unit.
pub(super) fn size(key: &str, text: &str) -> Result<ByteSize, ConfigError> {
    text.parse()
        .map_err(|error: cairn_api::units::ParseSizeError| invalid(key, text, error.to_string()))
}

/// Refuses more than `max` seconds. `zero` is how the message describes the lower bound.
pub(super) fn seconds(key: &str, value: u64, zero: &str, max: u64) -> Result<u64, ConfigError> {
    if value > max {
        return Err(invalid(key, value, format!("it must be {zero} to {max} seconds")));
    }
    Ok(value)
}
