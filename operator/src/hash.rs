//! A short, stable hash (FNV-1a) of a text.

/// The FNV-1a hash in hexadecimal. It must never change between operator versions, or all engines would be replaced.
pub(crate) fn hash(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_the_known_function() {
        assert_eq!(
            (hash(""), hash("a")),
            ("cbf29ce484222325".to_owned(), "af63dc4c8601ec8c".to_owned())
        );
    }
}
