//! Streams between servers in the same process. Their messages are moved, and never encoded.

use std::{any::Any, collections::HashMap, sync::Arc};

use futures::{Stream, StreamExt as _, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

/// Maximum number of streams that wait to be accepted. A server has only one local caller.
const UNACCEPTED_STREAMS_MAX: usize = 4;

/// The messages that arrive over a stream, from gRPC or from the same process.
pub type IncomingMessages<M> = BoxStream<'static, Result<M, Status>>;

/// A stream that a caller in the same process has opened.
pub struct LocalStream<Request, Response> {
    /// The caller's requests.
    pub requests: IncomingMessages<Request>,
    /// Takes the responses. Dropping it ends the stream.
    pub responses: mpsc::Sender<Result<Response, Status>>,
}

/// Takes a new stream, or refuses it.
type StreamAcceptor<Request, Response> =
    Arc<dyn Fn(LocalStream<Request, Response>) -> Result<(), Status> + Send + Sync>;

/// Connects the servers that share a clone of this value. A server listens under the address that
/// it advertises to other processes, so callers find it in the same way as any other server.
#[derive(Clone, Debug, Default)]
pub struct InProcessNetwork {
    /// For each address, a `StreamAcceptor`. The lock guards only this map.
    listeners: Arc<Mutex<HashMap<String, Box<dyn Any + Send>>>>,
}

impl InProcessNetwork {
    /// Returns the streams that callers open to `address`. Call this before the address is
    /// advertised, because a caller that finds no listener keeps using gRPC.
    pub fn listen<Request: 'static, Response: Send + 'static>(
        &self,
        address: &str,
    ) -> mpsc::Receiver<LocalStream<Request, Response>> {
        let (listener, streams) = mpsc::channel(UNACCEPTED_STREAMS_MAX);
        self.serve(address, move |stream| {
            listener
                .try_send(stream)
                .map_err(|_| Status::unavailable("the server accepts no stream"))
        });
        streams
    }

    /// Like [`Self::listen`], but calls `accept` on the task that opens a stream. A task that `accept`
    /// spawns therefore runs on the caller's runtime. `accept` is kept as long as this network.
    pub fn serve<Request: 'static, Response: 'static>(
        &self,
        address: &str,
        accept: impl Fn(LocalStream<Request, Response>) -> Result<(), Status> + Send + Sync + 'static,
    ) {
        let accept: StreamAcceptor<Request, Response> = Arc::new(accept);
        self.listeners.lock().insert(address.to_owned(), Box::new(accept));
    }

    /// Whether a server in this process listens at `address`.
    pub fn has_listener(&self, address: &str) -> bool {
        self.listeners.lock().contains_key(address)
    }

    /// Opens a stream to the server at `address`, and returns its responses. The server waits while
    /// `responses_max` responses are unread.
    ///
    /// # Errors
    /// UNAVAILABLE if no server in this process accepts such a stream at `address`.
    pub fn open<Request: 'static, Response: Send + 'static>(
        &self,
        address: &str,
        requests: impl Stream<Item = Request> + Send + 'static,
        responses_max: usize,
    ) -> Result<IncomingMessages<Response>, Status> {
        let (sender, mut responses) = mpsc::channel(responses_max);
        let stream = LocalStream { requests: requests.map(Ok).boxed(), responses: sender };
        let accept: Option<StreamAcceptor<Request, Response>> =
            self.listeners.lock().get(address).and_then(|accept| accept.downcast_ref().cloned());
        let missing = || Status::unavailable(format!("no server in this process has {address}"));
        accept.ok_or_else(missing)?(stream)?;
        Ok(futures::stream::poll_fn(move |context| responses.poll_recv(context)).boxed())
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::iter;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_stream_carries_requests_and_responses_until_the_server_ends_it() {
        let network = InProcessNetwork::default();
        let mut streams = network.listen::<u8, String>("chat:1");
        let mut responses = network.open::<u8, String>("chat:1", iter([7]), 1).unwrap();
        let mut stream = streams.recv().await.unwrap();
        let request = stream.requests.next().await.unwrap().unwrap();
        stream.responses.send(Ok(request.to_string())).await.unwrap();
        drop(stream);
        assert_eq!(responses.next().await.unwrap().unwrap(), "7");
        assert!(responses.next().await.is_none());
    }

    #[test]
    fn a_stream_is_refused_unless_a_running_server_takes_its_messages() {
        let network = InProcessNetwork::default();
        let code = |address| network.open::<u8, u8>(address, iter([]), 1).err().map(|it| it.code());
        let _other_messages = network.listen::<u16, u8>("gateway:1");
        drop(network.listen::<u8, u8>("stopped:1"));
        for address in ["gateway:1", "stopped:1", "unknown:1"] {
            assert_eq!(code(address), Some(Code::Unavailable), "{address}");
        }
    }
}
