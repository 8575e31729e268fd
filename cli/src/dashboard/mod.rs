//! `cairn dashboard`: a server-rendered web interface, built from the same views as the commands' output.
//!
//! It is kept out of the engine, which is on the data path, and out of the operator, which holds the CA's key. It has no privileges of its
//! own: it uses its user's certificate, and an action runs exactly the command that its page shows.
//!
//! | module | what it does |
//! |---|---|
//! | [`access`] | access control |
//! | [`source`] | the cached cluster state that all viewers share |
//! | [`subject`] | what a form acts on, as it is now |
//! | [`actions`] | the commands that pages offer |
//! | [`runner`] | runs a command |
//! | [`forms`] | one-time forms |
//! | [`pages`] | HTML that works without JavaScript; `assets/live.js` refreshes it |

mod access;
mod actions;
mod forms;
mod pages;
mod runner;
mod source;
mod subject;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use cairn_listener::http;
use tokio::net::TcpListener;

use crate::args::{DashboardArgs, GlobalArgs};
use crate::cluster_state::ClusterState;
use crate::context::Context;
use crate::error::{CliError, report};
use crate::output::{Output, remark};
use crate::views::DashboardView;
use access::{Access, Verdict};
use forms::{Form, Forms};
use runner::Runner;
use source::Source;

/// The limit on a request's body, which is more than any form needs.
const BODY_BYTES_MAX: usize = 16 << 10;
const HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // With `no-referrer` a browser would not name the origin of its own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];
/// The static files: name, MIME type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("style.css", "text/css", include_str!("assets/style.css")),
    ("live.js", "text/javascript", include_str!("assets/live.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// The fields of a query or of a form.
#[derive(Clone, Default)]
struct Fields(BTreeMap<String, String>);

impl Fields {
    fn parse(encoded: &[u8]) -> Self {
        Self(url::form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// The field's trimmed value; empty if the field is missing.
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }
}

struct Dashboard {
    access: Access,
    source: Arc<Source>,
    /// `None` if the dashboard is read-only.
    runner: Option<Runner>,
    forms: Forms,
    /// The display name from `--name`, which replaces the cluster's own.
    name: Option<String>,
    /// The program name in the commands that pages show: `cairn` or `kubectl cairn`.
    program: &'static str,
    output: Output,
    port: u16,
}

pub(crate) async fn run(global: &GlobalArgs, args: &DashboardArgs) -> Result<(), CliError> {
    let (wanted, context): (u16, Context) = (args.port.unwrap_or(0), Context::new(global)?);
    let cannot_listen = |error: io::Error| {
        CliError::failed(
            format!("cannot listen on 127.0.0.1:{wanted}: {error}"),
            "name another --port",
        )
    };
    let listener: TcpListener = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted))
        .await
        .map_err(cannot_listen)?;
    // Pins the engines, so that a later `cairn context use` does not redirect the dashboard.
    let global: GlobalArgs = global.with_engines(context.engines.addresses(), global.timeout);
    let is_unattended: bool = args.unattended || args.no_sign_in;
    let dashboard = Arc::new(Dashboard {
        access: Access::new(!args.no_sign_in)?,
        source: Source::open(&global, is_unattended).await?,
        runner: (!args.read_only).then(|| Runner::new(&global)),
        forms: Forms::default(),
        name: args.name.clone(),
        program: if args.forwarded || is_unattended {
            "kubectl cairn"
        } else {
            "cairn"
        },
        output: context.output,
        port: listener.local_addr().map_err(cannot_listen)?.port(),
    });
    let _log = cairn_telemetry::LogQueue::start();
    dashboard.tell_link();
    if args.forwarded {
        // The dashboard shares the memory limit of an engine's pod, so the OOM killer should choose it first. Only
        // Linux has this file.
        let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
        std::thread::spawn(|| {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            std::process::exit(0)
        });
    }
    let router: Router = Router::new()
        .fallback(handle)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(dashboard);
    cairn_listener::serve(listener, http::limits("dashboard"), move |(stream, _), slot| {
        http::answer(stream, slot, router.clone())
    })
    .await;
    Ok(())
}

/// Handles each request on a blocking thread, since pages wait for engines and for commands.
async fn handle(
    State(dashboard): State<Arc<Dashboard>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let answer = tokio::task::spawn_blocking(move || dashboard.answer(&method, &uri, &headers, &body)).await;
    let mut response: Response =
        answer.unwrap_or_else(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response());
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Dashboard {
    /// Prints on a thread of its own, because nobody may be reading. Threads do not pile up: only a link that was read leads to another.
    fn tell_link(&self) {
        let view = DashboardView {
            port: self.port,
            path: self.access.entry(),
        };
        let output: Output = self.output;
        std::thread::spawn(move || {
            if let Err(error) = output.show_line(&view) {
                remark(&report(&error));
            }
        });
    }

    /// Most clusters have the default name, so the beginning of the id tells those apart.
    fn cluster_name(&self, state: &ClusterState) -> String {
        let (name, id): (&str, &str) = (&state.cluster.cluster_name, &state.cluster.cluster_id);
        match &self.name {
            Some(name) => name.clone(),
            None if name == "cairn" => format!("{name} {}", id.get(..8).unwrap_or(id)),
            None => name.to_owned(),
        }
    }

    /// Handles a submitted form, and redirects to its outcome, which is safe to reload.
    fn take(&self, fields: &Fields) -> Response {
        let form: Option<Arc<Form>> = self.forms.find(fields);
        let Some((form, runner)) = form.zip(self.runner.as_ref()) else {
            let (status, html): (StatusCode, String) = pages::reject(self, fields);
            return (status, Html(html)).into_response();
        };
        let again: &str = if form.send(&self.source, runner, fields) {
            ""
        } else {
            "&again=1"
        };
        Redirect::to(&format!("outcome?form={}{again}", form.token)).into_response()
    }

    fn answer(&self, method: &Method, uri: &Uri, headers: &HeaderMap, body: &[u8]) -> Response {
        let query = Fields::parse(uri.query().unwrap_or_default().as_bytes());
        let page: &str = match self.access.judge(method, uri.path(), query.get("token"), headers) {
            Verdict::Admitted(page) => page,
            Verdict::Refused(why) => return (StatusCode::FORBIDDEN, why).into_response(),
            Verdict::SignedIn { home, cookie } => {
                // Prints a fresh link for another browser.
                self.tell_link();
                return (
                    StatusCode::SEE_OTHER,
                    [(header::LOCATION, home), (header::SET_COOKIE, cookie)],
                )
                    .into_response();
            }
        };
        if let Some((_, kind, content)) = ASSETS.iter().find(|(name, ..)| *name == page) {
            return ([(header::CONTENT_TYPE, *kind)], *content).into_response();
        }
        // Pages link to each other and to their assets relatively, which works only at the top level.
        if let Some((first, rest)) = page.split_once('/') {
            let up: String = "../".repeat(1 + rest.matches('/').count());
            return Redirect::to(&format!("{up}{first}")).into_response();
        }
        let (status, html): (StatusCode, String) = match *method {
            Method::GET | Method::HEAD => pages::show(self, page, &query),
            Method::POST if page == "do" => return self.take(&Fields::parse(body)),
            _ => return StatusCode::METHOD_NOT_ALLOWED.into_response(),
        };
        (status, Html(html)).into_response()
    }
}
