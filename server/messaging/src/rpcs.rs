//! The rpcs of the messenger. [`rpc_table`] explains the fields of a row. A gateway in this process
//! makes its frequent calls without gRPC: see [`offer_calls`].

use std::{any::Any, sync::Arc, time::Duration};

use futures::TryStreamExt as _;
use switchboard_api::{
    limits::WATCH_USERS_MAX,
    rpc::{AnyMessage, LocalResponse, WireMessage},
    v1::{self, register_request::Kind},
    validate::{self, ValidationError},
};
use switchboard_node::{
    Destination::{self, MetaLeader, ShardLeader, UserLeader},
    HoldRule, Reach, RequestTarget, StreamSender, check_batch, check_operator_if, check_peer,
    measure_call, rpc_table, spawn_stream, valid,
};
use switchboard_service::{
    CertificateRole,
    grpc::{Caller, Patience, Rpc},
};
use switchboard_transport::{InProcessNetwork, IncomingMessages};
use tonic::Status;

use crate::{
    batch_items::{BatchRequest, impl_batch_request},
    convert::user_of,
    errors,
    limits::STREAM_RESPONSES_MAX,
    messaging::Messaging,
    reports,
};

/// The estimated memory of a user of `SessionService.Watch`, which also keeps the user's sessions.
const SESSION_WATCH_USER_BYTES: u64 = 512;
/// Maximum number of responses that wait for a client of `PresenceService.Watch`.
const PRESENCE_RESPONSES_MAX: usize = 2;

