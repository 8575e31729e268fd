//! Certificate authorities, certificates, tokens and the user's contexts.

use jiff::Timestamp;
use serde::Serialize;

use super::table::Table;
use super::{View, or_nothing};

/// An authority that was made.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct AuthorityView {
    /// The cluster's name in certificates.
    pub(crate) cluster: String,
    /// Where it is.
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

/// A certificate that was made.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct IssuedView {
    /// Whom it names.
    pub(crate) identity: String,
    /// Where the files are.
    pub(crate) folder: String,
    /// For how long it holds.
    pub(crate) days: u32,
    /// How many other CAs the folder trusted, and still does.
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

/// What somebody gets a certificate with.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct TokenView {
    /// It.
    pub(crate) token: String,
    /// Whom the certificate will name.
    pub(crate) identity: String,
    /// For how long it counts.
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

/// A cluster that this user can use from now on.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct LoginView {
    /// What it is called.
    pub(crate) context: String,
    /// Who the user is there.
    pub(crate) identity: String,
    /// The engine that was asked.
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

/// A cluster that this user knows.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ContextView {
    /// What it is called.
    pub(crate) name: String,
    /// Whether it is used unless another one is named.
    pub(crate) current: bool,
    /// Its engines.
    pub(crate) engines: Vec<String>,
    /// Who the user is there, if his certificate can be read.
    pub(crate) identity: Option<String>,
    /// When that certificate expires.
    pub(crate) expires_unix_s: Option<i64>,
}

/// All of them.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ContextListView {
    /// By name.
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
