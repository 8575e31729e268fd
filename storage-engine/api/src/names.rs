//! The names of volumes, snapshots and backups.
//!
//! A name is also a word of a command, a CSI id, a folder on a node and a part of a repository's keys. So there are three rules, each
//! within the next: for a new name, for one that all of those can take, and for one that the catalogue may have.

/// The longest id that CSI allows, in bytes ("Size Limits").
pub const PORTABLE_BYTES_MAX: usize = 128;
/// The longest name in the catalogue, in bytes.
pub const STORED_BYTES_MAX: usize = 253;
/// The rule of [`is_valid_new`], worded for error messages.
pub const RULE: &str = "use 1 to 128 of a-z, 0-9, '-', '.' and '_', and begin with a letter or digit";

/// Whether a new volume, snapshot or backup may have this name. No command can mistake such a name for a flag.
pub fn is_valid_new(name: &str) -> bool {
    is_portable(name) && name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

/// Whether the CSI driver and repositories can use this name.
pub fn is_portable(name: &str) -> bool {
    is_storable(name) && name.len() <= PORTABLE_BYTES_MAX && !name.starts_with('.')
}

/// Whether the catalogue may have this name. The verdicts on its log depend on this, so it cannot change.
pub fn is_storable(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-._".contains(&byte);
    (1..=STORED_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_name_can_be_used_everywhere_and_an_existing_one_where_it_could() {
        for (name, verdicts) in [
            ("7a-b_c.d", [true; 3]),
            (&"a".repeat(128), [true; 3]),
            ("-old", [false, true, true]),
            ("_tmp", [false, true, true]),
            (".cache", [false, false, true]),
            (&"a".repeat(129), [false, false, true]),
            (&"a".repeat(254), [false; 3]),
            ("", [false; 3]),
            ("Data", [false; 3]),
            ("a/b", [false; 3]),
        ] {
            assert_eq!(
                [is_valid_new(name), is_portable(name), is_storable(name)],
                verdicts,
                "{name}"
            );
        }
    }
}
