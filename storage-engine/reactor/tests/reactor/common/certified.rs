//! Engines with certificates of one cluster.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};

use cairn_format::peer::{HELLO_BYTES, Hello, HelloCode, HelloReply};
use cairn_reactor::{LinkTls, ReactorHandle};
use cairn_tls::{Authority, Credentials, Identity, Paths, PlainFrom, accept_link};
use rustls::ClientConnection;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// A link that reconnects after this many bytes.
pub struct Short(pub Arc<dyn LinkTls>, pub u64);

pub struct Certified {
    authority: Authority,
    directory: TempDir,
}

struct Link {
    credentials: Credentials,
    to: &'static str,
    may_be_plain: bool,
}

impl LinkTls for Link {
    fn begin(&self) -> Result<ClientConnection, rustls::Error> {
        self.credentials.current().link_to(self.to)
    }

    fn may_be_plain(&self) -> bool {
        self.may_be_plain
    }
}

impl LinkTls for Short {
    fn begin(&self) -> Result<ClientConnection, rustls::Error> {
        self.0.begin()
    }

    fn may_be_plain(&self) -> bool {
        self.0.may_be_plain()
    }

    fn bytes_max(&self) -> u64 {
        self.1
    }
}

impl Certified {
    pub fn new() -> Self {
        Self {
            authority: Authority::create("prod").unwrap().0,
            directory: TempDir::new().unwrap(),
        }
    }

    fn credentials(&self, node: &str) -> Credentials {
        let identity: Identity = format!("prod/engine/{node}").parse().unwrap();
        let issued = self.authority.issue(&identity, 1).unwrap();
        let paths = Paths::in_folder(&self.directory.path().join(node));
        paths
            .write(&issued.certificate, &issued.key, self.authority.certificate())
            .unwrap();
        Credentials::load(paths).unwrap()
    }

    /// How the engine of one node begins links to that of another.
    pub fn link(&self, from: &str, to: &'static str, may_be_plain: bool) -> Arc<dyn LinkTls> {
        let credentials = self.credentials(from);
        Arc::new(Link {
            credentials,
            to,
            may_be_plain,
        })
    }

    /// Accepts links for `reactor` as the engine of a node, and says where.
    pub fn accept(&self, node: &str, reactor: ReactorHandle) -> SocketAddr {
        let credentials = self.credentials(node);
        let (listening, address) = mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                listening.send(listener.local_addr().unwrap()).unwrap();
                loop {
                    let (stream, _) = listener.accept().await.unwrap();
                    let Ok(mut link) = accept_link(stream, Some(&credentials), PlainFrom::Nobody).await else {
                        continue;
                    };
                    let mut bytes = [0; HELLO_BYTES];
                    link.read_exact(&mut bytes).await.unwrap();
                    let reply = HelloReply::new(HelloCode::Accepted).encode();
                    link.write_all(&reply).await.unwrap();
                    link.flush().await.unwrap();
                    let (stream, tls) = link.into_parts();
                    let socket = stream.into_std().unwrap().into();
                    let from = Hello::decode(&bytes).unwrap().from_disk;
                    if reactor.adopt_peer(socket, from, tls).is_err() {
                        return;
                    }
                }
            });
        });
        address.recv().unwrap()
    }
}
