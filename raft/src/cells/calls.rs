//! Sends requests to the nodes of any cell.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use switchboard_engine::CellInfo;
use tokio::time::timeout;

use crate::cell_protocol::{CellError, CellRequest, decode_response};
use crate::limits::CELL_NEXT_NODE_AFTER;
use crate::node::Node;

impl Node {
    pub(crate) async fn call_address(
        &self,
        address: &str,
        request: Bytes,
        wait_max: Duration,
    ) -> Result<Bytes, CellError> {
        let called = timeout(wait_max, self.options().transport.call_cell(address, request)).await;
        let response = called.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        decode_response(
            &response
                .map_err(|it| CellError::Unavailable(format!("{address} does not answer: {it}")))?,
        )
    }

    /// Begins with the node that answered last, and adds another whenever one fails or is slow.
    pub(super) async fn call_cell(
        &self,
        cell: &CellInfo,
        request: &CellRequest,
        wait_max: Duration,
    ) -> Result<Bytes, CellError> {
        let (request, count) = (&request.encode(false), cell.addresses.len());
        let contacts = &self.cell_work().contacts;
        let first = contacts.lock().get(&cell.name).copied().unwrap_or(0);
        let nodes = cell.addresses.iter().enumerate().cycle().skip(first).take(count);
        let mut waiting: std::collections::VecDeque<_> = nodes.collect();
        let (mut calls, mut reason) = (FuturesUnordered::new(), "no node answers".to_owned());
        let answered = timeout(wait_max, async {
            loop {
                if let Some((index, address)) = waiting.pop_front() {
                    contacts.lock().insert(cell.name.clone(), index);
                    calls.push(async move {
                        (index, self.call_address(address, request.clone(), wait_max).await)
                    });
                }
                let Ok(next) = timeout(CELL_NEXT_NODE_AFTER, calls.next()).await else { continue };
                match next? {
                    (_, Err(CellError::Unavailable(message))) => reason = message,
                    (index, response) => {
                        contacts.lock().insert(cell.name.clone(), index);
                        return Some(response);
                    }
                }
            }
        });
        let response = answered.await.ok().flatten();
        response
            .unwrap_or_else(|| Err(CellError::Unavailable(format!("cell {}: {reason}", cell.name))))
    }
}
