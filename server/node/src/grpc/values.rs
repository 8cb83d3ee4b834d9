//! Answers the protobuf requests for values, of clients and of other nodes. The requests of clients
//! have been validated.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, future::BoxFuture};
use switchboard_api::reasons;
use switchboard_api::v1::{
    self, ItemStatus, get_values_response, value_write::Operation, write_values_response,
};
use switchboard_engine::internal::{Command, ValueKey, ValueOutcome, ValueReply};
use switchboard_service::{grpc::Caller, tasks};
use switchboard_wire as wire;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use crate::{
    cluster::holding::Reach,
    errors,
    history::{ClusterHistory, EventKind, record_call},
    limits::{RETRY_AFTER, STREAM_RESPONSES_MAX, VALUE_PAGE_DEFAULT},
    responses::ResponseStream,
    values::{
        NodeValues,
        error::{ValueCallError, ValueResult},
        read::ReadCall,
        view::{ChangedValue, DataSelection, ListedValue, ShardScan, ValueView, WatchFilter},
        write::WriteCall,
    },
};

/// All other fields of a write are checked before it is decoded.
const MALFORMED_FIELDS: &str =
    "`data` is not a list of fields: a hash or a set needs the encoding that value.proto describes";
const UNFIT_FIELDS: &str = "`kind`, `operation` and `data` do not fit together: a change of fields \
    needs a kind other than STRING and at least one field. INCREMENT_FIELD takes one field of a \
    hash, a set takes no values, and a sorted set only scores. If they fit, the cell of the key \
    needs `switchboard cluster upgrade`";

pub(super) async fn get(
    values: &NodeValues,
    request: v1::GetValuesRequest,
    reach: Reach,
) -> Result<v1::GetValuesResponse, Status> {
    let keys = request.keys.iter().map(decode_key).collect::<Result<Vec<_>, _>>()?;
    let selection = match request.field_names {
        _ if request.without_data => DataSelection::Nothing,
        names if names.is_empty() => match request.update_conflicts {
            Some(conflicts) => DataSelection::ForUpdate { conflicts },
            None => DataSelection::All,
        },
        names => DataSelection::Fields(names),
    };
    let found = match reach {
        Reach::AllCells => {
            let found = values.get_values(&keys, &selection).await;
            // The client asks again for what has not fitted into the response.
            let errors = found.iter().filter_map(|result| result.as_ref().err());
            let refusals = errors.filter(|error| !matches!(error, ValueCallError::ResponseFull));
            values.traffic().count_refusals(refusals.count());
            found
        }
        _ => {
            let call = ReadCall { values, selection: &selection };
            values.holder().ask_once(&call, keys, reach, Duration::ZERO).await
        }
    };
    check_any_answered(&found)?;
    let results = found.into_iter().map(|found| match found {
        Ok(view) => get_values_response::Result {
            status: ItemStatus::Ok.into(),
            value: view.map(encode_view),
        },
        Err(error) => get_values_response::Result { status: encode_status(&error), value: None },
    });
    Ok(v1::GetValuesResponse { results: results.collect() })
}

/// `ValueService.Write`. A request with a flush is recorded, also if its caller leaves.
pub(super) async fn write(
    values: &Arc<NodeValues>,
    history: &ClusterHistory,
    caller: &Caller,
    writes: Vec<v1::ValueWrite>,
) -> Result<v1::WriteValuesResponse, Status> {
    let is_flush = |write: &v1::ValueWrite| write.operation() == Operation::FlushShard;
    if !writes.iter().any(is_flush) {
        return serve_writes(values, writes).await;
    }
    let event = EventKind::Flush.event("FLUSH_SHARD: empty a namespace in a shard");
    record_call(history, caller, event, serve_writes(values, writes)).await
}

