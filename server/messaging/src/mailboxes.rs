//! Serves requests to enqueue, fetch and acknowledge messages. The engine stores the messages, in
//! `engine/src/state/messaging/mailboxes`.
//!
//! A message gets a franking tag on its way to the recipient, who can then prove the message in a
//! report. The tag is not stored: a push and a fetch compute the same one.

mod enqueue;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::{
    franking::{FrankedDelivery, KEY_BYTES, commitment_of},
    limits::FETCH_BYTES_MAX,
    v1::{self, ItemStatus},
    validate,
};
use switchboard_engine::{
    CommandStatus, DeviceId,
    internal::{AccessPolicy, Ack, Command, Position, Purge, Reply, Shard, StoredMessage},
};
use switchboard_node::{BatchProposal, Replicas, check_owner, propose};
use switchboard_raft::{Consistency, Group};
use switchboard_service::budget::reserve_reply;
use switchboard_wire::decode_device;
use tonic::Status;

use crate::{
    batch_items::{BatchRequest as _, divide_by_led_shard, divide_by_shard, status_of},
    call_marks::CallMarker,
    convert, errors,
};

/// Enqueues, fetches and removes the messages of devices.
pub struct Mailboxes {
    replicas: Arc<Replicas>,
    held_removals: HeldRemovals,
    /// Who may write to users who have no policy of their own.
    default_policy: AccessPolicy,
}

impl Mailboxes {
    pub(crate) fn new(replicas: &Arc<Replicas>, default_policy: AccessPolicy) -> Arc<Self> {
        let held_removals = HeldRemovals::default();
        Arc::new(Self { replicas: replicas.clone(), held_removals, default_policy })
    }

    /// Answers `MailboxService.Fetch`: reads a page of a mailbox whose shard this node leads.
    pub(crate) async fn fetch(
        &self,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        let device = decode_device(request.device);
        let group = self.replicas.replica_for_user(&device.user)?;
        group
            .barrier(Consistency::Lease)
            .await
            .map_err(|error| errors::from_barrier_error(&error))?;
        // Clients learn a position only after a leader has applied it. After the barrier, this
        // leader has applied what all earlier leaders had applied. So a position beyond its last
        // applied entry is invalid.
        if Position::clamped(request.min_position) > group.shard().last_position() {
            check_owner(&group, &device.user)?;
            return Err(errors::unknown_position(request.min_position));
        }
        let messages_max = validate::page_messages(request.messages_max) as usize;
        let bytes_max = validate::page_bytes(request.bytes_max) as usize;
        let user = device.user.clone();
        // Applied log time stands still in an idle shard, while messages expire.
        let now_ms = group.known_time_ms().unwrap_or(0);
        let read = group.shard().fetch_for_client(
            device,
            request.after_seq,
            messages_max,
            bytes_max,
            now_ms,
        );
        let page = read.await.map_err(|error| errors::unreadable_message(&group, &error))?;
        reserve_reply(|| page.messages.iter().map(|message| message.body.len()).sum()).await;
        check_owner(&group, &user)?;
        let encode = |stored| encode_for_recipient(group.shard(), &user, stored);
        let messages = page.messages.into_iter().map(encode);
        Ok(v1::FetchResponse { messages: messages.collect(), more: page.more, tail: page.tail })
    }

    /// Answers `MailboxService.Stat` from this node's replicas.
    pub(crate) async fn stat(&self, request: v1::StatRequest) -> Result<v1::StatResponse, Status> {
        let mut results = Vec::with_capacity(request.items.len());
        let mut valid_positions = Vec::with_capacity(request.items.len());
        for item in &request.items {
            let mut status = ItemStatus::Unavailable;
            match validate::device("device", item.device.as_ref()) {
                Ok(_) => valid_positions.push(results.len()),
                Err(fault) => status = fault.status(),
            }
            results.push(v1::StatRequest::status_only_result(status));
        }
        let users = Vec::from_iter(request.items.iter().map(|it| convert::user_of(&it.device)));
        let shards = if request.asks_leader {
            divide_by_led_shard(&self.replicas, &users, &valid_positions).await?
        } else {
            divide_by_shard(&self.replicas, &users, &valid_positions)
        };
        // A learner does not have every mailbox yet.
        for shard in shards.iter().filter(|shard| !shard.replica.is_learner()) {
            for position in &shard.positions {
                results[*position] = self.stat_mailbox(&shard.replica, &request.items[*position]);
            }
        }
        // Push tokens may be long. If some do not fit into the response, the client has to ask for
        // them again.
        let mut room = FETCH_BYTES_MAX as usize;
        for result in &mut results {
            match room.checked_sub(result.push_token.len()) {
                Some(left) => room = left,
                None => *result = v1::StatRequest::status_only_result(ItemStatus::Overloaded),
            }
        }
        Ok(v1::StatResponse { results, ..Default::default() })
    }

