//! Access control. Listening on loopback excludes other machines, but neither other local users nor web pages open in a browser.
//!
//! - A link with a one-time token sets a session cookie. Browsers send cookies to every port of a host, so it is scoped to a secret path.
//! - Checking the `Host` header prevents DNS rebinding.
//! - Checking the `Origin` header prevents cross-site request forgery (CSRF).

use std::sync::{Mutex, PoisonError};

use axum::http::{HeaderMap, Method, header};

use crate::error::CliError;

const COOKIE: &str = "cairn-session";

pub(super) struct Access {
    /// `None` with `--no-sign-in`, where users are authenticated before they reach the port.
    session: Option<Session>,
}

struct Session {
    /// The secret path prefix of all pages. It begins and ends with a slash.
    home: String,
    secret: String,
    /// The one-time token of the next sign-in link; `None` if no random number was available for it.
    token: Mutex<Option<String>>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Verdict<'a> {
    /// The request may proceed to this page.
    Admitted(&'a str),
    SignedIn {
        home: String,
        cookie: String,
    },
    Refused(&'static str),
}

pub(super) fn secret() -> Result<String, CliError> {
    let mut bytes: [u8; 16] = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| CliError::failed(format!("cannot get random numbers from the system: {error}"), ""))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Compares in constant time, so that timing does not reveal where the strings differ.
fn is_equal(one: &str, other: &str) -> bool {
    one.len() == other.len() && one.bytes().zip(other.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// Whether a `Host` header names the loopback interface. Any port is accepted, since forwarding changes it.
fn is_loopback(host: &str) -> bool {
    let name: &str = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
}

impl Access {
    pub(super) fn new(wants_sign_in: bool) -> Result<Self, CliError> {
        let session = || -> Result<Session, CliError> {
            Ok(Session {
                home: format!("/{}/", &secret()?[..16]),
                secret: secret()?,
                token: Mutex::new(Some(secret()?)),
            })
        };
        Ok(Self {
            session: wants_sign_in.then(session).transpose()?,
        })
    }

    /// The path and query of the next sign-in link.
    pub(super) fn entry(&self) -> String {
        let token = self
            .session
            .as_ref()
            .and_then(|session| session.token.lock().unwrap_or_else(PoisonError::into_inner).clone());
        token.map_or_else(|| "/".to_owned(), |token| format!("/?token={token}"))
    }

    pub(super) fn judge<'a>(&self, method: &Method, path: &'a str, token: &str, headers: &HeaderMap) -> Verdict<'a> {
        let value = |name: header::HeaderName| {
            headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        if !is_loopback(value(header::HOST)) {
            return Verdict::Refused("This dashboard answers only as 127.0.0.1 or localhost.\n");
        }
        if !method.is_safe() && value(header::ORIGIN).strip_prefix("http://") != Some(value(header::HOST)) {
            return Verdict::Refused("This dashboard takes only its own forms.\n");
        }
        let Some(session) = &self.session else {
            return Verdict::Admitted(path.trim_start_matches('/'));
        };
        let mut expected = session.token.lock().unwrap_or_else(PoisonError::into_inner);
        if method == Method::GET && expected.as_ref().is_some_and(|expected| is_equal(expected, token)) {
            *expected = secret().ok();
            return Verdict::SignedIn {
                home: session.home.clone(),
                cookie: format!(
                    "{COOKIE}={}; Path={}; HttpOnly; SameSite=Strict",
                    session.secret, session.home
                ),
            };
        }
        let mut cookies = value(header::COOKIE)
            .split(';')
            .filter_map(|cookie| cookie.trim().split_once('='));
        match path.strip_prefix(&session.home) {
            Some(page) if cookies.any(|(name, secret)| name == COOKIE && is_equal(secret, &session.secret)) => {
                Verdict::Admitted(page)
            }
            _ => Verdict::Refused(
                "Open the last link that `cairn dashboard` has printed. Each works once.\n\
                 The chart's dashboard prints them to its pod's log.\n",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_has_used_the_link_gets_in_and_only_from_these_pages() {
        let access = Access::new(true).unwrap();
        let ask = |method: Method, path: &str, token: &str, sent: [&str; 3]| {
            let names = [header::HOST, header::COOKIE, header::ORIGIN].into_iter();
            let headers: HeaderMap = names.zip(sent.map(|value| value.parse().unwrap())).collect();
            match access.judge(&method, path, token, &headers) {
                Verdict::Admitted(page) => Some(page.to_owned()),
                Verdict::SignedIn { home, cookie } => Some(format!("{home};{cookie}")),
                Verdict::Refused(_) => None,
            }
        };
        let (token, host): (String, &str) = (access.entry().replace("/?token=", ""), "localhost:80");
        assert_eq!(ask(Method::GET, "/", "", [host, "", ""]), None);
        assert_eq!(ask(Method::GET, "/", &token, ["localhost.example:80", "", ""]), None);
        let given: String = ask(Method::GET, "/", &token, [host, "", ""]).unwrap();
        assert_eq!(ask(Method::GET, "/", &token, [host, "", ""]), None, "it works once");
        let [home, cookie, ..] = given.split(';').collect::<Vec<&str>>()[..] else {
            panic!("{given}")
        };
        let page: String = format!("{home}do");
        for (method, sent, is_admitted) in [
            (Method::GET, [host, cookie, ""], true),
            (Method::GET, [host, "cairn-session=", ""], false),
            (Method::GET, ["example.org", cookie, ""], false),
            (Method::POST, [host, cookie, "http://localhost:80"], true),
            (Method::POST, [host, cookie, "http://localhost:81"], false),
            (Method::POST, [host, cookie, ""], false),
        ] {
            assert_eq!(
                ask(method, &page, "", sent).as_deref(),
                is_admitted.then_some("do"),
                "{sent:?}"
            );
        }
    }
}
