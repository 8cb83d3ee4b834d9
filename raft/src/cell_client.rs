//! Sends requests to the nodes of any cell.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use switchboard_engine::internal::CellInfo;
use tokio::time::timeout;

use crate::cell_protocol::{CellError, CellRequest, decode_response};
use crate::openraft::transport::Transport;

/// A request also goes to the next node of a cell after this time.
const CELL_NEXT_NODE_AFTER: Duration = Duration::from_millis(500);

/// Calls other cells, and remembers which of their nodes answer.
pub(crate) struct CellClient {
    transport: Arc<dyn Transport>,
    /// For each cell by name, the index of the address to try first. The lock is held for one
    /// look-up.
    contacts: Mutex<HashMap<String, usize>>,
}

impl CellClient {
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Self {
        Self { transport, contacts: Mutex::default() }
    }

    /// Sends a request to the node of `cell` that answered last. Whenever a node fails or is slow,
    /// sends the request to another node too. An error names the cluster that it is about.
    pub(crate) fn call<'a>(
        &'a self,
        cell: &'a CellInfo,
        request: &'a CellRequest,
        wait_max: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CellError>> {
        Box::pin(async move {
            let request = &request.encode(false);
            let count = cell.addresses.len();
            let contacts = &self.contacts;
            let first = contacts.lock().get(&cell.name).copied().unwrap_or(0);
            let nodes = cell.addresses.iter().enumerate().cycle().skip(first).take(count);
            let mut waiting: VecDeque<_> = nodes.collect();
            let mut calls = FuturesUnordered::new();
            let mut reason = "no node answers".to_owned();
            let answered = timeout(wait_max, async {
                loop {
                    if let Some((index, address)) = waiting.pop_front() {
                        contacts.lock().insert(cell.name.clone(), index);
                        calls.push(async move {
                            (
                                index,
                                call_address(&*self.transport, address, request.clone(), wait_max)
                                    .await,
                            )
                        });
                    }
                    let Ok(next) = timeout(CELL_NEXT_NODE_AFTER, calls.next()).await else {
                        continue;
                    };
                    match next? {
                        (_, Err(CellError::Unavailable(message))) => reason = message,
                        (index, response) => {
                            contacts.lock().insert(cell.name.clone(), index);
                            let side = describe_side(cell, &cell.addresses[index]);
                            let context = format!("{side} answers");
                            return Some(response.map_err(|it| it.with_context(context)));
                        }
                    }
                }
            });
            let response = answered.await.ok().flatten();
            response.unwrap_or_else(|| {
                let side = describe_side(cell, &cell.addresses.join(", "));
                Err(CellError::Unavailable(reason).with_context(side))
            })
        })
    }
}

/// A cluster that is known only by an address.
pub(crate) fn cluster_at(address: &str) -> CellInfo {
    let mut cluster = CellInfo::default();
    cluster.addresses = vec![address.to_owned()];
    cluster
}

fn describe_side(cell: &CellInfo, address: &str) -> String {
    match cell.name.as_str() {
        "" => format!("the cluster at {address}"),
        name => format!("cell {name}"),
    }
}

/// Sends an encoded request to one node, and returns the body of the response.
pub(crate) fn call_address<'a>(
    transport: &'a dyn Transport,
    address: &'a str,
    request: Bytes,
    wait_max: Duration,
) -> BoxFuture<'a, Result<Bytes, CellError>> {
    Box::pin(async move {
        let called = timeout(wait_max, transport.call_cell(address, request)).await;
        let response = called.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        decode_response(
            &response
                .map_err(|it| CellError::Unavailable(format!("{address} does not answer: {it}")))?,
        )
    })
}
