//! Handlers that answer with a stream.

use std::sync::Arc;

use futures::{FutureExt as _, TryStreamExt as _};
use switchboard_api::v1;
use switchboard_transport::IncomingMessages;
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    errors,
    responses::{ResponseStream, StreamSender},
    store_node::StoreNode,
};

/// Runs `serve` as a task that sends the responses of a call. `buffer` is the number of responses
/// that may wait for the client.
pub(super) fn spawn_stream<T, F: Future<Output = ()> + Send + 'static>(
    store: &Arc<StoreNode>,
    buffer: usize,
    serve: impl FnOnce(Arc<StoreNode>, StreamSender<T>) -> F,
) -> ResponseStream<T> {
    let (responses, receiver) = mpsc::channel(buffer);
    // With the box, Tokio's task is compiled once for all streams.
    store.shutdown.spawn(serve(store.clone(), responses).boxed());
    ResponseStream::new(receiver)
}

/// Like [`spawn_stream`], for a stream that counts as a watch while it is open.
pub(super) fn spawn_watch<T, F: Future<Output = ()> + Send + 'static>(
    store: &Arc<StoreNode>,
    buffer: usize,
    serve: impl FnOnce(Arc<StoreNode>, StreamSender<T>) -> F,
) -> Result<ResponseStream<T>, Status> {
    let permit = store.watches.acquire_watch_permit()?;
    Ok(spawn_stream(store, buffer, |store, responses| {
        serve(store, responses).map(|()| drop(permit))
    }))
}

/// Passes each request of a `KeepAlive` stream to the leader of the meta group, until one fails.
pub(super) async fn renew_leases(
    store: Arc<StoreNode>,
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
