//! Generates the client and the server of our own service. They call `cairn_api::grpc`, whose header says why tonic's are not used.

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The generator of our own gRPC client and server.
pub(crate) struct Stubs;

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, code: &mut String) {
        *code += &client(&service);
        *code += &server(&service);
    }
}

fn docs(comments: &Comments) -> String {
    let mut docs: String = String::new();
    comments.append_with_indent(0, &mut docs);
    docs
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// The function of `cairn_api::grpc` that makes or answers the call. It has none for a stream of requests with a single reply, so the
/// code for such a call does not compile.
const fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

fn client(service: &Service) -> String {
    let (name, module): (&str, String) = (&service.name, service.name.to_lowercase());
    let methods: String = service.methods.iter().map(|method| call(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            use tonic::transport::Channel;
            use crate::grpc::{{Caller, Interceptor, Reply}};
            #[derive(Clone, Debug)]
            pub struct {name}Client(Caller);
            impl {name}Client {{
                pub fn new(channel: Channel) -> Self {{ Self::with_interceptor(channel, Ok) }}
                pub fn with_interceptor(channel: Channel, interceptor: Interceptor) -> Self {{
                    Self(Caller::new(channel, interceptor))
                }}
                /// The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{ Self(self.0.max_decoding_message_size(bytes)) }}
                /// By default there is no limit.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{ Self(self.0.max_encoding_message_size(bytes)) }}
                {methods}
            }}
        }}\n"
    )
}

/// The inner function is not generic, and so is compiled once, instead of in every crate that makes the call.
fn call(service: &Service, method: &Method) -> String {
    let Method {
        name,
        input_type,
        output_type,
        ..
    } = method;
    let (docs, path, kind): (String, String, &str) = (docs(&method.comments), path(service, method), kind(method));
    let reply: String = match method.server_streaming {
        true => format!("Reply<'_, tonic::Streaming<super::{output_type}>>"),
        false => format!("Reply<'_, super::{output_type}>"),
    };
    if method.client_streaming {
        return format!(
            "{docs} pub fn {name}(&mut self, request: impl tonic::IntoStreamingRequest<Message = super::{input_type}>) -> {reply} {{
                self.0.{kind}({path:?}, request.into_streaming_request())
            }}\n"
        );
    }
    format!(
        "{docs} pub fn {name}(&mut self, request: impl tonic::IntoRequest<super::{input_type}>) -> {reply} {{
            fn call(caller: &mut Caller, request: tonic::Request<super::{input_type}>) -> {reply} {{ caller.{kind}({path:?}, request) }}
            call(&mut self.0, request.into_request())
        }}\n"
    )
}

/// Unary calls are routed through a trait object, for the same reason.
fn server(service: &Service) -> String {
    let (name, module): (&str, String) = (&service.name, service.name.to_lowercase());
    let full_name: String = format!("{}.{}", service.package, service.proto_name);
    let methods: String = service.methods.iter().map(declaration).collect();
    let routes = |is_unary: bool| -> String {
        let methods = service
            .methods
            .iter()
            .filter(|method| (kind(method) == "unary") == is_unary);
        methods.map(|method| route(service, method)).collect()
    };
    let (unary, streaming): (String, String) = (routes(true), routes(false));
    format!(
        "pub mod {module}_server {{
            use std::sync::Arc;
            use std::task::{{Context, Poll}};
            use tonic::body::Body;
            use tonic::codegen::http;
            use tonic::{{Request, Response, Status}};
            use crate::grpc::{{Answer, Limits}};
            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            #[derive(Debug)]
            pub struct {name}Server<T>(Arc<T>, Limits);
            impl<T> {name}Server<T> {{
                pub fn new(service: T) -> Self {{ Self(Arc::new(service), Limits::default()) }}
                /// The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{ self.1.decoding = Some(bytes); self }}
                /// By default there is no limit.
                #[must_use]
                pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{ self.1.encoding = Some(bytes); self }}
            }}
            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{ Self(Arc::clone(&self.0), self.1) }}
            }}
            impl<T> tonic::server::NamedService for {name}Server<T> {{
                const NAME: &'static str = {full_name:?};
            }}
            impl<T: {name}> tonic::codegen::Service<http::Request<Body>> for {name}Server<T> {{
                type Response = http::Response<Body>;
                type Error = std::convert::Infallible;
                type Future = Answer;
                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {{ Poll::Ready(Ok(())) }}
                fn call(&mut self, call: http::Request<Body>) -> Answer {{
                    let Self(service, limits) = self.clone();
                    match call.uri().path() {{ {streaming} _ => unary(limits, call, service) }}
                }}
            }}
            fn unary(limits: Limits, call: http::Request<Body>, service: Arc<dyn {name}>) -> Answer {{
                match call.uri().path() {{ {unary} _ => Limits::unimplemented() }}
            }}
        }}\n"
    )
}

fn declaration(method: &Method) -> String {
    let Method {
        name,
        proto_name,
        input_type,
        output_type,
        ..
    } = method;
    let docs: String = docs(&method.comments);
    let request: String = match method.client_streaming {
        true => format!("Request<tonic::Streaming<super::{input_type}>>"),
        false => format!("Request<super::{input_type}>"),
    };
    if !method.server_streaming {
        return format!(
            "{docs} async fn {name}(&self, request: {request}) -> Result<Response<super::{output_type}>, Status>;\n"
        );
    }
    format!(
        "type {proto_name}Stream: tonic::codegen::tokio_stream::Stream<Item = Result<super::{output_type}, Status>> + Send + 'static
            where Self: Sized;
        {docs} async fn {name}(&self, request: {request}) -> Result<Response<Self::{proto_name}Stream>, Status> where Self: Sized;\n"
    )
}

fn route(service: &Service, method: &Method) -> String {
    let (path, kind, name): (String, &str, &str) = (path(service, method), kind(method), &method.name);
    format!("{path:?} => limits.{kind}(call, service, |service, request| service.{name}(request)),\n")
}
