//! The one way in which Cairn's programs connect to `HOST:PORT`.
//!
//! One name may stand for all engines, and a machine without power never refuses. So the name's addresses are raced with staggered starts
//! (RFC 8305), beginning with the one that last answered this process. The delay halves with each start, so that many dead addresses
//! cost little more than one.
//!
//! A server that is stopped or cut off from its cluster still accepts connections, and would stay the last good one. Only the caller can
//! tell, and it then connects again. So each further connection of one [`Dialler`] begins behind the address of its previous one.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::names::{last_good, note_good, resolve};

/// How long the first attempt runs alone, and the least time between two later ones (RFC 8305, section 5).
const FIRST_DELAY: Duration = Duration::from_millis(250);
const DELAY_MIN: Duration = Duration::from_millis(10);

/// Makes successive connections to one service. Its clones share its memory. The caller sets the timeouts.
#[derive(Clone, Debug, Default)]
pub struct Dialler(Arc<Mutex<Previous>>);

#[derive(Debug, Default)]
struct Previous {
    address: Option<SocketAddr>,
    /// The number of other addresses that the name had, if the last attempt to connect succeeded.
    alternatives: usize,
}

impl Dialler {
    fn previous(&self) -> MutexGuard<'_, Previous> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the first address of `HOST:PORT` that answers.
    ///
    /// # Errors
    /// The resolver's error, or that of the last attempt.
    pub async fn dial(&self, name: &str) -> io::Result<TcpStream> {
        self.previous().alternatives = 0;
        let mut addresses: Vec<SocketAddr> = resolve(name).await?;
        let place = |wanted: Option<SocketAddr>| addresses.iter().position(|address| Some(*address) == wanted);
        let behind: Option<usize> = place(self.previous().address).map(|place| place + 1);
        let first: usize = behind.or_else(|| place(last_good(name))).unwrap_or(0);
        addresses.rotate_left(first);
        let (address, stream): (SocketAddr, TcpStream) = first_to_answer(&addresses).await?;
        stream.set_nodelay(true)?;
        note_good(name, address);
        *self.previous() = Previous {
            address: Some(address),
            alternatives: addresses.len() - 1,
        };
        Ok(stream)
    }

    /// How many addresses the name has besides that of the last connection; 0 if none of them answered.
    pub fn alternatives(&self) -> usize {
        self.previous().alternatives
    }
}

/// Connects once to the first address of `HOST:PORT` that answers.
///
/// # Errors
/// The resolver's error, or that of the last attempt.
pub async fn dial(name: &str) -> io::Result<TcpStream> {
    Dialler::default().dial(name).await
}

/// Connects to the addresses with staggered starts, and returns the first connection with its address.
///
/// # Errors
/// That of the last attempt.
pub async fn first_to_answer(addresses: &[SocketAddr]) -> io::Result<(SocketAddr, TcpStream)> {
    let mut attempts: JoinSet<io::Result<(SocketAddr, TcpStream)>> = JoinSet::new();
    let mut failure: io::Error = io::Error::other("the name has no address");
    let (mut untried, mut delay) = (addresses.iter(), FIRST_DELAY);
    loop {
        if let Some(&address) = untried.next() {
            attempts.spawn(async move { TcpStream::connect(address).await.map(|stream| (address, stream)) });
        } else {
            delay = Duration::MAX;
        }
        match timeout(delay, attempts.join_next()).await {
            Ok(Some(ended)) => match ended? {
                Ok(connected) => return Ok(connected),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => delay = (delay / 2).max(DELAY_MIN),
        }
    }
}

/// `HOST:PORT` of a URL. An IPv6 address keeps its brackets.
pub(crate) fn name_in(url: &Uri) -> String {
    let default: u16 = if url.scheme_str() == Some("https") { 443 } else { 80 };
    format!(
        "{}:{}",
        url.host().unwrap_or_default(),
        url.port_u16().unwrap_or(default)
    )
}

/// A connector for hyper's clients.
impl Service<Uri> for Dialler {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<TcpStream>>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let dialler: Self = self.clone();
        Box::pin(async move { dialler.dial(&name_in(&url)).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::names::tests::define;

    #[tokio::test]
    async fn addresses_that_never_answer_do_not_hide_the_next_one() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        // The kernel drops further attempts once the listener's queue is full.
        let mut queued = Vec::new();
        while let Ok(stream) = timeout(Duration::from_secs(1), TcpStream::connect(silent)).await {
            queued.push(stream.unwrap());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = listener.local_addr().unwrap();
        let mut addresses = vec![silent; 20];
        addresses.push(live);
        define("many.invalid:7", &addresses);
        let connected = timeout(Duration::from_secs(60), dial("many.invalid:7")).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), live);
        assert_eq!(last_good("many.invalid:7"), Some(live));
        assert!(!queued.is_empty());
        assert!(first_to_answer(&[]).await.is_err());
    }

    #[tokio::test]
    async fn a_second_connection_goes_elsewhere_and_other_diallers_follow_it() {
        let name = "two.invalid:7";
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        define(name, &addresses);
        let dialler = Dialler::default();
        assert_eq!(dialler.dial(name).await.unwrap().peer_addr().unwrap(), addresses[0]);
        assert_eq!(dialler.alternatives(), 1);
        assert_eq!(dialler.dial(name).await.unwrap().peer_addr().unwrap(), addresses[1]);
        assert_eq!(dial(name).await.unwrap().peer_addr().unwrap(), addresses[1]);
    }

    #[test]
    fn a_url_without_a_port_has_that_of_its_scheme() {
        for (url, name) in [
            ("https://a/b", "a:443"),
            ("http://[::1]", "[::1]:80"),
            ("http://a:7", "a:7"),
        ] {
            assert_eq!(name_in(&url.parse().unwrap()), name);
        }
    }
}
