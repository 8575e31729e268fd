//! Creates join tokens, which can be exchanged for a certificate.

use std::time::Duration;

use cairn_api::control as api;
use cairn_tls::Identity;
use tonic::Status;

use crate::state::Engine;

/// The default and the longest validity of a join token, in seconds.
const VALID_S: u32 = 3600;
const VALID_S_MAX: u32 = 7 * 24 * 3600;

pub(super) fn create(engine: &Engine, request: &api::CreateJoinTokenRequest) -> Result<api::JoinToken, Status> {
    let (Some(issuer), Some(credentials)) = (&engine.issuer, &engine.credentials) else {
        let reason = "engine '{}' does not have the CA's key: ask one that was given its certificate by `cairn-engine --new-authority` or \
                      `--join`, or use `cairn authority issue`";
        return Err(Status::failed_precondition(reason.replace("{}", &engine.config.name)));
    };
    let cluster = &credentials.current().identity.cluster;
    let identity: Identity = format!("{cluster}/{}", request.who)
        .parse()
        .map_err(|error: cairn_tls::IdentityError| Status::invalid_argument(error.to_string()))?;
    let valid_s = if request.valid_s == 0 { VALID_S } else { request.valid_s };
    if valid_s > VALID_S_MAX {
        let reason = format!("valid_s is {valid_s}: a token is valid for {VALID_S_MAX} seconds at most");
        return Err(Status::invalid_argument(reason));
    }
    let valid = Duration::from_secs(valid_s.into());
    let token = issuer.token(identity.clone(), &engine.addresses.control, valid);
    Ok(api::JoinToken {
        token: token
            .map_err(|error| Status::failed_precondition(error.to_string()))?
            .to_string(),
        identity: identity.to_string(),
        valid_s,
    })
}
