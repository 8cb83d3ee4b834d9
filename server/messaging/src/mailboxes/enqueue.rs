//! Enqueues messages at the leader of their recipients' shards.

use switchboard_api::{
    DEADLINE_NAMESPACE, shard_of,
    v1::{
        self, ItemStatus,
        enqueue_request::Item,
        enqueue_response::{DeadlineRefusal, Result as EnqueueResult},
        message::Kind,
    },
    validate,
};
use switchboard_engine::{
    CommandStatus,
    internal::{
        Command, Enqueue, EnqueueForDevices, EnqueueFromUser, EnqueueReply, EnqueueWithDeadline,
        FormatFeature, META_GROUP, MessageDeadline, MetaState, Reply,
    },
};
use switchboard_node::{BatchProposal, ProposalFailure};
use switchboard_service::traces::{BatchSpans, TraceStep, TracedItem};
use switchboard_wire::{decode_device, decode_message_kind};
use tonic::Status;

use super::{FrankedMessage, Mailboxes};
use crate::{
    batch_items::{BatchRequest as _, ReplicasByShard, find_shard, status_of},
    convert, errors,
};

/// What the result of an item needs after the item has become a command.
struct EnqueueInFlight {
    /// `Some` if the message gets a franking tag.
    franked: Option<FrankedMessage>,
    /// True if the recipient has muted the sender.
    is_muted: bool,
    has_deadline: bool,
}

/// Why a message has no reply.
#[derive(Clone, Copy)]
enum EnqueueFailure {
    Status(ItemStatus),
    MemoryFull,
    FormatTooOld,
}

impl From<ProposalFailure> for EnqueueFailure {
    fn from(failure: ProposalFailure) -> Self {
        match failure {
            ProposalFailure::MemoryFull => Self::MemoryFull,
            other => Self::Status(other.into()),
        }
    }
}

impl Mailboxes {
    /// Answers `MailboxService.Enqueue`. The first poll proposes the messages, in their order.
    pub(crate) async fn enqueue(
        &self,
        request: v1::EnqueueRequest,
    ) -> Result<v1::EnqueueResponse, Status> {
        let spans = begin_spans(&request);
        let shards = self.replicas.shard_table();
        let mut messages = Vec::with_capacity(request.items.len());
        for item in &request.items {
            messages.push(EnqueueInFlight::new(item, &shards));
        }
        self.held_removals.note_messages(request.items.iter().map(|it| convert::user_of(&it.to)));

        let build = |item| self.build_enqueue(item, &shards);
        let commands = request.items.into_iter().map(build);
        let proposal = BatchProposal::propose_to_working_shards(&self.replicas, commands);
        let replies = proposal.replies().await.into_call_replies()?;

        // A split may have moved users during the commit, so their replicas are found again.
        let shards = self.replicas.shard_table();
        let mut results = Vec::with_capacity(replies.len());
        self.replicas.read_meta(|meta| {
            for (message, reply) in messages.iter().zip(replies) {
                results.push(message.build_result(reply, &shards, meta));
            }
        });
        spans.end(&results, |result| result.status().as_str_name());
        Ok(v1::EnqueueResponse { results, ..Default::default() })
    }

    fn build_enqueue(
        &self,
        item: Item,
        shards: &ReplicasByShard,
    ) -> Result<Command, EnqueueFailure> {
        let refuse = |fault: validate::ValidationError| EnqueueFailure::Status(fault.status());
        validate::enqueue_item(&item).map_err(refuse)?;
        let to = decode_device(item.to);
        let enqueue = Enqueue {
            to_user: to.user,
            to_device: to.device,
            message_id: validate::message_id(&item.message_id).map_err(refuse)?,
            from: decode_device(item.from),
            ttl_ms: validate::ttl_ms(item.ttl_ms),
            kind: decode_message_kind(item.kind),
            body: item.body,
        };
        if item.ack_within_ms > 0 {
            let deadline = MessageDeadline { ack_within_ms: item.ack_within_ms, note: item.note };
            return Ok(Command::EnqueueWithDeadline(EnqueueWithDeadline {
                deadline: Box::new(deadline),
                memory_bytes_max: self.find_limit_for_deadline(&enqueue.to_user, shards)?,
                default_policy: item.is_from_user.then_some(self.default_policy),
                device_list_version: item.device_list_version,
                enqueue,
            }));
        }
        if item.is_from_user {
            let checked =
                EnqueueFromUser::new(self.default_policy, item.device_list_version, enqueue);
            return Ok(Command::EnqueueFromUser(checked));
        }
        if let Some(device_list_version) = item.device_list_version {
            let checked = EnqueueForDevices { device_list_version, enqueue };
            return Ok(Command::EnqueueForDevices(checked));
        }
        Ok(Command::Enqueue(enqueue))
    }

