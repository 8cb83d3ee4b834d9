//! The rpcs that values and messages pass through. [`rpc_table`] explains the fields of a row.

use switchboard_api::{v1, validate};

use super::{
    checks::{
        check_batch, check_names, check_namespaces, check_operator_if, check_registration_role,
        check_session_watch, valid,
    },
    gateway_events, peer_calls,
    streams::{renew_leases, spawn_stream, spawn_watch},
    table::rpc_table,
};
use crate::{
    events,
    forwarding::requests::Destination::{MetaLeader, ShardLeader, UserLeader},
    limits::STREAM_RESPONSES_MAX,
    store_node::{StoreNode, user_of},
};

rpc_table! {
    |store: StoreNode, caller, request|

    // Which gateway each device is connected to.
    SessionService::Claim for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        forward: Claim,
        split: ClaimRequest.items[v1::claim_request::Item] => claim_response,
        by: |item| user_of(&item.device),
        answer: store.claim(request).await,
    }
    SessionService::Release for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Release without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        forward: Release,
        split: ReleaseRequest.items[v1::release_request::Item] => release_response,
        by: |item| user_of(&item.device),
        answer: store.release(request).await,
    }
    SessionService::Unregister for [Operator] {
        check: check_batch(&request, request.items.len()),
        forward: Unregister,
        split: UnregisterRequest.items[v1::unregister_request::Item] => unregister_response,
        by: |item| user_of(&item.device),
        answer: store.unregister(request).await,
    }
    SessionService::ForgetPushToken for [Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        forward: ForgetPushToken,
        split: ForgetPushTokenRequest.items[v1::forget_push_token_request::Item]
            => forget_push_token_response,
        by: |item| user_of(&item.device),
        answer: store.forget_push_token(request).await,
    }
    SessionService::Locate for [Gateway, Chat, Operator] {
        check: check_batch(&request, request.users.len()),
        serve: Ok(store.locate_users(request).await.into_response()),
        forward: Locate,
        answer: Ok(store.locate_locally(request).await),
    }
    SessionService::LocateStream for [Gateway, Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            store.serve_locate_stream(request, responses)
        })),
    }
    SessionService::Watch for [Chat, Operator] {
        check: check_session_watch(&request),
        serve: spawn_watch(&store, STREAM_RESPONSES_MAX, async move |store, responses| {
            store.serve_session_watch(request, responses).await;
        }),
    }

    // Enqueuing, fetching and acknowledging messages.
    MailboxService::Enqueue for [Chat, Operator] {
        check: valid(validate::enqueue_request(&request)),
        serve: store.enqueue(request, false).await,
        forward: Enqueue,
        split: EnqueueRequest.items[v1::enqueue_request::Item] => enqueue_response,
        by: |item| user_of(&item.to),
        answer: store.enqueue_locally(request).await,
    }
    MailboxService::EnqueueStream for [Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            store.serve_enqueue_stream(request, responses)
        })),
    }
    MailboxService::Fetch for [Gateway, Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        forward: Fetch,
        to: UserLeader(user_of(&request.device)),
        answer: store.fetch(request).await,
    }
    MailboxService::Ack for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Ack without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        forward: Ack,
        split: AckRequest.items[v1::ack_request::Item] => ack_response,
        by: |item| user_of(&item.device),
        answer: store.ack(request).await,
    }
    MailboxService::Stat for [Gateway, Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        serve: store.answer_by_replicas(request).await,
        forward: Stat,
        split: StatRequest.items[v1::stat_request::Item] => stat_response,
        by: |item| user_of(&item.device),
        answer: Ok(store.stat(request)),
    }
    MailboxService::Purge for [Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        check: valid(validate::purge_reason(&request.reason)),
        forward: Purge,
        to: UserLeader(user_of(&request.device)),
        answer: store.purge(request).await,
    }

    // Gateway and chat processes. Only the leader of the meta group knows their leases and loads.
    GatewayService::Register for [Gateway, Chat, Operator] {
        check: check_registration_role(&caller, request.kind()),
        check: valid(validate::register(&request)),
        forward: Register,
        to: MetaLeader,
        answer: store.register(request).await,
    }
    GatewayService::KeepAlive for [Gateway, Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            renew_leases(store, request, responses)
        })),
        forward: KeepAlive,
        answer: store.renew_lease(request).await,
    }
    GatewayService::Deregister for [Gateway, Chat, Operator] {
        forward: Deregister,
        to: MetaLeader,
        answer: store.deregister(request).await,
    }
    GatewayService::List for [Gateway, Chat, Operator] {
        forward: List,
        to: MetaLeader,
        answer: Ok(store.list_processes(request)),
    }
    GatewayService::Watch for [Gateway, Chat, Operator] {
        serve: spawn_watch(&store, 1, async move |store, lists| {
            store.serve_process_list(request, lists).await;
        }),
    }

    // Which node leads each shard.
    ClusterService::ShardMap for [Gateway, Chat, Operator] {
        serve: Ok(store.current_shard_map()),
    }
    ClusterService::WatchShardMap for [Gateway, Chat, Operator] {
        serve: spawn_watch(&store, 1, async |store, maps| store.serve_shard_map(maps).await),
    }

    // Revoking the logins of users, and erasing users.
    UserService::Revoke for [Operator] {
        check: check_batch(&request, request.devices.len()),
        check: store.check_revocations_possible(),
        forward: Revoke,
        split: RevokeRequest.devices[v1::DeviceRef] => revoke_response,
        by: |device| &device.user,
        answer: store.revoke(request).await,
    }
    UserService::Erase for [Operator] {
        check: check_batch(&request, request.users.len()),
        check: store.check_revocations_possible(),
        forward: Erase,
        split: EraseRequest.users[bytes::Bytes] => erase_response,
        by: |user| user,
        answer: store.erase(request).await,
    }

    // The public keys with which devices encrypt messages for each other.
    KeyService::Publish for [Gateway, Operator] {
        check: valid(validate::publish_keys(&request)),
        check: store.check_format_supports_keys(),
        forward: PublishKeys,
        to: UserLeader(user_of(&request.device)),
        answer: store.publish_keys(request).await,
    }
    KeyService::Claim for [Gateway, Operator] {
        check: valid(validate::claim_keys(&request)),
        check: store.check_format_supports_keys(),
        forward: ClaimKeys,
        to: UserLeader(&request.user),
        answer: store.claim_keys(request).await,
    }
    KeyService::Devices for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        check: store.check_format_supports_keys(),
        forward: Devices,
        to: UserLeader(&request.user),
        answer: store.read_device_list(request).await,
    }
    KeyService::Remove for [Gateway, Operator] {
        check: valid(validate::remove_device(&request)),
        check: store.check_format_supports_keys(),
        forward: RemoveDevice,
        to: UserLeader(user_of(&request.device)),
        answer: store.remove_device(request).await,
    }

    // Who may write to a user, and how much a user may send.
    AccessService::Change for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| !item.is_from_device),
            &caller,
            "Change without `is_from_device`",
        ),
        check: check_batch(&request, request.items.len()),
        check: store.check_format_supports_access(),
        forward: ChangeAccess,
        split: ChangeAccessRequest.items[v1::change_access_request::Item] => change_access_response,
        by: |item| &item.user,
        answer: store.change_access(request).await,
    }
    AccessService::Get for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        check: store.check_format_supports_access(),
        forward: GetAccess,
        to: UserLeader(&request.user),
        answer: store.read_access(request).await,
    }
    AccessService::Check for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.check_format_supports_access(),
        forward: CheckAccess,
        split: CheckAccessRequest.items[v1::check_access_request::Item] => check_access_response,
        by: |item| &item.user,
        answer: Ok(store.check_access(request).await),
    }
    AccessService::Charge for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.check_format_supports_access(),
        forward: Charge,
        split: ChargeRequest.items[v1::charge_request::Item] => charge_response,
        by: |item| &item.user,
        answer: store.charge(request).await,
    }

    // Users report messages, and the back end collects the reports.
    ReportService::Submit for [Gateway, Operator] {
        check: store.check_format_supports_access(),
        forward: SubmitReport,
        to: UserLeader(request.report.as_ref().map_or(&[], |report| &report.reporter)),
        answer: store.submit_report(request).await,
    }
    ReportService::List for [Operator] {
        check: store.check_format_supports_access(),
        serve: store.list_reports_of_shard(request).await,
        forward: ListReports,
        to: ShardLeader(request.shard),
        answer: store.read_reports(request).await,
    }
    ReportService::Remove for [Operator] {
        check: store.check_format_supports_access(),
        forward: RemoveReport,
        to: UserLeader(&request.reporter),
        answer: store.remove_report(request).await,
    }

    // The key-value store. One invalid item fails its whole request, before any write.
    ValueService::Get for [Gateway, Operator] {
        check: check_namespaces(&caller, request.keys.iter().map(Some)),
        check: check_batch(&request, request.keys.len()),
        check: check_names(&request.keys),
        serve: Ok(v1::GetValuesResponse { results: store.get_values(request).await? }),
        forward: GetValues,
        split: GetValuesRequest.keys[v1::ValueRef] => get_values_response,
        by: |key| key.routing_key(),
        answer: store.get_values_locally(request).await,
    }
    ValueService::Write for [Gateway, Operator] {
        check: check_namespaces(&caller, request.writes.iter().map(|write| write.key.as_ref())),
        check: check_batch(&request, request.writes.len()),
        check: valid(request.writes.iter().try_for_each(validate::value_write)),
        serve: Ok(v1::WriteValuesResponse { results: store.write_values(request.writes).await? }),
        forward: WriteValues,
        split: WriteValuesRequest.writes[v1::ValueWrite] => write_values_response,
        by: |write| write.routing_key(),
        answer: Ok(store.write_values_locally(request).await),
    }
    ValueService::Scan for [Gateway, Operator] {
        check: check_namespaces(&caller, [request.prefix.as_ref()]),
        check: check_names(request.prefix.as_slice()),
        serve: store.scan_values(request).await,
    }
    ValueService::Watch for [Node, Operator] {
        check: check_names(request.prefix.as_slice()),
        serve: {
            let prefix = request.prefix.clone().unwrap_or_default();
            store.watch_shards(request, || store.shards_of_prefix(&prefix)).await
        },
    }

    // New messages and ended sessions.
    GatewayEventService::Watch for [Node, Gateway, Operator] {
        serve: gateway_events::watch(&store, request).await,
    }
    GatewayEventService::Changes for [Gateway, Operator] {
        check: check_batch(&request, request.shards.len()),
        serve: Ok(store.take_session_changes(&request)),
    }

    // The calls of other nodes.
    CellPeerService::Call for [Node] {
        serve: peer_calls::answer_cell(store, request).await,
    }
    PeerService::Identify for [Node] {
        serve: Ok(store.identity()),
    }
    PeerService::Exchange for [Node] {
        serve: peer_calls::open_exchange(store, request).await,
    }
    PeerService::InstallSnapshot for [Node] {
        serve: peer_calls::install_snapshot(&store, request).await,
    }
    PeerService::SnapshotOffset for [Node] {
        check: store.check_peer(request.hello.as_ref()),
        serve: {
            let transfer = (request.sender_life, request.number);
            let offset = store.peers.partial_snapshots.offset(request.group, transfer);
            Ok(v1::SnapshotOffsetResponse { offset })
        },
    }
    PeerService::WatchShard for [Node] {
        check: store.check_peer(request.hello.as_ref()),
        serve: events::stream_shard_events(&store, request.shard),
    }

    [between nodes] {
        ScanShard to ShardLeader(request.shard) => store.scan_shard_locally(request).await,
        Leads => Ok(store.led_shards()),
    }
    otherwise store.answer_admin_call(request)
}
