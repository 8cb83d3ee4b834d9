//! Locates a batch of users on the streams of their nodes.

use std::{fmt, sync::Arc};

use futures::future::join_all;
use switchboard_api::{
    locate::{LocateReply, LocatedUser},
    v1::{ItemStatus, Read},
};
use tokio::time::{Instant, timeout};

use super::{NodeBatch, split_by_node};
use crate::{
    core::ClientCore,
    error::item_status_after,
    nodes::{NodeClient, ShardRoutes},
    queue::{CallSize, LocateParameters},
};

/// The result of [`Client::locate_view`](crate::Client::locate_view). It reads the replies of the nodes
/// in place, and shares them with the other calls of their batches.
#[derive(Clone)]
pub struct LocatedView {
    replies: Vec<Arc<LocateReply>>,
    /// For each user, the index of a reply and the user's position in that reply.
    places: Vec<(usize, usize)>,
}

impl LocatedView {
    /// One result for each user, in the order of the call.
    #[inline]
    pub fn users(&self) -> impl ExactSizeIterator<Item = LocatedUser<'_>> {
        self.places.iter().map(|(reply, position)| self.replies[*reply].user(*position))
    }

    /// An upper bound on the age of the data; 0 for LEASE and LINEARIZABLE.
    #[must_use]
    pub fn staleness_ms(&self) -> u64 {
        self.replies.iter().map(|reply| reply.staleness_ms).max().unwrap_or(0)
    }
}

impl fmt::Debug for LocatedView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.users()).finish()
    }
}

/// What one node has said about some users of a call.
struct ReplyPart {
    reply: Arc<LocateReply>,
    /// Where the first of these users is in `reply`. The others follow it.
    start: usize,
    /// Where these users are in the call.
    positions: Vec<usize>,
}

impl ReplyPart {
    fn failed(status: ItemStatus, positions: Vec<usize>) -> Self {
        let reply = Arc::new(LocateReply::with_status(status, positions.len()));
        Self { reply, start: 0, positions }
    }

    fn unavailable_positions(&self) -> Vec<usize> {
        let mut unavailable = Vec::new();
        for (offset, position) in self.positions.iter().enumerate() {
            if self.reply.user(self.start + offset).status() == ItemStatus::Unavailable {
                unavailable.push(*position);
            }
        }
        unavailable
    }
}

pub(crate) async fn locate_users(core: &ClientCore, users: &[&[u8]], read: Read) -> LocatedView {
    let routes = core.routes();
    let mut calls = Vec::new();
    let batches = split_by_node(&routes, users.to_vec(), 0, |user| user);
    for NodeBatch { node, positions, .. } in batches {
        calls.push(locate_at_replicas(core, &routes, node, users, positions, read));
    }
    let mut view = LocatedView { replies: Vec::new(), places: vec![(0, 0); users.len()] };
    for part in join_all(calls).await.into_iter().flatten() {
        for (offset, position) in part.positions.iter().enumerate() {
            view.places[*position] = (view.replies.len(), part.start + offset);
        }
        view.replies.push(part.reply);
    }
    view
}

/// Any replica may answer a LOCAL read, so the users that `first` leaves unanswered go to each
/// other node in turn. A later part of the result replaces an earlier one.
async fn locate_at_replicas(
    core: &ClientCore,
    routes: &ShardRoutes,
    first: Arc<NodeClient>,
    users: &[&[u8]],
    mut positions: Vec<usize>,
    read: Read,
) -> Vec<ReplyPart> {
    if read != Read::Local || routes.is_single() {
        return vec![locate_at_node(&first, users, positions, read).await];
    }
    let called_at = Instant::now();
    let mut parts = Vec::new();
    for node in [&first].into_iter().chain(routes.others(&first)) {
        let time_left = core.options.deadline.saturating_sub(called_at.elapsed());
        let attempt = locate_at_node(node, users, positions.clone(), read);
        let part = match timeout(time_left.min(core.attempt_timeout()), attempt).await {
            Ok(part) => part,
            Err(_) => {
                node.health.avoid_and_refresh_shard_map();
                ReplyPart::failed(ItemStatus::Unavailable, positions)
            }
        };
        positions = part.unavailable_positions();
        parts.push(part);
        if positions.is_empty() || called_at.elapsed() >= core.options.deadline {
            break;
        }
    }
    parts
}

async fn locate_at_node(
    node: &NodeClient,
    users: &[&[u8]],
    positions: Vec<usize>,
    read: Read,
) -> ReplyPart {
    let name_bytes = positions.iter().map(|position| users[*position].len()).sum();
    let size = CallSize::new(positions.len(), name_bytes);
    let pushed = node.locate.push(LocateParameters { read, has_deadline: false }, size, |batch| {
        for position in &positions {
            batch.push(users[*position]);
        }
    });
    let ticket = match pushed {
        Ok(ticket) => ticket,
        Err(error) => return ReplyPart::failed(item_status_after(&error), positions),
    };
    match ticket.wait().await {
        Ok(reply) => ReplyPart { reply: reply.clone(), start: ticket.positions.start, positions },
        Err(error) => ReplyPart::failed(item_status_after(&error), positions),
    }
}
