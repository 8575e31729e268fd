//! The control API's client, with failover: it tries several addresses in turn until one answers, within one deadline
//! for the whole command.
//!
//! Every call of the control API can be retried: reads change nothing, and mutations are idempotent, creations by their
//! id. That makes it safe to try the next engine when one stops responding in the middle of a call.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::control_client::ControlClient;
use cairn_api::grpc::Interceptor;
use cairn_tls::{Connector, Credentials, Dialler, Rejection};
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use crate::failure::{Failure, Kind};
use crate::waiting::{Silence, Waiting};
use crate::words::without_errno;

/// The control API's generated gRPC client, over one connection to one engine.
pub type Client = ControlClient;

/// The largest answer that is accepted, in bytes: a catalogue of 100,000 volumes with five replicas fits.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The timeout of one connection attempt. On any network that is fit for storage, a live engine accepts far sooner.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// However long the list of engines, each gets enough time for TLS over a slow link.
const CONNECT_TIME_MIN: Duration = Duration::from_secs(2);
/// The connection timeout of [`Engines::relay`], which lets two attempts end before a CSI sidecar's timeout of 10 s.
const RELAY_CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// How often a pending request pings its engine. The interval shrinks when the deadline is near.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// An engine that answers no ping for this long is stopped or partitioned. One that is merely busy still answers pings.
const PING_TIME_MAX: Duration = Duration::from_secs(3);
/// The shortest ping timeout. Without it, a healthy engine would be taken for stopped shortly before a deadline.
const PING_TIME_MIN: Duration = Duration::from_millis(250);
/// The pause before temporarily unavailable engines are asked again. An election in the meta group takes about a
/// second.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// How many of one name's addresses are asked in a round: one more than a minority of the largest meta group.
const ADDRESSES_TRIED_MAX: usize = 3;

/// How long a call waits for a meta group without a quorum, since a member may be restarting.
const QUORUM_GRACE: Duration = Duration::from_secs(3);
/// Marks the refusal of an engine that reaches no quorum of the meta group, which no election will change.
pub const NO_QUORUM: &str = "cairn-no-quorum";
/// Marks the refusal of an engine that has forwarded a request to the only node that can serve it, and got no answer.
pub const NODE_SILENT: &str = "cairn-node-silent";

/// A client for a list of engines, with one deadline for all calls.
///
/// An address is `HOST:PORT`, or `unix:PATH` for an engine on this machine. A request is a closure that may be called several
/// times; one that owns what it sends (`async move`) makes a future that may travel between threads.
#[derive(Debug, Clone)]
pub struct Engines {
    addresses: Vec<String>,
    timeout: Duration,
    deadline: Instant,
    connector: Connector,
    shown_by: fn() -> Box<dyn Waiting>,
    agent: Option<String>,
    interceptor: Interceptor,
}

/// Why one engine did not do what was asked.
enum Attempt {
    /// The engine could not be reached, or does not answer pings.
    Unreachable(String),
    /// The engine may still be working on the request, but the command's deadline has passed.
    OutOfTime(String),
    /// The engine is temporarily unable to serve the request, for lack of a leader or a quorum.
    NotNow(String),
    /// The engine reaches no quorum of the meta group.
    NoQuorum(String),
    /// The engine refused the request, and a retry would not help.
    Refused(Status),
}

impl Attempt {
    /// Whether to ask another address of the same name, after `tried` of them.
    fn calls_for_another(&self, dialler: &Dialler, tried: usize) -> bool {
        let is_final: bool = matches!(self, Self::Refused(_) | Self::OutOfTime(_));
        !is_final && tried < ADDRESSES_TRIED_MAX && tried <= dialler.alternatives()
    }

    /// Of this failure and an earlier one at the same name, the one that decides whether to go on.
    fn or_earlier(self, earlier: Option<Self>) -> Self {
        match (self, earlier) {
            (Self::Unreachable(_) | Self::NoQuorum(_), Some(earlier @ (Self::NotNow(_) | Self::NoQuorum(_)))) => {
                earlier
            }
            (last, _) => last,
        }
    }

    fn reason(&self) -> &str {
        match self {
            Self::Unreachable(reason) | Self::OutOfTime(reason) | Self::NotNow(reason) | Self::NoQuorum(reason) => {
                reason
            }
            Self::Refused(status) => status.message(),
        }
    }
}

