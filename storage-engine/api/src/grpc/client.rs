//! The client side of gRPC calls over a channel.

use std::pin::Pin;

use bytes::Bytes;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::codec::{Raw, decode, encode};

/// Sees each request before it is sent, and may change its metadata or refuse it.
pub type Interceptor = fn(Request<()>) -> Result<Request<()>, Status>;

/// The reply to a call. Nothing is sent until it is awaited.
pub type Reply<'a, M> = Pin<Box<dyn Future<Output = Result<Response<M>, Status>> + Send + 'a>>;

#[derive(Clone, Debug)]
pub(crate) struct Caller(Grpc<InterceptedService<Channel, Interceptor>>);

impl Caller {
    pub(crate) fn new(channel: Channel, interceptor: Interceptor) -> Self {
        Self(Grpc::new(InterceptedService::new(channel, interceptor)))
    }

    pub(crate) fn max_decoding_message_size(self, bytes: usize) -> Self {
        Self(self.0.max_decoding_message_size(bytes))
    }

    pub(crate) fn max_encoding_message_size(self, bytes: usize) -> Self {
        Self(self.0.max_encoding_message_size(bytes))
    }

    pub(crate) fn unary<Q, A>(&mut self, path: &'static str, request: Request<Q>) -> Reply<'_, A>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let (metadata, extensions, message) = request.into_parts();
        let reply: Reply<'_, Bytes> = self.raw(path, Request::from_parts(metadata, extensions, encode(&message)));
        Box::pin(async move {
            let (metadata, mut bytes, extensions) = reply.await?.into_parts();
            Ok(Response::from_parts(metadata, decode(&mut bytes)?, extensions))
        })
    }

    fn raw(&mut self, path: &'static str, request: Request<Bytes>) -> Reply<'_, Bytes> {
        Box::pin(async move {
            self.ready().await?;
            self.0.unary(request, PathAndQuery::from_static(path), Raw).await
        })
    }

    pub(crate) fn server_streaming<Q, A>(&mut self, path: &'static str, request: Request<Q>) -> Reply<'_, Streaming<A>>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.streaming(path, request.map(tonic::codegen::tokio_stream::once))
    }

    pub(crate) fn streaming<Q, A>(&mut self, path: &'static str, request: Request<Q>) -> Reply<'_, Streaming<A>>
    where
        Q: Stream<Item: Message + 'static> + Send + 'static,
        A: Message + Default + 'static,
    {
        Box::pin(async move {
            self.ready().await?;
            let path: PathAndQuery = PathAndQuery::from_static(path);
            self.0.streaming(request, path, ProstCodec::default()).await
        })
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready: Result<(), tonic::transport::Error> = self.0.ready().await;
        ready.map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))
    }
}
