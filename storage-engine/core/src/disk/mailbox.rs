//! Messages between the gateways and groups of one core. They are delivered within the turn.

use std::collections::VecDeque;

use cairn_format::peer::{GatewayReply, GatewayRequest};

use super::base::MapRead;

#[derive(Default)]
pub(crate) struct Mailbox {
    requests: VecDeque<GatewayRequest>,
    replies: VecDeque<GatewayReply>,
    /// Reads of clones, for which the maps of several groups are needed.
    map_reads: VecDeque<MapRead>,
}

impl Mailbox {
    pub(crate) fn post_request(&mut self, request: GatewayRequest) {
        self.requests.push_back(request);
    }

    pub(super) fn post_reply(&mut self, reply: GatewayReply) {
        self.replies.push_back(reply);
    }

    pub(crate) fn post_map_read(&mut self, read: MapRead) {
        self.map_reads.push_back(read);
    }

    pub(crate) fn next_request(&mut self) -> Option<GatewayRequest> {
        self.requests.pop_front()
    }

    pub(crate) fn next_reply(&mut self) -> Option<GatewayReply> {
        self.replies.pop_front()
    }

    pub(crate) fn next_map_read(&mut self) -> Option<MapRead> {
        self.map_reads.pop_front()
    }
}