/// Makes the writes of a client, also for the HTTP API.
pub fn serve_writes(
    values: &Arc<NodeValues>,
    messages: Vec<v1::ValueWrite>,
) -> BoxFuture<'_, Result<v1::WriteValuesResponse, Status>> {
    let (writes, invalid) = separate_invalid(messages.into_iter().map(wire::decode_write));
    Box::pin(async move {
        let replies = values.write_values(writes).await?;
        count_refused_writes(values, &replies);
        encode_replies(values, replies, &invalid)
    })
}

fn lacks_memory(reply: &ValueReply) -> bool {
    matches!(reply.outcome, ValueOutcome::MemoryFull | ValueOutcome::TooManyExpired)
}

fn count_refused_writes(values: &NodeValues, replies: &[ValueResult<ValueReply>]) {
    let taken = replies.iter().flatten().filter(|reply| !lacks_memory(reply)).count();
    values.traffic().count_refusals(replies.len() - taken);
}

pub(super) async fn apply(
    values: &NodeValues,
    request: v1::ApplyValuesRequest,
) -> Result<v1::WriteValuesResponse, Status> {
    let batch = wire::decode_batch(request.writes).ok_or_else(|| {
        errors::status(Code::InvalidArgument, reasons::INVALID, MALFORMED_FIELDS.to_owned(), None)
    })?;
    let replies = vec![values.write_batch(batch).await];
    count_refused_writes(values, &replies);
    encode_replies(values, replies, &[])
}

pub(super) async fn answer_writes(
    values: &NodeValues,
    request: v1::WriteValuesRequest,
    reach: Reach,
) -> Result<v1::WriteValuesResponse, Status> {
    let decode = |message| wire::decode_write(message).map(Command::WriteValue);
    let (commands, invalid) = separate_invalid(request.writes.into_iter().map(decode));
    encode_replies(values, write_once(values, commands, reach).await, &invalid)
}

pub(super) async fn answer_batches(
    values: &NodeValues,
    request: v1::WriteBatchesRequest,
) -> Result<v1::WriteValuesResponse, Status> {
    let batches = request.batches.into_iter().map(|batch| wire::decode_batch(batch.writes));
    let (commands, invalid) = separate_invalid(batches.map(|batch| batch.map(Command::WriteBatch)));
    encode_replies(values, write_once(values, commands, Reach::ThisNode).await, &invalid)
}

/// Returns the valid items, and the positions of the others.
fn separate_invalid<T>(items: impl ExactSizeIterator<Item = Option<T>>) -> (Vec<T>, Vec<usize>) {
    let mut valid = Vec::with_capacity(items.len());
    let mut invalid = Vec::new();
    for (position, item) in items.enumerate() {
        match item {
            Some(item) => valid.push(item),
            None => invalid.push(position),
        }
    }
    (valid, invalid)
}

/// The node that the client has called repeats the writes.
async fn write_once(
    values: &NodeValues,
    commands: Vec<Command>,
    reach: Reach,
) -> Vec<ValueResult<ValueReply>> {
    values.holder().ask_once(&WriteCall::once(values), commands, reach, Duration::ZERO).await
}

fn encode_replies(
    values: &NodeValues,
    mut replies: Vec<ValueResult<ValueReply>>,
    invalid: &[usize],
) -> Result<v1::WriteValuesResponse, Status> {
    for position in invalid {
        replies.insert(*position, Err(ValueCallError::Invalid));
    }
    check_any_answered(&replies)?;
    let mut faults = Vec::new();
    for (index, reply) in replies.iter().enumerate() {
        let (field, message) = match reply {
            Err(ValueCallError::Invalid) if invalid.contains(&index) => ("data", MALFORMED_FIELDS),
            Err(ValueCallError::Invalid) => ("kind", UNFIT_FIELDS),
            _ => continue,
        };
        faults.push(v1::ItemFault {
            index: index as u32,
            field: field.into(),
            message: message.into(),
        });
    }
    let results = replies.into_iter().map(|reply| match reply {
        Ok(mut reply) if lacks_memory(&reply) => {
            reply.number = values.memory_bytes_max().try_into().unwrap_or(i64::MAX);
            wire::encode_reply(reply)
        }
        Ok(reply) => wire::encode_reply(reply),
        Err(error) => {
            write_values_response::Result { status: encode_status(&error), ..Default::default() }
        }
    });
    Ok(v1::WriteValuesResponse { results: results.collect(), faults })
}

