//! Reading mailboxes: pages of messages, and how full a mailbox is.

use switchboard_api::{
    limits::FETCH_BYTES_MAX,
    v1::{self, ItemStatus},
    validate,
};
use switchboard_engine::Position;
use switchboard_raft::Consistency;
use tonic::Status;

use super::franking::FrankedMessage;
use crate::{
    convert, errors,
    forwarding::batches::BatchRequest as _,
    store_node::{StoreNode, check_owner},
};

impl StoreNode {
    /// Reads a page of a mailbox whose shard this node leads.
    pub(crate) async fn fetch(
        &self,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        let device = convert::device_id(request.device);
        let group = self.replica_for_user(&device.user)?;
        group
            .barrier(Consistency::Lease)
            .await
            .map_err(|error| errors::from_barrier_error(&error))?;
        // Clients learn a position only after a leader has applied it. After the barrier, this
        // leader has applied what all earlier leaders had applied. So a position beyond its last
        // applied entry is invalid.
        let min_position = Position::clamped(request.min_position);
        let applied = group.shard().applied().map_or(0, |log_id| log_id.index);
        if min_position.index() > applied {
            check_owner(&group, &device.user)?;
            return Err(errors::unknown_position(request.min_position));
        }
        let messages_max = validate::page_messages(request.messages_max) as usize;
        let bytes_max = validate::page_bytes(request.bytes_max) as usize;
        let (shard, user) = (group.shard().clone(), device.user.clone());
        // Old bodies are read from the disk, which blocks.
        let read = tokio::task::spawn_blocking(move || {
            shard.fetch(&device, request.after_seq, messages_max, bytes_max)
        });
        let page = match read.await {
            Ok(Ok(page)) => page,
            Ok(Err(error)) => return Err(errors::unreadable_message(&error)),
            Err(error) => return Err(errors::internal(format!("the fetch task ended: {error}"))),
        };
        check_owner(&group, &user)?;
        let messages = page.messages.into_iter().map(|stored| {
            let franked = FrankedMessage::new(&stored.from.user, &user, &stored.body);
            let tag = franked.map(|it| it.tag(group.shard(), stored.enqueued_at_ms));
            convert::message(stored, tag.unwrap_or_default())
        });
        Ok(v1::FetchResponse { messages: messages.collect(), more: page.more, tail: page.tail })
    }

    /// Returns mailbox statistics from this node's replicas.
    pub(crate) fn stat(&self, request: v1::StatRequest) -> v1::StatResponse {
        // Push tokens may be long. If some do not fit into the response, the client has to ask for
        // them again.
        let mut room = FETCH_BYTES_MAX as usize;
        let stat = |item| {
            let result = self.stat_mailbox(item);
            match room.checked_sub(result.push_token.len()) {
                Some(left) => room = left,
                None => return v1::StatRequest::status_only_result(ItemStatus::Overloaded),
            }
            result
        };
        v1::StatResponse { results: request.items.into_iter().map(stat).collect() }
    }

    fn stat_mailbox(&self, item: v1::stat_request::Item) -> v1::stat_response::Result {
        if let Err(fault) = validate::device("device", item.device.as_ref()) {
            return v1::StatRequest::status_only_result(fault.status());
        }
        let device = convert::device_id(item.device);
        // A learner does not have every mailbox yet.
        let group = self.raft_node.shard_for(&device.user).filter(|group| !group.is_learner());
        let Some(group) = group else {
            return v1::StatRequest::status_only_result(ItemStatus::Unavailable);
        };
        let shard = group.shard();
        let applied = shard.applied().map_or(0, |log_id| log_id.index);
        let stat = shard.stat(&device);
        let (mut epoch, mut log_index) = (0, 0);
        let (mut connected, mut push_token) = (false, String::new());
        let (mut expires_at_ms, mut last_seen_ms) = (0, 0);
        if item.with_push_token {
            let session = shard.session(&device.user, device.device);
            (epoch, log_index) = session.as_ref().map_or((0, 0), |it| (it.epoch, applied));
            connected = session.is_some_and(|s| !self.has_ended(s.gateway_id, s.incarnation));
            // The conversion loses nothing, because claims refuse tokens that are not UTF-8.
            let token = shard.push_token(&device).unwrap_or_default();
            push_token = String::from_utf8_lossy(&token).into_owned();
            expires_at_ms = shard.content_expires_at_ms(&device);
            last_seen_ms = shard.last_seen_ms(&device);
        }
        if !group.owns(&device.user) {
            return v1::StatRequest::status_only_result(ItemStatus::Unavailable);
        }
        v1::stat_response::Result {
            status: ItemStatus::Ok.into(),
            messages: stat.messages,
            bytes: stat.bytes,
            oldest_at_ms: stat.oldest_at_ms,
            ack_floor: stat.ack_floor,
            tail: stat.tail,
            connected,
            push_token,
            expires_at_ms,
            last_seen_ms,
            epoch,
            log_index,
        }
    }
}
