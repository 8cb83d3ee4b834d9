//! Enqueues messages at the leader of their recipients' shards.

use switchboard_api::{
    v1::{self, ItemStatus, enqueue_response::Result as EnqueueResult},
    validate,
};
use switchboard_engine::{
    Command, CommandStatus, Enqueue, EnqueueForDevices, EnqueueFromUser, EnqueueReply,
    FormatFeature, Reply, Session,
};
use switchboard_node::{BatchProposal, Replicas};
use switchboard_raft::shard_of;
use switchboard_service::traces::{BatchSpans, TraceStep, TracedItem};
use switchboard_wire::{decode_device, decode_message_kind};
use tonic::Status;

use super::{FrankedMessage, Mailboxes};
use crate::{
    batch_request::BatchRequest as _,
    convert, errors,
    proposals::{ItemReply, status_of},
};

/// The parts of a request that its response needs after the items have become commands.
struct PendingResponse {
    spans: BatchSpans,
    /// The messages that get a tag, with their positions in the request.
    franked: Vec<(usize, FrankedMessage)>,
    /// The positions of the messages whose recipients have muted their senders.
    muted: Vec<usize>,
}

impl PendingResponse {
    fn new(request: &v1::EnqueueRequest, replicas: &Replicas) -> Self {
        let franked = request.items.iter().enumerate().filter_map(|(position, item)| {
            let (from, to) = (item.from.as_ref()?, item.to.as_ref()?);
            Some((position, FrankedMessage::new(&from.user, &to.user, &item.body)?))
        });
        let muted = find_muted(request, replicas);
        Self { spans: begin_spans(request), franked: franked.collect(), muted }
    }
}

fn find_muted(request: &v1::EnqueueRequest, replicas: &Replicas) -> Vec<usize> {
    let shards = replicas.shard_table();
    let count = u32::try_from(shards.len()).ok().filter(|count| *count > 0);
    let muted = request.items.iter().enumerate().filter_map(|(position, item)| {
        let from = item.from.as_ref().filter(|_| item.kind() == v1::message::Kind::Content)?;
        let user = &item.to.as_ref()?.user;
        let group = shards.get(shard_of(user, count?) as usize)?.as_ref()?;
        group.shard().is_muted(user, &from.user).then_some(position)
    });
    muted.collect()
}

impl Mailboxes {
    /// Enqueues messages for users whose shards this node leads.
    pub(crate) async fn enqueue_locally(
        &self,
        request: v1::EnqueueRequest,
    ) -> Result<v1::EnqueueResponse, Status> {
        let pending = PendingResponse::new(&request, &self.replicas);
        let replies = self.propose_enqueues(request).replies().await.into_call_replies()?;
        Ok(self.enqueue_response(replies, pending))
    }

    /// Proposes messages to their shards, in order, without waiting.
    fn propose_enqueues(&self, request: v1::EnqueueRequest) -> BatchProposal {
        self.held_removals.note_messages(request.items.iter().map(|it| convert::user_of(&it.to)));
        let format = self.replicas.active_format();
        // Before `FORMAT_DEVICE_KEYS`, no user has a device list, so there is nothing to check.
        let can_check_devices = FormatFeature::DeviceKeys.is_in(format);
        let commands = request.items.into_iter().map(|item| {
            validate::enqueue_item(&item).map_err(|fault| fault.status())?;
            let v1::enqueue_request::Item { to, message_id, from, ttl_ms, kind, body, .. } = item;
            let message_id = validate::message_id(&message_id).map_err(|fault| fault.status())?;
            let to = decode_device(to);
            let enqueue = Enqueue {
                to_user: to.user,
                to_device: to.device,
                message_id,
                from: decode_device(from),
                ttl_ms: validate::ttl_ms(ttl_ms),
                kind: decode_message_kind(kind),
                body,
            };
            Ok(match item.device_list_version.filter(|_| can_check_devices) {
                version if item.is_from_user && FormatFeature::Access.is_in(format) => {
                    let checked = EnqueueFromUser::new(self.default_policy, version, enqueue);
                    Command::EnqueueFromUser(checked)
                }
                None => Command::Enqueue(enqueue),
                Some(device_list_version) => {
                    Command::EnqueueForDevices(EnqueueForDevices { device_list_version, enqueue })
                }
            })
        });
        BatchProposal::propose_to_working_shards(&self.replicas, commands)
    }

    fn enqueue_response(
        &self,
        replies: Vec<ItemReply>,
        pending: PendingResponse,
    ) -> v1::EnqueueResponse {
        let mut results: Vec<EnqueueResult> = self.replicas.read_meta(|meta| {
            let is_live = |s: &Session| !meta.has_ended(s.gateway_id, s.incarnation);
            let result = |reply| match reply {
                Ok(Reply::Enqueued(enqueued)) => enqueue_result(enqueued, is_live),
                Ok(Reply::NotAllowed) => {
                    count_kept_out("not_allowed");
                    v1::EnqueueRequest::status_only_result(ItemStatus::NotAllowed)
                }
                other => v1::EnqueueRequest::status_only_result(status_of(&other)),
            };
            replies.into_iter().map(result).collect()
        });
        for position in pending.muted {
            if let Some(result) = results.get_mut(position) {
                result.is_muted = true;
            }
        }
        for (position, message) in pending.franked {
            // Only a message that is pushed needs its tag now.
            let Some(result) = results.get_mut(position).filter(|it| !it.sessions.is_empty())
            else {
                continue;
            };
            match self.replicas.shard_for(&message.recipient) {
                Some(group) => {
                    result.franking_tag = message.tag(group.shard(), result.enqueued_at_ms)
                }
                // The recipient has left this node. A retry finds the stored message.
                None => *result = v1::EnqueueRequest::status_only_result(ItemStatus::Unavailable),
            }
        }
        pending.spans.end(&results, |result| result.status().as_str_name());
        v1::EnqueueResponse { results }
    }
}

fn begin_spans(request: &v1::EnqueueRequest) -> BatchSpans {
    let traced = request.items.iter().map(|item| {
        let is_receipt = item.kind() == v1::message::Kind::Receipt;
        TracedItem::in_mailbox(is_receipt, &item.message_id, &item.body)
    });
    BatchSpans::begin(TraceStep::Commit, traced)
}

fn count_kept_out(reason: &'static str) {
    metrics::counter!("switchboard_store_kept_out_total", "reason" => reason).increment(1);
}

fn enqueue_result(enqueued: EnqueueReply, is_live: impl Fn(&Session) -> bool) -> EnqueueResult {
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
    });
    EnqueueResult {
        status: errors::item_status(enqueued.status).into(),
        stored: stored.collect(),
        sessions: enqueued
            .sessions
            .into_iter()
            .filter(is_live)
            .map(convert::session_info)
            .collect(),
        enqueued_at_ms: enqueued.enqueued_at_ms,
        expires_at_ms: enqueued.expires_at_ms,
        franking_tag: bytes::Bytes::new(),
        is_muted: false,
    }
}
