//! Certificate authorities, certificates, tokens and the user's contexts.

use jiff::Timestamp;
use serde::Serialize;

use super::table::Table;
use super::{View, or_nothing};

/// The result of `cairn authority create`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct AuthorityView {
    /// The cluster's name in certificates.
    pub(crate) cluster: String,
    pub(crate) folder: String,
}

impl View for AuthorityView {
    fn table(&self) -> String {
        let Self { cluster, folder } = self;
        format!(
            "Created the certificate authority (CA) of cluster {cluster} in {folder}. Anyone with authority.key can \
             issue certificates for any identity: keep it safe.\n\nNext: `cairn authority issue engine/NODE \
             --authority {folder} --to FOLDER` for each engine, and administrator/YOU for yourself"
        )
    }
}

/// The result of `cairn authority issue`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct IssuedView {
    pub(crate) identity: String,
    pub(crate) folder: String,
    /// The certificate's validity.
    pub(crate) days: u32,
    /// How many other CAs the folder's `authority.pem` still trusts.
    pub(crate) other_authorities: usize,
}

impl View for IssuedView {
    fn table(&self) -> String {
        let Self {
            identity,
            folder,
            days,
            other_authorities,
        } = self;
        let others: String = match *other_authorities {
            0 => String::new(),
            others => format!(" Its authority.pem still trusts {}.", super::count(others, "other CA")),
        };
        format!("{folder} contains a certificate, valid for {days} days, for {identity}.{others}")
    }
}

/// A single-use join token, which can be redeemed for a certificate.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct TokenView {
    pub(crate) token: String,
    /// The identity that the certificate will have.
    pub(crate) identity: String,
    pub(crate) valid_s: u32,
}

impl View for TokenView {
    fn table(&self) -> String {
        let Self {
            token,
            identity,
            valid_s,
        } = self;
        let how = if identity.contains("/engine/") {
            "cairn-engine --config FILE --join"
        } else {
            "cairn login NAME --token"
        };
        format!(
            "{how} {token}\n\nobtains a certificate for {identity}. It works once, within {} minutes.",
            valid_s.div_ceil(60)
        )
    }
}

/// The result of `cairn login`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct LoginView {
    pub(crate) context: String,
    /// The identity in the user's certificate.
    pub(crate) identity: String,
    /// The name of the engine that has verified the login.
    pub(crate) engine: String,
}

impl View for LoginView {
    fn table(&self) -> String {
        let Self {
            context,
            identity,
            engine,
        } = self;
        format!("Engine {engine} knows you as {identity}. Context {context} is used from now on.")
    }
}

/// A saved context: a cluster that the user has logged in to.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ContextView {
    pub(crate) name: String,
    /// Whether commands use this context unless they name another.
    pub(crate) current: bool,
    pub(crate) engines: Vec<String>,
    /// The identity in the user's certificate, if that can be read.
    pub(crate) identity: Option<String>,
    /// When the user's certificate expires.
    pub(crate) expires_unix_s: Option<i64>,
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ContextListView {
    /// Sorted by name.
    pub(crate) contexts: Vec<ContextView>,
}

impl View for ContextListView {
    fn table(&self) -> String {
        if self.contexts.is_empty() {
            return "No contexts. `cairn login NAME --token TOKEN` makes one.".to_owned();
        }
        let expiry = |context: &ContextView| {
            let end: Timestamp = Timestamp::from_second(context.expires_unix_s?).ok()?;
            Some(end.strftime("%F").to_string())
        };
        Table::of(&self.contexts)
            .words("CONTEXT", |context| &context.name)
            .words("CURRENT", |context| if context.current { "yes" } else { "-" })
            .words("IDENTITY", |context| or_nothing(context.identity.as_deref()))
            .words("EXPIRES", |context| or_nothing(expiry(context)))
            .words("ENGINES", |context| context.engines.join(", "))
            .render()
    }
}
