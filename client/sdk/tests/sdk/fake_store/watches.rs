//! The watches of the in-memory store. By default it answers like a node of release 0.6.0: without
//! `PresenceService`, and without names in look-ups.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::{StreamExt as _, stream, stream::BoxStream};
use parking_lot::Mutex;
use switchboard_api::v1::{
    SessionInfo, WatchPresenceRequest, WatchPresenceResponse, WatchResponse,
    presence_service_server::PresenceService, watch_response::Change,
};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tonic::{Request, Response, Status, Streaming};

use super::StoreState;

type Responses<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Default)]
pub(crate) struct FakeWatches {
    pub(crate) is_new_release: AtomicBool,
    pub(crate) located_users: AtomicUsize,
    pub(crate) gateway_lists: AtomicUsize,
    /// The streams of `SessionService.Watch`, with their users.
    session_streams: Mutex<Vec<(Vec<Bytes>, UnboundedSender<WatchResponse>)>>,
    /// They answer requests, and otherwise send only what a test gives them: no heartbeat either.
    pub(crate) presence_streams: Mutex<Vec<UnboundedSender<WatchPresenceResponse>>>,
}

impl FakeWatches {
    pub(crate) fn count_open_session_streams(&self) -> usize {
        self.session_streams.lock().iter().filter(|(_, events)| !events.is_closed()).count()
    }

    pub(super) fn open_session_stream(&self, users: Vec<Bytes>) -> Responses<WatchResponse> {
        let (sender, events) = mpsc::unbounded_channel();
        let started = WatchResponse { change: Change::Started.into(), ..Default::default() };
        sender.send(started).unwrap();
        self.session_streams.lock().push((users, sender));
        receive_all(events)
    }

    pub(super) fn note_claim(&self, user: &Bytes, session: &SessionInfo) {
        for (users, events) in &*self.session_streams.lock() {
            if users.contains(user) {
                let session = Some(session.clone());
                let _ = events.send(WatchResponse { session, ..Default::default() });
            }
        }
    }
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
        if !self.watches.is_new_release.load(Ordering::Relaxed) {
            return Err(Status::unimplemented("not part of release 0.6.0"));
        }
        let (sender, news) = mpsc::unbounded_channel();
        self.watches.presence_streams.lock().push(sender);
        let answers = requests.into_inner().map(|request| {
            Ok(WatchPresenceResponse { changed_users: request?.added_users, ..Default::default() })
        });
        Ok(Response::new(stream::select(answers, receive_all(news)).boxed()))
    }
}