rpc_table! {
    |store: Messaging, caller, request, waited|

    // Which gateway each device is connected to.
    SessionService::Claim for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        forward: Claim,
        split: ClaimRequest.items[v1::claim_request::Item] => claim_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::REPEAT,
        answer: store.sessions.claim(request, waited).await,
    }
    ClaimService::Cancel for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_initialized(),
        forward: CancelClaim,
        split: CancelClaimRequest.items[v1::cancel_claim_request::Item] => cancel_claim_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::REPEAT,
        answer: store.sessions.cancel_claims(request).await,
    }
    SessionService::Release for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Release without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        check: valid(validate::request_id(&request.request_id)),
        forward: Release,
        split: ReleaseRequest.items[v1::release_request::Item] => release_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::repeat_if(request.items.iter().all(|item| item.epoch != 0)),
        answer: store.sessions.release(request, waited).await,
    }
    SessionService::Unregister for [Operator] {
        check: check_batch(&request, request.items.len()),
        check: valid(validate::request_id(&request.request_id)),
        forward: Unregister,
        split: UnregisterRequest.items[v1::unregister_request::Item] => unregister_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::ONCE,
        answer: store.sessions.unregister(request, waited).await,
    }
    SessionService::ForgetPushToken for [Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        check: valid(validate::request_id(&request.request_id)),
        forward: ForgetPushToken,
        split: ForgetPushTokenRequest.items[v1::forget_push_token_request::Item]
            => forget_push_token_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::ONCE,
        answer: store.sessions.forget_push_token(request).await,
    }
    SessionService::Locate as Undecoded for [Gateway, Chat, Operator] {
        serve: store.locator.locate(&caller, &request).await,
        forward: Locate,
        from_cell: Ok(store.locator.locate_forwarded(request, Reach::ThisCell).await),
        answer: Ok(store.locator.locate_forwarded(request, Reach::ThisNode).await),
    }
    SessionService::LocateStream as Undecoded for [Gateway, Chat, Operator] {
        serve: Ok(spawn_stream(&store.shutdown, STREAM_RESPONSES_MAX, |responses| {
            store.locator.clone().locate_stream(caller, request, responses)
        })),
    }
    SessionService::Watch for [Chat, Operator] {
        check: check_session_watch(&request),
        check: store.replicas.check_initialized(),
        serve: {
            let bytes = request.users.len() as u64 * SESSION_WATCH_USER_BYTES;
            let permit = store.watches.limits.admit_watch(Some(&caller), bytes)?;
            Ok(spawn_stream(&store.shutdown, STREAM_RESPONSES_MAX, |responses| {
                store.session_events.clone().serve_session_watch(request, responses, permit)
            }))
        },
    }
    PresenceService::Watch for [Chat, Operator] {
        check: store.replicas.check_initialized(),
        check: store.session_events.check_meta_is_current(),
        serve: {
            let permit = store.watches.limits.admit_watch(Some(&caller), 0)?;
            Ok(spawn_stream(&store.shutdown, PRESENCE_RESPONSES_MAX, |responses| {
                store.session_events.clone().serve_presence(request, responses, permit)
            }))
        },
    }

    // Enqueuing, fetching and acknowledging messages.
    MailboxService::Enqueue for [Chat, Operator] {
        check: valid(validate::enqueue_request(&request)),
        serve: {
            let enqueue = |request| store.answer_by_leaders(request, caller.patience);
            store.chats.announce(request, enqueue).await
        },
        forward: Enqueue,
        split: EnqueueRequest.items[v1::enqueue_request::Item] => enqueue_response,
        by: |item| user_of(&item.to),
        hold: HoldRule::REPEAT.in_order(),
        answer: store.mailboxes.enqueue(request).await,
    }
    MailboxService::EnqueueStream for [Chat, Operator] {
        serve: Ok(spawn_stream(&store.shutdown, STREAM_RESPONSES_MAX, |responses| {
            store.clone().enqueue_stream(request, responses, caller)
        })),
    }
    MailboxService::Fetch for [Gateway, Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        forward: Fetch,
        to: UserLeader(user_of(&request.device)),
        hold: HoldRule::REPEAT,
        answer: store.mailboxes.fetch(request).await,
    }
    MailboxService::Ack for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Ack without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        check: valid(validate::request_id(&request.request_id)),
        forward: Ack,
        split: AckRequest.items[v1::ack_request::Item] => ack_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::repeat_if(!request.items.iter().any(|item| item.empties_mailbox())),
        answer: store.mailboxes.ack(request, waited).await,
    }
    MailboxService::Stat for [Gateway, Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        serve: if request.asks_leader {
            store.answer_by_leaders(request, caller.patience).await
        } else {
            store.answer_once(request, Reach::AnyReplica, Duration::ZERO).await
        },
        forward: Stat,
        split: StatRequest.items[v1::stat_request::Item] => stat_response,
        by: |item| user_of(&item.device),
        hold: HoldRule::REPEAT,
        answer: store.mailboxes.stat(request).await,
    }
    MailboxService::Purge for [Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        check: valid(validate::purge_reason(&request.reason)),
        check: valid(validate::request_id(&request.request_id)),
        forward: Purge,
        to: UserLeader(user_of(&request.device)),
        hold: HoldRule::ONCE.in_order(),
        answer: store.mailboxes.purge(request, waited).await,
    }

    // Gateway and chat processes. Only the leader of the meta group knows their leases and loads.
    GatewayService::Register for [Gateway, Chat, Operator] {
        check: check_registration_role(&caller, request.kind()),
        check: valid(validate::register(&request)),
        check: valid(validate::request_id(&request.request_id)),
        forward: Register,
        to: MetaLeader,
        hold: HoldRule::ONCE,
        answer: store.leases.register(request).await,
    }
    GatewayService::KeepAlive for [Gateway, Chat, Operator] {
        serve: {
            caller.mark_as_client();
            Ok(spawn_stream(&store.shutdown, STREAM_RESPONSES_MAX, |responses| {
                renew_leases(store.clone(), request, responses)
            }))
        },
        forward: KeepAlive,
        answer: store.leases.renew_lease(request).await,
    }
    GatewayService::Deregister for [Gateway, Chat, Operator] {
        forward: Deregister,
        to: MetaLeader,
        hold: HoldRule::ONCE,
        answer: store.leases.deregister(request).await,
    }
    GatewayService::List for [Gateway, Chat, Operator] {
        check: store.replicas.check_initialized(),
        forward: List,
        to: MetaLeader,
        answer: Ok(store.leases.list_processes(request)),
    }
    GatewayService::Watch for [Gateway, Chat, Operator] {
        check: store.replicas.check_initialized(),
        serve: store.watches.clone().spawn_cluster_stream(async move |lists| {
            store.leases.serve_process_list(request, lists).await;
        }),
    }

    // Revoking the logins of users, and erasing users.
    UserService::Revoke for [Operator] {
        check: check_batch(&request, request.devices.len()),
        check: store.replicas.check_initialized(),
        check: valid(validate::request_id(&request.request_id)),
        forward: Revoke,
        split: RevokeRequest.devices[v1::DeviceRef] => revoke_response,
        by: |device| &device.user,
        hold: HoldRule::ONCE,
        answer: store.revocations.revoke(request).await,
    }
    UserService::Erase for [Operator] {
        check: check_batch(&request, request.users.len()),
        check: store.replicas.check_initialized(),
        check: valid(validate::request_id(&request.request_id)),
        forward: Erase,
        split: EraseRequest.users[bytes::Bytes] => erase_response,
        by: |user| user,
        hold: HoldRule::ONCE,
        answer: store.revocations.erase(request).await,
    }

    // The public keys with which devices encrypt messages for each other.
    KeyService::Publish for [Gateway, Operator] {
        check: valid(validate::publish_keys(&request)),
        check: valid(validate::request_id(&request.request_id)),
        forward: PublishKeys,
        to: UserLeader(user_of(&request.device)),
        hold: HoldRule::ONCE,
        answer: store.keys.publish_keys(request).await,
    }
    KeyService::Claim for [Gateway, Operator] {
        check: valid(validate::claim_keys(&request)),
        forward: ClaimKeys,
        to: UserLeader(&request.user),
        hold: HoldRule::ONCE,
        answer: store.keys.claim_keys(request).await,
    }
    KeyService::Devices for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        forward: Devices,
        to: UserLeader(&request.user),
        hold: HoldRule::REPEAT,
        answer: store.keys.read_device_list(request).await,
    }
    KeyService::Remove for [Gateway, Operator] {
        check: valid(validate::remove_device(&request)),
        check: valid(validate::request_id(&request.request_id)),
        forward: RemoveDevice,
        to: UserLeader(user_of(&request.device)),
        hold: HoldRule::ONCE,
        answer: store.keys.remove_device(request).await,
    }

    // Who may write to a user, and how much a user may send.
    AccessService::Change for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| !item.is_from_device),
            &caller,
            "Change without `is_from_device`",
        ),
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_initialized(),
        check: valid(validate::request_id(&request.request_id)),
        forward: ChangeAccess,
        split: ChangeAccessRequest.items[v1::change_access_request::Item] => change_access_response,
        by: |item| &item.user,
        hold: HoldRule::ONCE,
        answer: store.access.change_access(request).await,
    }
    AccessService::Get for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        forward: GetAccess,
        to: UserLeader(&request.user),
        hold: HoldRule::REPEAT,
        answer: store.access.read_access(request).await,
    }
    AccessService::Check for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_initialized(),
        forward: CheckAccess,
        split: CheckAccessRequest.items[v1::check_access_request::Item] => check_access_response,
        by: |item| &item.user,
        hold: HoldRule::REPEAT,
        answer: Ok(store.access.check_access(request).await),
    }
    AccessService::Charge for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_initialized(),
        check: valid(validate::request_id(&request.request_id)),
        forward: Charge,
        split: ChargeRequest.items[v1::charge_request::Item] => charge_response,
        by: |item| &item.user,
        hold: HoldRule::ONCE,
        answer: store.access.charge(request).await,
    }

    // Users report messages, and the back end collects the reports.
    ReportService::Submit for [Gateway, Operator] {
        check: valid(validate::request_id(&request.request_id)),
        forward: SubmitReport,
        to: UserLeader(request.report.as_ref().map_or(&[], |report| &report.reporter)),
        hold: HoldRule::ONCE,
        answer: reports::submit_report(&store.replicas, request).await,
    }
    ReportService::List for [Operator] {
        serve: reports::list_reports_of_shard(&store.replicas, &store.forwarder, request).await,
        forward: ListReports,
        to: ShardLeader(request.shard),
        answer: reports::read_reports(&store.replicas, request).await,
    }
    ReportService::Remove for [Operator] {
        check: valid(validate::request_id(&request.request_id)),
        forward: RemoveReport,
        to: UserLeader(&request.reporter),
        hold: HoldRule::ONCE,
        answer: reports::remove_report(&store.replicas, request).await,
    }

    // New messages and ended sessions.
    GatewayEventService::Watch as Undecoded for [Node, Gateway, Operator] {
        serve: store.gateway_events.watch_gateway(request).await,
    }
    GatewayEventService::Changes for [Gateway, Operator] {
        check: check_batch(&request, request.shards.len()),
        serve: Ok(store.gateway_events.take_session_changes(&request)),
    }
    PeerService::WatchShard for [Node] {
        check: check_peer(&store.replicas, &store.peers, request.hello.as_ref()),
        serve: store.session_events.stream_shard_events(request.shard),
    }

    [between nodes] {
        ReportedEntries => Ok::<_, Status>(if request.is_about_wake_ups {
            store.wake_ups.describe_progress(request.group)
        } else {
            store.connection_events.describe_progress(request.group)
        }),
    }
}

