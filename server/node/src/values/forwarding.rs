//! Sends calls on values to other nodes, as protobuf. `grpc/values.rs` is the other end.

use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _};
use switchboard_api::v1::{
    self, ItemStatus, forwarded_answer::Answer, forwarded_call::Call,
    value_service_client::ValueServiceClient, write_batches_request::Batch,
};
use switchboard_engine::internal::{Command, ValueKey, ValueReply};
use switchboard_raft::NodeId;
use switchboard_transport::IncomingMessages;
use switchboard_wire as wire;
use tonic::{Code, Status, transport::Channel};
use tonic_types::StatusExt as _;

use super::{
    PendingResults,
    error::{ValueCallError, ValueResult},
    view::{
        ChangedValue, DataSelection, ListedValue, NamespaceTotals, ShardPage, ShardScan,
        ValueListing, ValueView, WatchFilter,
    },
};
use crate::{cluster::peers::PeerNodes, errors::NodeRefusal};

impl From<Status> for ValueCallError {
    fn from(status: Status) -> Self {
        NodeRefusal(status).into()
    }
}

/// `value_bytes` is the size of the largest value.
pub(super) fn forward_writes(
    peers: &PeerNodes,
    node: NodeId,
    commands: &[Command],
    value_bytes: usize,
) -> PendingResults<'static, ValueReply> {
    let count = commands.len();
    let Some(call) = encode_commands(commands) else {
        return Box::pin(ready(vec![Err(ValueCallError::Invalid); count]));
    };
    let answer = peers.forward_sized(node, call, value_bytes);
    Box::pin(async move {
        match answer.await {
            Ok(Answer::WriteValues(response) | Answer::WriteBatches(response))
                if response.results.len() == count =>
            {
                response.results.into_iter().map(decode_write_result).collect()
            }
            Ok(_) => vec![Err(ValueCallError::OutcomeUnknown); count],
            Err(status) => vec![Err(decode_write_error(status)); count],
        }
    })
}

fn encode_commands(commands: &[Command]) -> Option<Call> {
    if let [Command::WriteValue(_), ..] = commands {
        let writes = wire::encode_writes(commands.iter().flat_map(Command::value_writes))?;
        return Some(Call::WriteValues(v1::WriteValuesRequest { writes }));
    }
    let mut batches = Vec::new();
    for command in commands {
        let Command::WriteBatch(batch) = command else { return None };
        batches.push(Batch { writes: wire::encode_batch(batch)? });
    }
    Some(Call::WriteBatches(v1::WriteBatchesRequest { batches }))
}

fn decode_write_result(result: v1::write_values_response::Result) -> ValueResult<ValueReply> {
    wire::decode_reply(result).ok_or_else(|| match result.status() {
        ItemStatus::Overloaded => ValueCallError::Overloaded,
        ItemStatus::TooLarge => ValueCallError::TooLarge,
        ItemStatus::Invalid => ValueCallError::Invalid,
        _ => ValueCallError::OutcomeUnknown,
    })
}

fn decode_write_error(status: Status) -> ValueCallError {
    match status.code() {
        // A time to retry promises that the request had no effect.
        Code::Unavailable if status.get_details_retry_info().is_some() => ValueCallError::NoLeader,
        Code::Unavailable | Code::Internal => ValueCallError::OutcomeUnknown,
        _ => status.into(),
    }
}

/// `value_bytes` is the expected size of the largest value.
pub(super) fn forward_reads(
    peers: &PeerNodes,
    node: NodeId,
    keys: &[ValueKey],
    selection: &DataSelection,
    value_bytes: usize,
) -> PendingResults<'static, Option<ValueView>> {
    let count = keys.len();
    let keys = keys.iter().map(wire::encode_key).collect();
    let mut request = v1::GetValuesRequest { keys, ..Default::default() };
    match selection {
        DataSelection::All => {}
        DataSelection::ForUpdate { conflicts } => request.update_conflicts = Some(*conflicts),
        DataSelection::Nothing => request.without_data = true,
        DataSelection::Fields(names) => request.field_names.clone_from(names),
    }
    let answer = peers.forward_sized(node, Call::GetValues(request), value_bytes);
    Box::pin(async move {
        match answer.await {
            Ok(Answer::GetValues(response)) if response.results.len() == count => {
                response.results.into_iter().map(decode_read_result).collect()
            }
            Err(status) if status.code() != Code::Unavailable => vec![Err(status.into()); count],
            _ => vec![Err(ValueCallError::NoLeader); count],
        }
    })
}

fn decode_read_result(result: v1::get_values_response::Result) -> ValueResult<Option<ValueView>> {
    match result.status() {
        ItemStatus::Ok => Ok(result.value.map(decode_view)),
        ItemStatus::TooLarge => Err(ValueCallError::ResponseFull),
        _ => Err(ValueCallError::NoLeader),
    }
}

fn decode_view(stored: v1::StoredValue) -> ValueView {
    ValueView {
        kind: wire::decode_kind(stored.kind()),
        version: stored.version,
        expires_at_ms: Some(stored.expires_at_ms).filter(|at_ms| *at_ms != 0),
        ttl_ms: stored.ttl_ms,
        size: stored.size,
        field_count: stored.fields,
        data: stored.data,
    }
}

fn decode_listed(stored: v1::StoredValue) -> ListedValue {
    ListedValue { key: stored.key.clone(), view: decode_view(stored) }
}

/// `shards` is the number of shards that this node knows.
pub(super) async fn forward_scan(
    peers: &PeerNodes,
    node: NodeId,
    scan: ShardScan,
    shards: u32,
) -> ValueResult<ShardPage> {
    let ShardScan { shard, prefix, after, limit, bucket, namespaces, lists_namespaces } = scan;
    let prefix = Some(wire::encode_key(&prefix));
    let request = v1::ScanShardRequest {
        shard,
        prefix,
        after,
        limit,
        bucket,
        shards,
        namespaces,
        lists_namespaces,
    };
    let response = peers.forward(node, request).await?;
    let values = response.values.into_iter().map(decode_listed).collect();
    let namespaces = response.namespaces.iter().map(|totals| NamespaceTotals {
        values: totals.values,
        expiring: totals.expiring,
        mean_ttl_ms: totals.mean_ttl_ms,
    });
    Ok(ShardPage {
        listing: ValueListing { values, next_after: response.next_after },
        next_bucket: response.next_bucket,
        count: response.count,
        namespaces: namespaces.collect(),
        listed_namespaces: response.listed_namespaces.unwrap_or_default().namespaces,
    })
}

/// The first item is `None`, and says that the watch has started.
pub(super) async fn forward_watch(
    node: Channel,
    filter: WatchFilter,
    shards: Vec<u32>,
) -> Result<IncomingMessages<Option<ChangedValue>>, Status> {
    let mut request = v1::WatchValuesRequest { shards, ..Default::default() };
    match filter {
        WatchFilter::Prefix(prefix) => request.prefix = Some(wire::encode_key(&prefix)),
        WatchFilter::Removals => request.all_removals = true,
    }
    let responses = ValueServiceClient::new(node).watch(request).await?.into_inner();
    Ok(responses.map_ok(decode_event).boxed())
}

fn decode_event(response: v1::WatchValuesResponse) -> Option<ChangedValue> {
    Some(ChangedValue {
        change: wire::decode_change(response.change())?,
        namespace: response.namespace,
        value: decode_listed(response.value?),
    })
}
