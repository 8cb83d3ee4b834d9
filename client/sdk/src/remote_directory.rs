//! The directory of a cluster: [`Client::directory`].
//!
//! | module | job |
//! |---|---|
//! | `connector` | makes single calls, and repeats them |
//! | `conversations` | keeps the messages of one device to one user in order |
//! | `deadlines` | takes and acknowledges the notices of missed deadlines |
//! | `gateway` | the lease and the events of a gateway; its claims and releases |
//! | `look_ups` | finds the sessions of a user |
//! | `presence` | the stream and the look-ups that all watches share |

mod connector;
mod conversations;
mod deadlines;
mod gateway;
mod look_ups;
mod presence;

use std::{
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use switchboard_api::reasons;
use switchboard_api::v1::{
    self, DeviceRef, FetchRequest, ItemStatus, LocateRequest, PurgeRequest, Read, StatRequest,
    ack_request, change_access_request, enqueue_request,
    methods::{MailboxService, SessionService},
    stat_request, unregister_request,
};
use switchboard_engine::{
    DeviceId, Directory, DirectoryError, ExpiryReceipt,
    directory::{DeviceSession, DeviceStatus, MissedDeadline, SenderRule},
    internal::{
        AccessPolicy, Ack, Enqueue, MessageDeadline, Page, TakeRequest,
        directory_backend::{
            AckTiming, ConnectionTable, DirectoryBackend, DirectoryFuture, EnqueueResult,
            FetchedPage, FetchedPages, GatewayBackend, LocalGateways, PURGE_REASON, PageRequest,
            PresenceBackend, device_status, open_directory,
        },
    },
};
use switchboard_transport::new_request_id;
use switchboard_wire::{decode_device, decode_message, encode_device};
use tokio_util::task::AbortOnDropHandle;

use self::{
    connector::{StoreConnector, take_only_result, unexpected_status},
    conversations::ConversationQueues,
    gateway::RemoteGateway,
    presence::RemotePresence,
};
use crate::{
    client::Client,
    error::{Error, check_answered},
    retries::RetryPolicy::{IfNotExecuted, WhenSlow},
};

/// How long the store may keep an acknowledgement that need not be committed at once.
const ACK_WAIT_MAX: Duration = Duration::from_millis(5);

impl Client {
    /// The session directory and the offline queue, with the calls that an embedded and a replicated
    /// store have too.
    ///
    /// With certificates, a gateway and its connections need the roles `gateway` and `chat`. Sends
    /// without a connection, look-ups and watches need `chat`.
    #[must_use]
    pub fn directory(&self) -> Directory {
        let mut shared = self.core().directory.lock();
        let backend = shared.as_ref().and_then(Weak::upgrade);
        let backend = backend.unwrap_or_else(|| Arc::new(RemoteDirectory::start(self)));
        *shared = Some(Arc::downgrade(&backend));
        open_directory(backend)
    }
}

impl From<Client> for Directory {
    fn from(client: Client) -> Self {
        client.directory()
    }
}

struct RemoteDirectory {
    store: Arc<StoreConnector>,
    conversations: Arc<ConversationQueues>,
    gateways: LocalGateways,
    presence: RemotePresence,
}

impl RemoteDirectory {
    fn start(client: &Client) -> Self {
        let store = StoreConnector::start(client);
        Self {
            conversations: ConversationQueues::new(store.clone()),
            presence: RemotePresence::start(&store),
            store,
            gateways: LocalGateways::default(),
        }
    }

    fn change_access(&self, change: change_access_request::Item) -> DirectoryFuture<'_, ()> {
        Box::pin(async move {
            let request_id = new_request_id();
            let attempt = || async {
                let items = vec![change.clone()];
                let request = v1::ChangeAccessRequest { items, request_id: request_id.clone() };
                let results = self.store.client.change_access(request).await?;
                check_answered(take_only_result(results)?.status())
            };
            match self.store.repeat(attempt).await? {
                ItemStatus::Ok => Ok(()),
                ItemStatus::TooLarge => {
                    Err(DirectoryError::TooManyRules { user: change.user.into() })
                }
                status => Err(unexpected_status(status)),
            }
        })
    }
}

impl DirectoryBackend for RemoteDirectory {
    fn now_ms(&self) -> u64 {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }

    fn gateways(&self) -> &LocalGateways {
        &self.gateways
    }