/// A registered process receives messages from other processes, so the caller's certificate must
/// permit the role that it registers for.
fn check_registration_role(caller: &Caller, kind: Kind) -> Result<(), Status> {
    let (role, call) = match kind {
        Kind::Gateway => (CertificateRole::Gateway, "registering a gateway"),
        Kind::Chat => (CertificateRole::Chat, "registering a chat process"),
    };
    caller.check_roles(&[role, CertificateRole::Operator], call)
}

fn check_session_watch(request: &v1::WatchRequest) -> Result<(), Status> {
    valid(validate::at_most("users", request.users.len(), WATCH_USERS_MAX))?;
    valid(request.users.iter().try_for_each(|user| validate::user(user)))?;
    if request.users.is_empty() && request.gateway_id == 0 {
        return Err(errors::invalid_request(&ValidationError::Empty { field: "users" }));
    }
    Ok(())
}

/// Passes each request of a `KeepAlive` stream to the leader of the meta group, until one fails.
async fn renew_leases(
    store: Arc<Messaging>,
    mut requests: IncomingMessages<v1::KeepAliveRequest>,
    responses: StreamSender<v1::KeepAliveResponse>,
) {
    let token = store.shutdown.token();
    loop {
        let response = tokio::select! {
            () = token.cancelled() => Err(errors::shutting_down()),
            request = requests.try_next() => match request {
                Ok(Some(request)) => {
                    store.forwarder.ask_meta_leader(request, |it| store.answer_here(it)).await
                }
                Ok(None) => return,
                Err(error) => Err(errors::unreadable_request(error)),
            },
        };
        let is_last = response.is_err();
        if responses.send(response).await.is_err() || is_last {
            return;
        }
    }
}

