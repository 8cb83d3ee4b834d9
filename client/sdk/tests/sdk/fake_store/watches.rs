//! The watches of the in-memory store.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use futures::{StreamExt as _, stream, stream::BoxStream};
use parking_lot::Mutex;
use switchboard_api::v1::{
    WatchPresenceRequest, WatchPresenceResponse, presence_service_server::PresenceService,
};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tonic::{Request, Response, Status, Streaming};

use super::StoreState;

type Responses<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Default)]
pub(crate) struct FakeWatches {
    /// Look-ups name no gateway, as at a node that has not heard of it yet.
    pub(crate) omits_names: AtomicBool,
    pub(crate) located_users: AtomicUsize,
    pub(crate) gateway_lists: AtomicUsize,
    /// The streams answer requests, and otherwise send only what a test gives them: no heartbeat either.
    pub(crate) presence_streams: Mutex<Vec<UnboundedSender<WatchPresenceResponse>>>,
}

fn receive_all<T: Send + 'static>(mut receiver: UnboundedReceiver<T>) -> Responses<T> {
    stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).boxed()
}

#[tonic::async_trait]
impl PresenceService for StoreState {
    type WatchStream = Responses<WatchPresenceResponse>;

    async fn watch(
        &self,
        requests: Request<Streaming<WatchPresenceRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (sender, news) = mpsc::unbounded_channel();
        self.watches.presence_streams.lock().push(sender);
        let answers = requests.into_inner().map(|request| {
            Ok(WatchPresenceResponse { changed_users: request?.added_users, ..Default::default() })
        });
        Ok(Response::new(stream::select(answers, receive_all(news)).boxed()))
    }
}
