//! Unwraps the data key of an encrypted volume. Copies of the catalogue may have it under different master keys: any will do.

use std::sync::Arc;

use cairn_api::ids::{ClusterId, GroupId};
use cairn_catalogue::{ServiceKind, WrappedKey};
use cairn_client::{Failure, Kind};
use cairn_crypto::{Owner, VolumeCipher};
use tokio::runtime::{Builder, Runtime};

use super::Request;
use super::catalogues::Catalogues;
use super::surroundings::Surroundings;
use crate::keys::{KeyFile, Keyring};

/// `None` if no catalogue says that the volume is encrypted.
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
        .collect();
    let Some(first) = wrapped.first() else {
        if request.master_keys.is_some() && catalogues.records(volume).next().is_none() {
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
