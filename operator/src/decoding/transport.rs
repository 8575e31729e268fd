//! The layer of the client that hands each reply, and each event of a watch, to [`repair`] and to its [`Resource`].

use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body as KubeBody;

use super::repair;
use super::report::Reporter;
use super::resources::Resource;
use crate::crds::Shape;

const NOT_FOUND: &str =
    r#"{"status": "Failure", "reason": "NotFound", "code": 404, "message": "its spec is unreadable"}"#;

#[derive(Clone)]
struct Transport {
    inner: Client,
    reporter: Reporter,
}

pub(super) fn around(inner: Client) -> Client {
    let (namespace, reporter): (String, Reporter) =
        (inner.default_namespace().to_owned(), Reporter::new(inner.clone()));
    Client::new(Transport { inner, reporter }, namespace)
}

impl tower_service::Service<Request<KubeBody>> for Transport {
    type Response = Response<Body>;
    type Error = kube::Error;
    type Future = BoxFuture<'static, kube::Result<Response<Body>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<kube::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<KubeBody>) -> Self::Future {
        Box::pin(self.clone().exchange(request))
    }
}

impl Transport {
    async fn exchange(self, request: Request<KubeBody>) -> kube::Result<Response<Body>> {
        let (resource, is_named): (Option<&Resource>, Option<bool>) = Resource::at(request.uri().path()).unzip();
        let method: Method = request.method().clone();
        let shape: Shape = match request.uri().query() {
            Some(query) if query.split('&').any(|pair| pair == "watch=true") => Shape::Event,
            _ if is_named == Some(true) || method == Method::POST => Shape::Object,
            _ => Shape::List,
        };
        let (mut head, body) = self.inner.send(request).await?.into_parts();
        let is_json: bool = head
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|own| own.as_bytes().starts_with(b"application/json"));
        if !head.status.is_success() || !is_json {
            return Ok(Response::from_parts(head, Body::new(body)));
        }
        head.headers.remove(CONTENT_LENGTH);
        let fix = move |bytes: Vec<u8>| {
            let json: String =
                String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
            let json: String = repair::repaired(json);
            match resource {
                Some(resource) => resource.sift(json, shape, &self.reporter),
                None => (json, false),
            }
        };
        if shape == Shape::Event {
            return Ok(Response::from_parts(head, by_line(body, move |line| fix(line).0)));
        }
        let (mut json, is_deleted): (String, bool) = fix(body.collect_bytes().await?.into());
        if is_deleted && method == Method::GET {
            (head.status, json) = (StatusCode::NOT_FOUND, NOT_FOUND.to_owned());
        }
        Ok(Response::from_parts(head, json.into()))
    }
}

/// Applies `fix` to each line of a watch's body. A line that is cut off is dropped, and the watch resumes before it.
fn by_line(body: KubeBody, fix: impl Fn(Vec<u8>) -> String + Send + 'static) -> Body {
    let mut line: Vec<u8> = Vec::new();
    Body::from_stream(Body::new(body).into_data_stream().map_ok(move |chunk: Bytes| {
        let mut whole = String::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                whole += &fix(std::mem::take(&mut line));
            }
        }
        whole
    }))
}