pub(super) async fn scan(
    values: &NodeValues,
    request: v1::ScanValuesRequest,
) -> Result<v1::ScanValuesResponse, Status> {
    let prefix = decode_key(&request.prefix.unwrap_or_default())?;
    let limit = if request.limit == 0 { VALUE_PAGE_DEFAULT } else { request.limit };
    let selection = if request.without_data { DataSelection::Nothing } else { DataSelection::All };
    let page = values.scan_values(&prefix, request.after, limit as usize, &selection).await?;
    let values = page.values.into_iter().map(encode_listed).collect();
    Ok(v1::ScanValuesResponse { values, next_after: page.next_after })
}

pub(super) async fn count(
    values: &NodeValues,
    request: v1::CountValuesRequest,
) -> Result<v1::CountValuesResponse, Status> {
    let scope = decode_scope(&request.user, &request.namespace)?;
    Ok(v1::CountValuesResponse { count: values.count_values(scope).await? })
}

pub(super) async fn list_namespaces(
    values: &NodeValues,
    request: v1::ListNamespacesRequest,
    is_visible: impl Fn(&[u8]) -> bool,
) -> Result<v1::ListNamespacesResponse, Status> {
    let mut page = values.scan_namespaces(decode_scope(&request.user, &[])?, request.after).await?;
    page.namespaces.retain(|namespace| is_visible(namespace));
    Ok(v1::ListNamespacesResponse { namespaces: page.namespaces, next_after: page.next_after })
}

pub(super) async fn answer_shard_scan(
    values: &NodeValues,
    request: v1::ScanShardRequest,
) -> Result<v1::ScanShardResponse, Status> {
    let v1::ScanShardRequest {
        shard,
        prefix,
        after,
        limit,
        bucket,
        shards,
        namespaces,
        lists_namespaces,
    } = request;
    let prefix = decode_key(&prefix.unwrap_or_default())?;
    let scan = ShardScan { shard, prefix, after, limit, bucket, namespaces, lists_namespaces };
    let page = values.scan_shard_here(scan, shards).await?;
    let namespaces =
        page.namespaces.iter().map(|totals| v1::scan_shard_response::NamespaceTotals {
            values: totals.values,
            expiring: totals.expiring,
            mean_ttl_ms: totals.mean_ttl_ms,
        });
    Ok(v1::ScanShardResponse {
        values: page.listing.values.into_iter().map(encode_listed).collect(),
        next_after: page.listing.next_after,
        next_bucket: page.next_bucket,
        count: page.count,
        namespaces: namespaces.collect(),
        listed_namespaces: Some(v1::ListNamespacesResponse {
            namespaces: page.listed_namespaces,
            next_after: None,
        }),
        // A cell of release 0.8.0 asks for it before it forwards a write.
        format: values.replicas.active_format(),
    })
}

pub(super) async fn watch(
    values: &NodeValues,
    caller: &Caller,
    request: v1::WatchValuesRequest,
) -> Result<ResponseStream<v1::WatchValuesResponse>, Status> {
    let filter = if request.all_removals {
        WatchFilter::Removals
    } else {
        WatchFilter::Prefix(decode_key(&request.prefix.unwrap_or_default())?)
    };
    let mut changes = values.watch_values(Some(caller), filter, request.shards).await?;
    let (responses, receiver) = mpsc::channel(STREAM_RESPONSES_MAX);
    // A shutdown does not wait for this task, because its client may have stopped reading.
    tasks::spawn(async move {
        let started = v1::WatchValuesResponse::default();
        let mut next = Ok(started);
        while responses.send(next).await.is_ok() {
            let change = tokio::select! {
                change = changes.next() => change,
                () = responses.closed() => None,
            };
            let Some(change) = change else { return };
            next = change.map(encode_event).map_err(Status::from);
        }
    });
    Ok(ResponseStream::new(receiver))
}

