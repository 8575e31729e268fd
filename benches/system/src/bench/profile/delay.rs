//! Delays the packets that arrive at a node, without netem, which some kernels lack.
//!
//! An iptables rule parks each packet in a netfilter queue, and a thread accepts it when it is due. The packets stay in
//! the kernel. The messages are those of `linux/netfilter/nfnetlink_queue.h`.

use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cairn_support::apt;
use cairn_tests::Tool;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, sockopt};

const MESSAGE_PACKET: u16 = 0x300;
const MESSAGE_CONFIG: u16 = 0x302;
const MESSAGE_VERDICT_BATCH: u16 = 0x303;
const FLAG_REQUEST: u16 = 1;
const ATTRIBUTE_VERDICT: u16 = 2;
const VERDICT_ACCEPT: [u8; 4] = 1_u32.to_be_bytes();
/// Netlink's header and netfilter's.
const HEADER_BYTES: usize = 20;
/// A packet's id begins its first attribute.
const ID_OFFSET: usize = HEADER_BYTES + 4;
const CONFIGURATION: [(u16, &[u8]); 5] = [
    // Bind the queue, copy metadata only, and park up to 65,536 packets.
    (1, &[1, 0, 0, 0]),
    (2, &[0, 0, 0, 0, 1]),
    (3, &65_536_u32.to_be_bytes()),
    // The mask and the flag that keep offloaded packets unsegmented.
    (4, &4_u32.to_be_bytes()),
    (5, &4_u32.to_be_bytes()),
];
/// The kernel drops packets whose notices do not fit into the socket.
const SOCKET_BYTES: usize = 32 << 20;
/// How soon an idle thread notices that it should end.
const IDLE_WAIT: Duration = Duration::from_millis(200);

/// The node receives packets until this is dropped.
pub(super) struct Delay {
    _queue: Arc<OwnedFd>,
}

/// Where iptables is unpacked. The first call needs the machine's own network.
pub(super) fn iptables() -> Result<PathBuf> {
    apt::unpack_all("iptables", &["iptables"])
}

impl Delay {
    /// Starts it for the node in whose namespace the calling thread is.
    pub(super) fn start(delay: Duration) -> Result<Self> {
        let queue: Arc<OwnedFd> = Arc::new(open()?);
        let weak: Weak<OwnedFd> = Arc::downgrade(&queue);
        thread::spawn(move || {
            if let Err(error) = release(&weak, delay) {
                eprintln!("a delayed link has failed: {error:#}");
            }
        });
        Ok(Self { _queue: queue })
    }
}

/// Diverts arriving packets to a new queue.
fn open() -> Result<OwnedFd> {
    let root: PathBuf = iptables()?;
    let queue: OwnedFd = socket::socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkNetFilter,
    )?;
    socket::setsockopt(&queue, sockopt::RcvBufForce, &SOCKET_BYTES)?;
    send(&queue, MESSAGE_CONFIG, &CONFIGURATION)?;
    let libraries: PathBuf = root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    Tool::new(root.join("usr/sbin/iptables-nft"))
        .env("LD_LIBRARY_PATH", &libraries)
        .env("XTABLES_LIBDIR", libraries.join("xtables"))
        .args(["-A", "INPUT", "-i", "eth0", "-j", "NFQUEUE"])
        .ok()
        .context("delaying packets needs the kernel's NFQUEUE target")?;
    Ok(queue)
}

fn send(queue: &OwnedFd, kind: u16, attributes: &[(u16, &[u8])]) -> Result<()> {
    let mut message: Vec<u8> = vec![0; HEADER_BYTES];
    for (attribute, value) in attributes {
        message.extend_from_slice(&u16::try_from(4 + value.len())?.to_ne_bytes());
        message.extend_from_slice(&attribute.to_ne_bytes());
        message.extend_from_slice(value);
        message.resize(message.len().next_multiple_of(4), 0);
    }
    let length: u32 = u32::try_from(message.len())?;
    message[..4].copy_from_slice(&length.to_ne_bytes());
    message[4..6].copy_from_slice(&kind.to_ne_bytes());
    message[6..8].copy_from_slice(&FLAG_REQUEST.to_ne_bytes());
    socket::send(queue.as_raw_fd(), &message, MsgFlags::empty())?;
    Ok(())
}

/// Accepts each packet `delay` after its arrival.
fn release(queue: &Weak<OwnedFd>, delay: Duration) -> Result<()> {
    let mut parked: VecDeque<(Instant, [u8; 4])> = VecDeque::new();
    let mut notice: [u8; 256] = [0; 256];
    while let Some(queue) = queue.upgrade() {
        let now: Instant = Instant::now();
        let due: usize = parked.partition_point(|(due, _)| *due <= now);
        if let Some((_, id)) = parked.drain(..due).next_back() {
            send(
                &queue,
                MESSAGE_VERDICT_BATCH,
                &[(ATTRIBUTE_VERDICT, &[VERDICT_ACCEPT, id].concat())],
            )?;
        }
        match socket::recv(queue.as_raw_fd(), &mut notice, MsgFlags::MSG_DONTWAIT) {
            Ok(_) if notice[4..6] == MESSAGE_PACKET.to_ne_bytes() => {
                parked.push_back((Instant::now() + delay, notice[ID_OFFSET..ID_OFFSET + 4].try_into()?));
            }
            Ok(length) => bail!("netfilter refused a request: {:02x?}", &notice[..length]),
            Err(Errno::EAGAIN) => {
                let wait: Duration = parked
                    .front()
                    .map_or(IDLE_WAIT, |(due, _)| due.saturating_duration_since(Instant::now()));
                // An interrupted wait only repeats the loop.
                let _ = ppoll(
                    &mut [PollFd::new(queue.as_fd(), PollFlags::POLLIN)],
                    Some(wait.into()),
                    None,
                );
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}
