//! The receiving half of a stream.

use std::{future::Future, time::Duration};

use futures::{Stream, StreamExt as _};
use tokio::time::timeout;
use tonic::{Response, Status, Streaming};

/// Waits until a stream is open.
///
/// # Errors
/// The status of the call, or DEADLINE_EXCEEDED after `wait_max`.
pub async fn open_stream<R>(
    wait_max: Duration,
    call: impl Future<Output = Result<Response<Streaming<R>>, Status>>,
) -> Result<Streaming<R>, Status> {
    match timeout(wait_max, call).await {
        Ok(opened) => opened.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("stream not opened within {wait_max:?}"))),
    }
}

/// Calls `on_response` for each response until the stream ends, and returns why it ended.
pub async fn for_each_response<R>(
    mut responses: impl Stream<Item = Result<R, Status>> + Unpin,
    mut on_response: impl FnMut(R),
) -> Status {
    loop {
        match responses.next().await.transpose() {
            Ok(Some(response)) => on_response(response),
            Ok(None) => return Status::unavailable("stream closed by the server"),
            Err(status) => return status,
        }
    }
}
