//! A server on loopback, called by our client and by tonic's typed one, which earlier releases use.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use super::{Answer, Caller, Limits, Reply};

const TWICE: &str = "/test.Echo/Twice";
const REQUEST_BYTES_MAX: usize = 1000;
const REPLY_BYTES_MAX: usize = 1500;

#[derive(Clone)]
struct Echo;

impl Echo {
    /// Repeats the text, and returns the request's metadata entry `mark`.
    fn twice(&self, request: Request<String>) -> Reply<'_, String> {
        Box::pin(async move {
            if request.get_ref() == "refuse" {
                return Err(Status::not_found("as asked"));
            }
            let mut reply: Response<String> = Response::new(request.get_ref().repeat(2));
            if let Some(mark) = request.metadata().get("mark") {
                reply.metadata_mut().insert("mark", mark.clone());
            }
            Ok(reply)
        })
    }
}

impl NamedService for Echo {
    const NAME: &'static str = "test.Echo";
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: http::Request<Body>) -> Answer {
        let limits = Limits {
            decoding: Some(REQUEST_BYTES_MAX),
            encoding: Some(REPLY_BYTES_MAX),
        };
        match call.uri().path() {
            TWICE => limits.unary(call, Arc::new(Self), Self::twice),
            _ => Limits::unimplemented(),
        }
    }
}

async fn serve() -> Channel {
    let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(
        Server::builder()
            .add_service(Echo)
            .serve_with_incoming(TcpIncoming::from(listener)),
    );
    Endpoint::from_shared(address).unwrap().connect_lazy()
}

async fn ask(caller: &mut Caller, path: &'static str, text: &str) -> Result<String, Code> {
    let reply: Result<Response<String>, Status> = caller.unary(path, Request::new(text.to_owned())).await;
    reply.map(Response::into_inner).map_err(|status| status.code())
}

#[tokio::test]
async fn both_clients_get_the_same_replies_also_to_an_empty_message() {
    let channel: Channel = serve().await;
    let (mut ours, mut typed): (Caller, Grpc<Channel>) = (Caller::new(channel.clone(), Ok), Grpc::new(channel));
    for (text, expected) in [("ab", Ok("abab")), ("", Ok("")), ("refuse", Err(Code::NotFound))] {
        let expected: Result<String, Code> = expected.map(str::to_owned);
        assert_eq!(ask(&mut ours, TWICE, text).await, expected);
        typed.ready().await.unwrap();
        let (request, path): (Request<String>, PathAndQuery) =
            (Request::new(text.to_owned()), PathAndQuery::from_static(TWICE));
        let reply: Result<Response<String>, Status> = typed.unary(request, path, ProstCodec::default()).await;
        assert_eq!(
            reply.map(Response::into_inner).map_err(|status| status.code()),
            expected
        );
    }
}

#[tokio::test]
async fn an_interceptor_s_metadata_travels_both_ways() {
    let mut caller = Caller::new(serve().await, |mut request| {
        request.metadata_mut().insert("mark", 7.into());
        Ok(request)
    });
    let reply: Response<String> = caller.unary(TWICE, Request::new(String::new())).await.unwrap();
    assert_eq!(reply.metadata().get("mark").unwrap(), "7");
}

#[tokio::test]
async fn unknown_calls_and_malformed_messages_fail_with_the_codes_of_grpc() {
    let mut caller = Caller::new(serve().await, Ok);
    assert_eq!(ask(&mut caller, "/test.Echo/Later", "").await, Err(Code::Unimplemented));
    let bad_request: Reply<'_, String> = caller.unary(TWICE, Request::new(vec![0xff_u8]));
    assert_eq!(bad_request.await.unwrap_err().code(), Code::Internal);
    let bad_reply: Reply<'_, u64> = caller.unary(TWICE, Request::new("ab".to_owned()));
    assert_eq!(bad_reply.await.unwrap_err().code(), Code::Internal);
}

#[tokio::test]
async fn each_side_enforces_its_limits() {
    let mut caller = Caller::new(serve().await, Ok);
    let fits: String = "x".repeat(700);
    assert_eq!(ask(&mut caller, TWICE, &fits).await, Ok(fits.repeat(2)));
    for bytes in [REPLY_BYTES_MAX / 2 + 1, REQUEST_BYTES_MAX + 1] {
        assert_eq!(ask(&mut caller, TWICE, &"x".repeat(bytes)).await, Err(Code::OutOfRange));
    }
    let mut narrow: Caller = caller.clone().max_decoding_message_size(100);
    assert_eq!(ask(&mut narrow, TWICE, &fits).await, Err(Code::OutOfRange));
    let mut narrow: Caller = caller.max_encoding_message_size(100);
    assert!(ask(&mut narrow, TWICE, &fits).await.is_err());
}