pub fn messaging_rpcs(messaging: &Arc<Messaging>) -> Vec<Rpc> {
    rpcs(messaging)
}

/// Lets gateways and chats in this process find the node in `local`. Their frequent calls then run on
/// the caller's task.
pub fn offer_calls(store: &Arc<Messaging>, local: &InProcessNetwork) {
    store.offer_enqueue_streams_in(local);
    let weak = Arc::downgrade(store);
    local.offer(&store.replicas.raft().options().address, move |request: AnyMessage| {
        let store = weak.upgrade()?;
        // The call then goes by gRPC, which refuses or holds it.
        if store.shutdown.is_triggered() || store.replicas.is_rising() {
            return None;
        }
        answer_local_batch::<v1::AckRequest>(&store, "Ack", &request)
            .or_else(|| answer_local_batch::<v1::ClaimRequest>(&store, "Claim", &request))
            .or_else(|| answer_local_batch::<v1::ReleaseRequest>(&store, "Release", &request))
            .or_else(|| answer_local_batch::<v1::ChargeRequest>(&store, "Charge", &request))
            .or_else(|| answer_local_fetch(store, &request))
    });
}

fn answer_local_batch<R: BatchRequest + WireMessage + Clone>(
    store: &Arc<Messaging>,
    rpc: &'static str,
    request: &AnyMessage,
) -> Option<LocalResponse> {
    let mut request = request.downcast_ref::<R>()?.clone();
    let store = store.clone();
    Some(Box::pin(measure_call(rpc, store.shutdown.hold(), async move {
        let items = request.items_mut();
        let _timer = store.load.begin_call(rpc, None, items, |it| RequestTarget::user(R::user(it)));
        let response = store.answer_by_leaders(request, Patience::NONE);
        Ok(Box::new(response.await?) as Box<dyn Any + Send>)
    })))
}

fn answer_local_fetch(store: Arc<Messaging>, request: &AnyMessage) -> Option<LocalResponse> {
    let request = request.downcast_ref::<v1::FetchRequest>()?.clone();
    Some(Box::pin(measure_call("Fetch", store.shutdown.hold(), async move {
        let destination = Destination::UserLeader(user_of(&request.device));
        let _timer = store.load.begin_call_to("Fetch", None, destination);
        let node = store.forwarder.find_node(destination)?;
        let response = store.forwarder.ask_node(node, request, |it| store.answer_here(it));
        Ok(Box::new(response.await?) as Box<dyn Any + Send>)
    })))
}