    /// Returns the memory limit for the values of the recipient's shard.
    fn find_limit_for_deadline(
        &self,
        recipient: &[u8],
        shards: &ReplicasByShard,
    ) -> Result<u64, EnqueueFailure> {
        let shard = shard_of(recipient, (shards.len() as u32).max(1));
        let replica = shards.get(shard as usize).and_then(Option::as_ref);
        // The meta group may lag behind the shard here, or the shard behind the meta group.
        let has_format = self.replicas.supports(FormatFeature::Deadlines)
            || replica.is_some_and(|it| it.shard().supports(FormatFeature::Deadlines));
        if !has_format {
            return Err(EnqueueFailure::FormatTooOld);
        }
        if replica.is_some_and(|it| it.shard().is_marked_full(DEADLINE_NAMESPACE)) {
            // The shard refuses the deadline, but still recognises a repeated message.
            return Ok(0);
        }
        // A command without a replica here is refused, unless the replica arrives meanwhile.
        Ok(self.replicas.value_bytes_max(replica.map_or(META_GROUP, |it| it.id())))
    }
}

impl EnqueueInFlight {
    fn new(item: &Item, shards: &ReplicasByShard) -> Self {
        let has_deadline = item.ack_within_ms > 0;
        let incomplete = Self { franked: None, is_muted: false, has_deadline };
        let Some(from) = &item.from else { return incomplete };
        let Some(to) = &item.to else { return incomplete };
        let is_muted = item.kind() != Kind::Receipt
            && find_shard(shards, &to.user).is_some_and(|it| it.is_muted(&to.user, &from.user));
        Self {
            franked: FrankedMessage::new(&from.user, &to.user, &item.body),
            is_muted,
            has_deadline,
        }
    }

    fn build_result(
        &self,
        reply: Result<Reply, EnqueueFailure>,
        shards: &ReplicasByShard,
        meta: &MetaState,
    ) -> EnqueueResult {
        let mut result = match reply.map(Reply::for_caller) {
            Ok(Reply::Enqueued(enqueued))
                if self.has_deadline && enqueued.status == CommandStatus::Invalid =>
            {
                refusal_result(DeadlineRefusal::UnknownDevice)
            }
            Ok(Reply::Value(_)) => refusal_result(DeadlineRefusal::NoMemory),
            Ok(Reply::Enqueued(enqueued)) => enqueue_result(enqueued, meta),
            Ok(Reply::NotAllowed) => {
                count_kept_out("not_allowed");
                v1::EnqueueRequest::status_only_result(ItemStatus::NotAllowed)
            }
            Ok(other) => v1::EnqueueRequest::status_only_result(status_of(&Ok(other))),
            Err(EnqueueFailure::Status(status)) => v1::EnqueueRequest::status_only_result(status),
            Err(EnqueueFailure::MemoryFull) => v1::EnqueueRequest::memory_full_result(),
            Err(EnqueueFailure::FormatTooOld) => refusal_result(DeadlineRefusal::FormatTooOld),
        };
        result.is_muted = self.is_muted;
        // Only a message that is pushed needs its tag now.
        if let Some(franked) = &self.franked
            && !result.sessions.is_empty()
        {
            let Some(shard) = find_shard(shards, &franked.recipient) else {
                // The recipient has left this node. A retry finds the stored message.
                return v1::EnqueueRequest::status_only_result(ItemStatus::Unavailable);
            };
            result.franking_tag = franked.tag(shard, result.enqueued_at_ms);
        }
        result
    }
}

fn begin_spans(request: &v1::EnqueueRequest) -> BatchSpans {
    let traced = request.items.iter().map(|item| {
        let is_receipt = item.kind() == Kind::Receipt;
        TracedItem::in_mailbox(is_receipt, &item.message_id, &item.body)
    });
    BatchSpans::begin(TraceStep::Commit, traced)
}

fn count_kept_out(reason: &'static str) {
    metrics::counter!("switchboard_store_kept_out_total", "reason" => reason).increment(1);
}

/// A refused deadline is not retryable, because the sender's later messages would overtake a retry.
fn refusal_result(refusal: DeadlineRefusal) -> EnqueueResult {
    let result = v1::EnqueueRequest::status_only_result(ItemStatus::Invalid);
    EnqueueResult { deadline_refusal: refusal.into(), ..result }
}

fn enqueue_result(enqueued: EnqueueReply, meta: &MetaState) -> EnqueueResult {
    if enqueued.status == CommandStatus::Ok && enqueued.stored.is_empty() {
        count_kept_out("blocked");
    }
    if enqueued.dropped > 0 {
        metrics::counter!("switchboard_store_dropped_oldest_total")
            .increment(enqueued.dropped.into());
    }
    // A metric counts each full mailbox, because the sender gets an error only if all of the
    // recipient's mailboxes are full.
    let refused = enqueued.stored.iter().filter(|s| s.status == CommandStatus::MailboxFull).count();
    if refused > 0 {
        metrics::counter!("switchboard_store_mailbox_full_total").increment(refused as u64);
    }
    let stored = enqueued.stored.iter().map(|stored| v1::enqueue_response::Stored {
        device: u32::from(stored.device),
        seq: stored.seq,
        prev_seq: stored.prev_seq,
        status: errors::item_status(stored.status).into(),
        is_tab: stored.is_tab,
    });
    let mut sessions = Vec::with_capacity(enqueued.sessions.len());
    for session in enqueued.sessions {
        if !meta.has_ended(session.gateway_id, session.incarnation) {
            sessions.push(convert::session_info(session));
        }
    }
    EnqueueResult {
        status: errors::item_status(enqueued.status).into(),
        stored: stored.collect(),
        sessions,
        enqueued_at_ms: enqueued.enqueued_at_ms,
        expires_at_ms: enqueued.expires_at_ms,
        ..EnqueueResult::default()
    }
}