/// The outcome of asking each engine once without success.
#[derive(Default)]
struct Round {
    /// The reason why each engine failed.
    reasons: Vec<String>,
    /// Whether any engine answered at all.
    any_answered: bool,
    /// Whether the command's time ran out while an engine was being asked.
    cut_short: bool,
    /// The message of the first engine that reaches no quorum of the meta group.
    no_quorum: Option<String>,
    /// Whether an engine was temporarily unavailable for another reason than a missing quorum.
    may_recover: bool,
    /// An engine's final refusal.
    refusal: Option<Status>,
}

impl Engines {
    /// The engines at `addresses`, asked for at most `timeout` from now.
    #[must_use]
    pub fn new(addresses: Vec<String>, timeout: Duration) -> Self {
        Self {
            addresses,
            timeout,
            deadline: Instant::now() + timeout,
            connector: Connector::default(),
            shown_by: || Box::new(Silence),
            agent: None,
            interceptor: Ok,
        }
    }

    /// Authenticates to the engines with these credentials.
    #[must_use]
    pub fn known_by(mut self, credentials: Option<Credentials>) -> Self {
        self.connector = Connector::new(credentials.map(Arc::new), false);
        self
    }

    /// Names the user on whose behalf the calls are made, for the engines' audit log.
    #[must_use]
    pub fn on_behalf_of(mut self, user: Option<&str>) -> Self {
        self.agent = user.map(cairn_api::agent::for_user);
        self
    }

    /// Uses a custom connector instead of plain TCP.
    #[must_use]
    pub fn reached_by(mut self, connector: Connector) -> Self {
        self.connector = connector;
        self
    }

    /// Passes each request through `interceptor` before it is sent, for example to add a trace context.
    #[must_use]
    pub fn intercepted_by(mut self, interceptor: Interceptor) -> Self {
        self.interceptor = interceptor;
        self
    }

    /// The seconds until the caller's certificate expires, if that is soon or past.
    pub fn login_ends_in_s(&self) -> Option<i64> {
        self.connector.ends_soon_in_s()
    }

    /// Sets the progress display: `begin` is called at the start of each wait.
    #[must_use]
    pub fn shown_by(mut self, begin: fn() -> Box<dyn Waiting>) -> Self {
        self.shown_by = begin;
        self
    }

    /// The same engines, with a fresh deadline.
    #[must_use]
    pub fn renewed(&self) -> Self {
        self.with_timeout(self.timeout)
    }

