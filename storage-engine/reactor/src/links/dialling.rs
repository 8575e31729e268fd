//! When a link is connected. A full mesh would take millions of connections in a large cluster, so most links are *dormant* there.
//!
//! The core takes a dormant link to be up. Its first message dials, and waits in the queue until the greeting is answered. If that
//! fails, the core sees a link that broke and lost its messages, which it has to cope with anyway. So neither end needs to know whom
//! its core will talk to.
//!
//! An idle link that is closed counts as down and up again, because the peer may not have read its last messages.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_core::event::Event;

use super::{Link, Links, State};
use crate::context::Context;
use crate::tls::LinkTls;

/// The interval at which idle links are closed.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// When a peer is dialled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialling {
    /// At once, and again whenever the link breaks.
    Always,
    /// On the first message, and again whenever the link breaks, until it has been idle for this long.
    OnDemand(Duration),
    /// An established connection is kept, but not redialled. The peer is forgotten once it has none.
    Never,
}

/// How to reach a peer.
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    pub(crate) tls: Option<Arc<dyn LinkTls>>,
    pub(crate) dialling: Dialling,
}

impl Links {
    /// Adds a peer, or changes how it is reached.
    pub(crate) fn set_peer(&mut self, context: &mut Context, peer: DiskId, target: Target) {
        if peer == self.identity.disk {
            tracing::warn!(%peer, "a disk's core does not dial itself");
            return;
        }
        if let Some(link) = self.links.get_mut(&peer) {
            self.pending.insert(peer);
            if std::mem::replace(&mut link.target, target).address != link.target.address {
                link.fail(context, "its address has changed");
                link.state = State::Waiting { until: context.now };
            }
            return;
        }
        let was_dormant: bool = self.dormant.remove(&peer).is_some();
        match target.dialling {
            Dialling::Always => self.open(context, peer, target, was_dormant),
            Dialling::OnDemand(_) => {
                self.dormant.insert(peer, target);
                context.events.extend((!was_dormant).then_some(Event::PeerUp(peer)));
            }
            Dialling::Never => context.events.extend(was_dormant.then_some(Event::PeerDown(peer))),
        }
    }

    /// Creates a link to a peer, which is dialled in the next loop iteration.
    pub(super) fn open(&mut self, context: &Context, peer: DiskId, target: Target, is_presumed_up: bool) {
        let link = Link::new(context, peer, target, is_presumed_up);
        link.counters.is_open.store(true, Ordering::Relaxed);
        self.links.insert(peer, link);
        self.pending.insert(peer);
    }

    /// Closes idle links, and forgets the peers that have left.
    #[cold]
    pub(super) fn sweep(&mut self, context: &mut Context) {
        self.sweep_at = context.now.after(SWEEP_PAUSE);
        let is_over = |link: &&Link| match link.target.dialling {
            Dialling::Always => false,
            Dialling::OnDemand(idle) => link.queued_bytes == 0 && context.now.since(link.used) >= idle,
            Dialling::Never => !link.is_up(),
        };
        for peer in Vec::from_iter(self.links.values().filter(is_over).map(|link| link.peer)) {
            if let Some(mut link) = self.links.remove(&peer) {
                link.fail(context, "it is not needed any more");
                link.counters.is_open.store(false, Ordering::Relaxed);
                self.set_peer(context, peer, link.target);
            }
        }
    }
}
