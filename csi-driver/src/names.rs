//! Maps a CSI volume name to an engine's volume name: unchanged if it is valid, otherwise a stable hash of it.

/// Whether an id can be that of a volume or snapshot. It is neither `.` nor `..`: nodes keep a folder for each volume.
pub(crate) use cairn_api::names::is_portable as is_valid;
use cairn_api::names::is_valid_new;

/// The engine's volume name for a CSI name. Kubernetes' `pvc-<uid>` stays as it is.
pub(crate) fn volume(name: &str) -> String {
    if is_valid_new(name) {
        name.to_owned()
    } else {
        format!("csi-{:032x}", fnv1a(name.as_bytes()))
    }
}

/// The 128-bit FNV-1a hash, which is the same in every release and on every machine. It need not resist deliberate
/// collisions, because the sidecar derives names from unique ids.
pub(crate) fn fnv1a(bytes: &[u8]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let mix = |hash: u128, byte: &u8| (hash ^ u128::from(*byte)).wrapping_mul(PRIME);
    bytes.iter().fold(OFFSET, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_can_be_used_is_used() {
        let name = "pvc-0d7dd2a0-3f0e-4a3e-9a44-6d3e6d1b2c11";
        assert_eq!(volume(name), name);
    }

    #[test]
    fn any_other_gets_one_that_stays_the_same() {
        assert_eq!(volume("a"), "a");
        // The published value of this hash for "a".
        assert_eq!(volume("").len(), 36);
        assert_eq!(format!("{:x}", fnv1a(b"a")), "d228cb696f1a8caf78912b704e4a8964");
        let mut names: Vec<_> = ["A", "-b", "..", ".", "ä", &"x".repeat(129)].map(volume).into();
        assert!(names.iter().all(|name| is_valid_new(name)), "{names:?}");
        names.dedup();
        assert_eq!(names.len(), 6);
    }
}