    fn stat_mailbox(
        &self,
        group: &Group,
        item: &v1::stat_request::Item,
    ) -> v1::stat_response::Result {
        let device = decode_device(item.device.clone());
        if !group.has_data_of(&device.user) {
            return v1::StatRequest::status_only_result(ItemStatus::Unavailable);
        }
        let shard = group.shard();
        let applied = shard.applied().map_or(0, |log_id| log_id.index);
        // Applied log time stands still in an idle shard, while messages expire.
        let stat = shard.stat_at(&device, group.known_time_ms().unwrap_or(0));
        let mut epoch = 0;
        let mut log_index = 0;
        let mut connected = false;
        let mut push_token = String::new();
        let mut expires_at_ms = 0;
        let mut last_seen_ms = 0;
        if item.with_push_token {
            let session = shard.session(&device.user, device.device);
            if let Some(session) = &session {
                epoch = session.epoch;
                log_index = applied;
            }
            // A tab has the primary device's messages, so that device needs no wake-up.
            let sessions = shard.sessions_for(&device);
            connected =
                sessions.iter().any(|it| !self.replicas.has_ended(it.gateway_id, it.incarnation));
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

    /// Answers `MailboxService.Ack`.
    pub(crate) async fn ack(
        &self,
        request: v1::AckRequest,
        waited: Duration,
    ) -> Result<v1::AckResponse, Status> {
        let emptied = request.items.iter().filter(|item| item.empties_mailbox());
        let emptied = emptied.map(|item| decode_device(item.device.clone())).collect();
        let overtaken = self.held_removals.find_overtaken(&self.replicas, emptied, waited).await?;
        let mut marker = CallMarker::new(request.request_id);
        let build = |item| build_ack(item, &overtaken, &mut marker);
        let commands = request.items.into_iter().map(build);
        let wait_max = Duration::from_millis(request.wait_ms_max.into());
        let proposal = BatchProposal::propose_within(&self.replicas, commands, wait_max);
        let replies = proposal.replies().await.into_call_replies()?;
        let mut results = Vec::with_capacity(replies.len());
        for reply in replies {
            results.push(match &reply.map(Reply::for_caller) {
                Ok(Reply::Acked(acked)) => v1::ack_response::Result {
                    status: errors::item_status(acked.status).into(),
                    ack_floor: acked.ack_floor,
                },
                other => v1::AckRequest::status_only_result(status_of(other)),
            });
        }
        Ok(v1::AckResponse { results, ..Default::default() })
    }

    /// Answers `MailboxService.Purge`: empties a mailbox.
    pub(crate) async fn purge(
        &self,
        request: v1::PurgeRequest,
        waited: Duration,
    ) -> Result<v1::PurgeResponse, Status> {
        let v1::PurgeRequest { device, reason, request_id } = request;
        let device = decode_device(device);
        let group = self.replicas.replica_for_user(&device.user)?;
        let overtaken =
            self.held_removals.find_overtaken(&self.replicas, vec![device.clone()], waited).await?;
        let mut marker = CallMarker::new(request_id);
        let purge = Command::Purge(Purge { device, reason: reason.clone().into() });
        let command = if overtaken.is_empty() {
            marker.mark(purge)
        } else {
            let answered = marker.answer(purge, CommandStatus::Fenced);
            answered.map_err(|_| errors::purge_overtaken(waited))?
        };
        self.replicas.check_memory(&group, &command)?;
        let Reply::Purged(purged) = propose(&group, command).await?.for_caller() else {
            return Err(errors::internal("Purge has no reply".to_owned()));
        };
        if purged.status == CommandStatus::Fenced {
            return Err(errors::purge_overtaken(waited));
        }
        errors::check_applied(purged.status)?;
        // Logged for audits, but without the user: user ids are never logged.
        tracing::warn!(reason, messages = purged.messages, bytes = purged.bytes, "mailbox purged");
        Ok(v1::PurgeResponse { messages: purged.messages, bytes: purged.bytes })
    }
}

/// Adds what a mailbox does not store: the franking tag, and whether the sender is muted.
pub(crate) fn encode_for_recipient(
    shard: &Shard,
    user: &Bytes,
    stored: StoredMessage,
) -> v1::Message {
    let franked = FrankedMessage::new(&stored.from.user, user, &stored.body);
    let tag = franked.map(|it| it.tag(shard, stored.enqueued_at_ms));
    let is_muted = shard.is_muted(user, &stored.from.user);
    convert::message(stored, tag.unwrap_or_default(), is_muted)
}

/// `overtaken` are the devices that have got a message while the call was held.
fn build_ack(
    item: v1::ack_request::Item,
    overtaken: &[DeviceId],
    marker: &mut CallMarker,
) -> Result<Command, ItemStatus> {
    validate::ack_item(&item).map_err(|fault| fault.status())?;
    let empties_mailbox = item.empties_mailbox();
    let needs_mark = item.needs_request_id();
    let v1::ack_request::Item { device, epoch, up_to_seq, seqs } = item;
    let device = decode_device(device);
    if empties_mailbox && overtaken.contains(&device) {
        return Err(ItemStatus::Unavailable);
    }
    let command = Command::Ack(Ack { device, epoch, up_to_seq, seqs });
    Ok(if needs_mark { marker.mark(command) } else { command })
}

/// What a tag needs to know of a message.
struct FrankedMessage {
    commitment: [u8; KEY_BYTES],
    sender: Bytes,
    recipient: Bytes,
}

impl FrankedMessage {
    /// `None` if the body has no commitment.
    fn new(sender: &Bytes, recipient: &Bytes, body: &[u8]) -> Option<Self> {
        let commitment = *commitment_of(body)?;
        Some(Self { commitment, sender: sender.clone(), recipient: recipient.clone() })
    }

    fn tag(&self, shard: &Shard, enqueued_at_ms: u64) -> Bytes {
        let Self { commitment, sender, recipient } = self;
        let delivery = FrankedDelivery { commitment, sender, recipient, enqueued_at_ms };
        Bytes::copy_from_slice(&delivery.tag(&shard.franking_secret()))
    }
}

/// Notices the messages that are proposed for a user.
struct RecipientGuard {
    user: Bytes,
    has_message: AtomicBool,
}

/// Keeps a call that empties a mailbox from removing messages that have come while it was held.
#[derive(Default)]
struct HeldRemovals {
    /// The lock is held to add guards, or to compare the messages of one request with them.
    guards: Mutex<Vec<Weak<RecipientGuard>>>,
    /// Usually there is no guard, and messages do not take the lock.
    has_guards: AtomicBool,
}

impl HeldRemovals {
    /// Call this before the messages are proposed.
    fn note_messages<'a>(&self, recipients: impl Iterator<Item = &'a [u8]>) {
        if !self.has_guards.load(Ordering::SeqCst) {
            return;
        }
        let mut guards = self.guards.lock();
        guards.retain(|guard| guard.strong_count() > 0);
        self.has_guards.store(!guards.is_empty(), Ordering::SeqCst);
        let recipients = Vec::from_iter(recipients);
        for guard in guards.iter().filter_map(Weak::upgrade) {
            if recipients.contains(&&guard.user[..]) {
                guard.has_message.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Returns the devices that have got a message within `waited`. The caller has to propose the
    /// removal for the others without waiting for anything.
    async fn find_overtaken(
        &self,
        replicas: &Replicas,
        devices: Vec<DeviceId>,
        waited: Duration,
    ) -> Result<Vec<DeviceId>, Status> {
        if waited.is_zero() || devices.is_empty() {
            return Ok(Vec::new());
        }
        let mut groups = BTreeMap::new();
        let mut checks = Vec::new();
        for device in devices {
            let group = replicas.replica_for_user(&device.user)?;
            let called_at_ms = group.date_now_ms().saturating_sub(waited.as_millis() as u64);
            groups.insert(group.id(), group.clone());
            checks.push((self.add_guard(&device.user), device, group, called_at_ms));
        }
        // A message that was proposed before its guard is applied before this entry.
        for group in groups.values() {
            let passed = propose(group, Command::Tick).await;
            passed.map_err(|_| errors::not_yet("the shard has no leader with a majority"))?;
        }
        let overtaken = checks.into_iter().filter(|(guard, device, group, called_at_ms)| {
            guard.has_message.load(Ordering::SeqCst)
                || group.shard().newest_message_at_ms(device) >= *called_at_ms
        });
        Ok(overtaken.map(|(_, device, ..)| device).collect())
    }

    fn add_guard(&self, user: &Bytes) -> Arc<RecipientGuard> {
        let guard = Arc::new(RecipientGuard { user: user.clone(), has_message: false.into() });
        let mut guards = self.guards.lock();
        guards.retain(|guard| guard.strong_count() > 0);
        guards.push(Arc::downgrade(&guard));
        self.has_guards.store(true, Ordering::SeqCst);
        guard
    }
}
