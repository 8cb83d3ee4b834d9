//! The gRPC services, one file each. A handler checks the request and the caller's permissions and
//! passes the request to the node that answers it.

mod access;
mod api_keys;
mod cells;
mod cluster;
mod gateway_events;
mod gateways;
mod instrumented;
mod keys;
mod mailboxes;
mod peer_exchange;
mod peers;
mod reports;
mod sessions;
mod splits;
mod users;
mod values;

use std::sync::Arc;

use prost::Message;
use switchboard_api::validate;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

pub(crate) use self::instrumented::InstrumentedService;
use crate::{
    errors,
    store_node::StoreNode,
    streams::{ResponseStream, StreamSender},
};

/// The result of a call.
type GrpcResult<T> = Result<Response<T>, Status>;

/// Implements every gRPC service of the store.
pub(crate) struct StoreApi(pub(crate) Arc<StoreNode>);

impl StoreApi {
    /// Runs `serve` as a task that sends the responses of a streaming call. `buffer` is the number
    /// of responses that may wait for the client.
    fn stream<T, F>(
        &self,
        buffer: usize,
        serve: impl FnOnce(Arc<StoreNode>, StreamSender<T>) -> F,
    ) -> Response<ResponseStream<T>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (responses, receiver) = mpsc::channel(buffer);
        self.0.shutdown.spawn(serve(self.0.clone(), responses));
        Response::new(ReceiverStream::new(receiver))
    }
}

/// Checks the number of items and the size of a batch.
fn check_batch(request: &impl Message, items: usize) -> Result<(), Status> {
    validate::items(items)
        .and_then(|()| validate::request_bytes(request.encoded_len()))
        .map_err(|fault| errors::invalid_request(&fault))
}
