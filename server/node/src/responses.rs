//! Streams of responses, and the size of responses that grow with the cluster.
//!
//! A response must stay below the default size limit of gRPC clients. Only clusters with tens of
//! thousands of replicas or processes reach this limit.

use std::cmp::Reverse;

use prost::Message as _;
use switchboard_api::{limits::RESPONSE_BYTES_MAX, v1};
use switchboard_service::Shutdown;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::errors;

/// The responses of a streaming call, as tonic reads them.
pub type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

/// The sending side of a [`ResponseStream`].
pub type StreamSender<T> = mpsc::Sender<Result<T, Status>>;

/// Runs `serve` as a task that sends the responses of a call. `buffer` is the number of responses
/// that may wait for the client.
pub fn spawn_stream<T, F: Future<Output = ()> + Send + 'static>(
    shutdown: &Shutdown,
    buffer: usize,
    serve: impl FnOnce(StreamSender<T>) -> F,
) -> ResponseStream<T> {
    let (responses, receiver) = mpsc::channel(buffer);
    shutdown.spawn(serve(responses));
    ResponseStream::new(receiver)
}

/// Ends a stream with an error. The client may have closed it already.
pub async fn end_with_error<T>(responses: &StreamSender<T>, error: Status) {
    let _ = responses.send(Err(error)).await;
}

/// Ends a stream because this node shuts down.
pub async fn end_with_shutdown_error<T>(responses: &StreamSender<T>) {
    end_with_error(responses, errors::shutting_down()).await;
}

/// Bytes reserved for a response's fields other than the list.
const OTHER_FIELDS_BYTES: usize = 64;
/// Protobuf overhead per list item: the tag and the length prefix. The length takes two bytes,
/// because an item has less than 16 KiB.
const ITEM_OVERHEAD_BYTES: usize = 3;

/// Removes processes from the list until it fits into a response, beginning with the process that
/// ended earliest. Returns the number of removed processes.
pub fn fit_processes(processes: &mut Vec<v1::GatewayInfo>) -> u32 {
    let bytes = |process: &v1::GatewayInfo| process.encoded_len() + ITEM_OVERHEAD_BYTES;
    let mut room = RESPONSE_BYTES_MAX - OTHER_FIELDS_BYTES;
    if processes.iter().map(bytes).sum::<usize>() <= room {
        return 0;
    }
    processes.sort_unstable_by_key(|process| Reverse((process.live, process.incarnation)));
    let fits = |process: &&v1::GatewayInfo| {
        let left = room.checked_sub(bytes(process));
        room = left.unwrap_or(0);
        left.is_some()
    };
    let fitting = processes.iter().take_while(fits).count();
    let left_out = processes.len() - fitting;
    processes.truncate(fitting);
    processes.sort_unstable_by_key(|process| process.gateway_id);
    u32::try_from(left_out).unwrap_or(u32::MAX)
}

/// Shrinks an oversized response by clearing `nodes`, and if necessary `shards`, in each node's
/// status. A client can still get these fields by asking each node directly.
pub fn fit_nodes(list: &mut v1::ListNodesResponse) {
    let remove: [fn(&mut v1::StatusResponse); 2] =
        [|status| status.nodes.clear(), |status| status.shards.clear()];
    for remove in remove {
        if list.encoded_len() <= RESPONSE_BYTES_MAX {
            return;
        }
        list.nodes.iter_mut().filter_map(|node| node.status.as_mut()).for_each(remove);
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::limits::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX};

    use super::*;

    #[test]
    fn the_earliest_ended_processes_are_left_out_of_a_long_list() {
        let process = |n: u32| v1::GatewayInfo {
            gateway_id: n,
            incarnation: u64::from(n) << 16,
            name: "n".repeat(NAME_BYTES_MAX),
            address: "a".repeat(ADDRESS_BYTES_MAX),
            live: n.is_multiple_of(2),
            ..v1::GatewayInfo::default()
        };
        let mut few: Vec<_> = (1..=3).map(process).collect();
        assert_eq!((fit_processes(&mut few), few.len()), (0, 3));
        let mut many: Vec<_> = (1..=16_384).map(process).collect();
        let left_out = fit_processes(&mut many) as usize;
        assert_eq!(many.len() + left_out, 16_384);
        assert!(many.is_sorted_by_key(|process| process.gateway_id));
        assert_eq!(many.iter().filter(|process| process.live).count(), 8_192);
        assert_eq!(
            many.iter().find(|p| !p.live).map(|p| p.gateway_id as usize),
            Some(2 * left_out + 1)
        );
        let response = v1::ListResponse { gateways: many, left_out: left_out as u32 };
        let bytes = response.encoded_len();
        assert!((RESPONSE_BYTES_MAX - 1_000..=RESPONSE_BYTES_MAX).contains(&bytes), "{bytes}");
    }

    #[test]
    fn an_oversized_node_list_omits_the_details_of_each_node() {
        let list = |nodes: usize, shards: usize| {
            let info = v1::NodeInfo { node_id: 1, address: "a".repeat(ADDRESS_BYTES_MAX) };
            let shard = v1::ShardStatus { shard: 1, log_time_ms: 1 << 40, ..Default::default() };
            let status = v1::StatusResponse {
                node_id: 1,
                nodes: vec![info; nodes],
                shards: vec![shard; shards],
                ..Default::default()
            };
            let node = v1::list_nodes_response::Node { status: Some(status), ..Default::default() };
            let mut list = v1::ListNodesResponse { nodes: vec![node; nodes] };
            fit_nodes(&mut list);
            assert!(list.encoded_len() <= RESPONSE_BYTES_MAX);
            let status = list.nodes[0].status.clone().unwrap();
            (status.nodes.len(), status.shards.len())
        };
        assert_eq!(list(3, 16), (3, 16));
        assert_eq!(list(200, 16), (0, 16));
        assert_eq!(list(200, 2_048), (0, 0));
    }
}