    fn register(
        self: Arc<Self>,
        table: Arc<ConnectionTable>,
    ) -> DirectoryFuture<'static, Box<dyn GatewayBackend>> {
        Box::pin(async move {
            let gateway = RemoteGateway::register(self.store.clone(), table).await?;
            Ok(Box::new(gateway) as Box<dyn GatewayBackend>)
        })
    }

    fn enqueue(
        &self,
        message: Enqueue,
        is_from_user: bool,
        deadline: Option<Box<MessageDeadline>>,
    ) -> DirectoryFuture<'_, EnqueueResult> {
        let Enqueue { to_user, to_device, message_id, from, ttl_ms, body, .. } = message;
        let conversation = (from.clone(), to_user.clone());
        let mut item = enqueue_request::Item {
            to: Some(encode_device(DeviceId::new(to_user, to_device))),
            message_id: Bytes::copy_from_slice(&message_id),
            from: Some(encode_device(from)),
            ttl_ms,
            body,
            is_from_user,
            ..enqueue_request::Item::default()
        };
        let has_deadline = deadline.is_some();
        if let Some(deadline) = deadline {
            item.set_kind(v1::message::Kind::ContentWithDeadline);
            item.ack_within_ms = deadline.ack_within_ms;
            item.note = deadline.note;
        }
        Box::pin(async move {
            let result = self.conversations.send(conversation, item).await?;
            if has_deadline {
                deadlines::check_result(&result)?;
            }
            convert_enqueue_result(&result)
        })
    }

    fn fetch(
        self: Arc<Self>,
        request: PageRequest,
        pages: Arc<FetchedPages>,
    ) -> DirectoryFuture<'static, FetchedPage> {
        let PageRequest { device, after_seq, position, limits } = request;
        let store = self.store.clone();
        let calls = store.calls_for(&device.user);
        let request = FetchRequest {
            device: Some(encode_device(device)),
            after_seq,
            messages_max: limits.messages_max as u32,
            bytes_max: limits.bytes_max as u32,
            min_position: position,
        };
        // In a task, because a fetch that is not polled would keep its place among those in flight.
        let fetch = AbortOnDropHandle::new(self.store.spawn(async move {
            let page = store.repeat(|| calls.fetch(&store.client, request.clone())).await?;
            let messages = page.messages.into_iter().map(decode_message).collect();
            Ok(pages.hold(Page { messages, more: page.more, tail: page.tail }))
        }));
        Box::pin(async move { fetch.await.map_err(|_| DirectoryError::Closed)? })
    }

    fn ack(&self, ack: Ack, timing: AckTiming) -> DirectoryFuture<'_, bool> {
        let Ack { device, epoch, up_to_seq, seqs } = ack;
        Box::pin(async move {
            let attempt = || async {
                let queues = self.store.client.core().queues_for(&device.user);
                let device = Some(encode_device(device.clone()));
                let ack = ack_request::Item { device, epoch, up_to_seq, seqs: seqs.clone() };
                let ticket = match timing {
                    AckTiming::AtOnce => queues.acks.push_item(Duration::ZERO, ack)?,
                    AckTiming::WithNextWrite => queues.waiting_acks.push_item(ACK_WAIT_MAX, ack)?,
                };
                check_answered(ticket.wait_for_result().await?.status())
            };
            match self.store.repeat_queued(attempt).await? {
                ItemStatus::Ok => Ok(true),
                ItemStatus::Fenced => Ok(false),
                status => Err(unexpected_status(status)),
            }
        })
    }

    fn take_expired(&self, request: TakeRequest) -> DirectoryFuture<'_, Vec<MissedDeadline>> {
        Box::pin(deadlines::take_notices(&self.store, request))
    }

    fn ack_expired(&self, receipts: Vec<ExpiryReceipt>) -> DirectoryFuture<'_, ()> {
        Box::pin(deadlines::ack_notices(&self.store, receipts))
    }

    fn locate(&self, user: Bytes) -> DirectoryFuture<'_, Vec<DeviceSession>> {
        Box::pin(self.store.locate(user))
    }

    fn presence(&self) -> &dyn PresenceBackend {
        &self.presence
    }

    fn revoke(&self, devices: DeviceId) -> DirectoryFuture<'_, u64> {
        let devices = encode_device(devices);
        Box::pin(async move {
            let request_id = new_request_id();
            let attempt = || async {
                let items = vec![devices.clone()];
                let results = self.store.client.revoke_with_id(items, request_id.clone()).await?;
                let result = take_only_result(results)?;
                Ok((check_answered(result.status())?, result.revoked_at_ms))
            };
            match self.store.repeat(attempt).await? {
                (ItemStatus::Ok, revoked_at_ms) => Ok(revoked_at_ms),
                (status, _) => Err(unexpected_status(status)),
            }
        })
    }

    fn devices(self: Arc<Self>, user: Bytes) -> DirectoryFuture<'static, Vec<DeviceStatus>> {
        Box::pin(async move { self.store.repeat(|| list_devices(&self.store.client, &user)).await })
    }

    fn purge(&self, device: DeviceId) -> DirectoryFuture<'_, u64> {
        Box::pin(purge_mailbox(&self.store, device))
    }

    fn unregister(&self, device: DeviceId) -> DirectoryFuture<'_, ()> {
        Box::pin(unregister_device(&self.store, device))
    }

    fn erase(&self, user: Bytes) -> DirectoryFuture<'_, ()> {
        Box::pin(async move {
            let request_id = new_request_id();
            let attempt = || async {
                let users = vec![user.clone()];
                let results = self.store.client.erase_with_id(users, request_id.clone()).await?;
                check_answered(take_only_result(results)?.status())
            };
            match self.store.repeat(attempt).await? {
                ItemStatus::Ok => Ok(()),
                status => Err(unexpected_status(status)),
            }
        })
    }

    fn set_policy(&self, user: Bytes, policy: AccessPolicy) -> DirectoryFuture<'_, ()> {
        let policy = Some(switchboard_wire::encode_policy(policy).into());
        self.change_access(change_access_request::Item { user, policy, ..Default::default() })
    }

    fn set_sender_rule(
        &self,
        user: Bytes,
        sender: Bytes,
        rule: SenderRule,
    ) -> DirectoryFuture<'_, ()> {
        let entries = vec![v1::AccessEntry {
            user: sender,
            allowed: Some(rule == SenderRule::Allowed),
            blocked: Some(rule == SenderRule::Blocked),
            forbidden: Some(rule == SenderRule::Forbidden),
            muted: None,
        }];
        self.change_access(change_access_request::Item { user, entries, ..Default::default() })
    }
}

