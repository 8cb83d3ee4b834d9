//! The rpcs that values and messages pass through. [`rpc_table`] explains the fields of a row.

use switchboard_api::{v1, validate};

use super::{
    checks::{
        check_batch, check_names, check_namespaces, check_operator_if, check_registration_role,
        check_session_watch, valid,
    },
    peer_calls,
    streams::{renew_leases, spawn_stream, spawn_watch},
};
use crate::{
    cluster::forwarding::Destination::{MetaLeader, ShardLeader, UserLeader},
    convert::user_of,
    data::reports,
    limits::STREAM_RESPONSES_MAX,
    rpc_table,
    store_node::StoreNode,
};

rpc_table! {
    |store: StoreNode, caller, request|

    // Which gateway each device is connected to.
    SessionService::Claim for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        forward: Claim,
        split: ClaimRequest.items[v1::claim_request::Item] => claim_response,
        by: |item| user_of(&item.device),
        answer: store.sessions.claim(request).await,
    }
    SessionService::Release for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Release without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        forward: Release,
        split: ReleaseRequest.items[v1::release_request::Item] => release_response,
        by: |item| user_of(&item.device),
        answer: store.sessions.release(request).await,
    }
    SessionService::Unregister for [Operator] {
        check: check_batch(&request, request.items.len()),
        forward: Unregister,
        split: UnregisterRequest.items[v1::unregister_request::Item] => unregister_response,
        by: |item| user_of(&item.device),
        answer: store.sessions.unregister(request).await,
    }
    SessionService::ForgetPushToken for [Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        forward: ForgetPushToken,
        split: ForgetPushTokenRequest.items[v1::forget_push_token_request::Item]
            => forget_push_token_response,
        by: |item| user_of(&item.device),
        answer: store.sessions.forget_push_token(request).await,
    }
    SessionService::Locate for [Gateway, Chat, Operator] {
        check: check_batch(&request, request.users.len()),
        serve: Ok(store.locator.locate_users(request).await.into_response()),
        forward: Locate,
        answer: Ok(store.locator.locate_locally(request).await),
    }
    SessionService::LocateStream for [Gateway, Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            store.locator.clone().serve_locate_stream(request, responses)
        })),
    }
    SessionService::Watch for [Chat, Operator] {
        check: check_session_watch(&request),
        serve: spawn_watch(&store, STREAM_RESPONSES_MAX, async move |store, responses| {
            store.session_events.clone().serve_session_watch(request, responses).await;
        }),
    }

    // Enqueuing, fetching and acknowledging messages.
    MailboxService::Enqueue for [Chat, Operator] {
        check: valid(validate::enqueue_request(&request)),
        serve: store.chats.announce(request, |it| store.mailboxes.clone().enqueue(it, false)).await,
        forward: Enqueue,
        split: EnqueueRequest.items[v1::enqueue_request::Item] => enqueue_response,
        by: |item| user_of(&item.to),
        answer: store.mailboxes.enqueue_locally(request).await,
    }
    MailboxService::EnqueueStream for [Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            store.mailboxes.clone().serve_enqueue_stream(request, responses)
        })),
    }
    MailboxService::Fetch for [Gateway, Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        forward: Fetch,
        to: UserLeader(user_of(&request.device)),
        answer: store.mailboxes.fetch(request).await,
    }
    MailboxService::Ack for [Gateway, Operator] {
        check: check_operator_if(
            request.items.iter().any(|item| item.epoch == 0), &caller, "Ack without an epoch",
        ),
        check: check_batch(&request, request.items.len()),
        forward: Ack,
        split: AckRequest.items[v1::ack_request::Item] => ack_response,
        by: |item| user_of(&item.device),
        answer: store.mailboxes.ack(request).await,
    }
    MailboxService::Stat for [Gateway, Chat, Operator] {
        check: check_batch(&request, request.items.len()),
        serve: store.forwarder.answer_by_replicas(request, |it| store.answer_here(it)).await,
        forward: Stat,
        split: StatRequest.items[v1::stat_request::Item] => stat_response,
        by: |item| user_of(&item.device),
        answer: Ok(store.mailboxes.stat(request)),
    }
    MailboxService::Purge for [Operator] {
        check: valid(validate::device("device", request.device.as_ref())),
        check: valid(validate::purge_reason(&request.reason)),
        forward: Purge,
        to: UserLeader(user_of(&request.device)),
        answer: store.mailboxes.purge(request).await,
    }

    // Gateway and chat processes. Only the leader of the meta group knows their leases and loads.
    GatewayService::Register for [Gateway, Chat, Operator] {
        check: check_registration_role(&caller, request.kind()),
        check: valid(validate::register(&request)),
        forward: Register,
        to: MetaLeader,
        answer: store.leases.register(request).await,
    }
    GatewayService::KeepAlive for [Gateway, Chat, Operator] {
        serve: Ok(spawn_stream(&store, STREAM_RESPONSES_MAX, |store, responses| {
            renew_leases(store, request, responses)
        })),
        forward: KeepAlive,
        answer: store.leases.renew_lease(request).await,
    }
    GatewayService::Deregister for [Gateway, Chat, Operator] {
        forward: Deregister,
        to: MetaLeader,
        answer: store.leases.deregister(request).await,
    }
    GatewayService::List for [Gateway, Chat, Operator] {
        forward: List,
        to: MetaLeader,
        answer: Ok(store.leases.list_processes(request)),
    }
    GatewayService::Watch for [Gateway, Chat, Operator] {
        serve: spawn_watch(&store, 1, async move |store, lists| {
            store.leases.serve_process_list(request, lists).await;
        }),
    }

    // Which node leads each shard.
    ClusterService::ShardMap for [Gateway, Chat, Operator] {
        serve: Ok(store.shard_map.current_shard_map()),
    }
    ClusterService::WatchShardMap for [Gateway, Chat, Operator] {
        serve: spawn_watch(&store, 1, async |store, maps| {
            store.shard_map.serve_shard_map(maps).await;
        }),
    }

    // Revoking the logins of users, and erasing users.
    UserService::Revoke for [Operator] {
        check: check_batch(&request, request.devices.len()),
        check: store.revocations.check_revocations_possible(),
        forward: Revoke,
        split: RevokeRequest.devices[v1::DeviceRef] => revoke_response,
        by: |device| &device.user,
        answer: store.revocations.revoke(request).await,
    }
    UserService::Erase for [Operator] {
        check: check_batch(&request, request.users.len()),
        check: store.revocations.check_revocations_possible(),
        forward: Erase,
        split: EraseRequest.users[bytes::Bytes] => erase_response,
        by: |user| user,
        answer: store.revocations.erase(request).await,
    }

    // The public keys with which devices encrypt messages for each other.
    KeyService::Publish for [Gateway, Operator] {
        check: valid(validate::publish_keys(&request)),
        check: store.replicas.check_format_supports_keys(),
        forward: PublishKeys,
        to: UserLeader(user_of(&request.device)),
        answer: store.keys.publish_keys(request).await,
    }
    KeyService::Claim for [Gateway, Operator] {
        check: valid(validate::claim_keys(&request)),
        check: store.replicas.check_format_supports_keys(),
        forward: ClaimKeys,
        to: UserLeader(&request.user),
        answer: store.keys.claim_keys(request).await,
    }
    KeyService::Devices for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        check: store.replicas.check_format_supports_keys(),
        forward: Devices,
        to: UserLeader(&request.user),
        answer: store.keys.read_device_list(request).await,
    }
    KeyService::Remove for [Gateway, Operator] {
        check: valid(validate::remove_device(&request)),
        check: store.replicas.check_format_supports_keys(),
        forward: RemoveDevice,
        to: UserLeader(user_of(&request.device)),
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
        check: store.replicas.check_format_supports_access(),
        forward: ChangeAccess,
        split: ChangeAccessRequest.items[v1::change_access_request::Item] => change_access_response,
        by: |item| &item.user,
        answer: store.access.change_access(request).await,
    }
    AccessService::Get for [Gateway, Operator] {
        check: valid(validate::user(&request.user)),
        check: store.replicas.check_format_supports_access(),
        forward: GetAccess,
        to: UserLeader(&request.user),
        answer: store.access.read_access(request).await,
    }
    AccessService::Check for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_format_supports_access(),
        forward: CheckAccess,
        split: CheckAccessRequest.items[v1::check_access_request::Item] => check_access_response,
        by: |item| &item.user,
        answer: Ok(store.access.check_access(request).await),
    }
    AccessService::Charge for [Gateway, Operator] {
        check: check_batch(&request, request.items.len()),
        check: store.replicas.check_format_supports_access(),
        forward: Charge,
        split: ChargeRequest.items[v1::charge_request::Item] => charge_response,
        by: |item| &item.user,
        answer: store.access.charge(request).await,
    }

    // Users report messages, and the back end collects the reports.
    ReportService::Submit for [Gateway, Operator] {
        check: store.replicas.check_format_supports_access(),
        forward: SubmitReport,
        to: UserLeader(request.report.as_ref().map_or(&[], |report| &report.reporter)),
        answer: reports::submit_report(&store.replicas, request).await,
    }
    ReportService::List for [Operator] {
        check: store.replicas.check_format_supports_access(),
        serve: reports::list_reports_of_shard(&store.replicas, &store.forwarder, request).await,
        forward: ListReports,
        to: ShardLeader(request.shard),
        answer: reports::read_reports(&store.replicas, request).await,
    }
    ReportService::Remove for [Operator] {
        check: store.replicas.check_format_supports_access(),
        forward: RemoveReport,
        to: UserLeader(&request.reporter),
        answer: reports::remove_report(&store.replicas, request).await,
    }

    // The key-value store. One invalid item fails its whole request, before any write.
    ValueService::Get for [Gateway, Operator] {
        check: check_namespaces(&caller, request.keys.iter().map(Some)),
        check: check_batch(&request, request.keys.len()),
        check: check_names(&request.keys),
        serve: Ok(v1::GetValuesResponse { results: store.values.get_values(request).await? }),
        forward: GetValues,
        split: GetValuesRequest.keys[v1::ValueRef] => get_values_response,
        by: |key| key.routing_key(),
        answer: store.values.get_values_locally(request).await,
    }
    ValueService::Write for [Gateway, Operator] {
        check: check_namespaces(&caller, request.writes.iter().map(|write| write.key.as_ref())),
        check: check_batch(&request, request.writes.len()),
        check: valid(request.writes.iter().try_for_each(validate::value_write)),
        serve: store.values.write_values(request.writes).await
            .map(|results| v1::WriteValuesResponse { results }),
        forward: WriteValues,
        split: WriteValuesRequest.writes[v1::ValueWrite] => write_values_response,
        by: |write| write.routing_key(),
        answer: Ok(store.values.write_values_locally(request).await),
    }
    ValueService::Scan for [Gateway, Operator] {
        check: check_namespaces(&caller, [request.prefix.as_ref()]),
        check: check_names(request.prefix.as_slice()),
        serve: store.values.scan_values(request).await,
    }
    ValueService::Watch for [Node, Operator] {
        check: check_names(request.prefix.as_slice()),
        serve: {
            let prefix = request.prefix.clone().unwrap_or_default();
            store.watches.watch_shards(request, || store.values.shards_of_prefix(&prefix)).await
        },
    }

    // New messages and ended sessions.
    GatewayEventService::Watch for [Node, Gateway, Operator] {
        serve: store.gateway_events.watch_gateway( request).await,
    }
    GatewayEventService::Changes for [Gateway, Operator] {
        check: check_batch(&request, request.shards.len()),
        serve: Ok(store.gateway_events.take_session_changes(&request)),
    }

    // The calls of other nodes.
    CellPeerService::Call for [Node] {
        serve: peer_calls::answer_cell(store, request).await,
    }
    PeerService::Exchange for [Node] {
        serve: peer_calls::open_exchange(store, request).await,
    }
    PeerService::InstallSnapshot for [Node] {
        serve: peer_calls::install_snapshot(&store, request).await,
    }
    PeerService::SnapshotOffset for [Node] {
        check: peer_calls::check_peer(&store, request.hello.as_ref()),
        serve: {
            let transfer = (request.sender_life, request.number);
            let offset = store.peers.partial_snapshots.offset(request.group, transfer);
            Ok(v1::SnapshotOffsetResponse { offset })
        },
    }
    PeerService::WatchShard for [Node] {
        check: peer_calls::check_peer(&store, request.hello.as_ref()),
        serve: store.session_events.stream_shard_events(request.shard),
    }

    [between nodes] {
        ScanShard to ShardLeader(request.shard) => store.values.scan_shard_locally(request).await,
        WriteBatches to UserLeader(request.batches.first().map_or(&[], routing_key_of_batch))
            => store.values.write_batches_locally(request).await,
        TellClients => Ok(store.client_news.tell_here(&request)),
        Leads => Ok(store.leaders.led_shards()),
    }
    otherwise store.answer_admin_call(request)
}

rpc_table!(@batch WriteBatchesRequest.batches[v1::write_batches_request::Batch]
    batch (routing_key_of_batch(batch)) write_values_response);

fn routing_key_of_batch(batch: &v1::write_batches_request::Batch) -> &[u8] {
    batch.writes.first().map_or(&[], v1::ValueWrite::routing_key)
}
