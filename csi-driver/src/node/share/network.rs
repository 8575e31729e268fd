//! A network namespace with only a loopback interface. NFS is in clear text and trusts its callers, so both of its ends live in one.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;

use netlink_sys::Socket;
use nix::libc::NETLINK_ROUTE;
use nix::sched::{CloneFlags, setns, unshare};
use tokio::sync::oneshot;

use crate::mounts;

/// Where NFS is served in each of these namespaces.
pub(super) const NFS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 2049));

#[derive(Debug, Clone)]
pub(super) struct Network(Arc<File>);

impl Network {
    pub(super) async fn create() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            enable_loopback()?;
            Self::open(Path::new("/proc/thread-self/ns/net"))
        })
        .await
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(File::open(path)?)))
    }

    /// Bind-mounts the namespace at `path`, so that it outlives this process and a later one can open it.
    pub(super) fn pin(&self, path: &Path) -> io::Result<()> {
        File::create(path)?;
        mounts::bind(Path::new(&format!("/proc/self/fd/{}", self.0.as_raw_fd())), path, false)
    }

    pub(super) fn file(&self) -> io::Result<File> {
        self.0.try_clone()
    }

    /// Runs `work` in this network namespace. Sockets and mounts that it creates stay in the namespace.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file: Arc<File> = Arc::clone(&self.0);
        on_thread(move || {
            setns(file, CloneFlags::CLONE_NEWNET)?;
            work()
        })
        .await
    }
}

/// Runs `work` on a thread that is neither reused nor waited for at exit, so it may change namespaces, or hang.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel::<io::Result<T>>();
    std::thread::Builder::new().spawn(move || _ = sender.send(work()))?;
    receiver.await.map_err(io::Error::other)?
}

/// `ip link set lo up`: an `nlmsghdr` and an `ifinfomsg`, as in rtnetlink(7).
fn enable_loopback() -> io::Result<()> {
    const RTM_NEWLINK: u16 = 16;
    const REQUEST_WITH_ACK: u16 = 5;
    const LOOPBACK: u32 = 1;
    const IFF_UP: u32 = 1;
    let mut request: Vec<u8> = 32_u32.to_ne_bytes().into();
    request.extend([RTM_NEWLINK, REQUEST_WITH_ACK].map(u16::to_ne_bytes).concat());
    request.extend([0, 0, 0, LOOPBACK, IFF_UP, IFF_UP].map(u32::to_ne_bytes).concat());
    let socket: Socket = Socket::new(NETLINK_ROUTE)?;
    socket.send(&request, 0)?;
    let reply: Vec<u8> = socket.recv_from_full()?.0;
    match reply
        .get(16..)
        .and_then(<[u8]>::first_chunk)
        .map(|code| i32::from_ne_bytes(*code))
    {
        Some(0) => Ok(()),
        Some(code) => Err(io::Error::from_raw_os_error(-code)),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
