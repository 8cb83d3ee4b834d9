//! Calls and streams between servers in the same process. Their messages are moved, and never encoded.

use std::{any::Any, collections::HashMap, sync::Arc};

use futures::{Stream, StreamExt as _, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use crate::streams::{StreamService, for_each_response};

/// Maximum number of streams that wait to be accepted. A server has only one local caller.
const UNACCEPTED_STREAMS_MAX: usize = 4;
/// Maximum number of unread responses, if a started stream needs a channel.
const RESPONSES_QUEUED_MAX: usize = 64;

/// The messages that arrive over a stream, from gRPC or from the same process.
pub type IncomingMessages<M> = BoxStream<'static, Result<M, Status>>;

/// A stream that a caller in the same process has opened.
pub struct LocalStream<Request, Response> {
    /// The caller's requests.
    pub requests: IncomingMessages<Request>,
    /// Takes the responses. Dropping it ends the stream.
    pub responses: mpsc::Sender<Result<Response, Status>>,
}

/// A function that a server offers to the others in its process.
pub type LocalFunction<Argument, Output> = Arc<dyn Fn(Argument) -> Output + Send + Sync>;

/// Takes the responses of a stream.
#[non_exhaustive]
pub enum Responder<Response> {
    /// They wait for gRPC.
    Remote(mpsc::Sender<Result<Response, Status>>),
    /// The caller is in this process, and handles each at once.
    Local(Box<dyn FnMut(Response) + Send>),
}

impl<Response> Responder<Response> {
    /// Returns false if the caller has gone.
    pub async fn send(&mut self, response: Response) -> bool {
        match self {
            Self::Remote(sender) => sender.send(Ok(response)).await.is_ok(),
            Self::Local(handle) => {
                handle(response);
                true
            }
        }
    }
}

type StreamEnds<Request, Response> = (IncomingMessages<Request>, Responder<Response>);

/// Connects the servers that share a clone of this value. A server listens under the address that
/// it advertises to other processes, so callers find it in the same way as any other server.
#[derive(Clone, Debug, Default)]
pub struct InProcessNetwork {
    /// For each address, its `LocalFunction`s. The lock guards only this map.
    listeners: Arc<Mutex<HashMap<String, OfferedFunctions>>>,
}

type OfferedFunctions = Vec<Box<dyn Any + Send>>;

impl InProcessNetwork {
    /// Offers a function at `address`, in place of an earlier one of the same type. Call this before
    /// the address is advertised. The function is kept as long as this network.
    pub fn offer<Argument: 'static, Output: 'static>(
        &self,
        address: &str,
        function: impl Fn(Argument) -> Output + Send + Sync + 'static,
    ) {
        let function: LocalFunction<Argument, Output> = Arc::new(function);
        let mut listeners = self.listeners.lock();
        let functions = listeners.entry(address.to_owned()).or_default();
        functions.retain(|it| !it.is::<LocalFunction<Argument, Output>>());
        functions.push(Box::new(function));
    }

    /// The function of this type that a server in this process offers at `address`.
    #[must_use]
    pub fn find<Argument: 'static, Output: 'static>(
        &self,
        address: &str,
    ) -> Option<LocalFunction<Argument, Output>> {
        self.listeners.lock().get(address)?.iter().find_map(|it| it.downcast_ref().cloned())
    }

    /// Offers streams that have no task of their own: see [`Self::start_stream`].
    pub fn offer_streams<Request: 'static, Response: 'static>(
        &self,
        address: &str,
        serve: impl Fn(IncomingMessages<Request>, Responder<Response>) -> Result<StreamService, Status>
        + Send
        + Sync
        + 'static,
    ) {
        self.offer(address, move |(requests, responses)| serve(requests, responses));
    }

    /// Opens a stream to the server at `address`. The server runs while the caller awaits the result,
    /// so a request and its response pass no channel and no other task.
    ///
    /// # Errors
    /// The server's refusal, or UNAVAILABLE if no server in this process offers such a stream.
    pub fn start_stream<Request: 'static, Response: Send + 'static>(
        &self,
        address: &str,
        requests: impl Stream<Item = Request> + Send + 'static,
        on_response: impl FnMut(Response) + Send + 'static,
    ) -> Result<StreamService, Status> {
        let Some(serve) = self.find::<StreamEnds<Request, Response>, _>(address) else {
            // A server that uses `listen` or `serve` has a task of its own.
            let responses = self.open(address, requests, RESPONSES_QUEUED_MAX)?;
            return Ok(Box::pin(async { Err(for_each_response(responses, on_response).await) }));
        };
        serve((requests.map(Ok).boxed(), Responder::Local(Box::new(on_response))))
    }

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
        self.offer(address, accept);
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
        let accept = self.find::<_, Result<(), Status>>(address);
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
    fn an_offered_stream_is_served_by_its_caller_without_a_runtime() {
        let network = InProcessNetwork::default();
        network.offer("chat:1", |number: u8| number + 1);
        network.offer_streams("chat:1", |mut requests: IncomingMessages<u8>, mut responses| {
            Ok(Box::pin(async move {
                while let Some(request) = requests.next().await {
                    responses.send(request?.to_string()).await;
                }
                Ok(())
            }))
        });
        let (sender, responses) = std::sync::mpsc::channel::<String>();
        let on_response = move |response| sender.send(response).unwrap();
        let service = network.start_stream("chat:1", iter([7_u8, 8]), on_response).unwrap();
        assert!(futures::FutureExt::now_or_never(service).unwrap().is_ok());
        assert_eq!(Vec::from_iter(responses), ["7", "8"]);
        assert_eq!(network.find::<u8, u8>("chat:1").unwrap()(1), 2);
    }

    #[tokio::test]
    async fn a_started_stream_also_reaches_a_server_that_listens() {
        let network = InProcessNetwork::default();
        let mut streams = network.listen::<u8, u8>("store:1");
        let (sender, responses) = std::sync::mpsc::channel::<u8>();
        let on_response = move |response| sender.send(response).unwrap();
        let service = network.start_stream("store:1", iter([7_u8]), on_response).unwrap();
        streams.recv().await.unwrap().responses.send(Ok(8)).await.unwrap();
        assert!(service.await.is_err());
        assert_eq!(Vec::from_iter(responses), [8]);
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
