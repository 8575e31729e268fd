//! Which processes of this machine may connect over TCP without a certificate: those of root and of the engine's own user. Both can read
//! the engine's keys and disks anyway. Any other user needs the same certificate as a remote client.
//!
//! The kernel [says](cairn_tls::local_sockets) who owns the other end of the connection. After a reset, another process may have the
//! client's port. So this end must still be connected after the answer.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Once;

use cairn_tls::PlainFrom;
use cairn_tls::local_sockets::{client_owner, is_trusted};
use nix::unistd::Uid;
use tokio::net::TcpStream;

/// Narrows the `configured` plaintext policy for one connection: a local client must be root or the engine's user.
pub(crate) fn plain_from(configured: PlainFrom, stream: &TcpStream) -> PlainFrom {
    static WARNING: Once = Once::new();
    if configured != PlainFrom::ThisMachine {
        return configured;
    }
    let ends = stream.peer_addr().and_then(|peer| Ok((peer, stream.local_addr()?)));
    let user: io::Result<Option<Uid>> = match ends {
        Ok((peer, own)) if configured.takes_at(peer, own) => client_owner(stream.as_fd(), peer, own),
        _ => Ok(None),
    };
    match user {
        _ if stream.peer_addr().is_err() => {}
        Ok(Some(user)) if is_trusted(user) => return configured,
        Ok(_) => {}
        Err(error) => {
            WARNING.call_once(|| tracing::warn!(%error, "cannot identify a local client, so it needs a certificate"));
        }
    }
    PlainFrom::Nobody
}

/// Whether root or the engine's own user is at the other end of `stream`.
pub(crate) fn is_own_user(stream: &TcpStream) -> bool {
    plain_from(PlainFrom::ThisMachine, stream) == PlainFrom::ThisMachine
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_engine_s_own_user_is_admitted_only_while_its_socket_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().await.unwrap();
        assert_eq!(plain_from(PlainFrom::ThisMachine, &server), PlainFrom::ThisMachine);
        assert_eq!(plain_from(PlainFrom::Nobody, &server), PlainFrom::Nobody);
        drop(client);
        // A process that another test is starting may have a copy of the socket for a moment.
        server.readable().await.unwrap();
        assert_eq!(plain_from(PlainFrom::ThisMachine, &server), PlainFrom::Nobody);
        assert_eq!(plain_from(PlainFrom::Everybody, &server), PlainFrom::Everybody);
    }
}
