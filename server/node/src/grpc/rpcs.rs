//! The rpcs that values pass through, and those between nodes. [`rpc_table`] explains the fields of a row.

use switchboard_api::{v1, validate};
use switchboard_service::grpc::Caller;

use super::{
    checks::{
        check_batch, check_names, check_namespace, check_namespaces, check_notices, check_watch,
        may_use_namespace, valid,
    },
    peer_calls::{self, check_peer},
    values,
};
use crate::{
    cluster::{
        holding::Destination::{ShardLeader, UserLeader},
        holding::Reach::{AllCells, ThisCell, ThisNode},
    },
    history::{EventKind, record_call},
    load::{CallTimer, request::RequestTarget},
    rpc_table,
    store_node::StoreNode,
};

rpc_table! {
    |store: StoreNode, caller, request, waited|

    // Which node leads each shard.
    ClusterService::ShardMap for [Gateway, Chat, Application, Operator] {
        serve: Ok(v1::ShardMapResponse {
            is_unavailable: store.replicas.is_isolated()
                || store.health.explain_failed_check().is_some(),
            ..store.shard_map.current_shard_map()
        }),
    }
    ClusterService::WatchShardMap for [Gateway, Chat, Application, Operator] {
        serve: store.watches.clone().spawn_cluster_stream(async move |maps| {
            store.shard_map.serve_shard_map(maps, store.health.wait_for_outage()).await;
        }),
    }

    // The key-value store. One invalid item fails its whole request, before any write.
    ValueService::Get for [Gateway, Application, Operator] {
        check: check_namespaces(&caller, request.keys.iter().map(Some)),
        check: check_batch(&request, request.keys.len()),
        check: check_names(&request.keys),
        serve: {
            let _timer = store.load.begin_call("Get", Some(&caller), &request.keys, |key| {
                RequestTarget::value_ref(key)
            });
            values::get(&store.values, request, AllCells).await
        },
        forward: GetValues,
        from_cell: values::get(&store.values, request, ThisCell).await,
        answer: values::get(&store.values, request, ThisNode).await,
    }
    ValueService::Write for [Gateway, Application, Operator] {
        check: check_namespaces(&caller, request.writes.iter().map(|write| write.key.as_ref())),
        check: check_batch(&request, request.writes.len()),
        check: valid(request.writes.iter().try_for_each(validate::value_write)),
        serve: {
            let _timer = begin_writes(&store, "Write", &caller, &request.writes);
            values::write(&store.values, &store.history, &caller, request.writes).await
        },
        forward: WriteValues,
        from_cell: values::answer_writes(&store.values, request, ThisCell).await,
        answer: values::answer_writes(&store.values, request, ThisNode).await,
    }
    ValueService::Scan for [Gateway, Application, Operator] {
        check: check_namespaces(&caller, [request.prefix.as_ref()]),
        check: check_names(request.prefix.as_slice()),
        serve: {
            let user = request.prefix.as_ref().map_or(&[][..], |prefix| &prefix.user);
            let _timer = store.load.begin_call_to("Scan", Some(&caller), UserLeader(user));
            values::scan(&store.values, request).await
        },
    }
    ValueService::Watch for [Node, Application, Operator] {
        check: check_watch(&caller, &request),
        check: check_names(request.prefix.as_slice()),
        serve: values::watch(&store.values, &caller, request).await,
    }
    ValueCollectionService::Apply for [Application, Operator] {
        check: check_namespaces(&caller, request.writes.iter().map(|write| write.key.as_ref())),
        check: valid(validate::value_batch(&request.writes)),
        serve: {
            let _timer = begin_writes(&store, "Apply", &caller, &request.writes);
            values::apply(&store.values, request).await
        },
    }
    ValueCollectionService::Count for [Application, Operator] {
        check: check_namespace(&caller, &request.namespace),
        serve: {
            let _timer = store.load.begin_call_to("Count", Some(&caller), UserLeader(&request.user));
            values::count(&store.values, request).await
        },
    }
    ValueCollectionService::ListNamespaces for [Application, Operator] {
        serve: {
            let user = UserLeader(&request.user);
            let _timer = store.load.begin_call_to("ListNamespaces", Some(&caller), user);
            let is_visible = |namespace: &[u8]| may_use_namespace(&caller, namespace);
            values::list_namespaces(&store.values, request, is_visible).await
        },
    }

    // Kept expiries.
    ExpiryService::Keep for [Application, Operator] {
        check: check_notices(&caller, &request.namespace),
        serve: {
            let removal = EventKind::Flush.event("stop keeping the expired values of a namespace");
            let event = request.off.then_some(removal);
            record_call(&store.history, &caller, event, store.expiries.keep(request)).await?;
            Ok(v1::KeepExpiredResponse {})
        },
    }
    ExpiryService::ListRules for [Application, Operator] {
        serve: {
            let mut response = store.expiries.list_rules().await?;
            response.rules.retain(|rule| may_use_namespace(&caller, &rule.namespace));
            Ok(response)
        },
    }
    ExpiryService::Take for [Chat, Application, Operator] {
        check: check_notices(&caller, &request.namespace),
        serve: store.expiries.take(request, Some(&caller)).await,
    }
    ExpiryService::Ack for [Chat, Application, Operator] {
        check: check_notices(&caller, &request.namespace),
        serve: store.expiries.ack(request).await.map(|()| v1::AckExpiredResponse {}),
        forward: AckExpired,
        from_cell: store.expiries.acks.answer(request, ThisCell).await,
        answer: store.expiries.acks.answer(request, ThisNode).await,
    }

    // The calls of other nodes.
    CellPeerService::Call for [Node] {
        serve: peer_calls::answer_cell(store, request).await,
    }
    PeerService::Exchange as Undecoded for [Node] {
        serve: peer_calls::open_exchange(store, request).await,
    }
    PeerService::InstallSnapshot for [Node] {
        serve: peer_calls::install_snapshot(&store, request).await,
    }
    PeerService::SnapshotOffset for [Node] {
        check: check_peer(&store.replicas, &store.peers, request.hello.as_ref()),
        serve: {
            let transfer = (request.sender_life, request.number);
            let offset = store.peers.partial_snapshots.offset(request.group, transfer);
            Ok(v1::SnapshotOffsetResponse { offset })
        },
    }

    [between nodes] {
        ScanShard to ShardLeader(request.shard)
            => values::answer_shard_scan(&store.values, request).await,
        WriteBatches to UserLeader(route_batches(store, &request))
            => values::answer_batches(&store.values, request).await,
        KeepShardExpired to ShardLeader(request.shard)
            => store.expiries.rules.keep_here(request).await,
        ListShardRules to ShardLeader(request.shard)
            => store.expiries.rules.list_here(request).await,
        LeaseExpired => store.expiries.leases.answer(request, ThisNode).await;
            from_cell: store.expiries.leases.answer(request, ThisCell).await,
        TellClients => Ok(store.client_news.answer(&request).await);
            from_cell: Ok(store.client_news.tell_cell(&request).await),
        TellBatch => store.client_news.answer_batch(request).await;
            from_cell: Ok(store.client_news.tell_batch_in_cell(&request).await),
        CountSubscriptions => Ok(store.client_news.count_here(&request));
            from_cell: Ok(store.client_news.count_in_cell(&request).await),
        RunSteps to UserLeader(&request.routing_key) => store.values.steps.answer_steps(request).await,
        SplitLoss => Ok(store.values.steps.recent_split_loss()),
        Memory => Ok(store.memory.report()),
        Leads => Ok(store.leaders.led_shards()),
    }
}

fn begin_writes<'a>(
    store: &'a StoreNode,
    method: &'static str,
    caller: &'a Caller,
    writes: &[v1::ValueWrite],
) -> CallTimer<'a> {
    store.load.begin_call(method, Some(caller), writes, |write| RequestTarget::write(write))
}

fn route_batches<'a>(store: &StoreNode, request: &'a v1::WriteBatchesRequest) -> &'a [u8] {
    let first_write = request.batches.first().and_then(|batch| batch.writes.first());
    match first_write.and_then(|write| write.key.as_ref()) {
        Some(name) if name.user.is_empty() => {
            store.values.key_placement().routing.of_key(&name.key)
        }
        Some(name) => &name.user,
        None => &[],
    }
}
