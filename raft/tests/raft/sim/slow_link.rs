//! Links with a long delay and a low rate, as between distant data centres.
//!
//! A link has a buffer, like a router. While the buffer is full, further messages wait at the
//! sender, in the queue of their connection. Urgent messages have a separate connection without
//! such a queue, so they wait only for the buffer.

use std::collections::BTreeMap;

use switchboard_raft::{NodeId, PeerRequest};

use crate::sim::network::SimMessage;

/// Bytes of a message without entries, with the headers of all layers.
const MESSAGE_BYTES: u64 = 150;
/// How long the link needs to send a full buffer.
const BUFFER_MS: u64 = 60;

/// The link between one node and the others.
#[derive(Clone, Copy, Debug)]
pub struct SlowLink {
    /// The delay in each direction.
    pub delay_ms: u64,
    pub bytes_per_ms: u64,
}

/// The slow links of a network. Other links have no limit.
#[derive(Default)]
pub struct SlowLinks {
    links: BTreeMap<NodeId, SlowLink>,
    /// Until when each link is busy, by sender and receiver, in microseconds.
    busy_until_us: BTreeMap<(NodeId, NodeId), u64>,
}

impl SlowLinks {
    pub fn insert(&mut self, node: NodeId, link: SlowLink) {
        self.links.insert(node, link);
    }

    /// The delay of a message that is sent now. Snapshots and the messages of clients do not use
    /// the slow links, so their delay is 0.
    pub fn delay_ms(&mut self, now_ms: u64, message: &SimMessage) -> u64 {
        let (from, to, bytes, is_urgent) = match message {
            SimMessage::PeerRequest { from, to, request, .. } => {
                (*from, *to, request_bytes(request), request.may_overtake())
            }
            SimMessage::PeerResponse { from, to, .. } => (*from, *to, MESSAGE_BYTES, true),
            _ => return 0,
        };
        let links = [from, to].into_iter().filter_map(|node| self.links.get(&node));
        let delay_ms: u64 = links.clone().map(|link| link.delay_ms).sum();
        let Some(bytes_per_ms) = links.map(|link| link.bytes_per_ms).min() else { return 0 };
        let now_us = now_ms * 1_000;
        let busy_until_us = self.busy_until_us.entry((from, to)).or_default();
        let wait_us = busy_until_us.saturating_sub(now_us);
        let transfer_us = bytes * 1_000 / bytes_per_ms;
        *busy_until_us = now_us + wait_us + transfer_us;
        let wait_us = if is_urgent { wait_us.min(BUFFER_MS * 1_000) } else { wait_us };
        delay_ms + (wait_us + transfer_us).div_ceil(1_000)
    }
}

fn request_bytes(request: &PeerRequest) -> u64 {
    let entries = match request {
        PeerRequest::Append(append) if !append.entries.is_empty() => request.clone().encode().len(),
        _ => 0,
    };
    MESSAGE_BYTES + entries as u64
}
