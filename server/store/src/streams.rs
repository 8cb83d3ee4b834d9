//! Streams of responses to clients.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::errors;

/// The responses of a streaming call, as tonic reads them.
pub(crate) type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

/// The sending side of a [`ResponseStream`].
pub(crate) type StreamSender<T> = mpsc::Sender<Result<T, Status>>;

/// Ends a stream with an error. The client may have closed it already.
pub(crate) async fn end_with_error<T>(responses: &StreamSender<T>, error: Status) {
    let _ = responses.send(Err(error)).await;
}

/// Ends a stream because this node shuts down.
pub(crate) async fn end_with_shutdown_error<T>(responses: &StreamSender<T>) {
    end_with_error(responses, errors::shutting_down()).await;
}