    /// The same engines, asked for at most `timeout` from now.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            deadline: Instant::now() + timeout,
            ..self.clone()
        }
    }

    /// The engine at `address` alone, with the same deadline: for a [`Self::call`] that no other engine can serve.
    #[must_use]
    pub fn only(&self, address: &str) -> Self {
        Self {
            addresses: vec![address.to_owned()],
            ..self.clone()
        }
    }

    /// Starts the progress display of a wait.
    pub fn begin_waiting(&self) -> Box<dyn Waiting> {
        (self.shown_by)()
    }

    /// The engines' addresses.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The timeout of the whole command.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether the deadline has passed.
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// The failure for an operation that has begun and continues past the deadline. `what` says what has not happened
    /// yet, and `seen` is the last observed state.
    pub fn too_late(&self, what: &str, seen: &str, remedy: &str) -> Failure {
        let colon = if seen.is_empty() { "" } else { ": " };
        let what = format!("{what} within {:?}{colon}{seen}", self.timeout);
        Failure::new(Kind::Unavailable, what, remedy)
    }

    /// Tries the engines in turn until one serves the request or finally refuses it. A failure's message begins with
    /// `doing`, and has the refusal, or each engine's problem once the deadline has passed.
    pub async fn call<T>(
        &self,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        let mut waiting: Option<Box<dyn Waiting>> = None;
        let mut earlier: Option<Round> = None;
        let grace_ends = Instant::now() + QUORUM_GRACE;
        loop {
            let round = match self.round(&request).await {
                Ok(answer) => return Ok(answer),
                Err(round) => round,
            };
            if let Some(status) = round.refusal {
                return Err(Failure::of_status(doing, &status));
            }
            let is_hopeless: bool = round.no_quorum.is_some() && !round.may_recover && Instant::now() >= grace_ends;
            if is_hopeless || !round.any_answered || Instant::now() + RETRY_PAUSE >= self.deadline {
                // A round that the deadline cut short has less useful reasons than the complete round before it.
                return Err(failure_of_round(
                    doing,
                    &earlier.filter(|_| self.is_over()).unwrap_or(round),
                ));
            }
            // An engine is running but has no leader to ask. Elections end, so a retry is worthwhile.
            waiting
                .get_or_insert_with(|| self.begin_waiting())
                .say(round.reasons.join("; "));
            earlier = Some(round);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Tries the engines in turn for a server that passes the outcome on to its own caller, as the CSI driver does.
    ///
    /// The deadline does not apply: an engine may work on the request for as long as it answers pings. Engines that are
    /// unreachable or unavailable are tried at least once, and retried for [`Self::timeout`] from the start of this call.
    ///
    /// # Errors
    /// An engine's own refusal, unchanged, or else `UNAVAILABLE` with each engine's problem. A rejected certificate is
    /// such a problem too, because its renewal may solve it.
    pub async fn relay<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let retries_end = Instant::now() + self.timeout;
        loop {
            let mut reasons: Vec<String> = Vec::new();
            for address in &self.addresses {
                let dialler = Dialler::default();
                for tried in 1..=ADDRESSES_TRIED_MAX {
                    let connected = self.connect(address, &dialler, RELAY_CONNECT_TIME_MAX, Duration::MAX);
                    let failed: Attempt = match connected.await {
                        Ok(client) => match request(client).await {
                            Err(status) if is_outage(&status) => self.classify(address, status),
                            answer => return answer.map(Response::into_inner),
                        },
                        Err(failed) => failed,
                    };
                    reasons.push(format!("{address}: {}", failed.reason()));
                    if !failed.calls_for_another(&dialler, tried) {
                        break;
                    }
                }
            }
            if Instant::now() + RETRY_PAUSE >= retries_end {
                let message = format!("no engine can serve the request: {}", reasons.join("; "));
                return Err(Status::unavailable(message));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`Self::call`], but asks each engine only once.
    pub async fn call_once<T>(
        &self,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        self.round(&request).await.map_err(|round| match &round.refusal {
            Some(status) => Failure::of_status(doing, status),
            None => failure_of_round(doing, &round),
        })
    }

    /// Like [`Self::call_once`], for optional information: any failure gives `None`.
    pub async fn glance<T>(&self, request: impl AsyncFn(&mut Client) -> Result<T, Status>) -> Option<T> {
        self.round(&request).await.ok()
    }

    /// Asks each engine once, until one serves the request or finally refuses it.
    async fn round<T>(&self, request: &impl AsyncFn(&mut Client) -> Result<T, Status>) -> Result<T, Round> {
        let mut round = Round::default();
        for (left, address) in (1..=self.addresses.len()).rev().zip(&self.addresses) {
            if round.cut_short {
                round.reasons.push(format!("{address}: not tried before the timeout"));
                continue;
            }
            // A dead machine must leave the other engines their part of the time.
            let part: Duration = self.time_left() / u32::try_from(left).unwrap_or(u32::MAX);
            match self
                .attempt(address, part.clamp(CONNECT_TIME_MIN, CONNECT_TIME_MAX), request)
                .await
            {
                Ok(answer) => return Ok(answer),
                Err(Attempt::Refused(status)) => {
                    round.refusal = Some(status);
                    break;
                }
                Err(Attempt::Unreachable(reason)) => round.reasons.push(format!("{address}: {reason}")),
                Err(Attempt::OutOfTime(reason)) => {
                    round.cut_short = true;
                    round.reasons.push(format!("{address}: {reason}"));
                }
                // Another engine may be on the side of a partition that has the quorum.
                Err(Attempt::NoQuorum(reason)) => {
                    round.any_answered = true;
                    round.reasons.push(format!("{address}: {reason}"));
                    round.no_quorum.get_or_insert(reason);
                }
                Err(Attempt::NotNow(reason)) => {
                    (round.any_answered, round.may_recover) = (true, true);
                    round.reasons.push(format!("{address}: {reason}"));
                }
            }
        }
        Err(round)
    }

    /// Asks the engine at `address` once, without waiting for an election. Changes that users request go through
    /// [`Self::only`] instead, which retries.
    pub async fn ask<T>(
        &self,
        address: &str,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        self.attempt(address, CONNECT_TIME_MAX, &request)
            .await
            .map_err(|attempt| Self::failure(address, doing, attempt))
    }

    /// Connects to the engine at `address`, for calls that outlast the deadline.
    pub async fn client(&self, address: &str) -> Result<Client, Failure> {
        self.connect(address, &Dialler::default(), CONNECT_TIME_MAX, self.timeout)
            .await
            .map_err(|attempt| Self::failure(address, "cannot connect", attempt))
    }

    fn failure(address: &str, doing: &str, attempt: Attempt) -> Failure {
        let (reason, remedy): (String, &str) = match attempt {
            Attempt::Refused(status) => return Failure::of_status(doing, &status),
            Attempt::Unreachable(reason) => (format!("{address}: {reason}"), NOBODY_REMEDY),
            Attempt::NoQuorum(reason) => (reason, NO_QUORUM_REMEDY),
            Attempt::NotNow(reason) | Attempt::OutOfTime(reason) => (format!("{address}: {reason}"), NOT_NOW_REMEDY),
        };
        Failure::new(Kind::Unavailable, format!("{doing}: {reason}"), remedy)
    }

    /// Asks the engine at `address`. A name may stand for several, and then the failure of one leads to the next.
    async fn attempt<T>(
        &self,
        address: &str,
        connect_time: Duration,
        request: &impl AsyncFn(&mut Client) -> Result<T, Status>,
    ) -> Result<T, Attempt> {
        let dialler = Dialler::default();
        let (mut earlier, mut tried): (Option<Attempt>, usize) = (None, 0);
        loop {
            let failed: Attempt = match self.attempt_once(address, &dialler, connect_time, request).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed.or_earlier(earlier),
            };
            tried += 1;
            if self.is_over() || !failed.calls_for_another(&dialler, tried) {
                return Err(failed);
            }
            earlier = Some(failed);
        }
    }

    async fn attempt_once<T>(
        &self,
        address: &str,
        dialler: &Dialler,
        connect_time: Duration,
        request: &impl AsyncFn(&mut Client) -> Result<T, Status>,
    ) -> Result<T, Attempt> {
        let time = self.time_left();
        let deadline = Instant::now() + time;
        let mut client = self.connect(address, dialler, connect_time, time).await?;
        match tokio::time::timeout_at(deadline, request(&mut client)).await {
            Ok(answer) => answer.map_err(|status| self.classify(address, status)),
            Err(_) => Err(Attempt::OutOfTime(format!("no answer within {}", Seconds(time)))),
        }
    }

    /// What the failure of a request to the engine at `address` means for the failover.
    fn classify(&self, address: &str, status: Status) -> Attempt {
        match status.code() {
            _ if wants_certificate(&status) => {
                let reason = format!("the engine at {address} asks for a certificate");
                Attempt::Refused(Status::unauthenticated(reason))
            }
            _ if status.metadata().contains_key(NO_QUORUM) => Attempt::NoQuorum(status.message().to_owned()),
            _ if status.metadata().contains_key(NODE_SILENT) => Attempt::Refused(status),
            _ if is_broken(&status) => match certificate_refusal(address, &self.connector, &status) {
                Some(status) => Attempt::Refused(status),
                None => Attempt::Unreachable(match root_cause(&status) {
                    cause if cause.contains("timed out") => "no answer to pings: it is stopped or cut off".to_owned(),
                    cause => cause,
                }),
            },
            // An engine may pass `Unknown` on when its own connection breaks while it forwards a request.
            Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => {
                Attempt::NotNow(status.message().to_owned())
            }
            _ => Attempt::Refused(status),
        }
    }

    /// Connects within `time_max`. The less `time_left` the request has, the sooner its pings time out.
    async fn connect(
        &self,
        address: &str,
        dialler: &Dialler,
        time_max: Duration,
        time_left: Duration,
    ) -> Result<Client, Attempt> {
        let time = time_left.min(time_max);
        let uri = match address.strip_prefix("unix:") {
            Some(path) => format!("unix://{path}"),
            None => format!("http://{address}"),
        };
        let endpoint = Endpoint::from_shared(uri)
            .and_then(|endpoint| self.agent.iter().try_fold(endpoint, Endpoint::user_agent))
            .map_err(|error| Attempt::Unreachable(format!("not an address: {}", root_cause(&error))))?
            .connect_timeout(time)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL.min(time_left / 8))
            .keep_alive_timeout((time_left / 4).clamp(PING_TIME_MIN, PING_TIME_MAX));
        // The outer time limit also covers a peer that accepts the connection and never speaks.
        let connecting = async {
            // The Unix socket of a local engine needs no TLS.
            match address.starts_with("unix:") {
                true => endpoint.connect().await,
                false => {
                    endpoint
                        .connect_with_connector(self.connector.with_dialler(dialler.clone()))
                        .await
                }
            }
        };
        match tokio::time::timeout(time, connecting).await {
            Ok(Ok(channel)) => {
                Ok(Client::with_interceptor(channel, self.interceptor).max_decoding_message_size(ANSWER_BYTES_MAX))
            }
            // Only a sole engine's denial is final: among several, the next one may admit this user.
            Ok(Err(error)) if self.addresses.len() == 1 && address.starts_with("unix:") && is_denied(&error) => Err(
                Attempt::Refused(Status::unauthenticated(format!("this user may not open {address}"))),
            ),
            Ok(Err(error)) => Err(match certificate_refusal(address, &self.connector, &error) {
                Some(status) => Attempt::Refused(status),
                None => Attempt::Unreachable(root_cause(&error)),
            }),
            Err(_) => Err(Attempt::Unreachable(format!("no connection within {}", Seconds(time)))),
        }
    }

    /// The time until the deadline. Each engine may use all of it: pings detect an unreachable one, and one that is
    /// working on the request should not be interrupted.
    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Whether a call failed because its connection did: only then has a status a source. The code is `UNKNOWN` or
/// `INTERNAL` if the connection broke or was shut down during the call.
pub fn is_broken(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Internal) && status.source().is_some()
}