fn convert_enqueue_result(
    result: &v1::enqueue_response::Result,
) -> Result<EnqueueResult, DirectoryError> {
    let mut full_mailboxes = Vec::new();
    for stored in &result.stored {
        if stored.status() == ItemStatus::MailboxFull
            && let Ok(device) = u16::try_from(stored.device)
        {
            full_mailboxes.push(device);
        }
    }
    let expires_at_ms = result.expires_at_ms;
    match result.status() {
        ItemStatus::Ok => Ok(EnqueueResult::Stored { full_mailboxes, expires_at_ms }),
        ItemStatus::Duplicate => Ok(EnqueueResult::Repeat),
        ItemStatus::MailboxFull => Ok(EnqueueResult::MailboxFull),
        ItemStatus::NotAllowed => Ok(EnqueueResult::NotAllowed),
        ItemStatus::Invalid => Ok(EnqueueResult::UnknownDevice),
        status => Err(unexpected_status(status)),
    }
}

/// Makes one attempt: finds the numbers of the devices, and then asks for their mailboxes.
async fn list_devices(client: &Client, user: &Bytes) -> Result<Vec<DeviceStatus>, Error> {
    let mut request = StatRequest { items: Vec::new(), asks_leader: true };
    let mut devices = Vec::new();
    for number in find_device_numbers(client, user).await? {
        let device = Some(DeviceRef { user: user.clone(), device: number });
        devices.push(decode_device(device.clone()));
        request.items.push(stat_request::Item { device, with_push_token: true });
    }
    let response =
        client.core().call_shard_leader(MailboxService::Stat, WhenSlow, request, user_of_stat);
    let mut statuses = Vec::new();
    for (device, stat) in devices.into_iter().zip(response.await?.results) {
        check_answered(stat.status())?;
        statuses.push(device_status(device, stat.connected, stat.last_seen_ms, stat.messages));
    }
    Ok(statuses)
}

fn user_of_stat(request: &StatRequest) -> &[u8] {
    let device = request.items.first().and_then(|item| item.device.as_ref());
    device.map_or(&[], |device| &device.user)
}

async fn find_device_numbers(client: &Client, user: &Bytes) -> Result<Vec<u32>, Error> {
    let request =
        LocateRequest { users: vec![user.clone()], read: Read::Lease.into(), packed: false };
    let response =
        client
            .core()
            .call_shard_leader(SessionService::Locate, WhenSlow, request, |it| &it.users[0]);
    let located = take_only_result(response.await?.results)?;
    check_answered(located.status())?;
    Ok(located.devices)
}

async fn purge_mailbox(store: &StoreConnector, device: DeviceId) -> Result<u64, DirectoryError> {
    let request = PurgeRequest {
        device: Some(encode_device(device)),
        reason: PURGE_REASON.to_owned(),
        request_id: new_request_id(),
    };
    let attempt = || {
        let core = store.client.core();
        core.call_shard_leader(MailboxService::Purge, IfNotExecuted, request.clone(), user_of_purge)
    };
    match store.repeat(attempt).await {
        // Another call would succeed, but only the caller knows if the new messages may go too.
        Err(DirectoryError::Rejected { reason, message }) if reason == reasons::OVERTAKEN => {
            Err(DirectoryError::Unavailable { message })
        }
        result => Ok(result?.messages),
    }
}

fn user_of_purge(request: &PurgeRequest) -> &[u8] {
    request.device.as_ref().map_or(&[], |device| &device.user)
}

async fn unregister_device(store: &StoreConnector, device: DeviceId) -> Result<(), DirectoryError> {
    let item = unregister_request::Item { device: Some(encode_device(device)) };
    let request_id = new_request_id();
    let attempt = || async {
        let results =
            store.client.unregister_with_id(vec![item.clone()], request_id.clone()).await?;
        check_answered(take_only_result(results)?.status())
    };
    match store.repeat(attempt).await? {
        ItemStatus::Ok => Ok(()),
        ItemStatus::Fenced => {
            let message = "the device may have logged in again meanwhile".to_owned();
            Err(DirectoryError::Unavailable { message })
        }
        status => Err(unexpected_status(status)),
    }
}
