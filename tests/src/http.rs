//! The HTTP client for servers that the tests have started.

use std::time::Duration;

use ureq::Agent;

/// A client that shows what the server itself answered: it ignores the environment's proxy and follows no redirect, and no
/// status is an error. `timeout` limits connecting and each read; `None` waits without a limit.
pub(crate) fn agent(timeout: Option<Duration>) -> Agent {
    Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(timeout)
        .timeout_per_read(timeout)
        .build()
        .into()
}

/// The whole body of a response. Screenshots and pages of metrics may exceed ureq's default limit.
pub(crate) fn text(body: &mut ureq::Body) -> Result<String, ureq::Error> {
    body.with_config().limit(u64::MAX).read_to_string()
}