/// Whether a relayed call has failed for a reason that another engine, or a later attempt, may not have.
fn is_outage(status: &Status) -> bool {
    is_broken(status) || matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
}

fn failure_of_round(doing: &str, round: &Round) -> Failure {
    if let Some(reason) = round.no_quorum.as_ref().filter(|_| !round.may_recover) {
        return Failure::new(Kind::Unavailable, format!("{doing}: {reason}"), NO_QUORUM_REMEDY);
    }
    let remedy = if round.any_answered || round.cut_short {
        NOT_NOW_REMEDY
    } else {
        NOBODY_REMEDY
    };
    let what = match round.reasons.as_slice() {
        [only] => format!("{doing}: {only}"),
        several => format!(
            "{doing}: none of {} engines could: {}",
            several.len(),
            several.join("; ")
        ),
    };
    Failure::new(Kind::Unavailable, what, remedy)
}

const NOBODY_REMEDY: &str = "start an engine (`cairn dev --dir DIR` starts three), or name one that runs with --engine HOST:PORT or CAIRN_ENGINE";
const NO_QUORUM_REMEDY: &str =
    "start the missing members, or fix the network. Only if they are permanently lost: `cairn cluster salvage`";
const NOT_NOW_REMEDY: &str =
    "check that a quorum of the nodes is running (`cairn cluster status`), or wait longer with --timeout";

