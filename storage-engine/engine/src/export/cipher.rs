//! Unwraps the data key of an encrypted volume. Copies of the catalogue may have it under different master keys: any will do.
//!
//! Only the catalogue says whether a volume is encrypted. Without one, the blocks have to show that it is not: ciphertext cannot be told
//! from random bytes, so one block that is plainly not random proves it. That works for the disks of every release.

use std::sync::Arc;

use cairn_api::ids::{ClusterId, GroupId};
use cairn_api::units::Lba;
use cairn_catalogue::{ServiceKind, WrappedKey};
use cairn_client::{Failure, Kind};
use cairn_crypto::{Owner, VolumeCipher};
use cairn_export::{Image, Piece};
use tokio::runtime::{Builder, Runtime};

use super::Request;
use super::catalogues::Catalogues;
use super::surroundings::Surroundings;
use crate::keys::{KeyFile, Keyring};

/// A block with a byte value this frequent is plaintext. In a random block the mean is 16, and fewer than one in 10^60
/// reach this.
const OCCURRENCES_MIN: usize = 128;
/// The search for a plaintext block ends after 1 GiB. Filesystems and partition tables have one at their start.
const SEARCHED_BLOCKS_MAX: u32 = 1 << 18;

fn is_plaintext(block: &[u8]) -> bool {
    let mut counts: [usize; 256] = [0; 256];
    block.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts.iter().any(|count| *count >= OCCURRENCES_MIN)
}

/// Refuses an image that may be ciphertext, for a volume that no catalogue knows.
pub(super) fn require_plaintext(image: &Image<'_>, volume: GroupId) -> Result<(), Failure> {
    let mut random_blocks: u32 = 0;
    // An error ends the search early: `true` if plaintext was found, `false` at the limit.
    let found: Result<(), bool> = image.read(&mut |_: Lba, piece: Piece| match piece {
        Piece::Data(block) if block.iter().any(|byte| *byte != 0) => {
            if is_plaintext(&block) {
                return Err(true);
            }
            random_blocks += 1;
            (random_blocks < SEARCHED_BLOCKS_MAX).then_some(()).ok_or(false)
        }
        Piece::Data(_) | Piece::Lost(_) => Ok(()),
    });
    if found == Err(true) || random_blocks == 0 {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Refused,
        format!(
            "volume id:{volume} may be encrypted: no catalogue was found that knows it, and its blocks look like ciphertext"
        ),
        "give --catalogue the data_dir of any engine, or a disk with a member of the meta group; --as-stored writes the blocks as they are",
    ))
}

/// Unwraps the volume's data key. `None` if no catalogue says that the volume is encrypted.
pub(super) fn open(
    request: &Request,
    surroundings: &Surroundings,
    catalogues: &Catalogues,
    cluster: ClusterId,
    volume: GroupId,
) -> Result<Option<Arc<VolumeCipher>>, Failure> {
    let wrapped: Vec<&WrappedKey> = catalogues
        .records(volume)
        .filter_map(|record| record.encryption.as_ref())
        .filter(|key| !key.is_lost())
        .collect();
    let Some(first) = wrapped.first() else {
        if request.master_keys.is_some() && catalogues.is_encrypted(volume).is_none() {
            return Err(Failure::new(
                Kind::NotFound,
                format!(
                    "volume id:{volume} cannot be decrypted: its wrapped key is in the catalogue, and none was found that has it"
                ),
                "give --catalogue the data_dir of any engine, or a disk with a member of the meta group",
            ));
        }
        return Ok(None);
    };
    let keyrings: Vec<Keyring> = match &request.master_keys {
        Some(path) => vec![Keyring::with(
            vec![Arc::new(KeyFile::new(path.clone()))],
            ServiceKind::File,
            String::new(),
        )],
        None => surroundings
            .key_services
            .iter()
            .map(|config| Keyring::new(Some(config)))
            .collect(),
    };
    let runtime: Runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(error.to_string(), ""))?;
    let mut reason: Option<String> = None;
    for (keyring, key) in keyrings
        .iter()
        .flat_map(|keyring| wrapped.iter().map(move |key| (keyring, key)))
    {
        match runtime.block_on(keyring.open(Owner { cluster, volume }, key)) {
            Ok(cipher) => return Ok(Some(cipher)),
            Err(error) => drop(reason.get_or_insert(error.to_string())),
        }
    }
    let reason: String = reason.unwrap_or_else(|| "no master key was given".to_owned());
    Err(Failure::new(
        Kind::Refused,
        format!(
            "the volume is encrypted under {}, and cannot be decrypted: {reason}",
            first.master()
        ),
        "give --master-keys FILE, or --config with an engine's configuration that names the key service",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_block_with_a_frequent_byte_is_plaintext() {
        let mut block: Vec<u8> = (0..=u8::MAX).cycle().take(4096).collect();
        assert!(!is_plaintext(&block));
        block[..200].fill(0);
        assert!(is_plaintext(&block));
    }
}
