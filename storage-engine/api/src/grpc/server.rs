//! The server side of gRPC calls: decodes a request, runs the service's method, and encodes the reply.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::client::Reply;
use super::codec::{Raw, decode, encode};

pub(crate) type Answer = BoxFuture<http::Response<Body>, Infallible>;

/// A method of the service `S`.
type Method<S, Q, A> = for<'a> fn(&'a S, Request<Q>) -> Reply<'a, A>;

/// The largest messages, in bytes. `None` stands for tonic's default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) decoding: Option<usize>,
    pub(crate) encoding: Option<usize>,
}

impl Limits {
    pub(crate) fn unary<S, Q, A>(self, call: http::Request<Body>, service: Arc<S>, method: Method<S, Q, A>) -> Answer
    where
        S: Send + Sync + ?Sized + 'static,
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let handler: Handler<Bytes, Bytes> = Handler(Box::new(move |request| {
            let service: Arc<S> = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, mut bytes) = request.into_parts();
                let request: Request<Q> = Request::from_parts(metadata, extensions, decode(&mut bytes)?);
                let (metadata, message, extensions) = method(&service, request).await?.into_parts();
                Ok(Response::from_parts(metadata, encode(&message), extensions))
            })
        }));
        self.raw(call, handler)
    }

    fn raw(self, call: http::Request<Body>, handler: Handler<Bytes, Bytes>) -> Answer {
        Box::pin(async move { Ok(self.server(Raw).unary(handler, call).await) })
    }

    pub(crate) fn server_streaming<S, Q, A, M>(
        self,
        call: http::Request<Body>,
        service: Arc<S>,
        method: Method<S, Q, A>,
    ) -> Answer
    where
        S: Send + Sync + 'static,
        Q: Message + Default + 'static,
        A: Stream<Item = Result<M, Status>> + Send + 'static,
        M: Message + 'static,
    {
        let handler: Handler<Q, A> = Handler::of(service, method);
        Box::pin(async move { Ok(self.server(ProstCodec::default()).server_streaming(handler, call).await) })
    }

    pub(crate) fn streaming<S, Q, A, M>(
        self,
        call: http::Request<Body>,
        service: Arc<S>,
        method: Method<S, Streaming<Q>, A>,
    ) -> Answer
    where
        S: Send + Sync + 'static,
        Q: Message + Default + 'static,
        A: Stream<Item = Result<M, Status>> + Send + 'static,
        M: Message + 'static,
    {
        let handler: Handler<Streaming<Q>, A> = Handler::of(service, method);
        Box::pin(async move { Ok(self.server(ProstCodec::default()).streaming(handler, call).await) })
    }

    /// The answer to a call that this release does not know. Newer clients rely on its code.
    pub(crate) fn unimplemented() -> Answer {
        Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
    }

    fn server<C: Codec>(self, codec: C) -> Grpc<C> {
        Grpc::new(codec).apply_max_message_size_config(self.decoding, self.encoding)
    }
}

/// A method, bound to its service.
struct Handler<Q, A>(Box<dyn Fn(Request<Q>) -> Reply<'static, A> + Send>);

impl<Q: Send + 'static, A: 'static> Handler<Q, A> {
    fn of<S: Send + Sync + 'static>(service: Arc<S>, method: Method<S, Q, A>) -> Self {
        Self(Box::new(move |request| {
            let service: Arc<S> = Arc::clone(&service);
            Box::pin(async move { method(&service, request).await })
        }))
    }
}

impl<Q, A> Service<Request<Q>> for Handler<Q, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = Reply<'static, A>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        self.0(request)
    }
}