/// The TLS alert, in lower case, of an engine by whose clock the client's certificate is not valid.
const EXPIRED: &str = "certificateexpired";

/// The refusal for a connection that ended because one side rejected the other's certificate. A peer's TLS alert is
/// only available as text.
fn certificate_refusal(address: &str, connector: &Connector, error: &(dyn Error + 'static)) -> Option<Status> {
    let cause = root_cause(error);
    let reason = if let Some((_, alert)) = cause.split_once("fatal alert: ") {
        let dates = connector.describe_validity().filter(|_| alert == EXPIRED);
        let reason = dates.unwrap_or_else(|| alert.to_owned());
        format!("the engine at {address} does not accept this certificate ({reason})")
    } else {
        match Rejection::of(error)? {
            Rejection::Untimely => format!("the certificate of the engine at {address} is not valid now ({cause})"),
            Rejection::Stranger => format!("the server at {address} is not an engine of this cluster ({cause})"),
        }
    };
    Some(Status::unauthenticated(reason))
}

/// Whether the engine has closed the connection because the caller has no certificate. It has no other way to tell a
/// caller without TLS.
fn wants_certificate(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.message().starts_with("h2 protocol error")
}

/// Whether the permissions of a socket, or of its directory, have refused the connection.
fn is_denied(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source())
        .filter_map(|error| error.downcast_ref::<std::io::Error>())
        .any(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// The innermost cause of a transport error: the outer ones only say "transport error".
fn root_cause(error: &dyn Error) -> String {
    let mut cause: &dyn Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    without_errno(&cause.to_string()).to_lowercase()
}

/// A duration as seconds with at most one decimal.
struct Seconds(Duration);

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tenths = self.0.as_millis().div_ceil(100);
        if tenths.is_multiple_of(10) {
            write!(f, "{} s", tenths / 10)
        } else {
            write!(f, "{}.{} s", tenths / 10, tenths % 10)
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control::ClusterStatus;

    use super::*;

    #[test]
    fn durations_read_as_a_person_would_write_them() {
        for (milliseconds, text) in [(30_000, "30 s"), (500, "0.5 s"), (1, "0.1 s"), (1_949, "2 s")] {
            assert_eq!(Seconds(Duration::from_millis(milliseconds)).to_string(), text);
        }
    }

    #[test]
    fn a_certificate_that_does_not_hold_now_is_told_with_dates() {
        let (authority, _) = cairn_tls::Authority::create("prod").unwrap();
        let issued = authority
            .issue(&"prod/administrator/alice".parse().unwrap(), 1)
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let paths = cairn_tls::Paths::in_folder(dir.path());
        paths
            .write(&issued.certificate, &issued.key, authority.certificate())
            .unwrap();
        let connector = Connector::new(Some(Arc::new(Credentials::load(paths).unwrap())), false);
        let say = |cause: &str| certificate_refusal("a:1", &connector, &std::io::Error::other(cause.to_owned()));
        let refused = say("received fatal alert: CertificateExpired").unwrap();
        assert!(refused.message().contains("(it is valid from 2"), "{refused}");
        let unknown = say("received fatal alert: UnknownCA").unwrap();
        assert!(unknown.message().ends_with("(unknownca)"), "{unknown}");
        assert!(say("connection refused").is_none());
    }

    #[tokio::test]
    async fn an_address_where_nobody_listens_is_named_with_the_reason() {
        let engines = Engines::new(
            vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()],
            Duration::from_secs(5),
        );
        let error = engines.call("cannot list volumes", async |_| Ok(())).await.unwrap_err();
        assert_eq!(error.kind, Kind::Unavailable);
        assert_eq!(
            error.what,
            "cannot list volumes: none of 2 engines could: 127.0.0.1:1: connection refused; 127.0.0.1:2: connection refused"
        );
    }

    #[tokio::test]
    async fn a_dead_machine_leaves_the_next_engine_its_part_of_the_timeout() {
        // The kernel drops connection attempts while a listener's queue is full.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap();
        let dead = listener.local_addr().unwrap();
        let _queued = std::net::TcpStream::connect(dead).unwrap();
        let engines = Engines::new(vec![dead.to_string(), "127.0.0.1:2".to_owned()], Duration::from_secs(4));
        let error = engines.call("cannot list volumes", async |_| Ok(())).await.unwrap_err();
        assert!(
            error.what.ends_with("127.0.0.1:2: connection refused"),
            "{}",
            error.what
        );
    }

    #[test]
    fn an_engine_that_waits_for_an_election_outweighs_the_other_engines_of_its_name() {
        let electing = || Some(Attempt::NotNow("electing".to_owned()));
        for later in [Attempt::Unreachable(String::new()), Attempt::NoQuorum(String::new())] {
            assert_eq!(later.or_earlier(electing()).reason(), "electing");
        }
        let refused = Attempt::Refused(Status::not_found("no such volume"));
        assert_eq!(refused.or_earlier(electing()).reason(), "no such volume");
    }

    #[test]
    fn a_call_may_travel_between_threads() {
        fn travels(_: impl Send) {}
        let engines = Engines::new(Vec::new(), Duration::ZERO);
        travels(crate::bootstrap::found(&engines, None));
        travels(crate::joining::cluster(&engines));
        travels(crate::joining::tell(
            &engines,
            &ClusterStatus::default(),
            "",
            &[],
            crate::joining::Retry::Never,
        ));
        travels(crate::joining::wait(&engines, &[]));
    }
}
