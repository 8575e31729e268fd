//! Authentication and role-based access control (RBAC) for the control API.
//!
//! A caller with a certificate has the identity in it, and may make the calls that its role needs ([`calls`]). A caller without one is
//! anonymous and not restricted. That is whoever may open the Unix socket, root and the engine's own user over TCP ([`local`]), and
//! everybody in a network that is declared trusted.

mod gate;
mod links;
mod local;
mod quota;

use cairn_api::agent;
use cairn_tls::{Identity, Peer, Role};
use serde_json::{Value, json};
use tonic::Status;
use tonic::codegen::http::header::USER_AGENT;
use tonic::codegen::http::{Extensions, HeaderMap};
use tonic::transport::server::UdsConnectInfo;

pub(crate) use cairn_client::calls;
pub(crate) use gate::Gate;
pub(crate) use links::links_to;
pub(crate) use local::{is_own_user, plain_from};

/// The client that makes a call.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The identity in the client's certificate, if it presented one.
    identity: Option<Identity>,
    /// The client's address, or its uid and pid, for the audit log.
    from: Value,
}

impl Caller {
    pub(crate) fn of(extensions: &Extensions) -> Self {
        if let Some(peer) = extensions.get::<Peer>() {
            return Self {
                identity: peer.identity.clone(),
                from: json!({ "address": peer.address.to_string() }),
            };
        }
        let peer = extensions.get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
        Self {
            identity: None,
            from: peer.map_or(Value::Null, |peer| json!({"uid": peer.uid(), "pid": peer.pid()})),
        }
    }

    /// Describes the caller for the audit log.
    pub(crate) fn describe(&self, headers: &HeaderMap) -> Value {
        let mut told = self.from.clone();
        let agent: Option<&str> = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        if let (Value::Object(fields), Some(user)) = (&mut told, agent.and_then(agent::user)) {
            fields.insert("on_behalf_of".to_owned(), user.into());
        }
        if let (Value::Object(fields), Some(identity)) = (&mut told, &self.identity) {
            fields.insert("identity".to_owned(), Value::String(identity.to_string()));
        }
        told
    }

    /// Whether the caller may set the headers that are reserved for engines.
    pub(crate) fn may_be_engine(&self) -> bool {
        self.identity
            .as_ref()
            .is_none_or(|identity| identity.role == Role::Engine)
    }

    /// Refuses a call that the caller's role does not allow.
    pub(crate) fn check(&self, call: &str) -> Result<(), Status> {
        match &self.identity {
            Some(identity) if !calls::nature(call).is_for(identity.role) => {
                let role = identity.role.word();
                let reason = format!("{identity} may not call {call}: the role {role} does not allow it");
                Err(Status::permission_denied(reason))
            }
            _ => Ok(()),
        }
    }
}

fn identity_of<T>(request: &tonic::Request<T>) -> Option<&Identity> {
    request.extensions().get::<Caller>()?.identity.as_ref()
}

/// The node whose CSI driver makes the request, if one does.
pub(crate) fn calling_node<T>(request: &tonic::Request<T>) -> Option<&str> {
    let identity = identity_of(request)?;
    (identity.role == Role::CsiNode).then_some(&identity.name)
}

/// Refuses a CSI node plugin that acts for a client other than its own node.
pub(crate) fn check_client<T>(request: &tonic::Request<T>, client: &str) -> Result<(), Status> {
    match identity_of(request) {
        Some(identity) if identity.role == Role::CsiNode && identity.name != client => {
            let reason = format!("{identity} may attach and detach volumes for its own node only, not for '{client}'");
            Err(Status::permission_denied(reason))
        }
        _ => Ok(()),
    }
}

/// Whether the operator or the CSI controller makes the request.
pub(crate) fn acts_for_kubernetes<T>(request: &tonic::Request<T>) -> bool {
    identity_of(request).is_some_and(|identity| matches!(identity.role, Role::Operator | Role::CsiController))
}