fn encode_event(event: ChangedValue) -> v1::WatchValuesResponse {
    v1::WatchValuesResponse {
        change: wire::encode_change(event.change).into(),
        value: Some(encode_listed(event.value)),
        namespace: event.namespace,
    }
}

fn decode_key(name: &v1::ValueRef) -> ValueResult<ValueKey> {
    Ok(wire::decode_key(name)?)
}

fn decode_scope(user: &[u8], namespace: &[u8]) -> ValueResult<ValueKey> {
    Ok(ValueKey::new(user, namespace, &[])?)
}

fn encode_view(view: ValueView) -> v1::StoredValue {
    v1::StoredValue {
        kind: wire::encode_kind(view.kind).into(),
        version: view.version,
        expires_at_ms: view.expires_at_ms.unwrap_or(0),
        ttl_ms: view.ttl_ms,
        size: view.size,
        fields: view.field_count,
        data: view.data,
        ..Default::default()
    }
}

fn encode_listed(value: ListedValue) -> v1::StoredValue {
    v1::StoredValue { key: value.key, ..encode_view(value.view) }
}

/// `None` for an error that only a whole call can report.
fn find_item_status(error: &ValueCallError) -> Option<ItemStatus> {
    match error {
        ValueCallError::NoLeader | ValueCallError::OutcomeUnknown => Some(ItemStatus::Unavailable),
        ValueCallError::Overloaded => Some(ItemStatus::Overloaded),
        ValueCallError::TooLarge | ValueCallError::ResponseFull => Some(ItemStatus::TooLarge),
        ValueCallError::Invalid | ValueCallError::TooLong(_) => Some(ItemStatus::Invalid),
        ValueCallError::Unreadable(_) | ValueCallError::Refused(_) => None,
    }
}

fn encode_status(error: &ValueCallError) -> i32 {
    find_item_status(error).unwrap_or(ItemStatus::Unavailable).into()
}

/// Fails the whole call if all its items have errors without a status. Otherwise such an item counts
/// as unavailable, and the caller learns the reason when it repeats the item alone.
fn check_any_answered<T>(results: &[ValueResult<T>]) -> Result<(), Status> {
    let lacks_status = |result: &ValueResult<T>| {
        result.as_ref().is_err_and(|error| find_item_status(error).is_none())
    };
    match results.first() {
        Some(Err(error)) if results.iter().all(lacks_status) => Err(error.clone().into()),
        _ => Ok(()),
    }
}

impl From<ValueCallError> for Status {
    fn from(error: ValueCallError) -> Self {
        let (code, reason, retry_after) = match error {
            ValueCallError::Refused(refusal) => return refusal.0,
            ValueCallError::NoLeader => {
                (Code::Unavailable, reasons::UNAVAILABLE, Some(RETRY_AFTER))
            }
            ValueCallError::OutcomeUnknown => (Code::Unavailable, reasons::OUTCOME_UNKNOWN, None),
            ValueCallError::Overloaded => {
                (Code::ResourceExhausted, reasons::OVERLOADED, Some(RETRY_AFTER))
            }
            ValueCallError::TooLarge | ValueCallError::ResponseFull => {
                (Code::InvalidArgument, reasons::TOO_LARGE, None)
            }
            ValueCallError::Invalid => (Code::InvalidArgument, reasons::INVALID, None),
            ValueCallError::TooLong(_) => (Code::InvalidArgument, reasons::TEXT_LENGTH, None),
            ValueCallError::Unreadable(_) => (Code::DataLoss, reasons::UNREADABLE, None),
        };
        errors::status(code, reason, error.to_string(), retry_after)
    }
}
