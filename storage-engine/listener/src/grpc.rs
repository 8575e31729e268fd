//! gRPC on the connections of the accept loop.
//!
//! Tonic runs each connection in a task of its own. The loop's task therefore only stands for it: it ends when tonic drops the
//! connection, and when it is dropped first, the connection's reads and writes fail. A connection is busy from the head of a call until
//! the end of its response, so an open stream keeps it from being displaced as idle.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::http::{Extensions, Request, Response};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::transport::{Error, Server};
use tower_service::Service;

use crate::accept::{self, Listener};
use crate::slots::{Busy, Limits, Slot};

/// Serves `routes` until `end`, and then waits for the calls in progress. `greet` authenticates each connection, or refuses it with `None`.
pub async fn serve<L, G, F, S>(
    server: Server,
    routes: Routes,
    listener: L,
    limits: Limits,
    mut greet: G,
    end: impl Future<Output = ()>,
) -> Result<(), Error>
where
    L: Listener,
    G: FnMut(L::Accepted) -> F,
    F: Future<Output = Option<S>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let (sender, greeted) = mpsc::channel::<io::Result<Connection<S>>>(1);
    let accepting = accept::serve(listener, limits, move |accepted, slot| {
        hand_over(greet(accepted), slot, sender.clone())
    });
    let serving = server.serve_with_incoming_shutdown(Counted(routes.prepare()), ReceiverStream::new(greeted), end);
    tokio::select! {
        served = serving => served,
        () = accepting => Ok(()),
    }
}

async fn hand_over<S, F: Future<Output = Option<S>>>(
    greeting: F,
    slot: Slot,
    server: mpsc::Sender<io::Result<Connection<S>>>,
) {
    let Some(stream) = greeting.await else { return };
    let (mut keep_open, closed) = oneshot::channel::<()>();
    // If the server has stopped, the connection is dropped here.
    drop(server.send(Ok(Connection { stream, slot, closed })).await);
    keep_open.closed().await;
}

struct Connection<S> {
    stream: S,
    slot: Slot,
    closed: oneshot::Receiver<()>,
}

impl<S: Unpin> Connection<S> {
    /// The stream, unless the accept loop has closed the connection. The task is woken when it does.
    fn open(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.closed.is_terminated() || Pin::new(&mut self.closed).poll(context).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

/// What tonic attaches to each request of a connection.
#[derive(Clone)]
struct Origin {
    slot: Slot,
    /// The stream's own information, which services expect.
    extensions: Extensions,
}

impl<S: Connected> Connected for Connection<S> {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        let mut extensions = Extensions::new();
        extensions.insert(self.stream.connect_info());
        Origin {
            slot: self.slot.clone(),
            extensions,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open(context)?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().open(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().open(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open(context)?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open(context)?.poll_shutdown(context)
    }
}

/// Keeps a call's connection busy until its response has ended.
#[derive(Clone)]
struct Counted(Routes);

impl Service<Request<Body>> for Counted {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Body>>::poll_ready(&mut self.0, context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let origin: Option<Origin> = request.extensions_mut().remove::<Origin>();
        let busy: Option<Busy> = origin.map(|origin| {
            request.extensions_mut().extend(origin.extensions);
            origin.slot.busy()
        });
        let response = self.0.call(request);
        Box::pin(async move { response.await.map(|response| response.map(|body| keeping(busy, body))) })
    }
}

fn keeping(busy: Option<Busy>, body: Body) -> Body {
    Body::new(body.map_frame(move |frame| {
        let _kept: &Option<Busy> = &busy;
        frame
    }))
}
